//! Splits a batch into records, and collects their outcomes.

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use procession_core::{
    Appending, Batch, Durability, Error, ErrorKind, OneOrMany, Outcome, Partition, Permit,
    Receipts, Record, Stamp,
};

use super::bypass::Bypass;
use crate::append::refusal::validate;
use crate::segment::stream::SegmentStream;
use crate::sync::IgnorePoison;

/// A record without an outcome.
pub(super) struct Entry {
    pub(super) partition: Partition,
    pub(super) record: Record,
    pub(super) slot: Slot,
}

/// Where the outcome of a record goes.
pub(super) struct Slot {
    /// The caller's stamp, with the number of this record.
    pub(super) stamp: Option<Stamp>,
    /// It was sent to a primary that did not answer.
    pub(super) is_in_doubt: bool,
    pending: Arc<Pending>,
    index: usize,
}

struct Pending(Mutex<State>);

struct State {
    outcomes: OneOrMany<Option<Outcome>>,
    unanswered: usize,
    bypass: Arc<Bypass>,
    base: Option<u64>,
    permit: Option<Permit>,
    waker: Option<Waker>,
}

/// `stream` has the primary's limits. An oversized record is refused here, because it may not fit into a frame.
pub(super) fn split(
    stream: &SegmentStream,
    batch: Batch,
    bypass: Arc<Bypass>,
) -> (Appending, OneOrMany<Entry>) {
    let Batch { records, durability, stamp, permit } = batch;
    let (count, base) = (records.len(), stamp.and_then(|stamp| stamp.base));
    let (outcomes, permit) = ((0..count).map(|_| None).collect(), permit.filter(|_| count > 0));
    let state = State { outcomes, unanswered: count, bypass, base, permit, waker: None };
    let pending = Arc::new(Pending(Mutex::new(state)));
    let entries = records.into_iter().enumerate().filter_map(|(index, (partition, record))| {
        let base = base.map(|base| base.saturating_add(index as u64));
        let stamp = stamp.map(|stamp| Stamp { base, ..stamp });
        let slot = Slot { stamp, is_in_doubt: false, pending: Arc::clone(&pending), index };
        match validate(stream, partition, &record, durability.unwrap_or(Durability::Synced)) {
            // Only the primary knows whether a resize has added the partition.
            Some(error) if error.kind() != ErrorKind::NotFound => {
                slot.finish(Outcome::Refused(record, error), None);
                None
            }
            _ => Some(Entry { partition, record, slot }),
        }
    });
    let entries = entries.collect();
    (Appending::waiting(pending, 0, count as u32), entries)
}

impl Entry {
    /// Ends the record without an answer of the primary.
    pub(super) fn fail(self, error: &Error) {
        let outcome = match self.slot.is_in_doubt {
            true => Outcome::Unknown(error.clone()),
            false => Outcome::Refused(self.record, error.clone()),
        };
        self.slot.finish(outcome, None);
    }
}

impl Slot {
    /// `number` is the one under which the record may be stored. Call this outside all locks: it may call `append`.
    pub(super) fn finish(self, outcome: Outcome, number: Option<u64>) {
        let mut state = self.pending.0.lock().ignore_poison();
        if !matches!(outcome, Outcome::Unknown(_)) {
            state.bypass.settle(1);
        }
        match &mut state.outcomes {
            OneOrMany::One(slot) => *slot = Some(outcome),
            OneOrMany::Many(slots) => slots[self.index] = Some(outcome),
        }
        state.base = state.base.or_else(|| self.stamp.and(number)?.checked_sub(self.index as u64));
        state.unanswered -= 1;
        if state.unanswered == 0 {
            let (permit, waker) = (state.permit.take(), state.waker.take());
            drop(state);
            drop(permit);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl Receipts for Pending {
    fn poll(&self, _: u32, _: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        let mut state = self.0.lock().ignore_poison();
        if state.unanswered > 0 {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let outcomes = std::mem::replace(&mut state.outcomes, OneOrMany::One(None));
        Poll::Ready(outcomes.into_iter().flatten().collect())
    }

    fn base(&self) -> Option<u64> {
        self.0.lock().ignore_poison().base
    }
}
