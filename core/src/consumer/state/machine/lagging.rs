//! Lets the default executor isolate lagging groups, gives it their backlog, and reports what it does.

use std::time::Instant;

use super::State;
use crate::consumer::observe::observe;
use crate::consumer::report::Warning;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::waits::Wait;
use crate::executor::{Explain, ExtendedExecutor, LagEvent, PartitionExplain, Scope};
use crate::log::Chunk;
use crate::types::{Budget, Claim, LogId, Offset, PartitionId};

impl State {
    /// A worker has room and no turn is ready. Returns true if an isolation has changed that.
    #[inline]
    pub(super) fn check_lag(&mut self, now: Instant, effects: &mut Effects) -> bool {
        let Some((executor, may_isolate)) = self.isolation() else { return false };
        let again_at = executor.check_lag(now, may_isolate);
        let has_ready = executor.has_ready();
        if let Some(at) = again_at {
            self.wake_workers_at(at, effects);
        }
        has_ready
    }

    /// Reads past long groups while they keep the workers busy.
    #[inline]
    pub(super) fn check_backlogs(&mut self) {
        if self.executor.extended().is_some_and(|it| it.is_backlog_check_due())
            && let Some((executor, may_isolate)) = self.isolation()
        {
            executor.check_backlogs(may_isolate);
        }
    }

    /// The executor if it can isolate groups, and a test for the groups that may be isolated.
    #[inline]
    pub(super) fn isolation(
        &mut self,
    ) -> Option<(&mut impl ExtendedExecutor, impl Fn(&Scope) -> bool)> {
        let (waits, admission) = (&self.waits, &self.admission);
        let (config, failed_groups) = (&self.config, &self.failed_groups);
        let may_isolate = move |scope: &Scope| {
            let rules = || waits.of(scope).chain(admission.waits_of(scope)).map(Wait::rules);
            let is_parked_instead = config.overflow_log().is_some()
                && failed_groups.is_waiting(scope)
                && rules().all(|it| it.may_park);
            !is_parked_instead && rules().all(|it| it.may_isolate)
        };
        Some((self.executor.extended_mut()?, may_isolate))
    }

    #[inline]
    pub(super) fn report_lag(&mut self, effects: &mut Effects) {
        let Some(executor) = self.executor.extended_mut() else { return };
        effects.wake_driver |= executor.take_backlog_wanted();
        let Some(events) = executor.take_lag_events() else { return };
        for event in events {
            let warning = self.count_lag_event(event);
            effects.warnings.push(warning);
            self.commits.mark_dirty();
            effects.wake_all();
        }
    }

    #[cold]
    fn count_lag_event(&mut self, event: LagEvent) -> Warning {
        match event {
            LagEvent::Hot { scope, arrivals_per_second, service_time } => {
                let Scope { partition, key: group } = scope;
                Warning::GroupHot { partition, group, arrivals_per_second, service_time }
            }
            LagEvent::Isolated { scope, offset, records, service_time } => {
                self.summary.isolations += 1;
                self.barriers.set_crowded(scope.partition, false);
                self.failed_groups.recount_later(&scope);
                let Scope { partition, key: group } = scope;
                Warning::GroupIsolated { partition, group, offset, records, service_time }
            }
            LagEvent::Rejoined(Scope { partition, key: group }) => {
                self.summary.rejoins += 1;
                Warning::GroupRejoined { partition, group }
            }
            LagEvent::TenantIsolated { partition, tenant, offset, records } => {
                self.summary.isolations += 1;
                self.barriers.set_crowded(partition, false);
                self.failed_groups.recount_all_later(partition);
                Warning::TenantIsolated { partition, tenant, offset, records }
            }
            LagEvent::TenantRejoined { partition, tenant } => {
                self.summary.rejoins += 1;
                Warning::TenantRejoined { partition, tenant }
            }
            LagEvent::Limit { partition, isolated, isolated_max } => {
                self.barriers.set_crowded(partition, true);
                let at_barrier = self.barriers.count_in(partition);
                Warning::IsolationFull { partition, isolated, isolated_max, at_barrier }
            }
        }
    }

    /// What the isolated groups of a log need to have read. An empty list must be requested again soon.
    pub(crate) fn backlog_reads(
        &mut self,
        log: LogId,
        now: Instant,
    ) -> Option<Vec<(Claim, Offset, Budget)>> {
        self.executor.extended_mut()?.backlog_reads(log, now)
    }

    /// Gives the isolated groups of a claim the records that were read from offset `from`.
    pub(crate) fn admit_backlog(
        &mut self,
        claim: Claim,
        from: Offset,
        chunk: Chunk,
        now: Instant,
        effects: &mut Effects,
    ) {
        if !self.assignment.owns(claim) {
            return;
        }
        let Some(executor) = self.executor.extended_mut() else { return };
        observe(&self.config, claim, |events| events.admitted(&chunk));
        self.failed_groups.admitted(claim.partition, &chunk);
        executor.admit_backlog(claim, from, chunk, now);
        effects.wake_driver |= self.commits.mark_dirty();
        effects.wake_workers = true;
    }

    /// Moves the cursors up to `earliest`, below which every record is finished.
    pub(crate) fn pass_finished_backlog(&mut self, claim: Claim, earliest: Offset) {
        if let Some(executor) = self.executor.extended_mut() {
            executor.skip_backlog(claim, earliest, earliest);
        }
    }

    /// Moves the cursors below `earliest` to `to`, because retention has deleted their records.
    pub(crate) fn skip_backlog(
        &mut self,
        claim: Claim,
        (earliest, to): (Offset, Offset),
        effects: &mut Effects,
    ) {
        let skipped =
            self.executor.extended_mut().and_then(|it| it.skip_backlog(claim, earliest, to));
        let Some((from, to)) = skipped else { return };
        observe(&self.config, claim, |events| events.moved(to));
        effects.warnings.push(Warning::Skipped { partition: claim.partition, from, to });
        effects.wake_driver |= self.commits.mark_dirty();
    }

    /// Whether groups that cannot be isolated keep the partition, or a tenant's part of it, from being read. In a pause
    /// or an outage, all do.
    pub(super) fn is_blocked(&self, partition: PartitionId, now: Instant) -> bool {
        let claim = self.assignment.claim(partition).zip(self.executor.extended());
        self.admission.waits_of(&Scope { partition, key: None }).next().is_none()
            && self.admission.postponed_until().is_none_or(|until| until <= now)
            && claim.is_some_and(|(claim, executor)| {
                executor.is_blocked(claim, now)
                    || executor.has_blocked_reloads(claim, now)
                    || executor.has_blocked_tenant(claim, now) && !self.is_nothing_due(claim, now)
            })
    }

    /// The claims of a log that have isolated groups.
    pub(crate) fn isolating_claims(&self, log: LogId) -> Vec<Claim> {
        let Some(executor) = self.executor.extended() else { return Vec::new() };
        executor.isolating_claims().filter(|claim| claim.partition.log == log).collect()
    }

    /// The isolated group of a claim whose backlog retention would reach first.
    pub(crate) fn oldest_isolated(&self, claim: Claim) -> Option<(Scope, Explain)> {
        self.executor.extended()?.oldest_isolated(claim)
    }

    pub(crate) fn explain_partition(&self, partition: PartitionId) -> Option<PartitionExplain> {
        let mut explain =
            self.executor.extended()?.explain_claim(self.assignment.claim(partition)?)?;
        for (scope, group) in explain.cause.iter_mut().chain(&mut explain.isolated) {
            *group = self.refine(scope, group.clone());
        }
        Some(explain)
    }
}
