//! Tells the executor what its tenants do, and applies their limits to redrives.

use std::time::Instant;

use super::State;
use crate::ErrorKind;
use crate::consumer::attempt::Ended;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::waits::Wait;
use crate::executor::{ExtendedExecutor, Portion, Scope, TenantLimits, TenantStatus, Turn};
use crate::observe::TurnEnd;
use crate::types::{GroupKey, Progress};

impl State {
    /// Returns whether anything changed.
    pub(crate) fn set_tenant_paused(
        &mut self,
        tenant: &GroupKey,
        paused: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let changed = self
            .executor
            .extended_mut()
            .is_some_and(|it| it.set_tenant_paused(tenant, paused, now));
        if changed && paused {
            // Turns that wait for their crash marks have left the executor already.
            for partition in self.assignment.partitions() {
                self.cancel_guarded_turns(partition, now);
            }
        } else if changed {
            self.dependency.resumed(now);
        }
        effects.wake_workers |= changed;
        changed
    }

    /// Replaces the limits of a tenant, or the defaults.
    pub(crate) fn set_tenant_limits(
        &mut self,
        tenant: Option<&GroupKey>,
        limits: TenantLimits,
        effects: &mut Effects,
    ) {
        if let Some(executor) = self.executor.extended_mut() {
            executor.set_tenant_limits(tenant, limits);
        }
        effects.wake_workers = true;
    }

    pub(crate) fn tenant_status(&self, tenant: &GroupKey, now: Instant) -> Option<TenantStatus> {
        self.executor.extended()?.tenant_status(tenant, now)
    }

    /// The source logs have this many partitions.
    pub(crate) fn set_partitions_total(&mut self, total: u64, now: Instant, effects: &mut Effects) {
        if std::mem::replace(&mut self.partitions_total, total) != total {
            self.update_portion(now);
            effects.wake_workers = true;
        }
    }

    /// A partition counts until it is released, which is before its next owner counts it.
    pub(super) fn update_portion(&mut self, now: Instant) {
        let portion = Portion { owned: self.assignment.len() as u64, total: self.partitions_total };
        if let Some(executor) = self.executor.extended_mut() {
            executor.set_portion(portion, now);
        }
    }

    /// Keeps a redrive turn and returns true, if its tenant must wait.
    pub(super) fn waits_for_tenant(&mut self, turn: &Turn, now: Instant) -> bool {
        // A discard runs no handler.
        let waits = turn.is_redriven()
            && self.config.options.tenant.is_some()
            && !self.dead_letters.withdraw(turn)
            && self
                .executor
                .extended_mut()
                .is_some_and(|executor| executor.keep_redrive(turn, now));
        if waits {
            self.waits.keep(turn, Wait::Tenant);
        }
        waits
    }

    /// Returns a kept redrive turn to its executor: one whose tenant may start it, or any if `all` are wanted.
    pub(super) fn return_redrive(
        &mut self,
        all: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let turn =
            self.executor.extended_mut().and_then(|executor| executor.take_redrive(all, now));
        let Some(turn) = turn else { return false };
        self.return_turn(&turn, now, effects);
        true
    }

    #[inline(never)]
    pub(super) fn end_tenant_turn(&mut self, ended: &Ended, now: Instant, effects: &mut Effects) {
        let Some(executor) = self.executor.extended_mut() else { return };
        if let Some(closed) = executor.tenant_turn_ended(ended.id, ended.end == TurnEnd::Done, now)
        {
            effects.circuits_closed.push(Some(closed));
        }
    }

    /// Tells the tenants whether the consumer's circuit breaker is open.
    pub(super) fn update_outage(&mut self, now: Instant) {
        if let Some(executor) = self.executor.extended_mut() {
            executor.set_outage(self.admission.is_circuit_open(), now);
        }
    }

    /// Stops the consumer if the tenant function has panicked.
    pub(super) fn check_tenant_function(&mut self, effects: &mut Effects) {
        let panic = self.executor.extended().and_then(|it| it.tenant_panic());
        if let Some((key, message)) =
            panic.filter(|_| self.lifecycle.error().is_none() && !self.lifecycle.is_closed())
        {
            let error = self.config.error(ErrorKind::Config).in_group(key.clone()).with_hint(format!(
                "the `tenant` function panicked; nothing was skipped; make it return `None` for a key without a \
                 tenant: {message}"
            ));
            self.fail(error, effects);
        }
    }

    /// The records of a group that this member has not read yet are those that this does not cover.
    pub(crate) fn unread(&self, scope: &Scope) -> Option<Progress> {
        let position = self.assignment.admitted(scope.partition)?;
        let of_tenant =
            self.executor.extended().and_then(|executor| executor.tenant_progress(scope));
        Some(of_tenant.unwrap_or_else(|| Progress::at(position)))
    }

    /// The group that keeps such records from being read.
    pub(crate) fn read_waits_for(&self, scope: &Scope) -> Option<Scope> {
        let Some(executor) = self.executor.extended() else {
            return Some(self.awaited_group(scope.partition)?.0);
        };
        let of_tenant = executor.oldest_of_tenant(scope);
        of_tenant.or_else(|| Some(self.explain_partition(scope.partition)?.cause?.0))
    }
}
