//! The unfinished records of a survey, by group and partition.

use std::collections::BTreeMap;

use crate::types::Offset;

/// Twice the timestamp, plus one if the record follows others with that timestamp. The partition breaks further ties.
pub(super) type Rank = i64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    /// The hash of the group's key.
    pub(super) group: u64,
    pub(super) partition: u32,
    /// In the map, it is not below that of the group's previous record in the partition.
    pub(super) rank: Rank,
    pub(super) offset: Offset,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The record's own.
    pub(super) rank: Rank,
    /// The hash of the group's tenant.
    pub(super) tenant: u64,
    /// Part of the hash of its record key.
    pub(super) record_key: u32,
    /// An earlier record of the partition has a higher rank.
    pub(super) is_out_of_order: bool,
    pub(super) is_uncommitted: bool,
}

#[derive(Default)]
pub(super) struct Entries(BTreeMap<Slot, Entry>);

impl Entries {
    /// The records of a partition must be pushed in order.
    pub(super) fn push(&mut self, slot: Slot, entry: Entry) {
        let all = first(slot.group, slot.partition)..first(slot.group, slot.partition + 1);
        let previous = self.0.range(all).next_back();
        let rank = previous.map_or(slot.rank, |(previous, _)| previous.rank.max(slot.rank));
        self.0.insert(Slot { rank, ..slot }, entry);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Slot, &Entry)> {
        self.0.iter()
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&Slot, &Entry) -> bool) {
        self.0.retain(|slot, entry| keeps(slot, entry));
    }

    /// The partitions in which a group has entries, ascending.
    pub(super) fn places(&self, group: u64) -> impl Iterator<Item = u32> {
        let from = move |partition| {
            let (slot, _) = self.0.range(first(group, partition)..).next()?;
            (slot.group == group).then_some(slot.partition)
        };
        std::iter::successors(from(0), move |partition| from(partition + 1))
    }

    /// The group's last record in partition `other` that precedes `slot`, and is not behind one that follows it.
    pub(super) fn last_before(&self, slot: Slot, other: u32) -> Option<(Offset, Entry)> {
        let offset = Offset::new(if other < slot.partition { u64::MAX } else { 0 });
        let earlier = first(slot.group, other)..Slot { partition: other, offset, ..slot };
        self.0.range(earlier).next_back().map(|(found, entry)| (found.offset, *entry))
    }

    /// Whether the group has a record in partition `other` with the timestamp of `slot`, and another record key.
    pub(super) fn is_tied(&self, slot: Slot, other: u32, record_key: u32) -> bool {
        let at = |rank| Slot { rank, ..first(slot.group, other) };
        let mut tied = self.0.range(at(slot.rank & !1)..at((slot.rank | 1).saturating_add(1)));
        tied.any(|(_, entry)| entry.record_key != record_key)
    }

    /// Whether the group's first record in partition `other` precedes `slot`.
    pub(super) fn starts_before(&self, slot: Slot, other: u32) -> bool {
        let mut all = self.0.range(first(slot.group, other)..first(slot.group, other + 1));
        all.next().is_some_and(|(_, entry)| (entry.rank, other) < (slot.rank, slot.partition))
    }

    /// Keeps only the first and the last of a group's consecutive records in one partition. Nothing waits for the
    /// others, and they wait for what the first does. `is_surrounded` says that no unread record precedes a slot.
    pub(super) fn thin(&mut self, is_surrounded: impl Fn(&Slot) -> bool) {
        let mut slots: Vec<_> = self.0.keys().copied().collect();
        for group in slots.chunk_by_mut(|one, other| one.group == other.group) {
            group.sort_unstable_by_key(|slot| (slot.rank, slot.partition, slot.offset));
            for [before, slot, after] in group.array_windows() {
                if before.partition == slot.partition
                    && slot.partition == after.partition
                    && is_surrounded(after)
                {
                    self.0.remove(slot);
                }
            }
        }
    }
}

const fn first(group: u64, partition: u32) -> Slot {
    Slot { group, partition, rank: Rank::MIN, offset: Offset::ZERO }
}
