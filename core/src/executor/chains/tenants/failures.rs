//! What failed and postponed turns mean for their tenants. Without tenants, these calls do nothing.

use std::collections::HashMap;
use std::time::Instant;

use super::ANSWER_WITHIN;
use crate::executor::chains::Chains;
use crate::executor::{CircuitFailure, CircuitRules, Fate, TenantFailure, Turn, TurnId, stagger};
use crate::types::{Claim, GroupKey, Offset};

impl Chains {
    /// Counts the failure in the circuit breaker of the turn's tenant, if it has one.
    pub(crate) fn tenant_turn_failed(
        &mut self,
        turn: TurnId,
        failure: CircuitFailure<'_>,
        now: Instant,
    ) -> Option<TenantFailure> {
        let tenants = self.tenants.as_mut()?;
        tenants.advance(self.time.observe(now));
        let ((id, _), rules) = (*tenants.running.get(&turn)?, tenants.options.breaker?);
        if !turn.is_redrive() {
            tenants.failed.insert(self.turns.chain(turn.index));
        }
        let tenant = &mut tenants.all[id as usize];
        let was_open = tenant.circuit.is_open();
        tenant.circuit.failed(
            failure,
            tenant.ready.has_untried(),
            CircuitRules { tenant: id, ..rules },
            tenants.now,
        );
        let result = TenantFailure { was_open, is_open: tenant.circuit.is_open() };
        tenants.update(id);
        Some(result)
    }

    /// Probes then prefer other groups, as after a failure.
    pub(crate) fn tenant_turn_postponed(&mut self, turn: TurnId) {
        if let Some(tenants) = &mut self.tenants
            && tenants.options.breaker.is_some()
            && tenants.running.contains_key(&turn)
            && !turn.is_redrive()
        {
            tenants.failed.insert(self.turns.chain(turn.index));
        }
    }

    /// Holds back the tenant of a running turn. Returns true if it was not postponed already.
    pub(crate) fn postpone_tenant(&mut self, turn: TurnId, until: Instant, now: Instant) -> bool {
        self.time.observe(now);
        let until = self.time.nanos(until);
        let Some(tenants) = self.tenants_at(now) else { return false };
        let Some(&(id, _)) = tenants.running.get(&turn) else { return false };
        let spread = tenants.options.breaker.map_or(0, |rules| stagger(rules.probe_every, id));
        let is_new = !tenants.is_postponed(id);
        let tenant = &mut tenants.all[id as usize];
        tenant.postponed_until = tenant.postponed_until.max(until.saturating_add(spread));
        tenant.doubted_until = tenant.postponed_until.saturating_add(ANSWER_WITHIN);
        tenants.update(id);
        is_new
    }

    /// If the tenant of a failed turn [gives up](crate::executor::Circuit::give_up), returns its kept redrive turns.
    pub(crate) fn give_up_tenant(
        &mut self,
        turn: TurnId,
        read: impl FnOnce() -> HashMap<Claim, Offset>,
        now: Instant,
    ) -> Option<Vec<Turn>> {
        let tenants = self.tenants.as_mut()?;
        tenants.advance(self.time.observe(now));
        let &(id, _) = tenants.running.get(&turn)?;
        let tenant = &mut tenants.all[id as usize];
        if tenant.is_paused || !tenant.circuit.give_up(read, tenants.now) {
            return None;
        }
        let redrives = std::mem::take(&mut tenant.redrives);
        if tenant.circuit.is_weak() && !turn.is_redrive() {
            // This turn's record goes to the policy, and the group's next one has not failed.
            tenants.forget_failure(self.turns.chain(turn.index));
        }
        tenants.redriving.remove(&id);
        tenants.update(id);
        Some(redrives.into())
    }

    /// For a turn that this executor has just yielded.
    pub(crate) fn tenant_fate(&mut self, turn: &Turn) -> Option<Fate> {
        let tenants = self.tenants.as_mut()?;
        let chain = self.turns.chain(turn.id().index);
        let tenant = &tenants.all[tenants.of(chain) as usize];
        let fate =
            tenant.circuit.fate(turn, tenants.failed.contains(&chain), &self.time, tenants.now);
        if tenant.circuit.is_weak() && matches!(fate, Some(Fate::Policy(_))) {
            // The group's next record has not failed.
            tenants.forget_failure(chain);
        }
        fate
    }

    /// [Restarts](crate::executor::Circuit::restart) the outage of a group's tenant, or those of all.
    pub(crate) fn restart_outages(&mut self, group: Option<&GroupKey>) {
        let Some(tenants) = &mut self.tenants else { return };
        let name = group.map(|key| tenants.name_of(Some(key)));
        for id in tenants.ids_of(name.as_ref()) {
            tenants.all[id as usize].circuit.restart();
            tenants.update(id);
        }
    }
}
