//! Notices that nothing has succeeded for long: every new record fails, or a tenant keeps waiting.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::runtime::later;
use crate::types::GroupKey;

/// Every turn is taken to fail after this many records in a row, or after a few that were spread over time.
const MANY: u64 = 10;
const FEW: u64 = 3;
const FAILING_AFTER: Duration = Duration::from_secs(30);
/// The first report of a wait. Each further one comes when the wait has doubled.
const REPORT_WAIT_AFTER: Duration = Duration::from_secs(15 * 60);
/// A wait has ended if no turn has extended it for this long after it was due.
const WAIT_ENDS_AFTER: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(super) struct NoSuccess {
    failures: Option<Failures>,
    /// By tenant; the empty name without tenants.
    waits: HashMap<GroupKey, Waiting>,
}

/// The records that have failed at their first attempt since the last success.
struct Failures {
    records: u64,
    first: Instant,
    last: Instant,
}

struct Waiting {
    since: Instant,
    ends_at: Instant,
    report_after: Duration,
}

impl NoSuccess {
    #[inline]
    pub(super) fn succeeded(&mut self, tenant: Option<&GroupKey>) {
        self.failures = None;
        if self.has_waits() {
            self.waits.remove(&tenant.cloned().unwrap_or_default());
        }
    }

    /// Whether a tenant, or the consumer, has had to wait since its last success.
    #[inline]
    pub(super) fn has_waits(&self) -> bool {
        !self.waits.is_empty()
    }

    pub(super) fn first_attempt_failed(&mut self, now: Instant) {
        let failures = self.failures.get_or_insert(Failures { records: 0, first: now, last: now });
        (failures.records, failures.last) = (failures.records + 1, now);
    }

    /// A record follows a failed one into a dead-letter log. Once a few keys are all parked, no turn is left to fail.
    pub(super) const fn diverted(&mut self, now: Instant) {
        if let Some(failures) = &mut self.failures {
            failures.last = now;
        }
    }

    /// How many records in a row have failed, if that is enough to report.
    pub(super) fn failing_records(&self, now: Instant) -> Option<u64> {
        let Failures { records, first, last } = *self.failures.as_ref()?;
        let observed_until = if records >= MANY { now } else { last };
        (records >= FEW && later(first, FAILING_AFTER) <= observed_until).then_some(records)
    }

    /// The tenant was postponed `until` then, or its probe has failed. Returns how long it has waited, if a report is due.
    pub(super) fn waits(
        &mut self,
        tenant: Option<&GroupKey>,
        until: Instant,
        now: Instant,
    ) -> Option<Duration> {
        let (name, ends_at) = (tenant.cloned().unwrap_or_default(), later(until, WAIT_ENDS_AFTER));
        let Some(wait) = self.waits.get_mut(&name).filter(|it| now < it.ends_at) else {
            if self.waits.len() == self.waits.capacity() {
                self.waits.retain(|_, it| now < it.ends_at);
                self.waits.reserve(self.waits.len());
            }
            self.waits
                .insert(name, Waiting { since: now, ends_at, report_after: REPORT_WAIT_AFTER });
            return None;
        };
        wait.ends_at = wait.ends_at.max(ends_at);
        let waited = now.saturating_duration_since(wait.since);
        (waited >= wait.report_after).then(|| {
            wait.report_after = waited.saturating_mul(2);
            waited
        })
    }
}
