//! Decides whether a transient failure is an attempt, from the evidence and the circuit breakers.

use std::time::{Duration, Instant};

use super::State;
use crate::consumer::attempt::Running;
use crate::consumer::report::Warning;
use crate::consumer::state::admission::Blame;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::evidence::{Failed, Finding};
use crate::consumer::state::running::group_hash;
use crate::executor::{CircuitFailure, ExtendedExecutor, TenantFailure};
use crate::failure::{Failure, truncate};
use crate::runtime::later;
use crate::types::Offset;

/// The longest backoff of a last attempt that is repeated because turns fail at random.
const REPEAT_WITHIN: Duration = Duration::from_secs(1);
const ERROR_BYTES_MAX: usize = 1024;

impl State {
    /// The record at `offset` had a transient failure, in a consumer with a circuit breaker.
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
        truncate(error, ERROR_BYTES_MAX).clone_into(&mut self.last_error);
        if failure.symptoms().is_timeout {
            self.note_timeout(running.id, now, effects);
        }
        let (record, tenant) = ((running.claim, offset), self.tenant_of_turn(running.id));
        let attempt = if offset == running.offset { running.attempt } else { 1 };
        let retry = self.config.options.retry.clone();
        let failed = Failed {
            partition: running.claim.partition,
            group: group_hash(running.claim.partition, running.group.as_ref(), offset),
            tenant: tenant.as_ref(),
            stamp: self.running.get(running.id).map(|it| it.stamp).unwrap_or_default(),
            failure,
            is_last: attempt >= retry.attempts_max()
                || retry
                    .time_limit()
                    .is_some_and(|it| self.retries.is_out_of_time(record, it, now)),
        };
        let finding = self.examine(failed, offset != running.offset, now);
        let of_breakers =
            self.ask_breakers((running, offset), (failed, finding), error, now, effects);
        let back_off = || retry.waited(attempt).saturating_sub(retry.waited(attempt - 1));
        let blame = match (of_breakers, finding) {
            (Blame::GivenUp, _) => Blame::GivenUp,
            (_, Finding::Blamed { since, times }) if failure.symptoms().is_unanswered => {
                // If the record crashes the dependency, each crash has opened the breaker and restarted its time limit.
                let is_out_of_time = times >= retry.crashes_max()
                    && retry.time_limit().is_some_and(|it| later(since, it) <= now);
                if failed.is_last || is_out_of_time {
                    self.close_circuit(now, effects);
                }
                if is_out_of_time { Blame::GivenUp } else { Blame::Record }
            }
            (_, Finding::Blamed { .. }) => Blame::Record,
            (Blame::Record, Finding::InDoubt) if failed.is_last => {
                Blame::Undecided(back_off().max(REPEAT_WITHIN))
            }
            (Blame::Record, Finding::Random) if failed.is_last => {
                Blame::Undecided(back_off().min(REPEAT_WITHIN))
            }
            _ => of_breakers,
        };
        match blame {
            Blame::Record | Blame::GivenUp => self.admission.forget(record),
            Blame::Undecided(_) => self.admission.excuse(record),
            Blame::NewOutage | Blame::Outage => {
                self.admission.excuse(record);
                self.note_wait(running.id, now, now, effects);
            }
        }
        if blame == Blame::Record && attempt > 1 || matches!(blame, Blame::Undecided(_)) {
            // The executor may hold too few groups to open the breaker, or to succeed.
            self.read_for_probes(effects);
        }
        blame
    }

    /// The latest failure, if the whole consumer waits for an outage.
    pub(super) fn outage(&self, now: Instant) -> Option<&str> {
        let is_evident = self.evidence.as_ref().is_some_and(|it| it.is_outage(now));
        let known = self.presence.outage.as_deref().or_else(|| self.admission.circuit_error());
        known.or_else(|| is_evident.then_some(&self.last_error))
    }

    /// `has_progressed`: earlier records of the turn have succeeded.
    fn examine(&mut self, failed: Failed<'_>, has_progressed: bool, now: Instant) -> Finding {
        let Some(evidence) = &mut self.evidence else { return Finding::Ordinary };
        if has_progressed {
            evidence.succeeded(failed.stamp, || failed.group, failed.tenant);
        }
        // A requested delay says when this record can run, which tells nothing about the others.
        if failed.failure.delay().is_some() && !failed.failure.is_unavailable() {
            return Finding::Ordinary;
        }
        evidence.failed(failed, now)
    }

    /// Counts the failure in the breakers of its tenant and of the consumer.
    fn ask_breakers(
        &mut self,
        (running, offset): (&Running, Offset),
        (Failed { group, tenant, failure, is_last, .. }, finding): (Failed<'_>, Finding),
        error: &str,
        now: Instant,
        effects: &mut Effects,
    ) -> Blame {
        let is_new = self.admission.is_evidence(running, offset, failure);
        let is_unreachable = is_new
            && failure.symptoms().is_unanswered
            && self.evidence.as_ref().is_some_and(|it| it.is_unreachable(tenant));
        let is_unavailable = failure.is_unavailable() || is_unreachable;
        let for_tenant = CircuitFailure {
            evidence: is_new.then_some(group),
            is_unavailable,
            is_common: self.admission.do_many_fail(),
            is_last,
            is_in_doubt: finding == Finding::InDoubt,
            error,
        };
        let of_tenant = match self
            .executor
            .extended_mut()
            .and_then(|it| it.tenant_turn_failed(running.id, for_tenant, now))
        {
            Some(TenantFailure { is_open: true, was_open: true }) => Blame::Outage,
            Some(TenantFailure { is_open: true, was_open: false }) => Blame::NewOutage,
            _ => Blame::Record,
        };
        let of_consumer = match of_tenant {
            Blame::Outage => Blame::Record,
            _ => self.admission.turn_failed(
                (running, tenant),
                offset,
                (failure, is_unavailable),
                now,
            ),
        };
        self.admission.set_circuit_error(error);
        let mut report = |tenant| {
            effects.warnings.push(Warning::CircuitOpened { error: error.to_owned(), tenant });
        };
        if of_consumer == Blame::NewOutage {
            report(None);
            self.update_outage(now);
        }
        if of_tenant == Blame::NewOutage {
            report(tenant.cloned());
        }
        if [of_consumer, of_tenant].contains(&Blame::Outage)
            && self.give_up(running, error, now, effects)
        {
            return Blame::GivenUp;
        }
        if of_tenant == Blame::Record { of_consumer } else { of_tenant }
    }
}
