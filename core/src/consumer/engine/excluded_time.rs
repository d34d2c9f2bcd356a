//! Measures the time that does not count towards a turn's timeout, such as the inbox's wait for a connection.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::executor::TurnId;
use crate::sync::{Mutex, lock};

/// Read only when a turn's timeout has passed, so other turns pay nothing.
#[derive(Default)]
pub(crate) struct ExcludedTime(Mutex<HashMap<TurnId, Stopwatch>>);

#[derive(Default)]
struct Stopwatch {
    ended: Duration,
    since: Option<Instant>,
}

impl ExcludedTime {
    pub(crate) fn set_waiting(&self, turn: TurnId, is_waiting: bool, now: Instant) {
        let mut waits = lock(&self.0);
        let wait = waits.entry(turn).or_default();
        wait.ended = wait.total(now);
        wait.since = is_waiting.then_some(now);
    }

    /// How long the turn has waited since the previous call.
    pub(crate) fn take(&self, turn: TurnId, now: Instant) -> Duration {
        let mut waits = lock(&self.0);
        let Some(wait) = waits.get_mut(&turn) else { return Duration::ZERO };
        let rest = Stopwatch { ended: Duration::ZERO, since: wait.since.map(|_| now) };
        std::mem::replace(wait, rest).total(now)
    }

    pub(crate) fn forget(&self, turn: TurnId) {
        lock(&self.0).remove(&turn);
    }
}

impl Stopwatch {
    fn total(&self, now: Instant) -> Duration {
        self.ended + self.since.map_or(Duration::ZERO, |it| now.saturating_duration_since(it))
    }
}
