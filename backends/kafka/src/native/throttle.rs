//! Remembers that a broker has throttled a client. Its fetches then return nothing, as those from slow storage do.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::support::lock;

/// A shorter delay does not explain a partition that stands still for seconds.
const DELAY_MIN: Duration = Duration::from_millis(100);
/// How long after its end a delay can still be the cause: the next fetch is often delayed too.
const EXPLAINS_FOR: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    until: Option<Instant>,
    reported: Option<Instant>,
}

impl Throttle {
    /// Returns whether to report it.
    pub(super) fn note(&self, delay: Duration, now: Instant) -> bool {
        if delay < DELAY_MIN {
            return false;
        }
        let mut state = lock(&self.0);
        state.until = state.until.max(Some(now + delay));
        let is_due = state.reported.is_none_or(|at| now >= at + REPORT_EVERY);
        if is_due {
            state.reported = Some(now);
        }
        is_due
    }

    pub(super) fn is_recent(&self, now: Instant) -> bool {
        lock(&self.0).until.is_some_and(|until| now < until + EXPLAINS_FOR)
    }
}
