//! Where one member reads each of its claims, and how far its credit goes.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;

use super::{FIRST_READ_MAX, READ_MAX};
use crate::log::{Chunk, Want};
use crate::membership::assignor::LogPartition;
use crate::membership::{Event, Inlet};
use crate::runtime::yield_now;
use crate::signal::{Seen, Signal};
use crate::sync::{Mutex, lock};
use crate::types::{Budget, Claim, LogId, LogUuid, Offset, PartitionId};

pub(crate) struct Fetcher {
    inlet: Arc<dyn Inlet>,
    /// Indexed by [`LogId`].
    logs: Vec<LogUuid>,
    positions: Mutex<HashMap<PartitionId, FetchPosition>>,
    positions_changed: Signal,
    /// Like `positions_changed`, for fresh positions only.
    fresh_changed: Signal,
}

struct FetchPosition {
    claim: Claim,
    /// `None` until the claim is started.
    next: Option<Offset>,
    /// The total that may be delivered under this claim.
    window: Budget,
    delivered: Budget,
    /// No read was issued under this claim yet.
    fresh: bool,
    /// The [skippable](Inlet::skippable) ranges that are still ahead of this position.
    skippable: VecDeque<(Offset, Offset)>,
    /// The last skipped range was larger than a full read, and another skippable range follows.
    is_sparse: bool,
}

impl FetchPosition {
    /// The read that credit allows, if the partition is in this log.
    fn want(&self, log: LogId) -> Option<Want> {
        let limit = if self.is_sparse { FIRST_READ_MAX } else { Budget::MAX };
        let max = self.window.minus(self.delivered).each(limit, u64::min);
        let want = Want { partition: self.claim.partition.partition, from: self.next?, max };
        (self.claim.partition.log == log && !max.is_spent()).then_some(want)
    }

    /// Where reading continues after a chunk of this size that ends at `next`.
    fn skip_finished(&mut self, next: Offset, chunk: Budget) -> Offset {
        while self.skippable.front().is_some_and(|(_, to)| *to <= next) {
            self.skippable.pop_front();
        }
        let to =
            self.skippable.front().filter(|(from, _)| *from < next).map_or(next, |(_, to)| *to);
        let records = to.get() - next.get();
        let bytes = records.saturating_mul(chunk.bytes / chunk.records.max(1));
        self.is_sparse =
            self.skippable.len() > 1 && READ_MAX.minus(Budget::new(records, bytes)).is_spent();
        to
    }
}

impl Fetcher {
    pub(crate) fn new(inlet: Arc<dyn Inlet>, logs: Vec<LogUuid>) -> Self {
        let (positions, positions_changed, fresh_changed) = Default::default();
        Self { inlet, logs, positions, positions_changed, fresh_changed }
    }

    /// Stops reading these partitions, and takes them from the consumer.
    pub(crate) fn release(&self, partitions: Vec<PartitionId>) {
        lock(&self.positions).retain(|partition, _| !partitions.contains(partition));
        self.inlet.event(Event::Lost(partitions));
    }

    /// Sets the offset from which a claim is read.
    pub(crate) fn start(&self, claim: Claim, from: Offset) {
        let skippable = self.inlet.skippable(claim).iter().collect();
        self.update(claim, |position| {
            (position.next, position.skippable) = (Some(from), skippable);
        });
    }

    /// Raises the total that may be delivered under a claim.
    pub(crate) fn credit(&self, claim: Claim, total: Budget) {
        self.update(claim, |FetchPosition { window, .. }| {
            window.records = window.records.max(total.records);
            window.bytes = window.bytes.max(total.bytes);
        });
    }

    /// Waits until a claim is started or credited.
    pub(super) async fn positions_changed(&self, seen: &mut Seen) {
        self.positions_changed.changed(seen).await;
    }

    /// Waits until the consumer's byte budget allows another chunk.
    pub(super) async fn ready(&self) {
        let mut has_waited = false;
        poll_fn(|cx| {
            let poll = self.inlet.poll_ready(cx);
            has_waited |= poll.is_pending();
            poll
        })
        .await;
        if has_waited {
            // The readers of the other logs must see the room too, before this one fills it.
            yield_now().await;
        }
    }

    /// The reads that credit allows in one log, ordered by partition.
    pub(super) fn wants(&self, log: LogId) -> Vec<(Claim, Want)> {
        let positions = lock(&self.positions);
        let mut wants: Vec<_> =
            positions.values().filter_map(|it| Some((it.claim, it.want(log)?))).collect();
        wants.sort_unstable_by_key(|(claim, _)| *claim);
        wants
    }

    /// If some of these claims are fresh, removes the others and returns true. They then count as requested.
    pub(super) fn keep_fresh(&self, wants: &mut Vec<(Claim, Want)>) -> bool {
        let mut positions = lock(&self.positions);
        let take_fresh = |(claim, _): &(Claim, Want)| {
            let position = positions.get_mut(&claim.partition);
            position.is_some_and(|it| it.claim == *claim && std::mem::take(&mut it.fresh))
        };
        let fresh: Vec<_> = wants.iter().copied().filter(take_fresh).collect();
        let found = !fresh.is_empty();
        if found {
            *wants = fresh;
        }
        found
    }

    /// Waits until a fresh claim in this log can be read.
    pub(super) async fn fresh_claim(&self, log: LogId) {
        let mut seen = Seen::default();
        while !lock(&self.positions).values().any(|it| it.fresh && it.want(log).is_some()) {
            self.fresh_changed.changed(&mut seen).await;
        }
    }

    /// Passes a chunk to the consumer. Returns whether the fetch position advanced.
    pub(super) fn deliver(&self, claim: Claim, mut chunk: Chunk) -> bool {
        let bytes = chunk.records.iter().map(|r| r.record.size_bytes() as u64).sum();
        let got = Budget::new(chunk.records.len() as u64, bytes);
        {
            let mut positions = lock(&self.positions);
            let Some(position) = positions.get_mut(&claim.partition) else { return false };
            let at = position.next.filter(|_| position.claim == claim);
            let Some(at) = at else { return false };
            if chunk.records.is_empty() && chunk.next <= at {
                return false;
            }
            chunk.next = position.skip_finished(chunk.next, got);
            position.next = Some(chunk.next);
            position.delivered = position.delivered.plus(got);
        }
        self.inlet.event(Event::Records(claim, chunk));
        true
    }

    /// Passes the records below `earliest` that a claim does not need, and stops reading if it has ended. Returns
    /// whether that changes the read at `from`.
    pub(super) fn pass_unneeded(&self, claim: Claim, from: Offset, earliest: Offset) -> bool {
        let Some(needed) = self.inlet.needs_from(claim) else {
            lock(&self.positions).retain(|_, position| position.claim != claim);
            return true;
        };
        let (partition, next) = (claim.partition.partition, needed.min(earliest));
        self.deliver(claim, Chunk { partition, records: Vec::new(), next });
        from < next
    }

    /// Reports that `from..to` is skipped, and moves the fetch position to `to`.
    pub(super) fn skip(&self, claim: Claim, from: Offset, to: Offset) {
        self.inlet.event(Event::Skipped { claim, from, to });
        let partition = claim.partition.partition;
        self.deliver(claim, Chunk { partition, records: Vec::new(), next: to });
    }

    /// Changes the position of a claim. A newer epoch resets the position; an older one is ignored.
    fn update(&self, claim: Claim, change: impl FnOnce(&mut FetchPosition)) {
        let (window, delivered) = (Budget::ZERO, Budget::ZERO);
        let new = || FetchPosition {
            claim,
            next: None,
            window,
            delivered,
            fresh: true,
            skippable: VecDeque::new(),
            is_sparse: false,
        };
        let mut positions = lock(&self.positions);
        let position = positions.entry(claim.partition).or_insert_with(new);
        if position.claim.epoch < claim.epoch {
            *position = new();
        }
        if position.claim == claim {
            change(position);
            let is_fresh = position.fresh;
            drop(positions);
            self.positions_changed.notify();
            if is_fresh {
                self.fresh_changed.notify();
            }
        }
    }

    /// Translates log identities to this member's log numbers.
    pub(crate) fn partition_ids(&self, partitions: &[LogPartition]) -> Vec<PartitionId> {
        let id = |(uuid, partition): &LogPartition| {
            let log = self.logs.iter().position(|log| log == uuid)?;
            Some(PartitionId::new(LogId::new(log as u32), *partition))
        };
        partitions.iter().filter_map(id).collect()
    }
}
