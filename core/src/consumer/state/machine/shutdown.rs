//! Stops and closes the consumer, and detects the end under `until_end`.

use std::sync::Arc;
use std::time::Instant;

use super::State;
use crate::Error;
use crate::consumer::report::Summary;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::lifecycle::StopReason;
use crate::executor::ExtendedExecutor;
use crate::membership::Seat;
use crate::types::{Offset, PartitionId};

impl State {
    pub(crate) fn stop(&mut self, reason: StopReason, effects: &mut Effects) {
        self.lifecycle.stop(reason);
        effects.wake_driver = true;
    }

    /// Stops with an error, unless there is an earlier one.
    pub(crate) fn fail(&mut self, error: Error, effects: &mut Effects) {
        self.lifecycle.fail(error);
        effects.wake_driver = true;
    }

    #[inline]
    pub(super) fn check_end(&mut self, effects: &mut Effects) {
        if !self.config.options.until_end || self.lifecycle.stop_reason().is_some() {
            return;
        }
        // A ready turn means that the executor is not idle.
        let has_ready = self.executor.extended().is_some_and(|it| it.has_ready());
        if !(has_ready && !self.lifecycle.is_at_end() && self.assignment.is_known_unfinished()) {
            self.update_end(effects);
        }
    }

    fn update_end(&mut self, effects: &mut Effects) {
        let is_idle = || {
            self.waits.is_idle(&*self.executor)
                && !self.executor.extended().is_some_and(|it| it.awaits_backlog())
        };
        // Once the end was reached, a dead-letter write is for a later record and does not delay the stop.
        let at_end = self.assignment.is_at_end(is_idle)
            && (self.lifecycle.is_at_end() || self.dead_letters.writes() == 0)
            && !self.dead_letters.has_redrives()
            && (self.barriers.is_empty() || !self.awaits_barriers(is_idle));
        let at_end = self.may_end(at_end, effects);
        effects.wake_driver |= self.lifecycle.set_at_end(at_end);
    }

    /// What other members must finish under `until_end`, once this one has finished its partitions.
    pub(crate) fn ends_of_others(&self) -> Option<Vec<(PartitionId, Offset)>> {
        self.lifecycle.is_at_end().then(|| self.assignment.ends_of_others()).flatten()
    }

    /// Stops, unless more work was assigned meanwhile. Returns whether the consumer is stopping.
    pub(crate) fn stop_at_end(&mut self, now: Instant, effects: &mut Effects) -> bool {
        if self.lifecycle.is_at_end() {
            self.report_left_at_barriers(now, effects);
            self.stop(StopReason::End, effects);
        }
        self.lifecycle.stop_reason().is_some()
    }

    /// Progress is final, and the last commit may begin.
    pub(crate) const fn set_drained(&mut self, effects: &mut Effects) {
        self.lifecycle.set_drained();
        effects.wake_driver = true;
    }

    /// Closes the consumer and returns its outcome. The second value holds what refers to the engine, and must
    /// be dropped outside the lock.
    pub(crate) fn close(
        &mut self,
        result: Result<(), Error>,
        now: Instant,
        effects: &mut Effects,
    ) -> (Result<Summary, Error>, impl Sized + use<>) {
        // Turns that wait for their marks have no worker that would end them.
        for partition in self.assignment.partitions() {
            self.cancel_guarded_turns(partition, now);
        }
        if let Some(guard) = self.crash_guard.take() {
            guard.close(|partition| self.config.store_key(partition), self.dropped_claims);
        }
        self.release_suspect_lease(effects);
        let outcome = self.lifecycle.close(result.map(|()| self.summary()));
        let (claims, seeks) = (self.assignment.take_pending(), self.seeks.take_jobs());
        (outcome, (self.take_seat(), self.commit_in_flight.take(), claims, seeks))
    }

    /// A worker or a delivery was dropped. Returns the seat after the last one, to be dropped outside the lock.
    pub(crate) fn remove_holder(&mut self, effects: &mut Effects) -> Option<Arc<dyn Seat>> {
        self.lifecycle.remove_holder();
        effects.wake_workers = true;
        self.take_seat()
    }

    fn take_seat(&mut self) -> Option<Arc<dyn Seat>> {
        self.seat.take_if(|_| self.lifecycle.is_closed() && self.lifecycle.holders() == 0)
    }
}
