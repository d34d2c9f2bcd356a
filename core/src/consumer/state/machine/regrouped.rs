//! Keeps a redriven record from overlapping the turns that its key has in other groups.

use std::time::{Duration, Instant};

use super::State;
use crate::consumer::state::effects::Effects;
use crate::executor::{GroupState, Scope, Turn};
use crate::failure::Failure;
use crate::runtime::later;
use crate::types::PartitionId;

/// How often a redriven record checks whether the open turn of another group has ended.
const GROUP_BUSY_RETRY: Duration = Duration::from_millis(20);
/// How often it checks whether this member has got the other partitions of its key, and for how long.
const OWNER_RETRY: Duration = Duration::from_millis(250);
const OWNER_WAIT: Duration = Duration::from_secs(5);

impl State {
    /// Postpones or fails a redrive turn, and returns true, if its key can have another open turn. That is possible
    /// only after a resize, or if a dead letter now has another key than the one it was written under.
    pub(super) fn waits_for_group(
        &mut self,
        turn: &Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        if self.dead_letters.withdraw(turn) {
            return false;
        }
        if let Some(moved) = self.dead_letters.moved(turn) {
            if self.restores_state() {
                let why = "not redriven: a resize has moved its key, and with it the state of `on_claim`; send it \
                           again and discard it";
                let ended = self.fail_unstarted(turn, 0, Failure::permanent(why), now);
                self.end_turn(ended, now, effects);
                return true;
            }
            let log = turn.partition().log;
            let others: Vec<_> =
                moved.partitions.into_iter().map(|it| PartitionId::new(log, it)).collect();
            let is_foreign = |id: &PartitionId| {
                self.assignment.claim(*id).is_none() || self.assignment.is_draining(*id)
            };
            if let Some(foreign) = others.iter().copied().find(is_foreign) {
                self.wait_for_partition(turn, foreign, moved.since, now, effects);
                return true;
            }
            self.dead_letters.reserve(turn, &others);
        }
        let groups = self.dead_letters.groups_to_check(turn);
        self.update_holds(&groups);
        // `pass_handovers` holds the turn for its own group.
        if groups.iter().any(|it| *it != turn.scope() && self.runs_elsewhere(it, now)) {
            self.dead_letters.postpone(turn.id(), later(now, OWNER_RETRY), now);
            return true;
        }
        let is_busy =
            |scope: &&Scope| self.dead_letters.is_group_busy(turn.id(), scope, &*self.executor);
        let Some(busy) = groups.iter().find(is_busy) else { return false };
        self.dead_letters.postpone(turn.id(), later(now, GROUP_BUSY_RETRY), now);
        let state = self.executor.explain(busy).map(|it| self.refine(busy, it).state);
        if matches!(state, Some(GroupState::Paused | GroupState::CircuitOpen)) {
            // The open turn is a deferred one, which does not end by itself.
            self.return_deferred(now, effects);
        }
        true
    }

    /// Members cannot hold each other's groups, so the redrive fails unless this member gets the partition.
    fn wait_for_partition(
        &mut self,
        turn: &Turn,
        foreign: PartitionId,
        since: Instant,
        now: Instant,
        effects: &mut Effects,
    ) {
        // A failure is reported as a turn, so it also waits for one that was handed over.
        if now < later(since, OWNER_WAIT)
            || self.assignment.is_pending(foreign)
            || self.runs_elsewhere(&turn.scope(), now)
        {
            return self.dead_letters.postpone(turn.id(), later(now, OWNER_RETRY), now);
        }
        let why = format!(
            "not redriven: a resize has moved its key to partition {}, where another member may run it at the \
             same time; redrive it while only one member runs, or send it again and discard it",
            foreign.partition
        );
        let ended = self.fail_unstarted(turn, 0, Failure::permanent(why), now);
        self.end_turn(ended, now, effects);
    }

    /// These groups are no longer reserved. A drain may have waited for that.
    pub(super) fn end_reservations(&mut self, groups: &[Scope], effects: &mut Effects) {
        self.update_holds(groups);
        for scope in groups {
            effects.wake_workers = true;
            if self.assignment.is_draining(scope.partition)
                && let Some(claim) = self.assignment.claim(scope.partition)
            {
                self.report_if_drained(claim, effects);
            }
        }
    }
}
