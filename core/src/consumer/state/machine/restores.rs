//! Keeps the state that `on_claim` restores in step with the claims.

use std::time::Instant;

use super::State;
use crate::consumer::report::{ClaimEnd, GroupCondition, GroupStatus, HealthProblem};
use crate::consumer::state::effects::{Effects, HookCall};
use crate::consumer::state::restores::Restores;
use crate::executor::Turn;
use crate::types::Claim;

/// The most partitions that the status names.
const DESCRIBED_MAX: usize = 10;

impl State {
    pub(crate) const fn restores(&mut self) -> &mut Restores {
        &mut self.restores
    }

    pub(super) fn restores_state(&self) -> bool {
        self.config.options.hooks.restore.is_some()
    }

    /// Reports the end of a claim that was never owned. The future of its hook must have been dropped.
    pub(crate) fn end_restore(&mut self, claim: Claim, effects: &mut Effects) {
        if self.restores.remove(claim) {
            effects.hook = Some(HookCall::Abandoned(claim));
        }
    }

    /// How a claim ends that has no open turn and was drained. Call this before the claim is forgotten.
    pub(super) fn end_of_drained(&mut self, claim: Claim) -> ClaimEnd {
        let is_committed = self.config.options.hooks.claim_end.is_some()
            && self.executor.progress(claim).is_none()
            && self.unsent_in(claim.partition) == 0;
        if is_committed { ClaimEnd::HandedOver } else { ClaimEnd::Lost }
    }

    /// Returns the turn, unless its key may have run in another partition since the state was restored. The partition
    /// is then claimed again.
    pub(super) fn pass_restored(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if self.barriers.is_restored(&turn) {
            return Some(turn);
        }
        self.barriers.restore_again(turn.partition());
        self.return_turn(&turn, now, effects);
        self.drain_and_claim_again(turn.partition(), turn.offset(), now, effects);
        None
    }

    pub(super) fn restore_problem(&self) -> Option<HealthProblem> {
        let partitions = self.restores.waiting().count();
        let error = self.restores.waiting().find_map(|(_, restore)| restore.error.clone());
        (partitions > 0).then_some(HealthProblem::Restoring { partitions, error })
    }

    /// A line of the status for each partition that waits for its state.
    pub(super) fn describe_restores(&self, now: Instant) -> impl Iterator<Item = String> {
        self.restores.waiting().take(DESCRIBED_MAX).map(move |(partition, restore)| {
            let name = self.config.describe(partition);
            let time = now.saturating_duration_since(restore.since);
            format!("partition {name} has been restoring its state for {time:.0?}")
        })
    }

    /// Completes the status of a group whose partition waits for its state.
    pub(super) fn add_restore(&self, status: &mut GroupStatus, now: Instant) {
        let mut waiting = self.restores.waiting();
        if let Some((_, restore)) = waiting.find(|(partition, _)| *partition == status.partition) {
            status.state = GroupCondition::Restoring;
            status.state_age = Some(now.saturating_duration_since(restore.since));
            status.last_error.clone_from(&restore.error);
            status.owner = Some(self.config.member().to_owned());
        }
    }
}
