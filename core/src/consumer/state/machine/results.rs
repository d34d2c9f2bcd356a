//! Tells the components that follow the handler's dependency how turns start and end.

use std::time::Instant;

use super::State;
use crate::consumer::attempt::Ended;
use crate::consumer::report::Warning;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::running::group_hash;
use crate::executor::{ExtendedExecutor, Rest, Turn, TurnId};
use crate::observe::TurnEnd;
use crate::runtime::later;
use crate::types::GroupKey;

impl State {
    /// The configured concurrency, or the lower limit that timeouts or refusals have caused.
    pub(super) fn turns_max(&self) -> usize {
        self.admission.concurrency().min(self.dependency.places(None).unwrap_or(usize::MAX))
    }

    #[inline]
    pub(super) fn tenant_of_turn(&self, turn: TurnId) -> Option<GroupKey> {
        self.executor.extended()?.tenant_of_turn(turn).cloned()
    }

    /// Returns the turn, unless it would take the place of the records that have not timed out.
    pub(super) fn pass_overload(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        let concurrency = |tenant: Option<&GroupKey>| {
            let own = tenant.and_then(|name| self.tenant_status(name, now)?.limits.concurrency);
            own.unwrap_or_else(|| self.admission.concurrency())
        };
        let group = self.dependency.has_failures().then(|| hash_of(&turn));
        let Some(delay) = group.and_then(|it| self.dependency.delay(it, concurrency, now)) else {
            return Some(turn);
        };
        self.put_off(&turn, later(now, delay), now, effects);
        None
    }

    /// The turn goes to a handler.
    #[inline(always)]
    pub(super) fn note_running(&mut self, turn: &Turn, now: Instant, effects: &mut Effects) {
        let (mut is_first, mut stamp) =
            (turn.attempt() == 1 && !turn.is_redriven(), Default::default());
        if self.dependency.has_breaker() {
            let (group, tenant) = (
                self.dependency.has_failures().then(|| hash_of(turn)),
                self.tenant_of_turn(turn.id()),
            );
            is_first &= !group.is_some_and(|it| self.dependency.has_failed(it));
            stamp = self.dependency.started(group, tenant.as_ref(), turn.is_redriven(), now);
            self.update_caps(tenant, now);
        }
        effects.wake_driver |= self.running.started(turn, is_first, stamp, now);
    }

    /// Call this before the executor learns of the end.
    #[inline]
    pub(super) fn note_result(&mut self, ended: &Ended, now: Instant, effects: &mut Effects) {
        if let Some(record) = ended.exhausted.as_ref().filter(|_| self.dependency.has_failures()) {
            let group = group_hash(record.claim.partition, record.group.as_ref(), record.offset);
            // If the only failing record is rejected, it was the cause of any outage.
            if self.dependency.forget(group) && ended.end == TurnEnd::Permanent {
                self.dependency.end_outage(self.tenant_of_turn(ended.id).as_ref(), now);
                if !self.dependency.has_failures() {
                    self.close_circuit(now, effects);
                }
            }
        }
        let Some(turn) = self.running.get_mut(ended.id) else { return };
        let needs_tenant = self.dependency.has_breaker() || self.no_success.has_waits();
        let executor = self.executor.extended().filter(|_| needs_tenant);
        let tenant = executor.and_then(|it| it.tenant_of_turn(ended.id));
        if ended.verdict.terminal > 0 {
            self.no_success.succeeded(tenant);
        }
        let is_attempt = || {
            ended.exhausted.is_some()
                || matches!(ended.verdict.rest, Rest::Again { counted: true, .. })
        };
        if ended.end != TurnEnd::Done && turn.is_first && is_attempt() {
            self.no_success.first_attempt_failed(now);
            #[cfg(feature = "metrics")]
            if let Some(timings) = &mut self.timings {
                timings.first_attempt_failed(turn.group_hash());
            }
        }
        if self.dependency.has_breaker() {
            effects.wake_workers |= self.dependency.places(None).is_some();
            let group = self.dependency.has_failures().then(|| turn.group_hash());
            let mut call = turn.call(tenant);
            if ended.end == TurnEnd::Done {
                self.dependency.succeeded(&mut call, group, self.admission.concurrency(), now);
            }
            self.dependency.ended(&mut call, now);
            self.update_caps(tenant.cloned(), now);
        }
        self.running.ended(ended.id);
    }

    /// Passes this tenant's lowered concurrency to the executor, and lifts the limits of tenants that were pruned.
    #[inline]
    pub(super) fn update_caps(&mut self, tenant: Option<GroupKey>, now: Instant) {
        if self.dependency.should_prune() {
            self.dependency.prune(now).iter().for_each(|name| self.update_cap(name));
        }
        if let Some(name) = tenant {
            self.update_cap(&name);
        }
    }

    fn update_cap(&mut self, tenant: &GroupKey) {
        if let Some(executor) = self.executor.extended_mut() {
            executor.cap_tenant(tenant, self.dependency.places(Some(tenant)));
        }
    }

    /// The turn has made its tenant, or the consumer, wait at least `until` then.
    pub(crate) fn note_wait(
        &mut self,
        turn: TurnId,
        until: Instant,
        now: Instant,
        effects: &mut Effects,
    ) {
        let tenant = self.tenant_of_turn(turn);
        if let Some(for_how_long) = self.no_success.waits(tenant.as_ref(), until, now) {
            effects.warnings.push(Warning::KeepsWaiting { tenant, for_how_long });
        }
    }
}

pub(super) fn hash_of(turn: &Turn) -> u64 {
    group_hash(turn.partition(), turn.group(), turn.offset())
}
