//! Hands partitions over to this same member, for a live seek or skip.

use std::time::Instant;

use super::{ClaimFuture, State};
use crate::consumer::report::NotMoved;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::seeks::{SeekJob, Target};
use crate::executor::{Revoke, TurnId};
use crate::types::{Offset, PartitionId};

/// The turns that a partition still has, while a seek drains it.
#[derive(Clone, Copy)]
pub(crate) struct Remaining {
    /// Those of the current claim.
    pub(crate) open: usize,
    /// Those that an earlier seek or skip could not cancel.
    pub(crate) zombies: usize,
    /// A handler has the target's record.
    pub(crate) has_target: bool,
}

impl State {
    /// Queues the job for those targets that can be changed now, and returns the others.
    pub(crate) fn request_seek(
        &mut self,
        mut job: SeekJob,
        effects: &mut Effects,
    ) -> Vec<(Target, NotMoved)> {
        let mut refused = Vec::new();
        for target in std::mem::take(&mut job.targets) {
            match self.seek_obstacle(target.id) {
                Some(NotMoved::Stopped) => refused.push((target, NotMoved::Stopped)),
                _ if self.seeks.is_busy(target.id) => refused.push((target, NotMoved::Busy)),
                Some(reason) => refused.push((target, reason)),
                None => job.targets.push(target),
            }
        }
        if !job.targets.is_empty() {
            self.seeks.push(job);
            effects.wake_driver = true;
        }
        refused
    }

    fn seek_obstacle(&self, id: PartitionId) -> Option<NotMoved> {
        if !self.lifecycle.is_running() {
            Some(NotMoved::Stopped)
        } else if self.assignment.is_pending(id) || self.assignment.is_draining(id) {
            Some(NotMoved::Rebalancing)
        } else {
            self.assignment.claim(id).is_none().then_some(NotMoved::NotOwned)
        }
    }

    /// Why a partition that was accepted for a seek is no longer available.
    pub(crate) const fn seek_interruption(&self) -> NotMoved {
        if self.lifecycle.is_running() { NotMoved::Rebalancing } else { NotMoved::Stopped }
    }

    /// Starts no more turns of the partition, unless it is already being taken away.
    pub(crate) fn drain_for_seek(&mut self, id: PartitionId, now: Instant, effects: &mut Effects) {
        if self.seek_obstacle(id).is_none() {
            self.start_drain(&[id], now, effects);
            self.seeks.start_drain(id);
        }
    }

    /// `None` if the drain was interrupted.
    pub(crate) fn remaining_turns(&mut self, id: PartitionId, target: Offset) -> Option<Remaining> {
        let claim = self.assignment.claim(id).filter(|_| self.seeks.is_draining(id))?;
        let zombies = self.seeks.zombies_in(id);
        let has_target = self.running.has(id, target);
        Some(Remaining { open: self.revoke(claim, Revoke::Drain) - zombies, zombies, has_target })
    }

    /// Releases those partitions whose drain was not interrupted, and starts the claims that `claim` returns for them.
    /// This is one step, so a revocation finds either the old claim or a claim in flight, and waits for it.
    pub(crate) fn claim_again(
        &mut self,
        partitions: &[PartitionId],
        claim: impl FnOnce(&[PartitionId]) -> Vec<ClaimFuture>,
        now: Instant,
        effects: &mut Effects,
    ) -> Vec<(PartitionId, ClaimFuture)> {
        let mut kept = partitions.to_vec();
        kept.retain(|id| self.seeks.end_drain(*id) && self.lifecycle.is_running());
        self.release(&kept, now, effects);
        let claims: Vec<_> = kept.iter().copied().zip(claim(&kept)).collect();
        for (id, claim) in &claims {
            self.seeks.add_zombies(*id, self.running.of(*id).map(|(turn, _)| turn));
            self.assignment.assign_in_flight(*id, claim.clone());
        }
        claims
    }

    #[cold]
    pub(super) fn end_turn_for_seeks(&mut self, turn: TurnId, effects: &mut Effects) {
        effects.wake_driver |= self.seeks.has_drains();
        if let Some(id) = self.seeks.remove_zombie(turn)
            && let Some(claim) = self.assignment.claim(id)
            && self.assignment.is_draining(id)
            && self.revoke(claim, Revoke::Drain) == 0
        {
            self.report_if_drained(claim, effects);
        }
    }
}
