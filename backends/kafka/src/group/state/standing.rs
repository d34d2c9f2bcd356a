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

use procession_core::PartitionId;

use crate::config::Protocol;
use crate::native::View;

/// An action for the poll loop. Actions must be performed in order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// Stop these partitions without committing.
    Lose(Vec<PartitionId>),
    /// Unassign lost partitions that librdkafka is still fetching.
    Tell,
    /// Answer an assignment, without fetching any of it yet.
    Take,
    /// Answer a revocation, after which librdkafka rejoins.
    LetGo,
    /// Drain and commit these partitions, then call [`AssignmentState::handed_over`].
    HandOver(Vec<PartitionId>),
    /// Report these partitions to the consumer as assigned.
    Own(Vec<PartitionId>),
    /// The assignment is empty.
    Idle,
    /// Join with a new client.
    Replace,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Standing {
    protocol: Protocol,
    ours: BTreeSet<PartitionId>,
    /// The member id under which `owned` was assigned.
    known_as: Option<String>,
    /// Partitions that librdkafka considers assigned, although the member has since been evicted.
    doubtful: BTreeSet<PartitionId>,
    /// The partitions that are being drained.
    handoff: Option<Vec<PartitionId>>,
    /// The generation of the last planned revocation, until the next assignment.
    revoked_in: Option<i32>,
    /// This client will not take part in another rebalance.
    is_stuck: bool,
    /// The partitions that the group revoked while a stuck client drains all of them.
    asked_back: Vec<PartitionId>,
    /// A join or rejoin is pending.
    is_joining: bool,
    /// The member is leaving and ignores further assignments.
    is_leaving: bool,
}

impl Standing {
    /// The state of a client that has just started to join.
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self { protocol, is_joining: true, ..Self::default() }
    }

    pub(crate) const fn ours(&self) -> &BTreeSet<PartitionId> {
        &self.ours
    }

    pub(crate) const fn is_joining(&self) -> bool {
        self.is_joining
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
    pub(crate) fn is_lost(&self, view: &View) -> bool {
        view.is_lost || view.name != self.known_as
    }

    /// The group generation. KIP-848 has only member epochs.
    fn generation(&self, view: &View) -> Option<i32> {
        view.generation.filter(|_| self.protocol != Protocol::Consumer)
    }

    // ---- Rebalance events ------------------------------------------------------------------

    /// Handles an assignment.
    pub(crate) fn given(&mut self, view: &View, given: Vec<PartitionId>) -> Vec<Act> {
        self.is_joining = false;
        if self.is_stuck && self.handoff.is_some() {
            // The client is draining everything and will be replaced, so do not claim these.
            return vec![Act::Take];
        }
        if let Some(revoked_in) = self.revoked_in.take()
            && self.protocol == Protocol::Cooperative
        {
            // The assignment that follows a revocation has the same generation. librdkafka then
            // rejoins.
            self.is_joining = view.generation == Some(revoked_in);
            self.is_stuck |= !self.is_joining;
        }
        if self.is_leaving {
            return vec![Act::Take];
        }
        let mut acts = Vec::new();
        // librdkafka rejoins during a drain if partitions are added or a call raced with the
        // revocation. Another member may own the draining partitions by now.
        if let Some(cut) = self.handoff.take() {
            acts.push(self.lose(cut));
        }
        acts.push(Act::Tell);
        if self.protocol == Protocol::Eager {
            // An eager assignment replaces the previous one, whose revocation may not have been
            // reported.
            acts.push(self.lose_all());
            self.doubtful.clear();
        }
        let ours = self.what_is_ours(view, given, &mut acts);
        acts.push(Act::Take);
        self.ours.extend(ours.iter().copied());
        if !ours.is_empty() {
            acts.push(Act::Own(ours));
        } else if self.ours.is_empty() && self.known_as.is_some() {
            acts.push(Act::Idle);
        }
        acts
    }

    /// The partitions to claim. A member that was evicted during a rebalance rejoins with its old
    /// partitions, and librdkafka does not report them again. Others may have owned them meanwhile,
    /// so they are dropped and claimed again once the member has an id.
    fn what_is_ours(
        &mut self,
        view: &View,
        given: Vec<PartitionId>,
        acts: &mut Vec<Act>,
    ) -> Vec<PartitionId> {
        if self.known_as != view.name {
            self.doubtful.extend(&self.ours);
            acts.extend([self.lose_all(), Act::Tell]);
            self.known_as.clone_from(&view.name);
        }
        self.doubtful.extend(given);
        match self.known_as {
            Some(_) => std::mem::take(&mut self.doubtful).into_iter().collect(),
            None => Vec::new(),
        }
    }

    /// Handles a revocation.
    pub(crate) fn taken(&mut self, view: &View, taken: Vec<PartitionId>) -> Vec<Act> {
        // The group now waits for this member.
        self.is_joining = false;
        if self.is_stuck && self.handoff.is_some() && !view.is_lost {
            // The running drain covers all partitions, and its end answers the revocation.
            let acts = self.look(view);
            self.asked_back.extend(taken);
            self.revoked_in = self.generation(view);
            return acts;
        }
        self.revoked_in = None;
        let mut acts = Vec::new();
        // As in `on_assign`, but without a separate unassign: librdkafka would take it as the
        // answer.
        if let Some(cut) = self.handoff.take() {
            acts.push(self.lose(cut));
        }
        self.doubtful.retain(|partition| !taken.contains(partition));
        if self.is_lost(view) || taken.is_empty() {
            acts.extend(self.let_go(taken));
            return acts;
        }
        self.revoked_in = self.generation(view);
        if self.is_leaving {
            acts.extend(self.let_go(taken));
        } else {
            self.handoff = Some(taken.clone());
            acts.push(Act::HandOver(taken));
        }
        acts
    }

    // ---- Handoffs --------------------------------------------------------------------------

    /// Abandons the drain if librdkafka has rejoined without waiting for it, since the group may
    /// have reassigned the partitions. They are unassigned with the next answer, because a call now
    /// would count as that answer.
    pub(crate) fn look(&mut self, view: &View) -> Vec<Act> {
        // Without a generation, librdkafka is still waiting.
        let is_cut =
            self.generation(view).is_some_and(|now| self.revoked_in.is_some_and(|of| now > of));
        if self.handoff.is_none() || !is_cut {
            return Vec::new();
        }
        let cut = if self.is_stuck {
            self.revoked_in = None;
            std::mem::take(&mut self.asked_back)
        } else {
            self.handoff.take().unwrap_or_default()
        };
        vec![self.lose(cut)]
    }

    /// The drain has finished or timed out, or its partitions were lost.
    pub(crate) fn handed_over(&mut self) -> Vec<Act> {
        let gone = self.handoff.take();
        gone.map_or_else(Vec::new, |gone| self.let_go(gone))
    }

    /// Drops these partitions and answers the revocation.
    fn let_go(&mut self, gone: Vec<PartitionId>) -> Vec<Act> {
        self.is_joining = true;
        vec![self.lose(gone), Act::LetGo]
    }

    // ---- The client ------------------------------------------------------------------------

    /// Replaces a stuck client, after draining its partitions. If librdkafka 2.16 rejoins before a
    /// revocation is answered, `rkcg_rebalance_incr_assignment` stays set and the client ignores
    /// all later rebalances. The group would wait for it for `max.poll.interval.ms`.
    pub(crate) fn replaces(&mut self) -> Option<Act> {
        if !self.is_stuck || self.handoff.is_some() {
            return None;
        }
        if !self.ours.is_empty() {
            let all: Vec<_> = self.ours.iter().copied().collect();
            self.handoff = Some(all.clone());
            return Some(Act::HandOver(all));
        }
        *self = Self::new(self.protocol);
        Some(Act::Replace)
    }

    /// The join failed, so there is no response to wait for.
    pub(crate) const fn answered(&mut self) {
        self.is_joining = false;
    }

    /// Drops these partitions without a handoff.
    pub(crate) fn lose(&mut self, lost: Vec<PartitionId>) -> Act {
        self.ours.retain(|partition| !lost.contains(partition));
        Act::Lose(lost)
    }

    pub(crate) fn lose_all(&mut self) -> Act {
        Act::Lose(std::mem::take(&mut self.ours).into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
