//! Redrives and discards that wait until their group's earlier letters in other source partitions are finished.
//!
//! Nothing is stored for them: the command stays in effect, so a new owner postpones it again.

use std::time::Instant;

use super::{Command, Group, Letter, PartitionIndex, Phase};
use crate::types::{GroupKey, Offset, RoutingEpoch};

/// A command that has stopped in front of a letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Postponed {
    command: Command,
    /// The routing epoch and the source offset of that letter.
    pub(crate) routing: RoutingEpoch,
    pub(crate) source: Offset,
    pub(crate) since: Instant,
    /// No command covers the letters that it waits for.
    pub(crate) is_stuck: bool,
}

impl PartitionIndex {
    /// Ends the group's redrive in front of this letter, if [`offer`](Self::offer) would take it.
    pub(crate) fn postpone(&mut self, at: Offset, letter: &Letter, now: Instant) {
        let (routing, source) = (letter.stored.routing, letter.stored.offset);
        // The key shares a buffer with many letters.
        let group = letter.stored.key().map(|key| GroupKey::from(key.as_ref()));
        let Some(entry) = self.groups.get_mut(&group) else { return };
        if let Phase::Redriving { command, upto, open, read: read @ false, .. } = &mut entry.phase
            && at <= *upto
            && self.by_source.get(&source) == Some(&at)
        {
            // A claim precedes every letter.
            (*upto, *read) = (Offset::new(at.get().saturating_sub(1)), true);
            if *open == 0 {
                self.completed.push(group.clone());
            }
            let command = *command;
            self.postponed
                .insert(group, Postponed { command, routing, source, since: now, is_stuck: false });
        }
    }

    /// Requests the postponed commands again, except those that must `wait`. Returns their groups.
    pub(crate) fn resume(
        &mut self,
        mut wait: impl FnMut(&Group, &mut Postponed) -> bool,
    ) -> Vec<Group> {
        let mut resumed = Vec::new();
        for (group, postponed) in &mut self.postponed {
            if let Some(entry) = self.groups.get_mut(group).filter(|it| it.phase == Phase::Idle)
                && !wait(group, postponed)
            {
                entry.phase = Phase::Requested(postponed.command);
                postponed.is_stuck = false;
                self.requested += 1;
                resumed.push(group.clone());
            }
        }
        resumed
    }

    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Whether a postponed command will continue without a further one.
    pub(crate) fn expects_resume(&self) -> bool {
        self.postponed.values().any(|it| !it.is_stuck)
    }

    /// The groups whose new records wait for a discard that is stuck.
    pub(crate) fn awaiting_discard(&self) -> impl Iterator<Item = &Group> {
        let stuck =
            self.postponed.iter().filter(|(_, it)| it.is_stuck && it.command == Command::Discard);
        stuck.map(|(group, _)| group)
    }

    /// The group must get no new letters meanwhile, because they would be discarded too.
    pub(super) fn awaits_discard(&self, group: &Group) -> bool {
        self.postponed.get(group).is_some_and(|it| it.command == Command::Discard)
    }
}
