//! Keeps calls small or few at the start, and small while the sink refuses all of them.
//!
//! **At the start,** if calls have a timeout. A sink goes on with a call that has timed out. So eight full bulks would
//! occupy a slow sink for many timeouts, before the consumer's overload limit could act. The size doubles per round of
//! calls. After a quick call, it grows at once to what a sink with one worker would finish in half of the timeout.
//!
//! **For a window,** all sizes are in records instead of turns. Its user wants few large calls, so the ramp first limits
//! their number: one full call runs, and each success doubles that. From the first timeout on, it limits their size as
//! above, to what the successes so far have allowed.
//!
//! **After refusals.** A quota of records may be smaller than a bulk. So if a tenant is postponed again without a success
//! in between, its calls are halved. A success allows calls of twice its size.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::GroupKey;

use super::limits::{CALLS, Limits};

/// The size of the first calls. Eight such calls have 64 turns, the concurrency of HTTP push without batches.
const FIRST_TURNS: usize = 8;

pub(super) struct Ramp {
    timeout: Duration,
    /// The size of a full bulk.
    full: usize,
    turns_max: usize,
    /// The most calls at once in a lane. While this is set, it applies instead of `turns_max`.
    calls_max: Option<usize>,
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
    pub(super) fn new(Limits { turns_max: full, counts_records, timeout, .. }: Limits) -> Self {
        Self {
            timeout: timeout.unwrap_or_default(),
            full,
            turns_max: timeout.map_or(full, |_| FIRST_TURNS),
            calls_max: (counts_records && timeout.is_some()).then_some(1),
            refused: HashMap::new(),
        }
    }

    pub(super) fn calls_max(&self) -> usize {
        self.calls_max.unwrap_or(usize::MAX)
    }

    pub(super) fn turns_max(&self, tenant: Option<&GroupKey>) -> usize {
        let refused = self.refused.get(&tenant.cloned().unwrap_or_default());
        let turns_max = if self.calls_max.is_some() { self.full } else { self.turns_max };
        refused.map_or(self.full, |it| it.turns_max).min(turns_max)
    }

    pub(super) const fn timed_out(&mut self) {
        self.calls_max = None;
    }

    /// The consumer has dropped a call of one turn, and does not say why. Its clock for the timeout starts a little
    /// before the call, so a call that has used most of that time counts as timed out.
    pub(super) fn dropped(&mut self, ran_for: Duration) {
        if ran_for > self.timeout / 2 {
            self.timed_out();
        }
    }

    pub(super) fn succeeded(&mut self, Call { tenant, turns, since }: Call<'_>, now: Instant) {
        self.calls_max = self.calls_max.map(|calls| calls.saturating_mul(2));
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

    const TIMEOUT: Duration = Duration::from_secs(25);

    fn limits(turns_max: usize, timeout: Option<Duration>) -> Limits {
        let linger = Duration::ZERO;
        Limits {
            turns_max,
            counts_records: false,
            bytes_max: usize::MAX,
            linger,
            timeout,
            keeps_overdue: false,
        }
    }

    fn window(timeout: Option<Duration>) -> Ramp {
        Ramp::new(Limits { counts_records: true, ..limits(8000, timeout) })
    }

    #[test]
    fn a_window_starts_with_one_full_call_and_each_success_doubles_the_calls() {
        let mut ramp = window(Some(TIMEOUT));
        let since = Instant::now();
        for calls in [1, 2, 4, 8] {
            assert_eq!((ramp.calls_max(), ramp.turns_max(None)), (calls, 8000));
            ramp.succeeded(Call { tenant: None, turns: 8000, since }, since + TIMEOUT);
        }
        assert_eq!(window(None).calls_max(), usize::MAX);
    }

    #[test]
    fn a_timeout_limits_a_window_to_the_size_that_its_successes_allow() {
        for (successes, expected) in [(0, 8), (1, 1008), (8, 8000)] {
            let mut ramp = window(Some(TIMEOUT));
            let since = Instant::now();
            for _ in 0..successes {
                ramp.succeeded(Call { tenant: None, turns: 8000, since }, since + TIMEOUT);
            }
            ramp.timed_out();
            assert_eq!((ramp.calls_max(), ramp.turns_max(None)), (usize::MAX, expected));
        }
    }

    #[test]
    fn only_a_call_that_is_dropped_late_counts_as_timed_out() {
        for (ran_for, expected) in [(Duration::from_secs(1), 8000), (Duration::from_secs(24), 8)] {
            let mut ramp = window(Some(TIMEOUT));
            ramp.dropped(ran_for);
            assert_eq!(ramp.turns_max(None), expected);
        }
    }

    #[test]
    fn the_size_doubles_per_round_or_follows_a_quick_call() {
        for (turns, took_ms, expected) in [(8, 20_000, 16), (1, 400, 8), (4, 50, 125)] {
            let (mut ramp, since) = (Ramp::new(limits(500, Some(TIMEOUT))), Instant::now());
            let end = since + Duration::from_millis(took_ms);
            (0..CALLS).for_each(|_| ramp.succeeded(Call { tenant: None, turns, since }, end));
            assert_eq!(ramp.turns_max(None), expected);
        }
    }

    #[test]
    fn a_second_refusal_in_a_row_halves_calls_and_a_success_doubles_them() {
        let (mut ramp, mut since) = (Ramp::new(limits(100, None)), Instant::now());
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
