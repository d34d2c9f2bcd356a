//! Finds what a custom executor waits for when it gives no more credit, and asks it for records to probe.

use std::time::Instant;

use super::State;
use crate::consumer::report::Warning;
use crate::consumer::state::commit::CommitDue;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::windows::WINDOW_CHECK_EVERY;
use crate::executor::{Explain, Scope};
use crate::runtime::later;
use crate::types::{Claim, PartitionId};

impl State {
    pub(crate) fn has_custom_executor(&self) -> bool {
        self.executor.extended().is_none()
    }

    /// Reports new stalls, and returns when to check again. After `None`, the next record wakes the driver.
    pub(crate) fn check_windows(&mut self, now: Instant, effects: &mut Effects) -> Option<Instant> {
        for partition in self.assignment.partitions() {
            let awaited = self.awaited_group(partition);
            if self.windows.observe(partition, awaited.as_ref(), now) {
                effects.warnings.extend(awaited.map(|(scope, explain)| warning(scope, &explain)));
                // `park_when_full` may now apply.
                self.failed_groups.note_change();
                effects.wake_workers = true;
            }
        }
        let is_busy = self.executor.load().held.records > 0 || self.commit_due() != CommitDue::No;
        is_busy.then(|| later(now, WINDOW_CHECK_EVERY))
    }

    /// The oldest group that waits or runs in a partition that has used up its credit.
    pub(super) fn awaited_group(&self, partition: PartitionId) -> Option<(Scope, Explain)> {
        let do_all_wait = self.admission.is_paused()
            || self.admission.is_partition_paused(partition)
            || self.admission.postponed_until().is_some()
            || self.assignment.is_draining(partition);
        if do_all_wait || !self.windows.is_full(partition, self.assignment.window(partition)?) {
            return None;
        }
        let waiting = self.waits.scopes().chain(self.retries.postponed());
        let waiting = waiting.filter(|scope| scope.partition == partition).cloned();
        let keys = self.failed_groups.keys(partition).chain(self.running.keys(partition));
        let scopes = waiting.chain(keys.map(|key| Scope { partition, key: key.clone() }));
        let explained = scopes.filter_map(|scope| Some((self.executor.explain(&scope)?, scope)));
        let (explain, scope) = explained.min_by_key(|(explain, _)| explain.head)?;
        let explain = self.refine(&scope, explain);
        Some((scope, explain))
    }

    /// The cause of the first stall, for the health.
    pub(super) fn describe_full_window(&self) -> Option<String> {
        let scope = self.windows.stalled().next()?;
        let explain = self.refine(scope, self.executor.explain(scope)?);
        Some(warning(scope.clone(), &explain).to_string())
    }

    /// Whether a stalled partition has nothing left but the records of waiting groups.
    pub(super) fn awaits_only_failed(&self, claim: Claim) -> bool {
        let waiting = self.failed_groups.records(claim.partition);
        self.windows.is_stalled(claim.partition)
            && self.executor.held(claim).is_none_or(|held| held.records <= waiting)
    }

    /// Only a record that has not failed can show the circuit breaker whether the others are bad, or meet an outage.
    #[cold]
    pub(super) fn read_for_probes(&mut self, effects: &mut Effects) {
        if !self.has_custom_executor() || !self.admission.lacks_untried_probes() {
            return;
        }
        // The executor may read on only once its finished records are durable.
        if self.commits.due() == CommitDue::AfterInterval {
            self.commit_now(effects);
        }
        for (claim, _) in self.assignment.positions() {
            self.executor.read_past_failures(claim);
        }
    }
}

fn warning(Scope { partition, key }: Scope, explain: &Explain) -> Warning {
    Warning::PartitionWaits {
        partition,
        offset: explain.head,
        group: key,
        state: explain.state.into(),
    }
}
