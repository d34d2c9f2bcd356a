//! Holds records back until they are due under [`delay_by`](crate::ConsumerBuilder::delay_by).
//!
//! They wait in front of the executor, which therefore sees no backlog and grants no credit for them. That bounds
//! their memory, and leaves the rest in the log.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::log::Chunk;
use crate::types::{Claim, GroupKey, Offset, PartitionId, Stored, Timestamp};

/// A record whose log time is further ahead of this member's clock must not hold up its partition. It goes to the
/// executor, where only its group waits.
const AHEAD_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Delay {
    by: Duration,
    /// The latest reading of both clocks.
    clock: (Instant, Timestamp),
    queues: BTreeMap<PartitionId, Queue>,
    bytes: u64,
}

struct Queue {
    claim: Claim,
    records: VecDeque<Stored>,
    /// The offset after the last chunk.
    next: Offset,
    /// The executor has not been told of the gap in front of the first record.
    is_new: bool,
}

impl Delay {
    pub(crate) const fn new(by: Duration, clock: (Instant, Timestamp)) -> Self {
        Self { by, clock, queues: BTreeMap::new(), bytes: 0 }
    }

    /// Returns true if the claim had no records here, so that the next due time may have changed.
    pub(super) fn hold(&mut self, claim: Claim, chunk: Chunk, clock: (Instant, Timestamp)) -> bool {
        if self.queues.is_empty() {
            // The driver does not read the clocks while nothing waits.
            self.clock = clock;
        }
        let new = || Queue { claim, records: VecDeque::new(), next: chunk.next, is_new: true };
        let queue = self.queues.entry(claim.partition).or_insert_with(new);
        self.bytes += chunk.records.iter().map(size).sum::<u64>();
        queue.next = queue.next.max(chunk.next);
        queue.records.extend(chunk.records);
        queue.is_new
    }

    /// Takes the records that need not wait here any longer, and returns the time until the next one is due.
    pub(crate) fn take_due(
        &mut self,
        clock: (Instant, Timestamp),
    ) -> (Vec<(Claim, Chunk)>, Option<Duration>) {
        self.clock = clock;
        let (by, mut chunks, mut wait) = (self.by, Vec::new(), None);
        let waits = |stored: &Stored| scheduled(by, stored.log_time, clock.1);
        self.queues.retain(|partition, queue| {
            let count = queue.records.iter().take_while(|it| waits(it).is_none()).count();
            let records: Vec<_> = queue.records.drain(..count).collect();
            let first = queue.records.front();
            wait = wait.into_iter().chain(first.and_then(waits)).min();
            if std::mem::take(&mut queue.is_new) || count > 0 {
                self.bytes -= records.iter().map(size).sum::<u64>();
                let next = first.map_or(queue.next, |first| first.offset);
                chunks.push((queue.claim, Chunk { partition: partition.partition, records, next }));
            }
            first.is_some()
        });
        (chunks, wait)
    }

    pub(super) fn release(&mut self, partition: PartitionId) {
        let records = self.queues.remove(&partition).into_iter().flat_map(|it| it.records);
        self.bytes -= records.map(|stored| size(&stored)).sum::<u64>();
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether large records fill the budget. Credit does not bound them: each claim may exceed it by one record.
    pub(super) fn is_over(&self, bytes_max: u64) -> bool {
        let last = || self.queues.values().filter_map(|queue| queue.records.back()).map(size);
        self.bytes >= bytes_max && last().sum::<u64>() - last().max().unwrap_or(0) >= bytes_max
    }

    /// The first record that waits in a partition.
    pub(super) fn first(&self, partition: PartitionId) -> Option<&Stored> {
        self.queues.get(&partition)?.records.front()
    }

    /// The waiting records of a partition that have this record key.
    pub(super) fn records_of(
        &self,
        partition: PartitionId,
        key: &GroupKey,
    ) -> impl Iterator<Item = &Stored> {
        let records = self.queues.get(&partition).into_iter().flat_map(|it| &it.records);
        records.filter(move |stored| stored.key() == Some(key))
    }

    /// The time until a record is due; `None` if it is.
    pub(super) fn due_in(&self, log_time: Timestamp, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.clock.0);
        left(self.by, log_time, self.clock.1)?.checked_sub(passed).filter(|it| !it.is_zero())
    }

    /// When the clocks were last read.
    pub(super) const fn read_at(&self) -> Instant {
        self.clock.0
    }

    /// For how long a record has been due. `None` while it waits as planned; one from the future does not.
    pub(super) fn overdue(&self, log_time: Timestamp, wall: Timestamp) -> Option<Duration> {
        let is_planned = scheduled(self.by, log_time, wall).is_some();
        (!is_planned).then(|| wall.since(log_time).saturating_sub(self.by))
    }
}

/// The time until a record is due; `None` if it is.
fn left(by: Duration, log_time: Timestamp, wall: Timestamp) -> Option<Duration> {
    let left = by.saturating_add(log_time.since(wall)).checked_sub(wall.since(log_time));
    left.filter(|left| !left.is_zero())
}

/// Like [`left`], but `None` for a record from the future.
fn scheduled(by: Duration, log_time: Timestamp, wall: Timestamp) -> Option<Duration> {
    left(by, log_time, wall).filter(|_| log_time.since(wall) <= AHEAD_MAX)
}

fn size(stored: &Stored) -> u64 {
    stored.record.size_bytes() as u64
}
