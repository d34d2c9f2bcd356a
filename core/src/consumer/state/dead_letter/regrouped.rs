//! Redrives dead letters whose ordering key has changed since they were written.
//!
//! Such a record stays in its old group in the index and in the redrive executor, which keeps the order of the
//! dead letters. Only its turn has the new key. The new group is held from the first attempt to start that turn
//! until it ends.

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;

use super::{DeadLetterState, RedriveJob, index_id, source_of};
use crate::dead_letter::Letter;
use crate::executor::{GroupExecutor, GroupState, Scope, Turn, TurnId, Verdict};
use crate::types::{Offset, PartitionId};

impl DeadLetterState {
    /// The payloads that supersede those of these dead letters, by offset.
    pub(crate) fn superseded(
        &self,
        job: &RedriveJob,
        letters: &[(Offset, Letter)],
    ) -> HashMap<Offset, Option<Bytes>> {
        let owned = self.indexes.get(&index_id(job.log, job.claim.partition));
        let payload = |at| Some((at, owned?.index.payload(at)?.clone()));
        letters.iter().filter_map(|(at, _)| payload(*at)).collect()
    }

    pub(crate) fn has_regrouped(&self) -> bool {
        !self.regrouped.is_empty()
    }

    /// Whether a record from another group runs in this one, or waits to.
    pub(super) fn is_reserved(&self, scope: &Scope) -> bool {
        self.regrouped.values().any(|reserved| reserved == scope)
    }

    /// Whether the group of a redrive turn has another open turn, in either executor.
    pub(crate) fn is_group_busy(&self, turn: &Turn, executor: &dyn GroupExecutor) -> bool {
        let scope = turn.scope();
        if !self.is_reserved(&scope) {
            return false;
        }
        let is_open = |state| matches!(state, GroupState::Running | GroupState::Shut);
        let mut others = self.redrive_turns.iter().filter(|(id, _)| **id != turn.id());
        executor.explain(&scope).is_some_and(|explain| is_open(explain.state))
            || others.any(|(_, other)| match self.regrouped.get(&(other.index_id, other.number)) {
                Some(reserved) => *reserved == scope,
                None => source_of(other.index_id) == scope.partition && other.group == scope.key,
            })
    }

    /// Takes back a redrive turn until `at`. Its group stays held.
    pub(crate) fn postpone(&mut self, id: TurnId, at: Instant, now: Instant) {
        self.redrive_turns.remove(&id);
        let id = TurnId { index: id.index & !Turn::REDRIVEN, ..id };
        self.redrive.complete(id, Verdict::again(at, false), now);
    }

    /// Ends the reservations in a partition, and returns their groups.
    pub(super) fn release_regrouped(&mut self, partition: PartitionId) -> Vec<Scope> {
        let released = self.regrouped.extract_if(|_, scope| scope.partition == partition);
        released.map(|(_, scope)| scope).collect()
    }
}
