//! Keeps the first calls small, if calls have a timeout.
//!
//! A sink goes on with a call that has timed out. So eight full bulks would occupy a slow sink for many timeouts, before
//! the consumer's overload limit could act.
//!
//! The size doubles per round of calls. After a quick call, it grows at once to what a sink with one worker would
//! finish in half of the timeout. It never shrinks.

use std::time::Duration;

use super::CALLS;

/// The first round then has as many turns as HTTP push runs without batches.
const FIRST_TURNS: usize = 8;

pub(super) struct Ramp {
    timeout: Duration,
    turns_max: usize,
}

impl Ramp {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self {
            timeout: timeout.unwrap_or_default(),
            turns_max: timeout.map_or(usize::MAX, |_| FIRST_TURNS),
        }
    }

    pub(super) const fn turns_max(&self) -> usize {
        self.turns_max
    }

    pub(super) fn succeeded(&mut self, turns: usize, took: Duration) {
        let per_timeout = turns as f64 * self.timeout.div_duration_f64(took);
        self.turns_max =
            self.turns_max.saturating_add(turns / CALLS).max(per_timeout as usize / (2 * CALLS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_doubles_per_round_or_follows_a_quick_call() {
        for (turns, took_ms, expected) in [(8, 20_000, 16), (1, 400, 8), (4, 50, 125)] {
            let mut ramp = Ramp::new(Some(Duration::from_secs(25)));
            (0..CALLS).for_each(|_| ramp.succeeded(turns, Duration::from_millis(took_ms)));
            assert_eq!(ramp.turns_max(), expected);
        }
    }
}
