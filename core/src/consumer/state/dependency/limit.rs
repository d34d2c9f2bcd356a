//! Decides how many turns run while the handler's dependency pushes back.
//!
//! 1. Pushback lowers the limit to what the dependency has just accepted. At a timeout that no later turn has
//!    overtaken, that is half of the successes meanwhile. At a refusal, such as a 429, it is the turns that still run.
//!    If none does, it is the successes since the previous such refusal. A refusal leaves room for one bulk.
//! 2. Each success adds one, which doubles the limit per round. During a *hold*, it stays under a ceiling: the limit
//!    that began the hold, less one for each further refusal. A turn that is far from its timeout ignores the ceiling.
//! 3. A hold lasts twice as long as the timeout or the refusal's wait. Whenever pushback returns, the next hold is four
//!    times longer. So one freeze is soon forgotten, and a small service is seldom probed.
//! 4. Records that have timed out get at most half of the places. Under a lowered limit that no other record uses, they
//!    get all, and one more place is kept free.

use std::time::{Duration, Instant};

use crate::runtime::later;

/// The longest hold, as a multiple of the timeout or the wait.
const HOLD_MAX: u32 = 32;
/// A time is short if it is under this part of the timeout.
pub(super) const SHORT_PARTS: u32 = 4;

#[derive(Default)]
pub(super) struct Limit {
    running: usize,
    /// Those of the running turns whose records have timed out before.
    running_timed_out: usize,
    /// When the last of the other turns started.
    other_started_at: Option<Instant>,
    /// It wraps around.
    successes: u32,
    /// The latest start of a turn that has succeeded, and the duration of the last that did.
    newest_success: Option<(Instant, Duration)>,
    lowered: Option<Box<Lowered>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushback {
    Timeout(Duration),
    /// With the wait that the dependency has asked for.
    Refusal(Duration),
}

struct Lowered {
    turns: usize,
    cause: Pushback,
    ceiling: usize,
    hold_until: Instant,
    /// The length of that hold, as a multiple of its cause's time.
    hold: u32,
    /// Whether a turn has succeeded since the hold began.
    has_succeeded: bool,
    /// The count of successes at the last refusal that left no turn running.
    quota_from: u32,
    /// Since when the limit has been back at the concurrency.
    full_since: Option<Instant>,
}

impl Limit {
    pub(super) const fn running(&self) -> usize {
        self.running
    }

    pub(super) const fn successes(&self) -> u32 {
        self.successes
    }

    /// The latest start of a turn that has succeeded, and the duration of the last that did.
    pub(super) const fn newest_success(&self) -> Option<(Instant, Duration)> {
        self.newest_success
    }

    /// The most turns that may run, if that is less than the concurrency.
    #[inline]
    pub(super) fn places(&self) -> Option<usize> {
        let lowered = self.lowered.as_ref().filter(|it| it.full_since.is_none())?;
        Some(lowered.turns.max(self.running_timed_out + 1))
    }

    pub(super) fn cause(&self) -> Option<Pushback> {
        self.lowered.as_ref().map(|it| it.cause)
    }

    /// Whether a record that has timed out may start.
    pub(super) fn admits_timed_out(&self, concurrency: usize, now: Instant) -> bool {
        let Some(lowered) = self.lowered.as_ref().filter(|it| it.turns < concurrency) else {
            return self.running_timed_out < (concurrency / 2).max(1);
        };
        let do_others_run =
            self.other_started_at.is_some_and(|at| now < later(at, lowered.cause.time()));
        self.running_timed_out < if do_others_run { lowered.turns / 2 } else { lowered.turns }
    }

    pub(super) const fn started(&mut self, has_timed_out: bool, now: Instant) {
        self.running += 1;
        if has_timed_out {
            self.running_timed_out += 1;
        } else {
            self.other_started_at = Some(now);
        }
    }

    pub(super) fn ended(&mut self, had_timed_out: bool) {
        self.running -= 1;
        self.running_timed_out -= usize::from(had_timed_out);
    }

    /// A turn that ran `since` then has succeeded.
    pub(super) fn succeeded(&mut self, since: Instant, concurrency: usize, now: Instant) {
        let took = now.saturating_duration_since(since);
        self.successes = self.successes.wrapping_add(1);
        self.newest_success = Some((self.newest_success.map_or(since, |it| it.0.max(since)), took));
        let Some(it) = &mut self.lowered else { return };
        let is_quick =
            matches!(it.cause, Pushback::Timeout(timeout) if took < timeout / SHORT_PARTS);
        it.has_succeeded = true;
        it.turns += usize::from(it.turns < it.ceiling || is_quick || it.hold_until <= now);
        if it.turns >= concurrency
            && later(*it.full_since.get_or_insert(now), 2 * it.cause.time()) <= now
        {
            self.lowered = None;
        }
    }

    /// Whether the record of a turn that has timed out is slow, and not the dependency: a turn has succeeded that started
    /// clearly later, or that started at about the same time and was quick.
    pub(super) fn is_overtaken(&self, since: Instant, now: Instant) -> bool {
        let short = now.saturating_duration_since(since) / SHORT_PARTS;
        let Some((start, took)) = self.newest_success else { return false };
        if took < short { later(start, short) > since } else { start > later(since, short) }
    }

    /// The limit for a turn that has timed out, unless that is no pushback. It had started after `successes`.
    pub(super) fn accepted_at_timeout(
        &self,
        since: Instant,
        successes: u32,
        now: Instant,
    ) -> Option<usize> {
        let accepted = (self.successes.wrapping_sub(successes) as usize / 2).max(1);
        (!self.is_overtaken(since, now) && accepted < self.running).then_some(accepted)
    }

    /// Call this after [`ended`](Self::ended).
    pub(super) fn refused(&mut self, wait: Duration, bulk_turns: usize, now: Instant) {
        self.lower(self.running.max(bulk_turns).max(1), Pushback::Refusal(wait), now);
        let Some(it) = &mut self.lowered else { return };
        it.ceiling = it.turns.max(it.ceiling - 1);
        if self.running == 0 {
            // The dependency limits the rate, and not the concurrency, so a hold would not help.
            let accepted = self.successes.wrapping_sub(it.quota_from) as usize;
            (it.turns, it.quota_from) = (accepted.max(bulk_turns).max(1), self.successes);
            (it.hold, it.hold_until) = (0, now);
        }
    }

    pub(super) fn lower(&mut self, turns: usize, cause: Pushback, now: Instant) {
        let it = self.lowered.get_or_insert_with(|| {
            Box::new(Lowered {
                turns,
                cause,
                ceiling: turns,
                hold_until: now,
                hold: 0,
                has_succeeded: false,
                quota_from: self.successes,
                full_since: None,
            })
        });
        (it.turns, it.cause, it.full_since) = (it.turns.min(turns), cause, None);
        if it.hold_until <= now {
            let factor = if std::mem::take(&mut it.has_succeeded) { 4 } else { 1 };
            it.hold = (factor * it.hold).clamp(2, HOLD_MAX);
            (it.ceiling, it.hold_until) = (it.turns, later(now, it.hold * cause.time()));
        }
    }
}

impl Pushback {
    const fn time(self) -> Duration {
        let (Self::Timeout(time) | Self::Refusal(time)) = self;
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONCURRENCY: usize = 64;
    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(20);

    fn running(turns: usize, now: Instant) -> Limit {
        let mut limit = Limit::default();
        (0..turns).for_each(|_| limit.started(false, now));
        limit
    }

    /// Returns the places after `count` successes that each `took` this long.
    fn succeed(limit: &mut Limit, count: usize, took: Duration, now: Instant) -> Option<usize> {
        (0..count).for_each(|_| limit.succeeded(now - took, CONCURRENCY, now));
        limit.places()
    }

    fn refuse(limit: &mut Limit, count: usize, now: Instant) -> Option<usize> {
        for _ in 0..count {
            limit.ended(false);
            limit.refused(SECOND, 1, now);
        }
        limit.places()
    }

    #[test]
    fn a_timeout_accepts_half_of_the_successes_unless_it_was_overtaken_or_few_turns_run() {
        let start = Instant::now();
        for (turns, took, accepted) in
            [(64, TIMEOUT, Some(5)), (64, SECOND, None), (5, TIMEOUT, None)]
        {
            let mut limit = running(turns, start);
            succeed(&mut limit, 10, took, start + TIMEOUT);
            assert_eq!(limit.accepted_at_timeout(start, 0, start + TIMEOUT), accepted);
        }
    }

    #[test]
    fn a_quick_success_at_the_start_of_a_hung_turn_shows_that_there_is_no_queue() {
        let (mut limit, start) = (Limit::default(), Instant::now());
        succeed(&mut limit, 1, SECOND, start + SECOND);
        let is_overtaken = |since| limit.is_overtaken(since, since + TIMEOUT);
        assert_eq!([start + SECOND, start + TIMEOUT].map(is_overtaken), [true, false]);
    }

    #[test]
    fn refusals_hold_the_limit_at_the_turns_that_still_run() {
        let start = Instant::now();
        let mut limit = running(64, start);
        assert_eq!(refuse(&mut limit, 60, start), Some(4));
        assert_eq!(succeed(&mut limit, 9, SECOND, start + SECOND), Some(4));
    }

    #[test]
    fn a_refusal_with_nothing_running_allows_the_successes_since_the_last_and_ends_the_hold() {
        let start = Instant::now();
        let mut limit = running(8, start);
        assert_eq!(refuse(&mut limit, 8, start), Some(1));
        assert_eq!(succeed(&mut limit, 20, SECOND, start + SECOND), Some(21));
        limit.started(false, start + SECOND);
        assert_eq!(refuse(&mut limit, 1, start + SECOND), Some(20));
    }

    #[test]
    fn each_success_adds_one_after_the_hold_or_if_it_is_quick() {
        let (mut limit, start) = (Limit::default(), Instant::now());
        limit.lower(4, Pushback::Timeout(TIMEOUT), start);
        assert_eq!(succeed(&mut limit, 9, TIMEOUT, start + TIMEOUT), Some(4));
        assert_eq!(succeed(&mut limit, 2, SECOND, start + TIMEOUT), Some(6));
        assert_eq!(succeed(&mut limit, 57, TIMEOUT, start + 2 * TIMEOUT), Some(63));
        assert_eq!(succeed(&mut limit, 1, TIMEOUT, start + 2 * TIMEOUT), None);
    }

    #[test]
    fn holds_grow_while_pushback_returns_and_are_forgotten_at_the_full_concurrency() {
        let (mut limit, mut now) = (Limit::default(), Instant::now());
        for (hold, full_for) in [(2, 0), (8, 1), (32, 0), (32, 2), (2, 0)] {
            limit.lower(4, Pushback::Timeout(TIMEOUT), now);
            now += hold * TIMEOUT;
            assert_eq!(succeed(&mut limit, 1, TIMEOUT, now - SECOND), Some(4));
            assert_eq!(succeed(&mut limit, 60, TIMEOUT, now), None);
            now += full_for * TIMEOUT;
            succeed(&mut limit, 1, TIMEOUT, now);
        }
    }

    #[test]
    fn records_that_have_timed_out_leave_places_to_the_others() {
        let start = Instant::now();
        for (turns, now, admitted, places) in [
            (None, start, 32, None),
            (Some(6), start, 3, Some(6)),
            (Some(1), start, 0, Some(1)),
            (Some(1), start + TIMEOUT, 1, Some(2)),
        ] {
            let mut limit = running(1, start);
            if let Some(turns) = turns {
                limit.lower(turns, Pushback::Timeout(TIMEOUT), start);
            }
            while limit.admits_timed_out(CONCURRENCY, now) {
                limit.started(true, now);
            }
            assert_eq!((limit.running() - 1, limit.places()), (admitted, places));
        }
    }
}
