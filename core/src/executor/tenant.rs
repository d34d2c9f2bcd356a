//! The limits of tenants, and how they are reported.

use std::collections::HashMap;
use std::fmt;

use super::circuit::CircuitRules;
use crate::types::{GroupKey, TenantRule};

/// The weight and the limits of a [tenant](crate::ConsumerBuilder::tenant). They apply to each member separately.
///
/// What is not set for a tenant comes from the [defaults](crate::ConsumerBuilder::tenant_limits).
///
/// ```
/// use procession_core::TenantLimits;
///
/// // For an API that allows 5 calls at once and 100 a second.
/// let limits = TenantLimits::new().concurrency(5).turns_per_second(100);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(default, deny_unknown_fields)
)]
#[non_exhaustive]
#[must_use]
pub struct TenantLimits {
    pub(super) weight: Option<u32>,
    pub(super) concurrency: Option<usize>,
    pub(super) turns_per_second: Option<u32>,
    pub(super) burst: Option<u32>,
}

impl TenantLimits {
    /// Sets nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// While all workers are busy, tenants get worker time in proportion to their weights. The default is 1.
    pub const fn weight(mut self, weight: u32) -> Self {
        self.weight = Some(weight);
        self
    }

    /// Limits its concurrent turns. With any limit or none, busy tenants leave a sixteenth of the consumer's
    /// [`concurrency`](crate::ConsumerBuilder::concurrency), at least one worker, to the others, in case their turns
    /// hang. Each other tenant can take half of what is left of that.
    pub const fn concurrency(mut self, turns: usize) -> Self {
        self.concurrency = Some(turns);
        self
    }

    /// Limits the turns that it starts per second, including retries and redrives. There is no limit by default.
    pub const fn turns_per_second(mut self, turns: u32) -> Self {
        self.turns_per_second = Some(turns);
        self
    }

    /// Sets how many turns it may start at once after it has been idle. The default is a tenth of
    /// [`turns_per_second`](Self::turns_per_second), and at least 1.
    pub const fn burst(mut self, turns: u32) -> Self {
        self.burst = Some(turns);
        self
    }

    /// The hint for a value that is out of range.
    pub(crate) fn refusal(self) -> Option<&'static str> {
        let is_zero = [self.weight, self.turns_per_second, self.burst].contains(&Some(0));
        (is_zero || self.concurrency == Some(0)).then_some(
            "the weight and the limits of a tenant must be at least 1; call `pause_tenant` to stop its turns",
        )
    }

    /// The form in a stored control: `FIELD=VALUE` for each limit that is set, separated by spaces.
    pub(crate) fn to_stored(self) -> String {
        let Self { weight, concurrency, turns_per_second, burst } = self;
        let fields = [
            weight.map(|it| format!("weight={it}")),
            concurrency.map(|it| format!("concurrency={it}")),
            turns_per_second.map(|it| format!("turns_per_second={it}")),
            burst.map(|it| format!("burst={it}")),
        ];
        fields.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// `None` if the text has an unknown field or a malformed value.
    pub(crate) fn from_stored(text: &str) -> Option<Self> {
        let mut limits = Self::new();
        for field in text.split(' ') {
            match field.split_once('=')? {
                ("weight", value) => limits.weight = Some(value.parse().ok()?),
                ("concurrency", value) => limits.concurrency = Some(value.parse().ok()?),
                ("turns_per_second", value) => limits.turns_per_second = Some(value.parse().ok()?),
                ("burst", value) => limits.burst = Some(value.parse().ok()?),
                _ => return None,
            }
        }
        Some(limits)
    }

    pub(crate) fn or(self, defaults: Self) -> Self {
        Self {
            weight: self.weight.or(defaults.weight),
            concurrency: self.concurrency.or(defaults.concurrency),
            turns_per_second: self.turns_per_second.or(defaults.turns_per_second),
            burst: self.burst.or(defaults.burst),
        }
    }
}

/// The settings of a consumer that has tenants.
#[derive(Clone, Debug)]
pub(crate) struct TenantOptions {
    pub(crate) rule: TenantRule,
    pub(crate) defaults: TenantLimits,
    pub(crate) overrides: HashMap<GroupKey, TenantLimits>,
    pub(crate) breaker: Option<CircuitRules>,
}

/// The state of a [tenant](crate::ConsumerBuilder::tenant) in one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct TenantStatus {
    /// Its name.
    pub name: GroupKey,
    /// Whether it can start turns.
    pub state: TenantState,
    /// Its groups with unfinished records in memory.
    pub groups: usize,
    /// Its running turns.
    pub running: usize,
    /// The partitions in which it is isolated, and may have more records in the log.
    pub isolated: usize,
    /// What is set for it, or by default.
    pub limits: TenantLimits,
    /// The latest failure while its circuit breaker is open. It may be truncated.
    pub circuit_error: Option<String>,
}

/// Whether a tenant can start turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum TenantState {
    /// Its groups run when a worker is free.
    Active,
    /// Some of its groups wait for its [limits](TenantLimits).
    Limited,
    /// It is [paused](crate::Handle::pause_tenant).
    Paused,
    /// Its [circuit breaker](crate::CircuitBreaker) is open.
    CircuitOpen,
}

/// The wording is not stable.
impl fmt::Display for TenantState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Limited => "at its limit",
            Self::Paused => "paused",
            Self::CircuitOpen => "waiting for its circuit breaker",
        })
    }
}

/// The tenants that have unfinished records in a member, by [state](TenantState).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct TenantCounts {
    /// Those that can start turns.
    pub active: usize,
    /// Those at their limits.
    pub limited: usize,
    /// Those that are paused.
    pub paused: usize,
    /// Those whose circuit breaker is open.
    pub circuit_open: usize,
}
