//! The slots: a fixed number of serial lanes.

use std::collections::{BTreeMap, BTreeSet};

/// Identifies a group by its partition's index and its index in that partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupIndex {
    pub(crate) partition: usize,
    pub(crate) group: usize,
}

/// All slots. Each runs one turn at a time, for the runnable group whose head arrived first. Groups
/// that cannot run are not queued here, so they block no other group.
///
/// At the concurrency limit, the slot whose next record has the lowest *rank* starts first. Each
/// partition numbers its records, so this is fair queueing among partitions. The slots of a batch
/// then finish close together; in round-robin order, the busiest one would run on alone.
#[derive(Debug, Default)]
pub(crate) struct Row {
    slots: Vec<Slot>,
    /// The slots that can start a turn, by rank.
    next: BTreeSet<(u64, usize)>,
    /// The highest rank that has started.
    rank: u64,
}

#[derive(Debug, Default)]
struct Slot {
    /// Groups whose heads may run, and the ranks of these, by when they came.
    ready: BTreeMap<u64, (u64, GroupIndex)>,
    busy: bool,
    /// Its rank in `next`.
    listed: Option<u64>,
}

impl Row {
    /// So many slots more; returns the first of them.
    pub(crate) fn extend(&mut self, slots: u32) -> usize {
        let first = self.slots.len();
        self.slots.resize_with(first + slots as usize, Slot::default);
        first
    }

    /// The head of this group, which came as the `arrival`th record of all, may run.
    pub(crate) fn enter(&mut self, slot: usize, arrival: u64, rank: u64, group: GroupIndex) {
        self.slots[slot].ready.insert(arrival, (rank, group));
        self.list(slot);
    }

    /// It may not after all.
    pub(crate) fn leave(&mut self, slot: usize, arrival: u64) {
        self.slots[slot].ready.remove(&arrival);
        self.list(slot);
    }

    /// The group to run next, whose slot is busy from now on.
    pub(crate) fn start(&mut self) -> Option<GroupIndex> {
        let (rank, slot) = self.next.pop_first()?;
        self.rank = self.rank.max(rank);
        let slot = &mut self.slots[slot];
        (slot.listed, slot.busy) = (None, true);
        slot.ready.pop_first().map(|(_, (_, group))| group)
    }

    /// The turn in this slot has ended, or is none of its business any more.
    pub(crate) fn free(&mut self, slot: usize) {
        self.slots[slot].busy = false;
        self.list(slot);
    }

    /// Whether anything can start.
    pub(crate) fn can_start(&self) -> bool {
        !self.next.is_empty()
    }

    /// The highest rank that has started.
    pub(crate) const fn rank(&self) -> u64 {
        self.rank
    }

    /// Updates the slot's entry in `next`.
    fn list(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        let first = slot.ready.first_key_value().filter(|_| !slot.busy);
        let rank = first.map(|(_, (rank, _))| *rank);
        let before = std::mem::replace(&mut slot.listed, rank);
        if before == rank {
            return;
        }
        if let Some(before) = before {
            self.next.remove(&(before, index));
        }
        if let Some(rank) = rank {
            self.next.insert((rank, index));
        }
    }
}
