//! The slow path of an append: batches that have several records or a stamp, or that find the queue
//! full.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use procession_core::{
    Durability, Error, ErrorKind, OneOrMany, Outcome, Permit, Receipts, Stamp, Timestamp,
};

use super::producers::StampCheck;
use super::queue::{AppendQueue, PreparedRecord};
use super::write_group::{Entry, WriteGroup};
use crate::format::batch::{BATCH_HEADER, BatchStamp};
use crate::format::frame;
use crate::sync::IgnorePoison;

/// What happens to the records that are not yet queued when their future is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDrop {
    Discard,
    Keep,
}

/// Owned by the caller's future, and under [`OnDrop::Keep`] also by the backlog.
#[derive(Debug)]
pub(crate) struct PendingBatch(Mutex<BatchState>);

#[derive(Debug)]
struct BatchState {
    /// By the record's number in the batch.
    outcomes: Vec<Option<Outcome>>,
    /// Not queued yet.
    waiting: VecDeque<(usize, PreparedRecord)>,
    queued: Vec<QueuedRun>,
    level: Durability,
    stamp: Option<Stamp>,
    permit: Option<Permit>,
    waker: Option<Waker>,
    /// Set if the batch joins several appends: their first record numbers, and the error for those after a refusal.
    run: Option<Box<(Vec<usize>, Error)>>,
}

/// Consecutive entries of one write group, starting at `first`. `records` are their indexes in the
/// batch.
#[derive(Debug)]
struct QueuedRun {
    write_group: Arc<WriteGroup>,
    /// Non-zero if this is a duplicate of a record in flight.
    repeat: u32,
    first: u32,
    records: Vec<usize>,
}

impl QueuedRun {
    /// Whether entry `at` of `write_group` directly follows this run. Records of other batches may
    /// lie between a duplicate and the next new record.
    fn continues_at(&self, write_group: &Arc<WriteGroup>, at: u32) -> bool {
        Arc::ptr_eq(&self.write_group, write_group) && self.first + self.records.len() as u32 == at
    }
}

impl PendingBatch {
    /// `outcomes` has one slot per record, already filled for invalid records.
    pub(crate) fn new(
        outcomes: Vec<Option<Outcome>>,
        waiting: VecDeque<(usize, PreparedRecord)>,
        level: Durability,
        stamp: Option<Stamp>,
        permit: Option<Permit>,
    ) -> Self {
        let (queued, waker, run) = (Vec::new(), None, None);
        Self(Mutex::new(BatchState { outcomes, waiting, queued, level, stamp, permit, waker, run }))
    }

    /// Marks the batch as consecutive appends that start at the record numbers `starts`. The appends after one with
    /// a refused record are refused with `error`.
    pub(crate) fn into_run(self, starts: Vec<usize>, error: Error) -> Self {
        let mut state = self.0.into_inner().ignore_poison();
        state.run = Some(Box::new((starts, error)));
        if let Some(invalid) = state.outcomes.iter().position(Option::is_some) {
            state.end_run(invalid);
        }
        Self(Mutex::new(state))
    }

    /// Queues as many records as fit. Called under the append lock.
    pub(crate) fn admit(
        &self,
        queue: &mut AppendQueue,
        now: impl Fn() -> Timestamp,
        failed: impl Fn(std::io::Error) -> Error,
        bad_stamp: impl Fn(&StampCheck, &PreparedRecord) -> Error,
    ) -> Admitted {
        let mut state = self.state();
        let header = if state.stamp.is_some() { BATCH_HEADER } else { 0 };
        let whole: usize = state.waiting.iter().map(|(_, r)| frame::length(&r.record)).sum();
        let whole = whole + header;
        let mut whole_fits = queue.make_room(whole.min(queue.write_capacity()));
        let splits = whole > queue.write_capacity();
        let mut pushed = false;
        while let Some((_, prepared)) = state.waiting.front() {
            if splits {
                whole_fits = queue.make_room(frame::length(&prepared.record) + header);
            }
            if !whole_fits {
                break;
            }
            let Some((number, prepared)) = state.waiting.pop_front() else { break };
            let stamp = match state.check_stamp(queue, number, &prepared) {
                None => None,
                Some(StampCheck::Next(stamp)) => Some(stamp),
                Some(StampCheck::Repeat(place)) => {
                    let receipt = Entry::of(place).receipt(Durability::Synced);
                    state.outcomes[number] = Some(Outcome::Stored(receipt));
                    continue;
                }
                Some(StampCheck::InFlight(write_group, at)) => {
                    let repeat = write_group.repeat();
                    state.queued.push(QueuedRun {
                        write_group,
                        repeat,
                        first: at,
                        records: vec![number],
                    });
                    continue;
                }
                Some(other) => {
                    let error = bad_stamp(&other, &prepared);
                    state.refuse_record(number, prepared, error);
                    continue;
                }
            };
            let (_, at) = queue.current();
            if let Err(e) = queue.push(&prepared, stamp, &now) {
                let (error, hash) = (failed(e), prepared.hash);
                state.refuse_record(number, prepared, error.clone());
                // The next lookup may succeed, and its record would overtake this one.
                let same: VecDeque<_>;
                (same, state.waiting) =
                    state.waiting.drain(..).partition(|(_, it)| it.hash == hash);
                for (number, prepared) in same {
                    state.refuse_record(number, prepared, error.clone());
                }
                continue;
            }
            pushed = true;
            if queue.acks_immediately(state.level) {
                let receipt = queue.receipt(at, Durability::Buffered);
                state.outcomes[number] = Some(Outcome::Stored(receipt));
            } else {
                let (write_group, _) = queue.current();
                match state.queued.last_mut() {
                    Some(part) if part.continues_at(write_group, at) => part.records.push(number),
                    _ => {
                        let (write_group, records) = (Arc::clone(write_group), vec![number]);
                        state.queued.push(QueuedRun { write_group, repeat: 0, first: at, records });
                    }
                }
            }
            let permit = if state.waiting.is_empty() { state.permit.take() } else { None };
            queue.attach(state.level, permit);
        }
        let all = state.waiting.is_empty();
        // Left only if every record was refused.
        let permit = if all { state.permit.take() } else { None };
        Admitted { all, pushed, waker: if all { state.waker.take() } else { None }, permit }
    }

    /// Refuses the records that are not yet queued.
    pub(crate) fn refuse(&self, error: &Error) {
        let (waker, permit) = {
            let mut state = self.state();
            while let Some((number, prepared)) = state.waiting.pop_front() {
                state.outcomes[number] = Some(Outcome::Refused(prepared.record, error.clone()));
            }
            (state.waker.take(), state.permit.take())
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        drop(permit);
    }

    fn state(&self) -> MutexGuard<'_, BatchState> {
        self.0.lock().ignore_poison()
    }
}

impl BatchState {
    fn refuse_record(&mut self, number: usize, prepared: PreparedRecord, error: Error) {
        // A repeated record is in the log already.
        if error.kind() != ErrorKind::Repeated {
            self.end_run(number);
        }
        self.outcomes[number] = Some(Outcome::Refused(prepared.record, error));
    }

    /// In a run, refuses the appends after the one that has record `number`.
    fn end_run(&mut self, number: usize) {
        let Some((starts, error)) = self.run.as_deref() else { return };
        let Some(next) = starts.get(starts.partition_point(|start| *start <= number)) else {
            return;
        };
        let kept = self.waiting.partition_point(|(number, _)| number < next);
        for (number, prepared) in self.waiting.drain(kept..) {
            self.outcomes[number] = Some(Outcome::Refused(prepared.record, error.clone()));
        }
    }

    /// Checks a record of a stamped batch. The first new record fixes the batch's base sequence.
    fn check_stamp(
        &mut self,
        queue: &mut AppendQueue,
        number: usize,
        prepared: &PreparedRecord,
    ) -> Option<StampCheck> {
        let stamp = self.stamp.as_mut()?;
        let (producer, epoch) = (stamp.producer.get(), stamp.epoch.get());
        let asked = stamp.base.map(|base| base.saturating_add(number as u64));
        let check = queue.producers().check_stamp(producer, epoch, asked, prepared.content);
        if let StampCheck::Next(BatchStamp { base, .. }) = check
            && stamp.base.is_none()
        {
            stamp.base = base.checked_sub(number as u64);
        }
        Some(check)
    }
}

/// The result of [`PendingBatch::admit`]. Wake the waker and drop the permit outside the append
/// lock.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) all: bool,
    pub(crate) pushed: bool,
    pub(crate) waker: Option<Waker>,
    #[expect(dead_code, reason = "kept until it may be dropped")]
    pub(crate) permit: Option<Permit>,
}

impl Receipts for PendingBatch {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let mut state = self.state();
        if !state.waiting.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let BatchState { outcomes, queued, .. } = &mut *state;
        let mut pending = false;
        let poll = |part: &QueuedRun, cx| {
            part.write_group.poll_as(part.repeat, part.first, part.records.len() as u32, cx)
        };
        queued.retain(|part| match poll(part, cx) {
            Poll::Pending => {
                pending = true;
                true
            }
            Poll::Ready(known) => {
                for (number, outcome) in part.records.iter().zip(known) {
                    outcomes[*number] = Some(outcome);
                }
                false
            }
        });
        if pending {
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(outcomes).into_iter().flatten().collect())
    }

    fn base(&self) -> Option<u64> {
        self.state().stamp.and_then(|stamp| stamp.base)
    }
}

/// Batches that wait for room in the queue, in call order.
#[derive(Debug, Default)]
pub(crate) struct Backlog(VecDeque<(Weak<PendingBatch>, Option<Arc<PendingBatch>>)>);

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, batch: &Arc<PendingBatch>, on_drop: OnDrop) {
        let kept = (on_drop == OnDrop::Keep).then(|| Arc::clone(batch));
        self.0.push_back((Arc::downgrade(batch), kept));
    }

    /// Admits batches in order until one does not fit. Wake and drop the results outside the append
    /// lock: they may call back.
    pub(crate) fn admit(
        &mut self,
        mut admit: impl FnMut(&PendingBatch) -> Admitted,
    ) -> Vec<(Arc<PendingBatch>, Admitted)> {
        let mut results = Vec::new();
        while let Some((first, _)) = self.0.front() {
            if let Some(batch) = first.upgrade() {
                let admitted = admit(&batch);
                let all = admitted.all;
                results.push((batch, admitted));
                if !all {
                    break;
                }
            }
            self.0.pop_front();
        }
        results
    }

    pub(crate) fn refuse(self, error: &Error) {
        self.0
            .iter()
            .filter_map(|(batch, _)| batch.upgrade())
            .for_each(|batch| batch.refuse(error));
    }
}

#[cfg(test)]
mod tests {
    use procession_core::ErrorKind;

    use super::*;
    use crate::append::queue::tests::{queue, record};

    #[test]
    fn the_backlog_skips_dropped_batches_and_stops_at_the_first_that_does_not_fit() {
        let (mut queue, mut backlog) = (queue(), Backlog::default());
        let [first, dropped, split, last] = [1, 1, 5, 1].map(|count| {
            let waiting = (0..count).map(|number| (number, record())).collect();
            let outcomes = (0..count).map(|_| None).collect();
            let batch =
                Arc::new(PendingBatch::new(outcomes, waiting, Durability::Buffered, None, None));
            backlog.push(&batch, OnDrop::Discard);
            batch
        });
        drop(dropped);
        let now = || Timestamp::from_millis(0);
        let results = backlog.admit(|batch| {
            batch.admit(&mut queue, now, |e| panic!("{e}"), |check, _| panic!("{check:?}"))
        });
        assert_eq!(results.iter().map(|(_, result)| result.all).collect::<Vec<_>>(), [true, false]);
        backlog.refuse(&Error::new(ErrorKind::Closed, "test"));
        let offsets = |batch: &PendingBatch| {
            let Poll::Ready(outcomes) = batch.poll(0, 0, &mut Context::from_waker(Waker::noop()))
            else {
                panic!("pending")
            };
            let offset = |outcome| match outcome {
                Outcome::Stored(receipt) => Some(receipt.offset.get()),
                _ => None,
            };
            outcomes.into_iter().map(offset).collect::<Vec<_>>()
        };
        assert_eq!(offsets(&first), [Some(0)]);
        assert_eq!(offsets(&split), [Some(1), Some(2), None, None, None]);
        assert_eq!(offsets(&last), [None]);
    }
}
