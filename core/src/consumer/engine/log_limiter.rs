//! Limits how often warnings that come in floods are logged.

use std::time::{Duration, Instant};

/// This many warnings of a kind are logged in each window.
const WINDOW_MAX: u32 = 5;
const WINDOW: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LogLimiter {
    window_start: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl LogLimiter {
    /// If this warning may be logged, returns how many were suppressed before it.
    pub(super) fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.window_start.is_none_or(|start| now.saturating_duration_since(start) >= WINDOW) {
            (self.window_start, self.logged) = (Some(now), 0);
        }
        if self.logged == WINDOW_MAX {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(self.take_suppressed())
    }

    pub(super) fn take_suppressed(&mut self) -> u64 {
        std::mem::take(&mut self.suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_warning_of_a_window_counts_those_suppressed_before() {
        let (mut limiter, now) = (LogLimiter::default(), Instant::now());
        assert_eq!((0..12).filter_map(|_| limiter.admit(now)).collect::<Vec<_>>(), [0; 5]);
        assert_eq!([limiter.admit(now + WINDOW), limiter.admit(now + WINDOW)], [Some(7), Some(0)]);
    }
}
