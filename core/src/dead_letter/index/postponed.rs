//! Letters that wait until their group's earlier letters in other source partitions are finished.
//!
//! Nothing is stored for them: the command stays in effect, so a new owner postpones it again.

use std::time::Instant;

use super::{Fate, Group, Letter, PartitionIndex, Phase};
use crate::dead_letter::encoding::{Encode, encode_as};
use crate::types::{GroupKey, Offset, RoutingEpoch};

/// A command that has stopped in front of a letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Postponed {
    /// The routing epoch and the source offset of that letter.
    pub(crate) routing: RoutingEpoch,
    pub(crate) source: Offset,
    pub(crate) since: Instant,
    /// No command covers the letters that it waits for, or it has long waited for a replay.
    pub(crate) is_stuck: bool,
}

/// A letter that was written only because its group is held in an earlier partition. A command for the group may have
/// missed it, so it is watched until that partition is seen to wait for an operator, who will then see it too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Following {
    pub(super) at: Offset,
    routing: RoutingEpoch,
    /// The next view of the earlier partitions may be older than the letter.
    is_new: bool,
}

encode_as!(Following, (Offset, u32), |it| (it.at, it.routing.get()), |(at, routing)| {
    Some(Self { at, routing: RoutingEpoch::new(routing), is_new: true })
});

/// The state of a group in the partitions before a routing epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Earlier {
    Free,
    Redriving,
    Held,
}

impl PartitionIndex {
    /// Ends the group's redrive in front of this letter, if [`offer`](Self::offer) would take it.
    pub(crate) fn postpone(&mut self, at: Offset, letter: &Letter, now: Instant) {
        let (routing, source) = (letter.stored.routing, letter.stored.offset);
        let group = letter.stored.key().map(GroupKey::detached);
        let is_valid = self.was_added(at) && !self.finished.contains(at);
        let Some(entry) = self.groups.get_mut(&group) else { return };
        if entry.fate(at, letter.kind) != Fate::Keep
            && entry.first <= at
            && let Some(Phase::Redriving { upto, open, read: read @ false, .. }) = entry.phase_mut()
            && at <= *upto
            && is_valid
        {
            // A claim precedes every letter.
            (*upto, *read) = (Offset::new(at.get().saturating_sub(1)), true);
            if *open == 0 {
                self.completed.push(group.clone());
            }
            self.postponed
                .insert(group, Postponed { routing, source, since: now, is_stuck: false });
        }
    }

    /// Requests the postponed commands again, except those that must `wait`. Returns their groups.
    pub(crate) fn resume(
        &mut self,
        mut wait: impl FnMut(&Group, &mut Postponed) -> bool,
    ) -> Vec<Group> {
        let is_idle =
            |group: &Group| self.groups.get(group).is_some_and(|it| it.phase() == Phase::Idle);
        let resumed = self.postponed.extract_if(|group, it| is_idle(group) && !wait(group, it));
        let resumed: Vec<_> = resumed.map(|(group, _)| group).collect();
        for group in &resumed {
            self.update(group, |_| {});
        }
        resumed
    }

    /// The letter at `at` [follows](Letter::follows) its group from another partition.
    pub(crate) fn follow(&mut self, at: Offset, key: Option<&GroupKey>, routing: RoutingEpoch) {
        self.following.insert(key.map(GroupKey::detached), Following { at, routing, is_new: true });
    }

    /// Requests a redrive of the letters that follow nothing any more. Returns their groups.
    pub(crate) fn resume_following(
        &mut self,
        earlier: impl Fn(&Group, RoutingEpoch) -> Earlier,
    ) -> Vec<Group> {
        let mut free = Vec::new();
        self.following.retain(|group, following| {
            if std::mem::take(&mut following.is_new) {
                return true;
            }
            let earlier = earlier(group, following.routing);
            if earlier == Earlier::Free {
                free.push((group.clone(), following.at));
            }
            earlier == Earlier::Redriving
        });
        free.retain(|(group, at)| self.update(group, |entry| entry.stop_following(*at)));
        free.into_iter().map(|(group, _)| group).collect()
    }

    /// Whether the earlier partitions must be watched.
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty() || !self.following.is_empty()
    }

    /// Whether letters may run without a further command.
    pub(crate) fn expects_resume(&self) -> bool {
        !self.following.is_empty() || self.postponed.values().any(|it| !it.is_stuck)
    }
}
