//! Keeps calls small at the start, and while the sink refuses all of them.
//!
//! **At the start,** if calls have a timeout. A sink goes on with a call that has timed out. So eight full bulks would
//! occupy a slow sink for many timeouts, before the consumer's overload limit could act. The size doubles per round of
//! calls. After a quick call, it grows at once to what a sink with one worker would finish in half of the timeout.
//!
//! For a window, all sizes are in records instead of turns.
//!
//! **After refusals.** A quota of records may be smaller than a bulk. So if a tenant is postponed again without a success
//! in between, its calls are halved. A success allows calls of twice its size.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::GroupKey;

use super::CALLS;

/// The size of the first calls. Eight such calls have 64 turns, the concurrency of HTTP push without batches.
const FIRST_TURNS: usize = 8;

pub(super) struct Ramp {
    timeout: Duration,
    /// The size of a full bulk.
    full: usize,
    turns_max: usize,
    /// By tenant; the empty name without tenants.
    refused: HashMap<GroupKey, Refused>,
}

struct Refused {
    /// The end of the last refused call, until a call succeeds.
    at: Option<Instant>,
    /// The most turns in a refused call since the last success, up to `turns_max`.
    largest: usize,
    turns_max: usize,
}

/// A call that has ended.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) tenant: Option<&'a GroupKey>,
    pub(super) turns: usize,
    pub(super) since: Instant,
}

impl Ramp {
    pub(super) fn new(full: usize, timeout: Option<Duration>) -> Self {
        let turns_max = timeout.map_or(full, |_| FIRST_TURNS);
        Self { timeout: timeout.unwrap_or_default(), full, turns_max, refused: HashMap::new() }
    }

    pub(super) fn turns_max(&self, tenant: Option<&GroupKey>) -> usize {
        let refused = self.refused.get(&tenant.cloned().unwrap_or_default());
        refused.map_or(self.full, |it| it.turns_max).min(self.turns_max)
    }

    pub(super) fn succeeded(&mut self, Call { tenant, turns, since }: Call<'_>, now: Instant) {
        let per_timeout =
            turns as f64 * self.timeout.div_duration_f64(now.saturating_duration_since(since));
        self.turns_max =
            self.turns_max.saturating_add(turns / CALLS).max(per_timeout as usize / (2 * CALLS));
        let name = tenant.cloned().unwrap_or_default();
        // Ignore the success of a much smaller call: it may fit a quota that still refuses calls of the usual size.
        let Some(refused) = self.refused.get_mut(&name).filter(|it| 2 * turns >= it.largest) else {
            return;
        };
        *refused = Refused { at: None, largest: 0, turns_max: refused.turns_max.max(2 * turns) };
        if refused.turns_max >= self.full {
            self.refused.remove(&name);
        }
    }

    pub(super) fn refused(&mut self, Call { tenant, turns, since }: Call<'_>, now: Instant) {
        let first = Refused { at: None, largest: 0, turns_max: self.full };
        let refused = self.refused.entry(tenant.cloned().unwrap_or_default()).or_insert(first);
        if refused.at.replace(now).is_some_and(|at| at < since) {
            refused.turns_max = refused.turns_max.min(turns.div_ceil(2));
        }
        refused.largest = refused.largest.max(turns).min(refused.turns_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_doubles_per_round_or_follows_a_quick_call() {
        for (turns, took_ms, expected) in [(8, 20_000, 16), (1, 400, 8), (4, 50, 125)] {
            let (mut ramp, since) = (Ramp::new(500, Some(Duration::from_secs(25))), Instant::now());
            let end = since + Duration::from_millis(took_ms);
            (0..CALLS).for_each(|_| ramp.succeeded(Call { tenant: None, turns, since }, end));
            assert_eq!(ramp.turns_max(None), expected);
        }
    }

    #[test]
    fn a_second_refusal_in_a_row_halves_calls_and_a_success_doubles_them() {
        let (mut ramp, mut since) = (Ramp::new(100, None), Instant::now());
        for (result, expected) in "xxx.x.".chars().zip([100, 50, 25, 50, 50, 100]) {
            since += Duration::from_secs(1);
            let call = Call { tenant: None, turns: ramp.turns_max(None), since };
            if result == 'x' {
                ramp.refused(call, since);
            } else {
                ramp.succeeded(call, since);
            }
            assert_eq!(
                (ramp.turns_max(None), ramp.turns_max(Some(&"other".into()))),
                (expected, 100)
            );
        }
    }
}
