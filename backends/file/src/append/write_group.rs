//! The shared result of one write, which many appends wait for.

use std::sync::OnceLock;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use procession_core::{
    Durability, Error, Offset, OneOrMany, Outcome, Partition, Receipt, Receipts, Sequence,
};

use crate::format::frame::Frame;
use crate::format::producers::StampedRecord;
use crate::sync::{IgnorePoison, Mutex};

/// The numbers and frame position of one record in a write group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) offset: u64,
    /// `NO_SEQUENCE` for a record without a key.
    pub(crate) sequence: u64,
    pub(crate) partition: u32,
    /// Where its frame begins, from the start of the write group.
    pub(crate) at: u32,
}

pub(crate) const NO_SEQUENCE: u64 = u64::MAX;

impl Entry {
    /// The entry of a record that is already stored. Its frame position is unused.
    pub(crate) const fn of(place: StampedRecord) -> Self {
        let StampedRecord { partition, offset, sequence, .. } = place;
        Self { offset, sequence, partition, at: 0 }
    }

    pub(crate) fn receipt(&self, durability: Durability) -> Receipt {
        let sequence = (self.sequence != NO_SEQUENCE).then(|| Sequence::new(self.sequence));
        Receipt::new(Partition::new(self.partition), Offset::new(self.offset), sequence, durability)
    }
}

/// One write, as its waiters see it.
#[derive(Debug, Default)]
pub(crate) struct WriteGroup {
    outcome: OnceLock<WriteOutcome>,
    waiting: Mutex<Waiting>,
}

#[derive(Debug)]
pub(crate) enum WriteOutcome {
    Stored(Vec<Entry>, Durability),
    /// Not stored. The frames are kept, so that the records can be returned.
    Refused(Vec<Entry>, Bytes, Error),
    Unknown(Error),
}

#[derive(Debug, Default)]
struct Waiting {
    wakers: Vec<(Waiter, Waker)>,
    /// Distinct waiters at the last clean-up.
    distinct: usize,
    repeats: u32,
}

/// Identifies a waiter: the index of its first record, and its duplicate number (0 for the original
/// sender).
type Waiter = (u32, u32);

impl WriteGroup {
    /// Sets the outcome and wakes all waiters, outside any lock.
    pub(crate) fn resolve(&self, outcome: WriteOutcome) {
        if self.outcome.set(outcome).is_ok() {
            let wakers = std::mem::take(&mut self.waiting.lock().ignore_poison().wakers);
            for (_, waker) in wakers {
                waker.wake();
            }
        }
    }

    fn outcomes(outcome: &WriteOutcome, first: u32, count: u32) -> OneOrMany<Outcome> {
        let range = first as usize..(first + count) as usize;
        let each = |at: usize| match outcome {
            WriteOutcome::Stored(entries, level) => Outcome::Stored(entries[at].receipt(*level)),
            WriteOutcome::Unknown(error) => Outcome::Unknown(error.clone()),
            WriteOutcome::Refused(entries, bytes, error) => {
                let at = entries[at].at as usize;
                match Frame::peek(&bytes[at..], bytes.len() - at).and_then(|f| f.record(bytes, at))
                {
                    Some(record) => Outcome::Refused(record, error.clone()),
                    None => Outcome::Unknown(error.clone()),
                }
            }
        };
        match count {
            1 => OneOrMany::One(each(first as usize)),
            _ => OneOrMany::Many(range.map(each).collect()),
        }
    }

    /// Polls the outcome for a waiter that has no record. `at` distinguishes such waiters.
    pub(crate) fn settled(&self, at: u32, cx: &Context<'_>) -> Poll<Result<(), Error>> {
        if self.outcome.get().is_none() {
            let mut waiting = self.waiting.lock().ignore_poison();
            if self.outcome.get().is_none() {
                waiting.add((u32::MAX - at, 0), cx.waker());
                return Poll::Pending;
            }
        }
        match self.outcome.get() {
            Some(WriteOutcome::Stored(..)) => Poll::Ready(Ok(())),
            Some(WriteOutcome::Refused(.., error) | WriteOutcome::Unknown(error)) => {
                Poll::Ready(Err(error.clone()))
            }
            None => Poll::Pending,
        }
    }

    /// Allocates a duplicate number for another waiter on an existing record.
    pub(crate) fn repeat(&self) -> u32 {
        let mut waiting = self.waiting.lock().ignore_poison();
        waiting.repeats += 1;
        waiting.repeats
    }

    /// Like [`Receipts::poll`], for the original sender (`repeat` is 0) or a duplicate.
    pub(crate) fn poll_as(
        &self,
        repeat: u32,
        first: u32,
        count: u32,
        cx: &Context<'_>,
    ) -> Poll<OneOrMany<Outcome>> {
        if self.outcome.get().is_none() {
            let mut waiting = self.waiting.lock().ignore_poison();
            // Check again under the lock: `resolve` sets the outcome before it takes the wakers.
            if self.outcome.get().is_none() {
                waiting.add((first, repeat), cx.waker());
                return Poll::Pending;
            }
        }
        match self.outcome.get() {
            Some(outcome) => Poll::Ready(Self::outcomes(outcome, first, count)),
            None => Poll::Pending,
        }
    }
}

impl Receipts for WriteGroup {
    fn poll(&self, first: u32, count: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        self.poll_as(0, first, count, cx)
    }
}

impl Waiting {
    /// Keeps one waker per waiter, give or take a factor of two, however often it is polled.
    fn add(&mut self, waiter: Waiter, waker: &Waker) {
        match self.wakers.last_mut() {
            Some((last, kept)) if *last == waiter => kept.clone_from(waker),
            _ => {
                if self.wakers.len() >= (2 * self.distinct).max(64) {
                    self.wakers.reverse();
                    self.wakers.sort_by_key(|(waiter, _)| *waiter);
                    self.wakers.dedup_by_key(|(waiter, _)| *waiter);
                    self.distinct = self.wakers.len();
                }
                self.wakers.push((waiter, waker.clone()));
            }
        }
    }
}
