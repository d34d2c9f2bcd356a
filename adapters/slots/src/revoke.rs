//! Groups that are kept from running, and partitions that are given up.

use std::time::Instant;

use procession_core::{GroupKey, Hold};

use crate::Slots;
use crate::partition::Name;
use crate::row::GroupIndex;

impl Slots {
    pub(crate) fn hold_scope(&mut self, at: usize, key: Option<&GroupKey>, how: Option<Hold>) {
        let name = self.name_of(key, None);
        let partition = &mut self.partitions[at];
        let mut changed = Vec::new();
        match (name, how) {
            (Some(name), how) => {
                changed.extend(partition.find(&name));
                match how {
                    Some(hold) => partition.holds.insert(name, hold),
                    None => partition.holds.remove(&name),
                };
            }
            // No scope names one of these records, so they cannot be held, only let go.
            (None, Some(_)) => {}
            (None, None) => {
                let own = partition.holds.extract_if(|name, _| matches!(name, Name::Own(_)));
                let own: Vec<_> = own.map(|(name, _)| name).collect();
                changed.extend(own.iter().filter_map(|name| partition.find(name)));
            }
        }
        // No group exists before the first call that passes `now`.
        let Some(now) = self.now else { return };
        for group in changed {
            self.settle(GroupIndex { partition: at, group }, now);
        }
    }

    /// Starts nothing more of the claim and drops what waits. Open turns end; the window stays, to
    /// tell what is finished. Returns how many turns are open.
    pub(crate) fn drain(&mut self, at: usize, now: Instant) -> usize {
        let Some(live) = &mut self.partitions[at].live else { return 0 };
        let open = live.open;
        if !std::mem::replace(&mut live.draining, true) {
            self.sharing -= 1;
            self.empty(at, now);
        }
        open
    }

    /// Forgets the claim. Open turns become zombies: they keep their groups shut, and no slot busy.
    /// Returns how many.
    pub(crate) fn fence(&mut self, at: usize, now: Instant) -> usize {
        let partition = &mut self.partitions[at];
        let Some(live) = &mut partition.live else { return 0 };
        let open = live.open;
        if !live.draining {
            self.sharing -= 1;
        }
        for (_, group) in &mut partition.groups {
            if group.turn.is_some_and(|turn| self.turns.outlive(turn)) {
                self.row.free(group.slot);
                group.since = now;
            }
        }
        self.empty(at, now);
        self.partitions[at].live = None;
        open
    }

    /// Drops all records of a partition but those of open turns that count. What was dropped stays
    /// unfinished.
    fn empty(&mut self, at: usize, now: Instant) {
        let partition = &mut self.partitions[at];
        let Some(live) = &mut partition.live else { return };
        for (_, group) in &mut partition.groups {
            let turn = group.turn.and_then(|turn| self.turns.get(turn));
            let runs = turn.is_some_and(|turn| !turn.zombie);
            for waiting in group.records.drain(usize::from(runs)..) {
                self.held = self.held.minus(live.let_go(&waiting));
            }
            if !runs {
                group.reset_head();
            }
        }
        // These records have no scope, so a hold on them could never be released.
        partition.holds.retain(|name, _| !matches!(name, Name::Own(_)));
        let groups: Vec<_> = partition.groups.iter().map(|(group, _)| group).collect();
        for group in groups {
            self.settle(GroupIndex { partition: at, group }, now);
        }
    }
}
