//! Detects a record key that producers send to two partitions, in a log where each producer chooses the partition.
//!
//! Growth moves keys too, and such a log does not say when it grew. But its last partition is its newest, so a record
//! that is later than one in that partition was written at the present count. Only two such records are a split.

use std::num::NonZeroU32;

use super::key_sampler::hash;
use crate::types::{GroupKey, LogUuid, Partition, PartitionId, Stored, Timestamp};

/// How many keys are remembered. A key replaces the one in its slot.
const SLOTS: usize = 1 << 13;
/// One record in this many is sampled, after the first `BURST` samples.
const EVERY: usize = 64;
const BURST: usize = 1 << 13;
/// The most samples of one chunk, so that the burst covers several partitions.
const CHUNK_MAX: usize = 256;
/// How long producers may use the old count after a growth. It is the default of Kafka's clients.
const STALE_MS: i64 = 5 * 60 * 1000;

#[derive(Debug, Default)]
pub(crate) struct RecordKeySplits {
    /// Empty before the first key, and after the warning.
    seen: Vec<Sighting>,
    /// Each sample adds `EVERY`, and each record subtracts one.
    debt: usize,
    /// Indexed by the log's id.
    logs: Vec<Layout>,
    is_finished: bool,
}

/// A key with records in two partitions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Split {
    pub(crate) key: GroupKey,
    pub(crate) partition: PartitionId,
    pub(crate) other: Partition,
    /// The partition count that this relies on. The log may have grown without this member knowing.
    pub(crate) partitions: u32,
    /// The time of the earlier record.
    time: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Sighting {
    hash: u64,
    time: Timestamp,
    partition: Partition,
}

#[derive(Debug, Default)]
struct Layout {
    log: Option<LogUuid>,
    partitions: u32,
    /// Whether the count has changed while this member ran.
    has_grown: bool,
    /// Later records were written at this count.
    since: Option<Timestamp>,
    /// The latest split so far. It may be read before the record that sets `since`.
    split: Option<Split>,
}

impl RecordKeySplits {
    /// Samples the records of a chunk. Returns whether [`take`](Self::take) has a split.
    pub(crate) fn sample(
        &mut self,
        partition: PartitionId,
        log: LogUuid,
        partitions: NonZeroU32,
        records: &[Stored],
    ) -> bool {
        let Some(first) = records.first().filter(|_| !self.is_finished) else { return false };
        let index = partition.log.get() as usize;
        if self.logs.len() <= index {
            self.logs.resize_with(index + 1, Layout::default);
        }
        let layout = &mut self.logs[index];
        layout.observe(log, partitions, partition.partition, first.log_time);

        self.debt = self.debt.saturating_sub(records.len());
        let samples = (BURST - self.debt.div_ceil(EVERY)).min(CHUNK_MAX).min(records.len());
        if samples == 0 {
            return layout.has_split();
        }
        self.debt += samples * EVERY;
        let unused = Sighting { hash: 0, time: first.log_time, partition: partition.partition };
        self.seen.resize(SLOTS, unused);
        for stored in records.iter().step_by(records.len().div_ceil(samples)) {
            // librdkafka sends an empty key to any partition.
            let Some(key) = stored.key().filter(|key| **key != "") else { continue };
            // Each log has its own groups.
            let hash = hash(key.as_ref()) ^ index as u64;
            let now = Sighting { hash, time: stored.log_time, partition: partition.partition };
            let before = std::mem::replace(&mut self.seen[(hash >> 32) as usize % SLOTS], now);
            let time = before.time.min(now.time);
            if before.hash == hash
                && before.partition != now.partition
                && layout.split.as_ref().is_none_or(|split| split.time < time)
            {
                let key = key.detached();
                let partitions = layout.partitions;
                layout.split =
                    Some(Split { key, partition, other: before.partition, partitions, time });
            }
        }
        layout.has_split()
    }

    /// A split that growth does not explain, if its partition count is still the log's.
    pub(crate) fn take(&mut self) -> Option<Split> {
        self.logs.iter_mut().find(|layout| layout.has_split())?.split.take()
    }

    /// Stops sampling, because the warning was given.
    pub(crate) fn finish(&mut self) {
        *self = Self { is_finished: true, ..Self::default() };
    }
}

impl Layout {
    fn observe(&mut self, log: LogUuid, count: NonZeroU32, partition: Partition, time: Timestamp) {
        // A member can be assigned a partition before its log has noticed it.
        let partitions = count.get().max(partition.get().saturating_add(1));
        let is_known = self.log == Some(log);
        if !is_known || partitions > self.partitions {
            *self = Self { log: Some(log), partitions, has_grown: is_known, ..Self::default() };
        }
        if partition.get() == self.partitions - 1 {
            let stale_ms = if self.has_grown { STALE_MS } else { 0 };
            let time = Timestamp::from_millis(time.as_millis().saturating_add(stale_ms));
            self.since = Some(self.since.map_or(time, |since| since.min(time)));
        }
    }

    fn has_split(&self) -> bool {
        self.split.as_ref().zip(self.since).is_some_and(|(split, since)| since < split.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{PARTITION, chunk};

    /// Samples one record for each key, at `time`, from a partition of a log with `count` of them.
    fn read(
        splits: &mut RecordKeySplits,
        (partition, count): (u32, u32),
        time: i64,
        keys: impl IntoIterator<Item = impl ToString>,
    ) -> bool {
        let mut records = chunk(0, keys).records;
        records.iter_mut().for_each(|it| it.log_time = Timestamp::from_millis(time));
        let partition = PartitionId::new(PARTITION.log, Partition::new(partition));
        splits.sample(partition, LogUuid::from_u128(1), count.try_into().unwrap(), &records)
    }

    #[test]
    fn a_key_in_two_partitions_is_noticed_in_any_order_of_reads() {
        let mut splits = RecordKeySplits::default();
        assert!(!read(&mut splits, (0, 4), 20, ["a", ""]));
        assert!(!read(&mut splits, (1, 4), 30, ["a", ""]));
        assert!(read(&mut splits, (3, 4), 10, ["b"]));
        let split = splits.take().unwrap();
        assert_eq!((split.key.as_str(), split.other.get(), split.partitions), (Some("a"), 0, 4));
        assert_eq!(splits.take(), None);
        splits.finish();
        assert!(!read(&mut splits, (3, 4), 10, ["b"]) && !read(&mut splits, (2, 4), 40, ["b"]));
    }

    #[test]
    fn a_key_that_an_earlier_growth_has_moved_is_no_split() {
        let mut splits = RecordKeySplits::default();
        assert!(!read(&mut splits, (3, 6), 20, ["down"]));
        assert!(!read(&mut splits, (1, 6), 10, ["up"]));
        assert!(!read(&mut splits, (5, 6), 20, ["up"]));
        assert!(!read(&mut splits, (1, 6), 30, ["down"]));
    }

    #[test]
    fn producers_have_time_to_notice_a_growth() {
        let mut splits = RecordKeySplits::default();
        assert!(!read(&mut splits, (1, 2), 10, ["a"]));
        assert!(!read(&mut splits, (3, 2), 20, ["a"]));
        assert!(!read(&mut splits, (1, 4), 30, ["a"]));
        assert!(!read(&mut splits, (3, 4), 30 + STALE_MS, ["a"]));
        assert!(read(&mut splits, (1, 4), 40 + STALE_MS, ["a"]));
    }

    #[test]
    fn a_split_is_noticed_long_after_the_start() {
        let mut splits = RecordKeySplits::default();
        for _ in 0..2 * BURST / CHUNK_MAX {
            assert!(!read(&mut splits, (1, 2), 10, 0..CHUNK_MAX));
        }
        assert!(!read(&mut splits, (1, 2), 20, ["a"; EVERY]));
        assert!(read(&mut splits, (0, 2), 30, ["a"; EVERY]));
    }
}
