//! The rate limiter of a consumer or a tenant.

use std::time::Duration;

use super::timeline::Nanos;

const BILLION: u64 = 1_000_000_000;
/// About 30 years, so that no sum of times overflows.
const WINDOW_MAX: Nanos = BILLION * BILLION;

/// Billionths of a turn per second. Unlike a float, it is `Eq`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

impl Rate {
    const MAX: u64 = u32::MAX as u64 * BILLION;

    /// Rounds down. A period of zero gives a rate of zero.
    pub(super) const fn new(turns: u32, period: Duration) -> Self {
        match (turns as u128 * (BILLION * BILLION) as u128).checked_div(period.as_nanos()) {
            Some(rate) if rate > Self::MAX as u128 => Self(Self::MAX),
            Some(rate) => Self(rate as u64),
            None => Self(0),
        }
    }

    /// From turns per second; `None` if that is out of range.
    pub(super) fn from_f64(rate: f64) -> Option<Self> {
        let exact = || rate as u64 * BILLION + (rate.fract() * BILLION as f64).round() as u64;
        (0.0..=f64::from(u32::MAX)).contains(&rate).then(|| Self(exact()))
    }

    /// In turns per second. A whole rate is exact.
    pub(super) fn to_f64(self) -> f64 {
        // Rounding removes the error of a large rate; one division keeps a fraction short.
        let rate = self.0 as f64 / BILLION as f64;
        if self.0.is_multiple_of(BILLION) { rate.round() } else { rate }
    }

    /// The default burst is a tenth of the turns of a second.
    pub(super) fn spacing(self, burst: Option<u32>) -> Spacing {
        let interval = (BILLION * BILLION).div_ceil(self.0.max(1));
        let burst = burst.map_or(self.0 / BILLION / 10, u64::from);
        Spacing::new(interval, interval.saturating_mul(burst))
    }
}

/// A whole rate is an integer, as in earlier releases.
#[cfg(feature = "serde")]
impl serde::Serialize for Rate {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.0.is_multiple_of(BILLION) {
            to.serialize_u64(self.0 / BILLION)
        } else {
            to.serialize_f64(self.to_f64())
        }
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Rate {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let rate = f64::deserialize(from)?;
        Self::from_f64(rate).ok_or_else(|| {
            let expected = "turns per second, such as 100 or 0.5";
            serde::de::Error::invalid_value(serde::de::Unexpected::Float(rate), &expected)
        })
    }
}

/// A member's fraction of the subscription's partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Portion {
    pub(crate) owned: u64,
    pub(crate) total: u64,
}

impl Portion {
    pub(super) const fn exceeds(self, other: Self) -> bool {
        self.owned > 0 && (other.owned == 0 || self.owned * other.total > other.owned * self.total)
    }
}

/// A rate and its burst. The default is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spacing {
    /// The time between two turns.
    interval: Nanos,
    /// Unused rate accumulates for this long. It is at least the interval.
    window: Nanos,
}

impl Spacing {
    pub(crate) fn new(interval: Nanos, window: Nanos) -> Self {
        Self { interval, window: window.min(WINDOW_MAX).max(interval) }
    }

    /// A part of the rate. The window stays, so the burst shrinks in proportion.
    pub(super) fn divided(self, Portion { owned, total }: Portion) -> Self {
        let interval = self.interval.saturating_mul(total.max(owned).max(1));
        Self::new(interval.div_ceil(owned.max(1)), self.window)
    }
}

/// Spaces starts evenly, with the generic cell rate algorithm.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    spacing: Spacing,
    /// The theoretical arrival time of the next turn.
    due: Nanos,
}

impl RateLimiter {
    pub(crate) const fn new(spacing: Spacing) -> Self {
        Self { spacing, due: 0 }
    }

    pub(crate) const fn spacing(&self) -> Spacing {
        self.spacing
    }

    /// A wait that the old rate has caused does not outlast it.
    pub(super) fn set_spacing(&mut self, spacing: Spacing, now: Nanos) {
        self.spacing = spacing;
        self.due = self.due.min(now.saturating_add(spacing.window));
    }

    /// Like [`set_spacing`](Self::set_spacing), but the turns that it has saved stay the same in number, as far as
    /// they fit the new burst.
    pub(super) fn rescale(&mut self, spacing: Spacing, now: Nanos) {
        let Spacing { interval, window } = std::mem::replace(&mut self.spacing, spacing);
        let saved = u128::from(window.saturating_sub(self.due.saturating_sub(now)));
        let saved = saved * u128::from(spacing.interval) / u128::from(interval.max(1));
        let saved = Nanos::try_from(saved).unwrap_or(Nanos::MAX);
        self.due = now.saturating_add(spacing.window.saturating_sub(saved));
    }

    /// Takes away the turns that it had saved by then.
    pub(super) fn empty_at(&mut self, at: Nanos) {
        self.due = self.due.max(at.saturating_add(self.spacing.window));
    }

    /// When the next turn may start.
    pub(crate) const fn not_before(&self) -> Nanos {
        self.due.saturating_sub(self.spacing.window - self.spacing.interval)
    }

    /// The same, beside turns that it has allowed but that have not started; `Nanos::MAX` if they take the whole burst.
    pub(super) fn not_before_beside(&self, kept: u64) -> Nanos {
        let Spacing { interval, window } = self.spacing;
        let left = (window - interval).checked_sub(interval.saturating_mul(kept));
        left.map_or(Nanos::MAX, |left| self.due.saturating_sub(left))
    }

    /// Takes back the last [start](Self::started).
    pub(super) const fn undo_start(&mut self) {
        self.due = self.due.saturating_sub(self.spacing.interval);
    }

    /// From then on, it allows a whole burst.
    pub(super) const fn rested_at(&self) -> Nanos {
        self.due
    }

    pub(crate) fn started(&mut self, now: Nanos) {
        self.due = self.due.max(now).saturating_add(self.spacing.interval);
    }
}
