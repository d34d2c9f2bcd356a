//! The executor's pending requests for dropped bodies.

use std::collections::HashSet;

use super::Engine;
use crate::log::Chunk;
use crate::types::{Budget, Claim, Offset};

impl Engine {
    /// The requested offsets of each claim that is not `busy`, ascending.
    pub(crate) fn pending_reloads(&self, busy: &HashSet<Claim>) -> Vec<(Claim, Vec<Offset>)> {
        let mut state = self.lock();
        state.loads.retain(|_, offsets| !offsets.is_empty());
        let idle = state.loads.iter().filter(|(claim, _)| !busy.contains(claim));
        idle.map(|(claim, offsets)| (*claim, offsets.iter().copied().collect())).collect()
    }

    /// Takes a request and returns how much to read for it; `None` if an earlier read answered it.
    pub(crate) fn begin_reload(&self, claim: Claim, offset: Offset) -> Option<Budget> {
        let mut state = self.lock();
        state.loads.get_mut(&claim)?.take(&offset)?;
        Some(state.executor.reload_max(claim))
    }

    /// Gives reloaded records to the executor.
    pub(crate) fn reloaded(&self, claim: Claim, mut chunk: Chunk) {
        let now = self.runtime.now();
        self.with(|state, after| {
            let Some(owned) = state.claims.get(&claim.partition) else { return };
            // New records come only from the membership, which counts them against the credit.
            chunk.records.retain(|stored| stored.offset < owned.admitted);
            chunk.next = chunk.next.min(owned.admitted);
            if let Some(offsets) = state.loads.get_mut(&claim) {
                for stored in &chunk.records {
                    offsets.remove(&stored.offset);
                }
            }
            state.executor.admit(claim, chunk, now);
            after.ring = true;
        });
    }
}
