//! The rate limit.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// Unused rate accumulates for this long, which bounds a burst.
const BURST: Duration = Duration::from_millis(100);

/// Spaces starts evenly, with the generic cell rate algorithm.
pub(super) struct RateLimiter {
    interval: Duration,
    /// The theoretical arrival time of the next turn.
    due: Option<Instant>,
}

impl RateLimiter {
    pub(super) fn new(turns_per_second: NonZeroU32) -> Self {
        Self { interval: Duration::from_secs(1) / turns_per_second.get(), due: None }
    }

    pub(super) const fn interval(&self) -> Duration {
        self.interval
    }

    /// When the next turn may start, if not now.
    pub(super) fn not_before(&self, now: Instant) -> Option<Instant> {
        let due = self.due?;
        // The interval may be longer than the burst, which is then one turn.
        let at = due.checked_sub(BURST.saturating_sub(self.interval)).unwrap_or(due);
        (at > now).then_some(at)
    }

    pub(super) fn acquire(&mut self, now: Instant) {
        let from = self.due.map_or(now, |due| due.max(now));
        self.due = from.checked_add(self.interval).or(Some(from));
    }
}
