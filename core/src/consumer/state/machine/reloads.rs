//! Passes the executor's requests for evicted payloads to the driver, and the answers back.

use std::time::Instant;

use super::State;
use crate::consumer::observe::observe;
use crate::consumer::state::effects::Effects;
use crate::executor::{Evictable, ExtendedExecutor};
use crate::log::Chunk;
use crate::types::{Budget, Claim, Offset};

impl State {
    #[cold]
    pub(super) fn request_reload(&mut self, claim: Claim, offset: Offset, effects: &mut Effects) {
        let is_retry = self.executor.extended().is_some_and(|it| it.is_retry_load(claim, offset));
        self.reloads.request(claim, offset, is_retry);
        effects.wake_driver |= !self.reloads_wait;
    }

    /// The next read, if one may start. [`end_reload`](Self::end_reload) must follow.
    pub(crate) fn begin_reload(&mut self) -> Option<(Claim, Offset, Budget)> {
        let reads_max = self.reloads_max();
        self.reloads_wait = reads_max == 0;
        loop {
            let (claim, offset) = self.reloads.begin(reads_max)?;
            match self.reload_size(claim, offset) {
                Some(max) => return Some((claim, offset, max)),
                None => self.reloads.end(claim),
            }
        }
    }

    pub(crate) fn end_reload(&mut self, claim: Claim) {
        self.reloads.end(claim);
    }

    /// `None` if the record is no longer needed.
    pub(crate) fn reload_size(&self, claim: Claim, offset: Offset) -> Option<Budget> {
        match self.executor.extended() {
            Some(executor) => executor.reload_size(claim, offset),
            None => Some(self.executor.reload_max(claim)),
        }
    }

    pub(super) fn reloads_max(&self) -> usize {
        self.executor.extended().map_or(usize::MAX, |it| it.reloads_max())
    }

    pub(crate) fn take_horizon_questions(&mut self) -> Vec<Claim> {
        self.executor.extended_mut().map_or_else(Vec::new, |it| it.take_horizon_questions())
    }

    pub(crate) fn average_record_bytes(&self, claim: Claim) -> Option<u64> {
        self.executor.extended()?.average_record_bytes(claim)
    }

    pub(crate) fn set_horizon(
        &mut self,
        claim: Claim,
        evictable: Option<Evictable>,
        now: Instant,
        effects: &mut Effects,
    ) {
        if let Some(executor) = self.executor.extended_mut() {
            executor.set_horizon(claim, evictable, now);
            effects.wake_workers = true;
        }
    }

    /// Gives reloaded records to the executor.
    pub(crate) fn reloaded(
        &mut self,
        claim: Claim,
        mut chunk: Chunk,
        now: Instant,
        effects: &mut Effects,
    ) {
        let Some(admitted) = self.assignment.admitted(claim.partition) else { return };
        // New records come only from the membership, which counts them against the credit.
        chunk.records.retain(|stored| stored.offset < admitted);
        chunk.next = chunk.next.min(admitted);
        for stored in &chunk.records {
            self.reloads.remove(claim, stored.offset);
        }
        self.executor.admit(claim, chunk, now);
        effects.wake_workers = true;
    }

    /// Skips a record that retention deleted before it could be reloaded.
    pub(crate) fn skip_deleted(
        &mut self,
        claim: Claim,
        offset: Offset,
        now: Instant,
        effects: &mut Effects,
    ) {
        observe(&self.config, claim, |events| events.skipped(offset, None, "removed from the log"));
        self.retries.forget((claim, offset));
        let completed = self.executor.gone(claim, offset, now);
        self.after_complete(completed, effects);
        effects.wake_workers = true;
    }
}
