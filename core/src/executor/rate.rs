//! The rate limiter of a consumer or a tenant.

use super::timeline::Nanos;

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
        Self { interval, window: window.max(interval) }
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

    /// When the next turn may start.
    pub(crate) const fn not_before(&self) -> Nanos {
        self.due.saturating_sub(self.spacing.window - self.spacing.interval)
    }

    /// From then on, it allows a whole burst.
    pub(super) const fn rested_at(&self) -> Nanos {
        self.due
    }

    pub(crate) fn started(&mut self, now: Nanos) {
        self.due = self.due.max(now).saturating_add(self.spacing.interval);
    }
}
