//! Holds records back until they are due under [`delay_by`](crate::ConsumerBuilder::delay_by).
//!
//! They wait in front of the executor, which therefore sees no backlog and grants no credit for them. That bounds
//! their memory, and leaves the rest in the log.
//!
//! A log time that is well after the record's arrival is wrong, because of the log's clock or a producer's. Such a
//! *misdated* record waits for the delay from its arrival instead.

mod arrivals;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use self::arrivals::{Arrival, Arrivals, STEPS};
use crate::log::Chunk;
use crate::runtime::later;
use crate::sorted_map::SortedMap;
use crate::types::{Claim, GroupKey, LogId, Offset, PartitionId, Stored, Timestamp};

/// A record whose log time is further ahead of this member's clock must not hold up its partition. It goes to the
/// executor, where only its group waits.
const AHEAD_MAX: Duration = Duration::from_secs(10);
/// The least time between two requests for the ends of a log.
const ENDS_EVERY_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Delay {
    by: Duration,
    /// The latest reading of both clocks.
    clock: (Instant, Timestamp),
    queues: SortedMap<PartitionId, Queue>,
    arrivals: SortedMap<PartitionId, Arrivals>,
    /// Until when a misdated record waits, in each log that has had one.
    misdated_until: SortedMap<LogId, Instant>,
    /// The first misdated record of a log, and how far it is ahead.
    unreported: Vec<(Dated, Duration)>,
    bytes: u64,
}

/// What the due time of a record depends on.
#[derive(Clone, Copy)]
pub(crate) struct Dated {
    pub(crate) partition: PartitionId,
    pub(crate) offset: Offset,
    pub(crate) log_time: Timestamp,
}

impl Dated {
    pub(super) const fn of(partition: PartitionId, stored: &Stored) -> Self {
        Self { partition, offset: stored.offset, log_time: stored.log_time }
    }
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
        Self {
            by,
            clock,
            queues: SortedMap::new(),
            arrivals: SortedMap::new(),
            misdated_until: SortedMap::new(),
            unreported: Vec::new(),
            bytes: 0,
        }
    }

    /// Returns true if the driver has work: the claim had no records here, or a record is misdated.
    pub(super) fn hold(&mut self, claim: Claim, chunk: Chunk, clock: (Instant, Timestamp)) -> bool {
        if self.queues.is_empty() {
            // The driver does not read the clocks while nothing waits.
            self.clock = clock;
        }
        self.note_end(claim.partition, chunk.next, clock);
        let latest = chunk.records.iter().max_by_key(|stored| stored.log_time);
        let is_misdated =
            latest.is_some_and(|it| self.note_misdated(Dated::of(claim.partition, it), clock.0));
        let new = || Queue { claim, records: VecDeque::new(), next: chunk.next, is_new: true };
        let queue = self.queues.get_or_insert_with(claim.partition, new);
        self.bytes += chunk.records.iter().map(size).sum::<u64>();
        queue.next = queue.next.max(chunk.next);
        queue.records.extend(chunk.records);
        queue.is_new || is_misdated
    }

    /// Every record below `end` has been appended.
    pub(super) fn note_end(
        &mut self,
        partition: PartitionId,
        end: Offset,
        (at, wall): (Instant, Timestamp),
    ) {
        self.arrivals.get_or_insert_default(partition).add(Arrival { end, at, wall }, self.by);
    }

    /// Notes a record of a turn that is not due, which may have been read from elsewhere. Returns true if the driver
    /// has work.
    pub(super) fn note_early(&mut self, record: Dated, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.clock.0).as_millis() as i64;
        let wall = Timestamp::from_millis(self.clock.1.as_millis().saturating_add(passed));
        self.note_end(record.partition, record.offset.after(), (now, wall));
        self.note_misdated(record, now)
    }

    /// Returns true if the record is misdated, and no other such record of its log waits.
    fn note_misdated(&mut self, record: Dated, now: Instant) -> bool {
        let Some(arrival) = misdated(&self.arrivals, record) else { return false };
        let (log, due) = (record.partition.log, later(arrival.at, self.by));
        let before = self.misdated_until.get(&log).copied();
        self.misdated_until.insert(log, before.map_or(due, |until| until.max(due)));
        if before.is_none() {
            self.unreported.push((record, record.log_time.since(arrival.wall)));
        }
        before.is_none_or(|until| until <= now && due > now)
    }

    pub(crate) fn take_unreported(&mut self) -> Vec<(Dated, Duration)> {
        std::mem::take(&mut self.unreported)
    }

    /// The logs whose ends must be watched. Waiting records can stop the reading, and a misdated record behind them
    /// must not count as having arrived only when it is read.
    pub(crate) fn logs_to_watch(&self, now: Instant) -> BTreeSet<LogId> {
        // Under a short delay, a misdated record is still in the future when it is read.
        let waiting = self.queues.keys().filter(|_| self.by > AHEAD_MAX).map(|it| it.log);
        let misdated = self.misdated_until.iter().filter(|(_, until)| **until > now);
        waiting.chain(misdated.map(|(log, _)| *log)).collect()
    }

    /// The time between two requests for the ends.
    pub(crate) fn watch_every(&self) -> Duration {
        (self.by / STEPS).max(ENDS_EVERY_MIN)
    }

    /// Takes the records that need not wait here any longer, and returns the time until the next one is due.
    pub(crate) fn take_due(
        &mut self,
        clock: (Instant, Timestamp),
    ) -> (Vec<(Claim, Chunk)>, Option<Duration>) {
        self.clock = clock;
        let (by, mut chunks, mut wait) = (self.by, Vec::new(), None);
        self.queues.retain(|partition, queue| {
            let waits = |stored: &Stored| {
                let is_dated = misdated(&self.arrivals, Dated::of(*partition, stored)).is_none();
                scheduled(by, stored.log_time, clock.1).filter(|_| is_dated)
            };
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
        self.arrivals.remove(&partition);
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
    pub(super) fn due_in(&self, record: Dated, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.clock.0);
        let mut left = left(self.by, record.log_time, self.clock.1)?.checked_sub(passed)?;
        if let Some(arrival) = misdated(&self.arrivals, record) {
            left = left.min(self.by.saturating_sub(now.saturating_duration_since(arrival.at)));
        }
        Some(left).filter(|left| !left.is_zero())
    }

    /// When the clocks were last read.
    pub(super) const fn read_at(&self) -> Instant {
        self.clock.0
    }

    /// For how long a record has been due. `None` while it waits as planned; one from the future does not.
    pub(super) fn overdue(&self, record: Dated, wall: Timestamp) -> Option<Duration> {
        let since = match misdated(&self.arrivals, record) {
            Some(arrival) => arrival.wall,
            None if scheduled(self.by, record.log_time, wall).is_some() => return None,
            None => record.log_time,
        };
        Some(wall.since(since).saturating_sub(self.by))
    }
}

/// The arrival of a record, if its log time is too far after it to be true.
fn misdated(arrivals: &SortedMap<PartitionId, Arrivals>, record: Dated) -> Option<Arrival> {
    let arrival = arrivals.get(&record.partition)?.of(record.offset)?;
    (record.log_time.since(arrival.wall) > AHEAD_MAX).then_some(arrival)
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
