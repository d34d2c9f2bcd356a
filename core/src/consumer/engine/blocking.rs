//! Tells a handler that blocks its thread from a thread that was briefly descheduled.

use std::time::Duration;

const SLOW_POLL: Duration = Duration::from_millis(10);
/// A slow poll adds this to the score, and a quick one subtracts 1, because a turn may have several polls.
const SLOW_SCORE: u32 = 16;
const SCORE_MAX: u32 = 3 * SLOW_SCORE;

#[derive(Default)]
pub(crate) struct Blocking {
    score: u32,
}

impl Blocking {
    /// Notes how long some polls took together. Returns true if several recent ones were slow.
    #[inline]
    pub(crate) fn keeps_blocking(&mut self, took: Duration, polls: usize) -> bool {
        if took < SLOW_POLL || took / (polls as u32) < SLOW_POLL {
            self.score = self.score.saturating_sub(polls as u32);
            return false;
        }
        self.score = self.score.saturating_add(SLOW_SCORE);
        self.score >= SCORE_MAX
    }
}
