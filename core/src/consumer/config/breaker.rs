//! The settings of the circuit breaker.

use std::time::Duration;

use crate::executor::{CircuitRules, Timeline};

/// Stops a consumer from spending attempts while a dependency of its handler is down.
///
/// It judges the dependency by the first attempts of records. The manual's page "Outages and overload"
/// (`docs/outages.md`) has the table of its states:
///
/// - While the dependency is *up*, a failing record gets its retries, and then reaches the [`Policy`](crate::Policy).
/// - While it is *degraded*, because many records fail, their last attempts are repeated for up to 15 minutes.
/// - While it is *down*, the breaker is open and failures spend no attempts. That begins when
///   [`min_groups`](Self::min_groups) records in a row have failed and no turn has succeeded for 10 seconds, when 1,000
///   in a row have failed, or when a handler returns [`Failure::unavailable`](crate::Failure::unavailable).
///
/// Permanent failures neither change the state nor are affected by it. Timeouts count as transient failures. So do
/// panics, except under `until_end` and `Policy::Stop`, where a run with many panicking records would never end.
/// A failure with a [requested delay](crate::Failure::retry_after) counts only if it is `unavailable`.
///
/// # Probes
/// A *probe* is a turn that tests whether the dependency is back. An open breaker starts one per
/// [`probe_every`](Self::probe_every), and two more for each success. It closes when the number of successes reaches
/// the concurrency, when turns have been succeeding for 5 seconds, or when only failing records are left.
///
/// A backlog of bad records looks like an outage, so the breaker also searches for healthy keys: a first attempt that fails
/// gives its place to the next key that has not been tried. These calls use `min_groups` places on average, and in a
/// real outage each waiting key gets one. There is no search after a failure that shows an outage, such as
/// `unavailable` or a timeout.
///
/// # Overload
/// The concurrency is lowered when turns exceed the [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) together, or
/// return [`Failure::timed_out`](crate::Failure::timed_out) or [`Failure::postpone_tenant`](crate::Failure::postpone_tenant).
/// Successes raise it again.
///
/// # Tenants
/// With [tenants](crate::ConsumerBuilder::tenant), each has its own state, concurrency limit and breaker. The consumer
/// also counts failing tenants, and subtracts one for each successful turn. While that count is at least `min_groups`,
/// the outage is probably shared, so a single failure opens a tenant's breaker.
///
/// A tenant's probes back off: the interval grows to an eighth of the time since its last success, up to 30 seconds.
/// The interval is at most four times `probe_every` while the tenant has untried groups, or is not known to be down.
///
/// The consumer's breaker opens when the dependency is down and ten times `min_groups` tenants fail. They then share their
/// probes, and each gets one within 300 intervals. Tenants that have not failed still run.
///
/// While a breaker is open, the consumer still reads, isolates backlogs, commits, hands over partitions
/// and shuts down. Each member has its own breakers. An opening is reported as
/// `Warning::CircuitOpened`, and `park_when_full` parks none of the groups that wait for it.
///
/// ```
/// use procession_core::{CircuitBreaker, ConsumerBuilder};
///
/// fn configure(builder: ConsumerBuilder) -> ConsumerBuilder {
///     builder.circuit_breaker(CircuitBreaker::default().min_groups(20))
/// }
/// ```
///
/// # Limits
/// - Ten bad records with no healthy one after them look like an outage. They reach the policy only after other records
///   succeed. If there are no others, [`until_end`](crate::ConsumerBuilder::until_end) ends with an error.
/// - Without the search, a few healthy keys among very many failing ones wait until a probe finds them.
/// - With the `Slots` executor, a batch of the maximum size in which every record fails waits like an outage.
/// - If fewer than ten keys of a tenant fail and none succeeds, and `give_up_after` is set with long retries, its
///   breaker opens after 20 s. Only the failing keys are then given up.
/// - After a tenant was given up, its newer records and redrives are probes. Once it has had none for a while, the time
///   starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct CircuitBreaker {
    pub(crate) min_groups: usize,
    pub(crate) probe_every: Duration,
    /// The user has set `probe_every`, which then also limits the search for healthy keys.
    pub(crate) is_paced: bool,
    pub(crate) give_up_after: Option<Duration>,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        Self {
            min_groups: 10,
            probe_every: Duration::from_millis(200),
            is_paced: false,
            give_up_after: None,
        }
    }
}

impl CircuitBreaker {
    /// Sets how many groups must fail in a row before 10 seconds without a success open the breaker. The default is 10;
    /// `build` accepts 2 to 1,000.
    pub const fn min_groups(mut self, groups: usize) -> Self {
        self.min_groups = groups;
        self
    }

    /// Sets the interval between probes while the breaker is open. The default is 200 ms; `build`
    /// rejects zero.
    ///
    /// Setting it also turns off the [search for healthy keys](Self#probes), so that a dependency that is down gets no
    /// other calls. Healthy keys can then wait for minutes among thousands of bad records.
    pub const fn probe_every(mut self, interval: Duration) -> Self {
        self.probe_every = interval;
        self.is_paced = true;
        self
    }

    /// Ends the wait for an outage that lasts this long. By default, records wait without limit. `build` rejects zero.
    ///
    /// Once a breaker has been open for `time` without a success, each failed probe sends the records that were waiting
    /// for it to the [`Policy`](crate::Policy), as if they had exhausted their retries. They do not reach the handler,
    /// and redriven ones stay in their log. Newer records wait for the next probe, and a success ends all this.
    ///
    /// With tenants, it applies to each tenant. It cannot tell whose dependency is down, so choose a time that the
    /// outages of your own do not reach. Each member measures it by itself, and starts again after a restart or a pause.
    pub const fn give_up_after(mut self, time: Duration) -> Self {
        self.give_up_after = Some(time);
        self
    }

    /// Only the probes of a tenant back off.
    pub(crate) fn rules(self, is_of_tenant: bool) -> CircuitRules {
        CircuitRules {
            min_groups: self.min_groups,
            probe_every: Timeline::span(self.probe_every),
            backs_off: is_of_tenant,
            tenant: 0,
            give_up_after: self.give_up_after.map(Timeline::span),
        }
    }
}
