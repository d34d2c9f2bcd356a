//! Warns about partitions that waiting groups fill, and parks such groups under `park_when_full`.

use std::time::{Duration, Instant};

use super::State;
use crate::consumer::report::Warning;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::failed_groups::{Check, Pressure, Usage};
use crate::consumer::state::waits::Wait;
use crate::executor::{ExtendedExecutor, GroupState, Hold, Scope};
use crate::runtime::later;
use crate::types::{Budget, Claim, PartitionId};

/// How often a partition is checked while it has no room, and groups that could be parked.
const CROWDED_CHECK_EVERY: Duration = Duration::from_millis(500);

impl State {
    #[inline]
    pub(super) fn check_waiting_groups(&mut self, now: Instant, effects: &mut Effects) {
        if self.admission.wait_of_all().is_some_and(|wait| !wait.rules().may_park) {
            return;
        }
        match self.failed_groups.poll_check(now) {
            Check::No => {}
            Check::At(at) => self.wake_workers_at(at, effects),
            Check::Now(partitions) => {
                partitions.into_iter().for_each(|it| self.relieve(it, now, effects));
            }
        }
    }

    #[cold]
    fn relieve(&mut self, partition: PartitionId, now: Instant, effects: &mut Effects) {
        let Some(claim) = self.assignment.claim(partition) else { return };
        let capacity = self.capacity(claim);
        self.failed_groups.recount(partition, |scope| {
            let explain = self.executor.explain(scope)?;
            if explain.state == GroupState::Held(Hold::Parked) {
                // It may have been parked during a turn that then failed.
                self.executor.cancel_back_off(scope);
                effects.wake_workers = true;
                return None;
            }
            Some(explain)
        });
        let report_full = self.config.options.progress_bytes_max.is_none();
        let usage = Usage { capacity, progress_full: self.executor.is_full(claim), report_full };
        let pressure = self.failed_groups.pressure(partition, usage, &mut effects.warnings);
        let Some(log) = self.config.overflow_log() else { return };
        let executor = self.executor.extended();
        // Such groups are not isolated, so they must be parked also if they fill the partition together with others.
        let is_crowded = pressure.is_none()
            && executor.map_or_else(|| self.awaits_only_failed(claim), |it| it.is_crowded(claim));
        let Some(pressure) = pressure.or_else(|| is_crowded.then_some(Pressure::Records(u64::MAX)))
        else {
            return;
        };
        let has_failed = |scope: &Scope| self.waits.has(scope, Wait::Failed);
        let mut groups =
            self.failed_groups.choose_to_park(partition, pressure, &*self.executor, has_failed);
        // Their backlog may be that of an outage that has not opened the breaker yet.
        let may_be_down = |scope: &Scope| {
            let tenant = self.config.options.tenant.as_ref();
            let tenant = tenant.and_then(|it| it.tenant_of(scope.key.as_ref()).ok());
            self.dependency.may_be_down(None) || self.dependency.may_be_down(tenant.as_ref())
        };
        groups.retain(|(scope, _)| {
            self.waits.of(scope).chain(self.admission.waits_of(scope)).all(|it| it.rules().may_park)
                && !executor.is_some_and(|it| it.is_tenant_stopped(scope))
                && !may_be_down(scope)
        });
        if let Some(executor) = executor.filter(|_| is_crowded && !groups.is_empty()) {
            executor.retain_obstacles(claim, executor.is_blocked(claim, now), &mut groups);
            // No change announces that isolation has failed to make room.
            self.failed_groups.note_change();
            self.wake_workers_at(later(now, CROWDED_CHECK_EVERY), effects);
        }
        if let (Pressure::Progress, Some(&(_, oldest))) = (pressure, groups.first())
            && self.dead_letters.is_parking_below(&*self.executor, partition, oldest)
        {
            // The groups chosen earlier have not freed their progress yet.
            return;
        }
        for (scope, offset) in groups {
            self.failed_groups.parked(&scope);
            self.waits.remove(&scope, Wait::Failed);
            self.dead_letters.park(scope.clone(), log, &*self.executor);
            self.update_holds(std::slice::from_ref(&scope));
            self.executor.cancel_back_off(&scope);
            self.count_blocked();
            effects.warnings.push(Warning::GroupParked { partition, offset, group: scope.key });
            effects.wake_workers = true;
        }
    }

    /// Lets the groups continue whose turn succeeded after they were chosen.
    #[cold]
    pub(super) fn resume_recovered(&mut self, effects: &mut Effects) {
        let recovered = self.dead_letters.take_recovered(&*self.executor);
        self.update_holds(&recovered);
        effects.wake_workers |= !recovered.is_empty();
    }

    /// How many records of their present average size fit the claim's share of the budget.
    fn capacity(&self, claim: Claim) -> u64 {
        let held = self.executor.held(claim).unwrap_or_else(|| self.executor.load().held);
        let is_evicting = self.executor.extended().is_some_and(|it| it.is_evicting(claim));
        let bytes_each = if is_evicting { 1 } else { (held.bytes / held.records.max(1)).max(1) };
        let fit = |budget: Budget| budget.records.min(budget.bytes / bytes_each);
        let share = fit(self.config.options.budget) / self.assignment.len() as u64;
        // Isolated groups and other partitions may have left it less.
        let ceiling = self.executor.extended().and_then(|executor| executor.ceiling(claim));
        ceiling.map_or(share, |ceiling| share.min(fit(ceiling))).max(1)
    }
}
