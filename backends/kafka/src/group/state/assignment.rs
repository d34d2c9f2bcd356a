//! Decides which partitions the member owns, and how to answer rebalances.
//!
//! librdkafka reports assignments and revocations, but not everything in between. [`MemberInfo`]
//! reveals the rest:
//!
//! ```text
//!  the member id changed         the member was evicted; others may have owned its partitions
//!  the generation has advanced   librdkafka rejoined before the revocation was answered
//!  the assignment is lost        other members own the partitions
//! ```

use std::collections::BTreeSet;

use procession_core::{LogId, PartitionId};

use crate::config::Protocol;
use crate::native::MemberInfo;

/// An action for the poll loop. Actions must be performed in order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Stop these partitions without committing.
    Lose(Vec<PartitionId>),
    /// Unassign lost partitions that librdkafka is still fetching.
    Unassign,
    /// Answer an assignment, without fetching any of it yet.
    Accept,
    /// Answer a revocation, after which librdkafka rejoins.
    Release,
    /// Drain and commit these partitions, then call [`AssignmentState::handed_over`].
    HandOver(Vec<PartitionId>),
    /// Report these partitions to the consumer as assigned.
    Announce(Vec<PartitionId>),
    /// The assignment is empty.
    Idle,
    /// Join with a new client.
    Replace,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AssignmentState {
    protocol: Protocol,
    owned: BTreeSet<PartitionId>,
    /// The member id under which `owned` was assigned.
    member_id: Option<String>,
    /// Partitions that librdkafka considers assigned, although the member has since been evicted.
    unconfirmed: BTreeSet<PartitionId>,
    /// The partitions that are being drained.
    handoff: Option<Vec<PartitionId>>,
    /// The generation of the last planned revocation, until the next assignment.
    revoked_in: Option<i32>,
    /// This client will not take part in another rebalance.
    is_stuck: bool,
    /// The partitions that the group revoked while a stuck client drains all of them.
    revoked_while_stuck: Vec<PartitionId>,
    /// The client is leaving the group to join it again, so its next assignment has a new generation.
    is_resubscribing: bool,
    /// A join or rejoin is pending.
    is_joining: bool,
    /// The member is leaving and ignores further assignments.
    is_leaving: bool,
}

impl AssignmentState {
    /// The state of a client that has just started to join.
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self { protocol, is_joining: true, ..Self::default() }
    }

    pub(crate) const fn owned(&self) -> &BTreeSet<PartitionId> {
        &self.owned
    }

    pub(crate) const fn is_joining(&self) -> bool {
        self.is_joining
    }

    /// Whether the client will not take part in another rebalance.
    pub(crate) const fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// The member is about to leave the group.
    pub(crate) const fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// The partitions that are being drained.
    pub(crate) fn handoff(&self) -> Option<&[PartitionId]> {
        self.handoff.as_deref()
    }

    /// Whether the member was evicted since its last assignment. During a rebalance librdkafka does
    /// not mark the assignment as lost, but it clears the member id.
    pub(crate) fn is_lost(&self, member: &MemberInfo) -> bool {
        member.is_lost || member.member_id != self.member_id
    }

    /// The group generation. KIP-848 has only member epochs.
    fn generation(&self, member: &MemberInfo) -> Option<i32> {
        member.generation.filter(|_| self.protocol != Protocol::Consumer)
    }

    // ---- Rebalance events ------------------------------------------------------------------

    /// Handles an assignment.
    pub(crate) fn on_assign(
        &mut self,
        member: &MemberInfo,
        assigned: Vec<PartitionId>,
    ) -> Vec<Action> {
        self.is_joining = false;
        if self.is_stuck && self.handoff.is_some() {
            // The client is draining everything and will be replaced, so do not claim these.
            return vec![Action::Accept];
        }
        let has_resubscribed = std::mem::take(&mut self.is_resubscribing);
        if let Some(revoked_in) = self.revoked_in.take()
            && !has_resubscribed
            && self.protocol == Protocol::Cooperative
        {
            // The assignment that follows a revocation has the same generation. librdkafka then
            // rejoins.
            self.is_joining = member.generation == Some(revoked_in);
            self.is_stuck |= !self.is_joining;
        }
        if self.is_leaving {
            return vec![Action::Accept];
        }
        let mut actions = Vec::new();
        // librdkafka rejoins during a drain if partitions are added or a call raced with the
        // revocation. Another member may own the draining partitions by now.
        if let Some(abandoned) = self.handoff.take() {
            actions.push(self.lose(abandoned));
        }
        actions.push(Action::Unassign);
        if self.protocol == Protocol::Eager {
            // An eager assignment replaces the previous one, whose revocation may not have been
            // reported.
            actions.push(self.lose_all());
            self.unconfirmed.clear();
        }
        let owned = self.claimable(member, assigned, &mut actions);
        actions.push(Action::Accept);
        self.owned.extend(owned.iter().copied());
        if !owned.is_empty() {
            actions.push(Action::Announce(owned));
        } else if self.owned.is_empty() && self.member_id.is_some() {
            actions.push(Action::Idle);
        }
        actions
    }

    /// The partitions to claim. A member that was evicted during a rebalance rejoins with its old
    /// partitions, and librdkafka does not report them again. Others may have owned them meanwhile,
    /// so they are dropped and claimed again once the member has an id.
    fn claimable(
        &mut self,
        member: &MemberInfo,
        assigned: Vec<PartitionId>,
        actions: &mut Vec<Action>,
    ) -> Vec<PartitionId> {
        if self.member_id != member.member_id {
            self.unconfirmed.extend(&self.owned);
            actions.extend([self.lose_all(), Action::Unassign]);
            self.member_id.clone_from(&member.member_id);
        }
        self.unconfirmed.extend(assigned);
        match self.member_id {
            Some(_) => std::mem::take(&mut self.unconfirmed).into_iter().collect(),
            None => Vec::new(),
        }
    }

    /// Handles a revocation.
    pub(crate) fn on_revoke(
        &mut self,
        member: &MemberInfo,
        revoked: Vec<PartitionId>,
    ) -> Vec<Action> {
        // The group now waits for this member.
        self.is_joining = false;
        if self.is_stuck && self.handoff.is_some() && !member.is_lost {
            // The running drain covers all partitions, and its end answers the revocation.
            let actions = self.check_generation(member);
            self.revoked_while_stuck.extend(revoked);
            self.revoked_in = self.generation(member);
            return actions;
        }
        self.revoked_in = None;
        let mut actions = Vec::new();
        // As in `on_assign`, but without a separate unassign: librdkafka would take it as the
        // answer.
        if let Some(abandoned) = self.handoff.take() {
            actions.push(self.lose(abandoned));
        }
        self.unconfirmed.retain(|partition| !revoked.contains(partition));
        if self.is_lost(member) || revoked.is_empty() {
            actions.extend(self.release(revoked));
            return actions;
        }
        self.revoked_in = self.generation(member);
        if self.is_leaving {
            actions.extend(self.release(revoked));
        } else {
            self.handoff = Some(revoked.clone());
            actions.push(Action::HandOver(revoked));
        }
        actions
    }

    // ---- Handoffs --------------------------------------------------------------------------

    /// Abandons the drain if librdkafka has rejoined without waiting for it, since the group may
    /// have reassigned the partitions. They are unassigned with the next answer, because a call now
    /// would count as that answer.
    pub(crate) fn check_generation(&mut self, member: &MemberInfo) -> Vec<Action> {
        // Without a generation, librdkafka is still waiting.
        let has_rejoined =
            self.generation(member).is_some_and(|now| self.revoked_in.is_some_and(|of| now > of));
        if self.handoff.is_none() || !has_rejoined {
            return Vec::new();
        }
        let abandoned = if self.is_stuck {
            self.revoked_in = None;
            std::mem::take(&mut self.revoked_while_stuck)
        } else {
            self.handoff.take().unwrap_or_default()
        };
        vec![self.lose(abandoned)]
    }

    /// The drain has finished or timed out, or its partitions were lost.
    pub(crate) fn handed_over(&mut self) -> Vec<Action> {
        let gone = self.handoff.take();
        gone.map_or_else(Vec::new, |gone| self.release(gone))
    }

    /// Drops these partitions and answers the revocation.
    fn release(&mut self, gone: Vec<PartitionId>) -> Vec<Action> {
        self.is_joining = true;
        vec![self.lose(gone), Action::Release]
    }

    // ---- The client ------------------------------------------------------------------------

    /// Replaces a stuck client, after draining its partitions. If librdkafka 2.16 rejoins before a
    /// revocation is answered, `rkcg_rebalance_incr_assignment` stays set and the client ignores
    /// all later rebalances. The group would wait for it for `max.poll.interval.ms`.
    pub(crate) fn replace_if_stuck(&mut self) -> Option<Action> {
        if !self.is_stuck || self.handoff.is_some() {
            return None;
        }
        if !self.owned.is_empty() {
            let all: Vec<_> = self.owned.iter().copied().collect();
            self.handoff = Some(all.clone());
            return Some(Action::HandOver(all));
        }
        *self = Self::new(self.protocol);
        Some(Action::Replace)
    }

    /// Whether no rebalance, handoff or replacement of the client is under way.
    pub(crate) const fn is_steady(&self) -> bool {
        !self.is_joining && !self.is_stuck && !self.is_resubscribing && self.handoff.is_none()
    }

    /// The client will revoke everything, leave the group and join it again.
    pub(crate) const fn resubscribe(&mut self) {
        self.is_resubscribing = true;
    }

    /// The client needs other settings, so [`Self::replace_if_stuck`] drains and replaces it.
    pub(crate) const fn retire_client(&mut self) {
        self.is_stuck = true;
    }

    /// The client is unusable. Drops all partitions, after which [`Self::replace_if_stuck`] replaces it.
    pub(crate) fn abandon_client(&mut self) -> Vec<Action> {
        (self.is_stuck, self.handoff) = (true, None);
        vec![self.lose_all(), Action::Release]
    }

    /// The join failed, so there is no response to wait for.
    pub(crate) const fn join_failed(&mut self) {
        self.is_joining = false;
    }

    /// Drops these partitions without a handoff.
    pub(crate) fn lose(&mut self, lost: Vec<PartitionId>) -> Action {
        self.owned.retain(|partition| !lost.contains(partition));
        Action::Lose(lost)
    }

    /// Drops the partitions of a topic that no longer exists.
    pub(crate) fn lose_log(&mut self, log: LogId) -> Action {
        self.unconfirmed.retain(|partition| partition.log != log);
        self.lose(self.owned.iter().copied().filter(|partition| partition.log == log).collect())
    }

    pub(crate) fn lose_all(&mut self) -> Action {
        Action::Lose(std::mem::take(&mut self.owned).into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
