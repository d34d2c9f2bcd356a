//! Decides what to read of each partition, and in which order to return the records. No I/O.
//!
//! A key that has moved has its earlier records in another partition. Those have a lower *rank*, so returning the lowest
//! rank first keeps the order of every key.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::vec;

use crate::log::{Chunk, Want};
use crate::resize::Growth;
use crate::types::{Budget, Offset, Partition, RoutingEpoch, Stored};

/// The limit of one read. At most two are in memory.
pub(super) const READ_MAX: Budget = Budget::new(128 << 10, 32 << 20);
/// The limit of one partition in a read.
const CHUNK_MAX: Budget = Budget::new(8 << 10, 1 << 20);

/// The routing epoch, and the time in a log that has no epochs.
type Rank = (RoutingEpoch, i64);

pub(super) struct Merge {
    growth: Growth,
    /// By partition number.
    lanes: Vec<Lane>,
    /// One for each lane that has not reached its end.
    heads: BinaryHeap<Reverse<Head>>,
}

struct Lane {
    /// The next offset to read.
    next: Offset,
    end: Offset,
    /// None is empty.
    chunks: VecDeque<vec::IntoIter<Stored>>,
    /// The rank of the last record that was read.
    last: Option<Rank>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    /// That of the lane's next record, or a lower bound if it is unread.
    rank: Rank,
    is_unread: bool,
    partition: Partition,
}

impl Merge {
    pub(super) const fn new(growth: Growth) -> Self {
        Self { growth, lanes: Vec::new(), heads: BinaryHeap::new() }
    }

    pub(super) const fn partitions(&self) -> usize {
        self.lanes.len()
    }

    /// Whether every record below the ends was returned.
    pub(super) fn is_done(&self) -> bool {
        self.heads.is_empty()
    }

    /// Moves the ends. `earliest` is needed only if there are new partitions.
    pub(super) fn extend(&mut self, ends: &[Offset], earliest: &[Offset]) {
        let new = |&next| Lane { next, end: next, chunks: VecDeque::new(), last: None };
        self.lanes.extend(earliest.iter().take(ends.len()).skip(self.lanes.len()).map(new));
        self.lanes.iter_mut().zip(ends).for_each(|(lane, end)| lane.end = lane.end.max(*end));
        self.sort();
    }

    /// What to read next. The partitions that others wait for come first.
    pub(super) fn wants(&self) -> Vec<Want> {
        let unread = || (0..).zip(&self.lanes).filter(|(_, lane)| lane.next < lane.end);
        let count = unread().count().max(1) as u64;
        let share = READ_MAX.each(CHUNK_MAX, |all, max| (all / count).clamp(1, max));
        let with_chunks = |chunks| unread().filter(move |(_, lane)| lane.chunks.len() == chunks);
        let want = |(number, lane): (u32, &Lane)| Want {
            partition: Partition::new(number),
            from: lane.next,
            max: Budget::new(share.records.min(lane.end.get() - lane.next.get()), share.bytes),
        };
        with_chunks(0).chain(with_chunks(1)).map(want).collect()
    }

    pub(super) fn add(&mut self, chunks: Vec<Chunk>) {
        for Chunk { partition, mut records, next } in chunks {
            let lane = &mut self.lanes[partition.get() as usize];
            records.truncate(records.partition_point(|stored| stored.offset < lane.end));
            lane.next = lane.next.max(next.min(lane.end));
            if let Some(last) = records.last() {
                lane.last = Some(rank(self.growth, last));
                lane.chunks.push_back(records.into_iter());
            }
        }
        self.sort();
    }

    /// Moves past the records that retention has deleted. Returns whether that leaves a gap after a record that was read,
    /// and `None` if nothing was deleted.
    pub(super) fn skip_to(&mut self, earliest: &[Offset]) -> Option<bool> {
        let mut leaves_gap = None;
        for (lane, &earliest) in self.lanes.iter_mut().zip(earliest) {
            if lane.next < earliest {
                lane.next = earliest;
                leaves_gap = leaves_gap.max(Some(lane.last.is_some()));
            }
        }
        self.sort();
        leaves_gap
    }

    /// The next record, unless a partition must be read first.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<(Partition, Stored)> {
        let mut head = self.heads.peek_mut().filter(|head| !head.0.is_unread)?;
        let partition = head.0.partition;
        let lane = &mut self.lanes[partition.get() as usize];
        let stored = lane.chunks.front_mut()?.next()?;
        lane.chunks.pop_front_if(|chunk| chunk.as_slice().is_empty());
        match lane.head(self.growth, partition) {
            Some(next) => head.0 = next,
            None => drop(PeekMut::pop(head)),
        }
        Some((partition, stored))
    }

    fn sort(&mut self) {
        let lanes = (0..).map(Partition::new).zip(&self.lanes);
        let heads = lanes.filter_map(|(partition, lane)| lane.head(self.growth, partition));
        self.heads = heads.map(Reverse).collect();
    }
}

impl Lane {
    #[inline]
    fn head(&self, growth: Growth, partition: Partition) -> Option<Head> {
        if let Some(stored) = self.chunks.front().and_then(|chunk| chunk.as_slice().first()) {
            return Some(Head { rank: rank(growth, stored), is_unread: false, partition });
        }
        let rank = self.last.unwrap_or((RoutingEpoch::FIRST, i64::MIN));
        (self.next < self.end).then_some(Head { rank, is_unread: true, partition })
    }
}

#[inline]
fn rank(growth: Growth, stored: &Stored) -> Rank {
    match growth {
        Growth::Coordinated => (stored.routing, i64::MIN),
        Growth::Unordered => (stored.routing, stored.log_time.as_millis()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Record, Timestamp};

    fn chunk(partition: u32, from: u64, times: &[i64]) -> Chunk {
        let stored = |(offset, &time)| Stored {
            offset: Offset::new(offset),
            sequence: None,
            log_time: Timestamp::from_millis(time),
            routing: RoutingEpoch::FIRST,
            record: Record::new("key", ""),
        };
        let records = (from..).zip(times).map(stored).collect();
        let next = Offset::new(from + times.len() as u64);
        Chunk { partition: Partition::new(partition), records, next }
    }

    fn merge(growth: Growth, ends: &[u64]) -> Merge {
        let mut merge = Merge::new(growth);
        let ends: Vec<_> = ends.iter().copied().map(Offset::new).collect();
        merge.extend(&ends, &vec![Offset::ZERO; ends.len()]);
        merge
    }

    fn times(merge: &mut Merge) -> Vec<i64> {
        std::iter::from_fn(|| merge.pop()).map(|(_, stored)| stored.log_time.as_millis()).collect()
    }

    #[test]
    fn a_record_of_a_topic_waits_for_partitions_that_may_have_earlier_ones() {
        let mut merge = merge(Growth::Unordered, &[3, 2]);
        merge.add(vec![chunk(1, 0, &[20, 50, 60])]);
        assert_eq!(times(&mut merge), [0; 0]);
        merge.add(vec![chunk(0, 0, &[10, 30])]);
        assert_eq!(times(&mut merge), [10, 20, 30]);
        merge.add(vec![chunk(0, 2, &[40])]);
        assert_eq!((times(&mut merge), merge.is_done()), (vec![40, 50], true));
    }

    #[test]
    fn the_partitions_of_one_routing_epoch_do_not_wait_for_each_other() {
        let mut merge = merge(Growth::Coordinated, &[3, 2]);
        merge.add(vec![chunk(1, 0, &[20, 50])]);
        assert_eq!((times(&mut merge), merge.is_done()), (vec![20, 50], false));
    }

    #[test]
    fn the_reads_in_memory_are_bounded_for_any_number_of_partitions() {
        let mut merge = merge(Growth::Unordered, &[u64::MAX; 1_000]);
        let all = merge.wants().iter().fold(Budget::ZERO, |all, want| all.plus(want.max));
        assert!(all.records <= READ_MAX.records && all.bytes <= READ_MAX.bytes, "{all:?}");
        merge.add(vec![chunk(0, 0, &[1]), chunk(1, 0, &[1]), chunk(1, 1, &[2])]);
        let wanted: Vec<_> = merge.wants().iter().map(|want| want.partition.get()).collect();
        assert_eq!(wanted, Vec::from_iter((2..1_000).chain([0])));
    }

    #[test]
    fn retention_leaves_a_gap_only_after_a_record_that_was_read() {
        let mut merge = merge(Growth::Coordinated, &[9, 9]);
        merge.add(vec![chunk(0, 0, &[1])]);
        assert_eq!(merge.skip_to(&[1, 0].map(Offset::new)), None);
        assert_eq!(merge.skip_to(&[1, 5].map(Offset::new)), Some(false));
        assert_eq!(merge.skip_to(&[2, 6].map(Offset::new)), Some(true));
    }
}
