//! Consumer settings that are read from a file or the environment.

mod environment;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::ConsumerBuilder;
use crate::consumer::config::Start;
use crate::executor::{Rate, TenantLimits};
use crate::membership::OutOfRange;
use crate::production::{parse_duration, parse_time_limit};
use crate::types::{AbsentKey, Budget, GroupKey};

/// The settings of a consumer that an operator tunes, for any serde format. Pass them to
/// [`ConsumerBuilder::settings`].
///
/// Every key is optional, and an unknown key is an error. The keys are flat, except for `tenant_limits_of`, so they also work as
/// [environment variables](Self::from_env). A duration is a string such as `"250ms"`, `"30s"` or `"1h 30m"`.
///
/// ```toml
/// concurrency = 64
/// drain_within = "1m"
/// retry_for = "10m"
/// tenant_turns_per_second = 0.5
///
/// [tenant_limits_of.acme]
/// turns_per_second = 100
/// shared = true
/// ```
///
/// | Key | Default | Meaning | Remedy for |
/// |---|---|---|---|
/// | `concurrency` | 256 | The most turns that run at once | Keys that stay `Ready` (raise it), or an overloaded dependency (lower it) |
/// | `workers` | One per core | The tasks that run turns. It needs a runtime | A consumer that should leave cores to other work |
/// | `turns_per_second` | No limit | The most turns that this member starts in a second | A dependency with a rate limit |
/// | `group_interval` | None | The least time between the starts of two turns of one key | A dependency with a rate limit per entity |
/// | `turn_timeout` | A turn is overdue after 25 s, and has failed after 5 minutes | The time after which a turn is cancelled, and has failed, or `"unlimited"`. What it has sent can then take effect out of order | Handlers that need over five minutes |
/// | `delay_by` | None | How long each record waits after it was appended | Records that must not be handled at once |
/// | `commit_every` | 100 ms; 250 ms on Kafka | The interval between commits | Many repeats after a crash (lower it), or a busy store (raise it) |
/// | `drain_within` | 5 minutes. In a shutdown, 30 s for a turn that was handed over | How long a shutdown or handoff waits for running turns | Long turns that a deploy cancels |
/// | `hand_over_after` | 2 s, where it is allowed | When a partition moves although its turns still run. `"unlimited"` turns it off | A sink that compares epochs per partition |
/// | `budget_records` | 100,000 | The most records in memory | `IsolationFull` and `HeldBack`. Raise `budget_bytes` too |
/// | `budget_bytes` | 64 MiB | The most bytes of records in memory | Large records (raise it), or too much memory use (lower it) |
/// | `isolated_groups_max` | What the budget and the progress allow | The most isolated keys per partition | A store that cannot keep cursors: 0 turns isolation off |
/// | `retry_attempts` | No limit | The attempts of a record. Setting only one of this and `retry_for` removes the other limit | Transient failures that reach the policy |
/// | `retry_for` | 10 minutes | How long a record is retried, or `"unlimited"` | Failures that last for a known time |
/// | `retry_initial` | 100 ms | The first backoff, which then doubles | Retries that come too soon |
/// | `retry_max` | 30 s | The longest backoff | A slow recovery after long failures (lower it) |
/// | `circuit_breaker` | `true` | Whether an outage stops spending attempts. The next three keys also turn it on, unless this is `false` | Bad records that must reach the policy without extra retries (turn it off) |
/// | `circuit_breaker_min_groups` | 10 | How many keys must fail in a row for an outage | Bad records that look like an outage (raise it) |
/// | `circuit_breaker_probe_every` | 200 ms | The interval between probes while it is open. Setting it turns off the search for healthy keys | Probes that burden a dependency (raise it) |
/// | `circuit_breaker_give_up_after` | Never | The length of an outage after which the policy takes the waiting records | A tenant that stays down and holds back retention |
/// | `tenant_weight` | 1 | A tenant's share of the workers while all are busy | Tenants of different importance |
/// | `tenant_concurrency` | 15/16 of `concurrency` | The most turns of one tenant at once | Tenants whose turns hang |
/// | `tenant_turns_per_second` | No limit | A tenant's rate, including retries and redrives. It may be a fraction | Endpoints with a rate limit |
/// | `tenant_burst` | A tenth of the rate | The turns that may start together after an idle time | Endpoints that refuse bursts (lower it) |
/// | `tenant_shared` | `false` | Whether the rate and the burst hold for the whole subscription, instead of each member | A rate that must not grow with the number of members |
/// | `tenant_limits_of` | None | A table of those five limits by tenant, without the prefix `tenant_` | One tenant that needs other limits |
/// | `start` | `"earliest"` | Where a new subscription starts: `"earliest"`, `"latest"` or a UTC time such as `"2027-01-31T12:00:00Z"` | Old records that a new subscription does not need |
/// | `out_of_range` | `"fail"` | What to do if retention has deleted unfinished records: `"fail"`, `"earliest"` or `"latest"` | A consumer that should continue after such a loss |
/// | `absent_key` | `"serial"` | Records without a key: `"serial"` runs them in order within each partition, `"spread"` in any order, and `"stop"` stops the consumer. With an ordering key, `"fail"` applies the failure policy. The default is `"fail"` for a header, and `"stop"` for any other ordering key | Records without a key that need no order, or that must not occur |
/// | `member_name` | `HOST:PID` | The member's name in the status and the CLI | Names that do not lead to the process |
///
/// Settings that the handler depends on, such as batches, the ordering key and the failure policy, stay in code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ConsumerSettings {
    concurrency: Option<usize>,
    workers: Option<usize>,
    turns_per_second: Option<u32>,
    isolated_groups_max: Option<usize>,
    #[serde(deserialize_with = "time_limit")]
    turn_timeout: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    group_interval: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    delay_by: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    commit_every: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    drain_within: Option<Duration>,
    #[serde(deserialize_with = "time_limit")]
    hand_over_after: Option<Duration>,
    budget_records: Option<u64>,
    budget_bytes: Option<u64>,
    retry_attempts: Option<u32>,
    #[serde(deserialize_with = "time_limit")]
    retry_for: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    retry_initial: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    retry_max: Option<Duration>,
    circuit_breaker: Option<bool>,
    circuit_breaker_min_groups: Option<usize>,
    #[serde(deserialize_with = "duration")]
    circuit_breaker_probe_every: Option<Duration>,
    #[serde(deserialize_with = "duration")]
    circuit_breaker_give_up_after: Option<Duration>,
    tenant_weight: Option<u32>,
    tenant_concurrency: Option<usize>,
    tenant_turns_per_second: Option<Rate>,
    tenant_burst: Option<u32>,
    tenant_shared: Option<bool>,
    tenant_limits_of: BTreeMap<String, TenantLimits>,
    #[serde(deserialize_with = "start")]
    start: Option<Start>,
    #[serde(deserialize_with = "out_of_range")]
    out_of_range: Option<OutOfRange>,
    absent_key: Option<AbsentKeyName>,
    member_name: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AbsentKeyName {
    Serial,
    Spread,
    Stop,
    Fail,
}

/// # Settings from a file
impl ConsumerBuilder {
    /// Applies the settings that are present, and keeps the others. Call it after setting your own defaults.
    /// [`build`](Self::build) refuses invalid values, such as a concurrency of 0.
    ///
    /// ```
    /// # use procession_core::{BoxError, ConsumerBuilder, ConsumerSettings};
    /// # fn f(builder: ConsumerBuilder) -> Result<ConsumerBuilder, BoxError> {
    /// let settings: ConsumerSettings = serde_json::from_str(r#"{"turn_timeout": "30s"}"#)?;
    /// Ok(builder.concurrency(64).settings(&settings))
    /// # }
    /// ```
    pub fn settings(mut self, settings: &ConsumerSettings) -> Self {
        let ConsumerSettings {
            concurrency,
            workers,
            turns_per_second,
            isolated_groups_max,
            turn_timeout,
            group_interval,
            delay_by,
            commit_every,
            drain_within,
            hand_over_after,
            budget_records,
            budget_bytes,
            retry_attempts,
            retry_for,
            retry_initial,
            retry_max,
            circuit_breaker,
            circuit_breaker_min_groups: min_groups,
            circuit_breaker_probe_every: probe_every,
            circuit_breaker_give_up_after: give_up_after,
            tenant_weight,
            tenant_concurrency,
            tenant_turns_per_second,
            tenant_burst,
            tenant_shared,
            ref tenant_limits_of,
            start,
            out_of_range,
            absent_key,
            ref member_name,
        } = *settings;
        // The program's handover would have no effect after so short a drain, and `build` would refuse it.
        self.options.hand_over_after.take_if(|after| {
            *after != Duration::MAX && drain_within.is_some_and(|drain| drain <= *after)
        });
        let budget = self.options.budget;
        let budget = Budget::new(
            budget_records.unwrap_or(budget.records),
            budget_bytes.unwrap_or(budget.bytes),
        );
        // Always through the methods, because some of them set more than one field.
        self = self
            .with(concurrency, Self::concurrency)
            .with(workers, Self::workers)
            .with(turns_per_second, Self::turns_per_second)
            .with(isolated_groups_max, Self::isolated_groups_max)
            .with(turn_timeout, Self::turn_timeout)
            .with(group_interval, Self::group_interval)
            .with(delay_by, Self::delay_by)
            .with(commit_every, Self::commit_every)
            .with(drain_within, Self::drain_within)
            .with(hand_over_after, Self::hand_over_after)
            .with(start, Self::start)
            .with(out_of_range, Self::out_of_range)
            .with(absent_key, Self::absent_key_named)
            .with(member_name.as_ref(), Self::member_name)
            .budget(budget);
        let is_tuned = min_groups.is_some() || probe_every.is_some() || give_up_after.is_some();
        if let Some(is_on) = circuit_breaker.or_else(|| is_tuned.then_some(true)) {
            let mut breaker = self.options.circuit_breaker.take().unwrap_or_default();
            breaker.min_groups = min_groups.unwrap_or(breaker.min_groups);
            breaker = probe_every.map_or(breaker, |interval| breaker.probe_every(interval));
            breaker.give_up_after = give_up_after.or(breaker.give_up_after);
            self = self.with(is_on.then_some(breaker), Self::circuit_breaker);
        }
        let defaults = TenantLimits {
            weight: tenant_weight,
            concurrency: tenant_concurrency,
            turns_per_second: tenant_turns_per_second,
            burst: tenant_burst,
            shared: tenant_shared,
        };
        let defaults = defaults.or(self.options.tenant_limits);
        self = self.tenant_limits(defaults);
        for (tenant, new) in tenant_limits_of {
            let tenant = GroupKey::from(tenant.clone());
            let old = self.options.tenant_overrides.get(&tenant).copied().unwrap_or_default();
            self = self.tenant_limits_of(tenant, new.or(old));
        }
        let mut retry = self.options.retry.clone();
        if retry_attempts.is_some() || retry_for.is_some() {
            retry = retry.with_time_limit(retry_for).attempts(retry_attempts.unwrap_or(u32::MAX));
        }
        if let Some(delay) = retry_initial {
            retry = retry.initial(delay);
        }
        if let Some(delay) = retry_max {
            retry = retry.max(delay);
        }
        self.retry(retry)
    }

    fn with<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }

    const fn absent_key_named(self, name: AbsentKeyName) -> Self {
        self.absent_key(match name {
            AbsentKeyName::Serial => AbsentKey::Serial,
            AbsentKeyName::Spread => AbsentKey::Spread,
            AbsentKeyName::Stop => AbsentKey::Reject,
            AbsentKeyName::Fail => AbsentKey::Fail,
        })
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    parse(from, "a duration such as \"250ms\" or \"30s\"", parse_duration)
}

fn time_limit<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    parse(from, "a duration such as \"10m\", or \"unlimited\"", parse_time_limit)
}

fn start<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Start>, D::Error> {
    let expected = "\"earliest\", \"latest\" or a time such as \"2027-01-31T12:00:00Z\"";
    parse(from, expected, |text| match text {
        "earliest" => Some(Start::Earliest),
        "latest" => Some(Start::Latest),
        _ => Some(Start::At(humantime::parse_rfc3339(text).ok()?.into())),
    })
}

fn out_of_range<'de, D: Deserializer<'de>>(from: D) -> Result<Option<OutOfRange>, D::Error> {
    parse(from, "\"fail\", \"earliest\" or \"latest\"", |text| match text {
        "fail" => Some(OutOfRange::Fail),
        "earliest" => Some(OutOfRange::Earliest),
        "latest" => Some(OutOfRange::Latest),
        _ => None,
    })
}

fn parse<'de, D: Deserializer<'de>, T>(
    from: D,
    expected: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, D::Error> {
    let Some(text) = Option::<String>::deserialize(from)? else { return Ok(None) };
    let invalid = || D::Error::custom(format!("invalid value {text:?}, expected {expected}"));
    parse(&text).map(Some).ok_or_else(invalid)
}
