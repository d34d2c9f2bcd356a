//! Describes the state and the limit for the status.

use std::time::{Duration, Instant};

use super::condition::State;
use super::limit::Pushback;
use super::{Caller, Dependency, RECENT};
use crate::runtime::later;
use crate::types::GroupKey;
use crate::wording;

/// Keys still finish if a turn has succeeded within this time.
const FINISHED_WITHIN: Duration = Duration::from_secs(10);
/// The cause of [`Pushback::Cancellation`].
const IN_OWN_WAY: &str = "this member renewed its lease or session only after it had cancelled its turns; if they \
    take all connections of a pooler such as PgBouncer, lower the concurrency or give the pooler more";

impl Dependency {
    /// A message for the health, while turns wait because more have kept the member from renewing its lease.
    pub(in crate::consumer::state) fn describe_cancellation(&self) -> Option<String> {
        let limit = &self.consumer.limit;
        let turns = limit.places().filter(|places| limit.running() >= *places)?;
        matches!(limit.cause()?, Pushback::Cancellation(_))
            .then(|| format!("the concurrency is lowered to {turns}, because {IN_OWN_WAY}"))
    }

    /// The latest error, if records wait because the service is down for the whole consumer.
    pub(in crate::consumer::state) fn outage(&self) -> Option<&str> {
        (self.is_down(None) && self.has_failures()).then(|| self.consumer.errors.last())
    }

    /// What holds back the consumer, and up to `count` tenants. Takes time linear in the tenants.
    pub(in crate::consumer::state) fn slowdowns(&self, count: usize, now: Instant) -> Vec<String> {
        let failed = self.tenants.iter().filter(|(_, it)| it.failed_at.is_some());
        let mut names = Vec::from_iter(failed.map(|(name, _)| name));
        names.sort_unstable();
        let tenants = names.into_iter().filter_map(|name| self.slowdown(Some(name), now));
        self.slowdown(None, now).into_iter().chain(tenants.take(count)).collect()
    }

    /// What holds back a tenant, or the consumer.
    pub(in crate::consumer::state) fn slowdown(
        &self,
        tenant: Option<&GroupKey>,
        now: Instant,
    ) -> Option<String> {
        let (caller, mut parts) = (self.caller(tenant)?, Vec::new());
        let is_recent = caller.failed_at.is_some_and(|at| now < later(at, RECENT));
        if let Some(wait) = caller.standstill.wait(now) {
            parts.push(format!(
                "all keys wait for {wait:.0?}, because the service has asked for fewer calls"
            ));
        }
        if let Some(turns) =
            caller.limit.places().filter(|it| is_recent || caller.limit.running() >= *it)
        {
            let cause = match caller.limit.cause()? {
                Pushback::Timeout(timeout) => format!("calls have timed out after {timeout:.0?}"),
                Pushback::Refusal(_) => "the service has refused more calls (429)".to_owned(),
                Pushback::Cancellation(_) => IN_OWN_WAY.to_owned(),
            };
            parts.push(format!("the concurrency is lowered to {turns}, because {cause}"));
        }
        let still_finishes = caller.still_finishes(now);
        let state = match self.state(tenant) {
            State::Up => None,
            State::Degraded => {
                Some("the service is degraded, so records get up to 15 minutes of extra retries")
            }
            State::Down if still_finishes => {
                Some("many records fail, so the circuit breaker holds their retries")
            }
            State::Down => Some(
                "the service is down, so the circuit breaker holds records until a probe succeeds",
            ),
        };
        if let Some(state) = state.filter(|_| is_recent && caller.failing > 0) {
            let (failing, errors) = (caller.failing, &caller.errors);
            parts.push(match still_finishes {
                true => format!(
                    "{state}; other keys still finish, so the failing records may be bad (failing \
                     keys: {failing}; most frequent error: {})",
                    errors.most_frequent()
                ),
                false => {
                    format!("{state} (failing keys: {failing}; last error: {})", errors.last())
                }
            });
        }
        let owner = tenant
            .map(|name| format!("tenant \"{}\": ", wording::tenant(name)))
            .unwrap_or_default();
        (!parts.is_empty()).then(|| owner + &parts.join("; "))
    }
}

impl Caller {
    /// Whether a turn that started during the present incident has just succeeded.
    fn still_finishes(&self, now: Instant) -> bool {
        self.limit.newest_success().is_some_and(|(start, took)| {
            Some(start) >= self.failing_since && now < later(start, took + FINISHED_WITHIN)
        })
    }
}
