//! Applies pauses and the circuit breaker.
//!
//! Both work with any executor: a turn that may not start is *deferred*, which keeps it open and so holds its
//! group. Deferred turns go back to the executor, without an attempt, whenever the conditions change.

use std::time::Instant;

use super::State;
use crate::consumer::attempt::{Ended, Running};
use crate::consumer::report::Warning;
use crate::consumer::state::admission::{Blame, PauseTarget};
use crate::consumer::state::effects::Effects;
use crate::consumer::state::waits::Wait;
use crate::executor::{ExtendedExecutor, Turn, Verdict};
use crate::failure::Failure;
use crate::observe::TurnEnd;
use crate::types::Offset;

impl State {
    /// Returns whether anything changed.
    pub(crate) fn set_paused(
        &mut self,
        target: &PauseTarget,
        paused: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        if !self.admission.set_paused(target, paused) {
            return false;
        }
        if paused {
            // Turns that wait for their crash marks have passed the gate already.
            for partition in self.assignment.partitions() {
                self.cancel_guarded_turns(partition, now);
            }
        } else {
            match target {
                PauseTarget::Consumer => {
                    self.end_wait(Wait::Paused, |_| true, now);
                    self.restart_outages(None);
                }
                PauseTarget::Partition(id) => {
                    self.end_wait(Wait::Paused, |(of, _)| of.partition == *id, now);
                }
                PauseTarget::Group(key) => {
                    let head = self.explain(key, &[], now).map(|it| (it.claim, it.head));
                    self.end_wait(Wait::GroupPaused, |record| Some(*record) == head, now);
                }
            }
        }
        self.return_deferred(now, effects);
        effects.wake_workers = true;
        true
    }

    /// Whether a turn that a worker took earlier may still start.
    pub(crate) fn may_start(&self, turn: &Turn) -> bool {
        !self.admission.is_turn_paused(turn)
            && self.admission.postponed_until().is_none()
            && !self
                .executor
                .extended()
                .is_some_and(|executor| executor.is_turn_held_back(turn.id()))
            && !self.assignment.is_cancelled(turn.claim())
    }

    /// Returns the turn unless it must be deferred.
    #[inline]
    pub(super) fn screen(&mut self, turn: Turn) -> Option<Turn> {
        let Some(wait) = self.admission.defers(&turn) else { return Some(turn) };
        if self.admission.is_group_paused(turn.group()) {
            // Its backlog may fill the partition, which must be reported.
            self.add_waiting(turn.scope(), turn.offset());
        } else {
            // Otherwise `park_when_full` would park it for the backlog of the outage.
            self.failed_groups.remove_waiting(&turn.scope());
        }
        if !turn.is_redriven() {
            self.executor.defer(turn.id());
        }
        self.waits.keep(&turn, wait);
        let is_postponed = self.retries.is_postponed(&turn.scope());
        self.admission.defer(turn, is_postponed);
        None
    }

    /// Returns all deferred turns to their executor. Those that still may not start are deferred again.
    pub(crate) fn return_deferred(&mut self, now: Instant, effects: &mut Effects) {
        for turn in self.admission.take_deferred() {
            self.return_turn(&turn, now, effects);
            effects.wake_workers = true;
        }
        while self.return_redrive(true, now, effects) {}
    }

    pub(super) fn return_turn(&mut self, turn: &Turn, now: Instant, effects: &mut Effects) {
        self.end_keep(turn, now);
        self.failed_groups.remove_waiting(&turn.scope());
        if turn.is_redriven() {
            self.end_redrive_turn(Ended::cancelled(turn.id(), now), now, effects);
        } else {
            self.complete(turn.id(), Verdict::again(now, false), now, effects);
        }
    }

    /// Asks the circuit breakers about the transient failure of the record at `offset`.
    pub(crate) fn blame(
        &mut self,
        running: &Running,
        offset: Offset,
        (failure, error): (&Failure, &str),
        now: Instant,
        effects: &mut Effects,
    ) -> Blame {
        if !self.assignment.owns(running.claim) {
            return Blame::Record;
        }
        let (tenant, of_tenant) = self.blame_tenant(running, offset, (failure, error), now);
        let mut report = |tenant| {
            effects.warnings.push(Warning::CircuitOpened { error: error.to_owned(), tenant });
        };
        let blame = match of_tenant {
            Blame::Outage => Blame::Record,
            _ => self.admission.turn_failed((running, tenant.as_ref()), offset, failure, now),
        };
        self.admission.set_circuit_error(error);
        if blame == Blame::NewOutage {
            report(None);
            self.update_outage(now);
        }
        if of_tenant == Blame::NewOutage {
            report(tenant);
        }
        if blame == Blame::Record && running.attempt > 1 {
            // The executor may hold too few groups to open the breaker.
            self.read_for_probes(effects);
        }
        if (blame == Blame::Outage || of_tenant == Blame::Outage)
            && self.give_up(running, error, now, effects)
        {
            self.admission.forget((running.claim, offset));
            return Blame::GivenUp;
        }
        if of_tenant == Blame::Record {
            return blame;
        }
        self.admission.excuse((running.claim, offset));
        of_tenant
    }

    #[inline]
    pub(super) fn update_breaker(&mut self, ended: &Ended, now: Instant, effects: &mut Effects) {
        let succeeded = ended.end == TurnEnd::Done;
        // Other workers may use the permits that the success grants.
        effects.wake_workers |= succeeded && self.admission.is_circuit_open();
        let tenants_wait = || self.executor.extended().is_some_and(|it| it.is_any_tenant_down());
        if self.admission.turn_ended(ended.id, succeeded, tenants_wait, now) {
            self.update_outage(now);
            effects.circuits_closed.push(None);
            self.end_wait(Wait::Circuit, |_| true, now);
            self.return_deferred(now, effects);
        }
    }
}
