//! Compact timestamps.

use std::time::{Duration, Instant};

/// Nanoseconds since the first time that a [`Timeline`] saw; earlier times count as 0. Half the size
/// of an [`Instant`], with a range of 500 years.
pub(crate) type Nanos = u64;

/// Converts between [`Instant`] and [`Nanos`], and keeps the latest time seen.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    base: Option<Instant>,
    now: Nanos,
    /// Caches the last conversion: callers pass the same time to many calls.
    last: Option<(Instant, Nanos)>,
}

impl Timeline {
    #[inline]
    pub(crate) fn observe(&mut self, now: Instant) -> Nanos {
        if let Some((last, nanos)) = self.last
            && last == now
        {
            return nanos;
        }
        let nanos = self.nanos(now);
        self.now = self.now.max(nanos);
        self.last = Some((now, nanos));
        nanos
    }

    /// The latest time seen, for calls without a `now` argument.
    pub(crate) const fn now(&self) -> Nanos {
        self.now
    }

    pub(crate) fn nanos(&mut self, at: Instant) -> Nanos {
        let base = *self.base.get_or_insert(at);
        at.saturating_duration_since(base).as_nanos().try_into().unwrap_or(Nanos::MAX)
    }

    /// Converts a duration, saturating.
    pub(crate) fn span(of: Duration) -> Nanos {
        of.as_nanos().try_into().unwrap_or(Nanos::MAX)
    }

    pub(crate) fn instant(&self, at: Nanos) -> Option<Instant> {
        self.base.and_then(|base| base.checked_add(Duration::from_nanos(at)))
    }
}
