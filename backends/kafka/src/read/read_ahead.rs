//! Keeps the records that were fetched beyond a read, for the read that continues it. No I/O.
//!
//! A *run* holds every record of a partition in a range of offsets. A partition's latest run is
//! *current*, and only that one can be fetched. Earlier runs are kept too, because a caller may
//! alternate between positions in one partition.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use procession_core::{Offset, Partition, Stored};

use super::batch::ReadBatch;

/// The limit for all runs together. When it is reached, the oldest runs are discarded; if only
/// those of the running read are left, it returns what it has.
const BYTES_MAX: usize = 32 << 20;
/// The least [part](ReadAhead::has_its_part) of that for one run.
const PART_MIN: usize = 1 << 20;
/// The limit for the number of earlier runs, which every read searches.
const EARLIER_MAX: usize = 256;
/// How long a run is fetched after it was read. Meanwhile librdkafka checks its queue every
/// `fetch.queue.backoff.ms`, or polls the broker at the end of the log.
const FETCH_FOR: Duration = Duration::from_secs(1);
/// A run is discarded when it has not been read for this long.
const KEEP_FOR: Duration = Duration::from_secs(10);

/// Where a read starts in each of its partitions.
pub(super) type Positions = BTreeMap<Partition, Offset>;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    current: BTreeMap<Partition, Run>,
    /// Least recently read first.
    earlier: VecDeque<Run>,
    /// The total of all runs.
    bytes: usize,
}

#[derive(Debug)]
struct Run {
    partition: Partition,
    /// `records` has every record in `from..to`.
    from: Offset,
    to: Offset,
    records: VecDeque<Stored>,
    bytes: usize,
    /// The client fetches the partition, and its next record is at or above `to`.
    is_fetched: bool,
    /// It is part of the latest read.
    is_wanted: bool,
    read_at: Instant,
}

impl ReadAhead {
    /// The fetched partitions, each with the offset below which all records have arrived.
    pub(super) fn fetched(&self) -> impl Iterator<Item = (Partition, Offset)> + '_ {
        self.current.values().filter(|run| run.is_fetched).map(|run| (run.partition, run.to))
    }

    /// When the first fetch is [left](Self::left_by), unless a read continues it.
    pub(super) fn stops_at(&self) -> Option<Instant> {
        self.current.values().filter(|run| run.is_fetched).map(|run| run.read_at + FETCH_FOR).min()
    }

    /// The fetched partitions that a read at `positions` moves elsewhere, or that it leaves out and
    /// that have not been read for [`FETCH_FOR`].
    pub(super) fn left_by(&self, positions: &Positions, now: Instant) -> Vec<Partition> {
        let is_left = |run: &&Run| match positions.get(&run.partition) {
            Some(at) => !(run.from..=run.to).contains(at),
            None => now >= run.read_at + FETCH_FOR,
        };
        let fetched = self.current.values().filter(|run| run.is_fetched);
        fetched.filter(is_left).map(|run| run.partition).collect()
    }

    /// The next read does not continue this partition's current run.
    pub(super) fn leave(&mut self, partition: Partition) {
        self.current.entry(partition).and_modify(|run| run.is_wanted = false);
    }

    /// Whether a run that no read waits for holds an equal part of the limit. If it grew further, the runs of callers
    /// that read in turn, or of the partitions of one read, would displace each other before they are read.
    pub(super) fn has_its_part(&self, partition: Partition) -> bool {
        let part = BYTES_MAX / (self.current.len() + self.earlier.len() + 1);
        self.current
            .get(&partition)
            // A read that waits takes each record at once, so its run has only the newest.
            .is_some_and(|run| run.records.len() > 1 && run.bytes >= part.max(PART_MIN))
    }

    /// The current runs that are not part of the latest read.
    pub(super) fn unwanted(&self) -> Vec<Partition> {
        self.current.values().filter(|run| !run.is_wanted).map(|run| run.partition).collect()
    }

    /// Begins a read, and returns the partitions in which it continues a run. Those that it
    /// [leaves](Self::left_by) must have been [stopped](Self::stop).
    pub(super) fn begin(&mut self, positions: &Positions, now: Instant) -> Vec<Partition> {
        self.retire(|run| !run.is_fetched);
        self.current.values_mut().for_each(|run| run.is_wanted = false);
        self.expire(now);
        let mut continued = Vec::new();
        for (&partition, &from) in positions {
            let has = |run: &Run| run.partition == partition && (run.from..run.to).contains(&from);
            let earlier = || self.earlier.remove(self.earlier.iter().rposition(has)?);
            let found = self.current.remove(&partition).or_else(earlier);
            if found.is_some() {
                continued.push(partition);
            }
            let mut run = found.unwrap_or_else(|| Run::new(partition, from, now));
            let skipped = run.records.partition_point(|stored| stored.offset < from);
            let freed: usize = run.records.drain(..skipped).map(|it| bytes(&it)).sum();
            (self.bytes, run.bytes) = (self.bytes - freed, run.bytes - freed);
            (run.from, run.is_wanted, run.read_at) = (from, true, now);
            self.current.insert(partition, run);
        }
        while self.earlier.len() > EARLIER_MAX {
            self.discard_oldest();
        }
        continued
    }

    /// Marks a current run as fetched and returns the offset to fetch from, unless it is fetched
    /// already.
    pub(super) fn start(&mut self, partition: Partition) -> Option<Offset> {
        let run = self.current.get_mut(&partition)?;
        (!std::mem::replace(&mut run.is_fetched, true)).then_some(run.to)
    }

    /// Marks a run as no longer fetched, and returns whether it was. It keeps its records.
    pub(super) fn stop(&mut self, partition: Partition) -> bool {
        self.current.get_mut(&partition).is_some_and(|run| std::mem::take(&mut run.is_fetched))
    }

    /// Adds the next record of a fetched partition.
    pub(super) fn push(&mut self, partition: Partition, stored: Stored) {
        if let Some(run) = self.current.get_mut(&partition)
            && run.is_fetched
            && stored.offset >= run.to
        {
            let size = bytes(&stored);
            (self.bytes, run.bytes) = (self.bytes + size, run.bytes + size);
            run.to = stored.offset.after();
            run.records.push_back(stored);
        }
    }

    /// A fetched partition has no further record below `next`.
    pub(super) fn advance(&mut self, partition: Partition, next: Offset) {
        if let Some(run) = self.current.get_mut(&partition).filter(|run| run.is_fetched) {
            run.to = run.to.max(next);
        }
    }

    /// Moves as many of a partition's records to `batch` as it accepts.
    pub(super) fn serve(&mut self, partition: Partition, batch: &mut ReadBatch) {
        let Some(run) = self.current.get_mut(&partition) else { return };
        while let Some(stored) = run.records.pop_front() {
            let (size, next) = (bytes(&stored), stored.offset.after());
            if let Some(refused) = batch.offer(partition, stored) {
                return run.records.push_front(refused);
            }
            (self.bytes, run.bytes) = (self.bytes - size, run.bytes - size);
            run.from = next;
        }
        batch.advance(partition, run.to);
    }

    /// Discards runs that are neither fetched nor wanted until another record may be added, and
    /// returns whether it may.
    pub(super) fn make_room(&mut self) -> bool {
        if self.bytes >= BYTES_MAX {
            self.retire(|run| !run.is_fetched && !run.is_wanted);
        }
        while self.bytes >= BYTES_MAX && !self.earlier.is_empty() {
            self.discard_oldest();
        }
        self.bytes < BYTES_MAX
    }

    /// Discards the runs that have not been read for [`KEEP_FOR`] and are not fetched.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_old = |run: &Run| !run.is_fetched && now >= run.read_at + KEEP_FOR;
        self.retire(is_old);
        while self.earlier.front().is_some_and(is_old) {
            self.discard_oldest();
        }
    }

    /// Moves current runs to the earlier ones, or drops them if they are empty.
    fn retire(&mut self, is_retired: impl Fn(&Run) -> bool) {
        for (partition, run) in std::mem::take(&mut self.current) {
            if !is_retired(&run) {
                self.current.insert(partition, run);
            } else if run.from < run.to {
                self.earlier.push_back(run);
            }
        }
    }

    fn discard_oldest(&mut self) {
        if let Some(run) = self.earlier.pop_front() {
            self.bytes -= run.bytes;
        }
    }
}

impl Run {
    const fn new(partition: Partition, from: Offset, read_at: Instant) -> Self {
        let records = VecDeque::new();
        Self {
            partition,
            from,
            to: from,
            records,
            bytes: 0,
            is_fetched: false,
            is_wanted: true,
            read_at,
        }
    }
}

/// The memory that a kept record takes.
fn bytes(stored: &Stored) -> usize {
    size_of::<Stored>() + stored.record.size_bytes()
}

#[cfg(test)]
mod tests;
