//! The slots: a fixed number of serial lanes.

use std::collections::{BTreeMap, VecDeque};

/// Identifies a group by its partition's index and its index in that partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupIndex {
    pub(crate) partition: usize,
    pub(crate) group: usize,
}

/// All slots. Each runs one turn at a time, for the runnable group whose head arrived first. Groups
/// that cannot run are not queued here, so they block no other group.
#[derive(Debug, Default)]
pub(crate) struct Row {
    slots: Vec<Slot>,
    /// Slots that may have something to start; the first one has, after [`tidy`](Self::tidy).
    next: VecDeque<usize>,
}

#[derive(Debug, Default)]
struct Slot {
    /// Groups whose heads may run, by when these came.
    ready: BTreeMap<u64, GroupIndex>,
    busy: bool,
    /// It is in `next`.
    listed: bool,
}

impl Row {
    /// So many slots more; returns the first of them.
    pub(crate) fn extend(&mut self, slots: u32) -> usize {
        let first = self.slots.len();
        self.slots.resize_with(first + slots as usize, Slot::default);
        first
    }

    /// The head of this group, which came as the `arrival`th record of all, may run.
    pub(crate) fn enter(&mut self, slot: usize, arrival: u64, group: GroupIndex) {
        self.slots[slot].ready.insert(arrival, group);
        self.list(slot);
    }

    /// It may not after all.
    pub(crate) fn leave(&mut self, slot: usize, arrival: u64) {
        self.slots[slot].ready.remove(&arrival);
    }

    /// The group to run next, whose slot is busy from now on. Slots take turns.
    pub(crate) fn start(&mut self) -> Option<GroupIndex> {
        self.tidy();
        let slot = &mut self.slots[self.next.pop_front()?];
        (slot.listed, slot.busy) = (false, true);
        slot.ready.pop_first().map(|(_, group)| group)
    }

    /// The turn in this slot has ended, or is none of its business any more.
    pub(crate) fn free(&mut self, slot: usize) {
        self.slots[slot].busy = false;
        self.list(slot);
    }

    /// Whether anything can start.
    pub(crate) fn can_start(&mut self) -> bool {
        self.tidy();
        !self.next.is_empty()
    }

    fn list(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if !slot.listed && slot.can_start() {
            slot.listed = true;
            self.next.push_back(index);
        }
    }

    /// Drops leading slots that have nothing to start any more.
    fn tidy(&mut self) {
        while let Some(slot) = self.next.front().map(|slot| &mut self.slots[*slot]) {
            if slot.can_start() {
                return;
            }
            slot.listed = false;
            self.next.pop_front();
        }
    }
}

impl Slot {
    fn can_start(&self) -> bool {
        !self.busy && !self.ready.is_empty()
    }
}
