//! Recognises a member whose own turns keep it from renewing its lease, as when they take all connections of a pooler.
//!
//! Such a member renews as soon as it has cancelled them, and would start as many again. So the limit is halved if the
//! renewal is prompt. It can be late, because a statement outlives its turn; the limit is then halved if no turn has
//! succeeded since the cancellation before. An outage seldom fits either rule, and leaves the limit alone.

use std::time::{Duration, Instant};

use super::Dependency;
use crate::runtime::later;

/// A renewal within this time of the cancellation is prompt.
const PROMPT: Duration = Duration::from_secs(1);
/// The limits of the time from which the hold is computed.
const RAN_FOR: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// The last time that the member cancelled turns because its lease or session was about to end.
pub(super) struct Cancellation {
    at: Instant,
    /// Zero once the member has renewed.
    turns: usize,
    /// For how long the oldest of them had run.
    ran_for: Duration,
    /// The consumer's count of successes.
    successes: u32,
    /// No turn had succeeded since the cancellation before.
    is_repeat: bool,
}

impl Dependency {
    /// The member has cancelled this many turns, of which the oldest began at `since`.
    pub(in crate::consumer::state) fn cancelled(
        &mut self,
        turns: usize,
        since: Instant,
        now: Instant,
    ) {
        let successes = self.consumer.limit.successes();
        let is_repeat = self.cancellation.as_ref().is_some_and(|last| last.successes == successes);
        let ran_for = now.saturating_duration_since(since).clamp(RAN_FOR[0], RAN_FOR[1]);
        self.cancellation = Some(Cancellation { at: now, turns, ran_for, successes, is_repeat });
    }

    /// The member may start turns again.
    pub(in crate::consumer::state) fn renewed(&mut self, now: Instant) {
        let Some(last) = &mut self.cancellation else { return };
        let turns = std::mem::take(&mut last.turns);
        let was_in_own_way = last.is_repeat || now <= later(last.at, PROMPT);
        // Without the breaker, no success would raise the limit again.
        if was_in_own_way && turns > self.bulk_turns.max(1) && self.has_breaker {
            self.consumer.limit.halve(turns, self.bulk_turns, last.ran_for, now);
        }
    }
}
