//! Hands partitions over to this same member, for a live seek or skip.

use std::ops::Range;
use std::time::Instant;

use futures::channel::mpsc::unbounded;

use super::{ClaimFuture, State};
use crate::ErrorKind;
use crate::consumer::report::NotMoved;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::seeks::{Change, SeekJob, Target};
use crate::executor::{Revoke, TurnId};
use crate::membership::OutOfRange;
use crate::types::{Claim, Offset, PartitionId};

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

    /// Returns whether `out_of_range` may pass these records. It must not if their letters are retired for a replay, so
    /// the claim then ends. The next one restores the letters of the deleted records.
    pub(crate) fn begin_out_of_range(
        &mut self,
        claim: Claim,
        offsets: Range<Offset>,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let (id, offset) = (claim.partition, offsets.start);
        if !self.assignment.owns(claim) || !self.dead_letters.replays(id, &offsets) {
            return true;
        }
        if self.config.options.out_of_range == OutOfRange::Latest {
            // It also passes records that exist, whose letters a claim would retire again.
            let error = self.config.error(ErrorKind::Trimmed).in_partition(id).at_offset(offset);
            let hint = "retention has deleted records during a replay, and continuing at the latest offset (`out_of_range`) would lose their \
                        dead letters; seek to the earliest or the latest offset, which restores them";
            self.fail(error.with_hint(hint), effects);
        }
        // A draining partition admits nothing, so its progress stays below these records.
        self.drain_and_claim_again(id, offset, now, effects);
        false
    }

    /// Ends the claim of a partition because of its record at `offset`. It is claimed again unless it is being taken away.
    pub(super) fn drain_and_claim_again(
        &mut self,
        id: PartitionId,
        offset: Offset,
        now: Instant,
        effects: &mut Effects,
    ) {
        let claims_again = self.seek_obstacle(id).is_none();
        if !self.assignment.is_draining(id) {
            self.start_drain(&[id], now, effects);
        }
        if claims_again {
            let targets = vec![Target { id, offset, replies: unbounded().0 }];
            let drain_within = Some(self.config.options.handoff_within);
            self.seeks.push(SeekJob { change: Change::ClaimAgain, targets, drain_within });
            self.seeks.start_drain(id);
            effects.wake_driver = true;
        }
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
            self.add_zombies(*id);
            self.assignment.assign_in_flight(*id, claim.clone());
        }
        claims
    }

    #[cold]
    pub(super) fn end_turn_for_seeks(&mut self, turn: TurnId, effects: &mut Effects) {
        effects.wake_driver |= self.seeks.has_drains();
        let Some(id) = self.seeks.remove_zombie(turn) else { return };
        if let Some(claim) = self.assignment.claim(id) {
            if self.assignment.is_draining(id) && self.revoke(claim, Revoke::Drain) == 0 {
                self.report_if_drained(claim, effects);
            }
        } else if !self.assignment.is_pending(id) && self.outliving_turns(id) == 0 {
            self.report_if_unused(id, effects);
        }
    }
}
