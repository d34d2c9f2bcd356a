//! The consumer's [`Circuit`], with the turns that wait for it.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use super::probes::{Near, Place, Probes, place_of};
use crate::consumer::config::CircuitBreaker;
use crate::executor::{Circuit, CircuitFailure, CircuitRules, Fate, Timeline, Turn, TurnId};
use crate::types::{Claim, GroupCursor, GroupKey, Offset};

/// With tenants, it takes this many times `min_groups` failing tenants. Fewer are probed each by itself.
const TENANTS_FACTOR: usize = 10;

pub(super) struct Breaker {
    rules: CircuitRules,
    circuit: Circuit,
    time: Timeline,
    /// The hashes of the tenants with a newly failing record. Each success removes the oldest, and opening the breaker
    /// removes all.
    failing_tenants: VecDeque<u64>,
    search: Search,
    waiting: Probes,
}

/// Empty while the circuit is closed.
#[derive(Default)]
struct Search {
    /// Probes that are back in the executor, and may start when it yields them.
    chosen: HashSet<(Claim, Offset)>,
    /// The running probes.
    running: HashMap<TurnId, Place>,
    /// Where to look for each probe that a success has allowed.
    near: Vec<Near>,
}

/// What a transient failure means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// It counts as an attempt.
    Record,
    /// It does not count.
    Outage,
    /// It would be the last attempt, and the record may not be to blame. It is repeated after this time.
    Undecided(Duration),
    /// The outage has lasted too long, so the policy applies.
    GivenUp,
}

#[allow(clippy::large_enum_variant, reason = "it is only returned, never stored")]
pub(crate) enum Probe {
    /// Return this turn to the executor, which then applies its holds and intervals again.
    Chosen(Turn),
    /// Until when; `None` if no turn waits.
    Wait(Option<Instant>),
}

impl Breaker {
    pub(super) fn new(config: CircuitBreaker) -> Self {
        Self {
            rules: config.rules(false),
            circuit: Circuit::default(),
            time: Timeline::default(),
            failing_tenants: VecDeque::new(),
            search: Search::default(),
            waiting: Probes::default(),
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.circuit.is_open()
    }

    /// The latest failure, while it is open.
    pub(super) fn error(&self) -> Option<&str> {
        self.circuit.error()
    }

    /// Whether so many tenants fail that one failure opens the breaker of a tenant.
    pub(super) fn do_many_fail(&self) -> bool {
        self.is_open() || self.failing_tenants.len() >= self.rules.min_groups
    }

    /// Counts a transient failure. With tenants, the breaker also needs enough failing tenants to open, and no failure
    /// closes it.
    pub(super) fn failed(
        &mut self,
        failure: CircuitFailure<'_>,
        tenant: Option<&GroupKey>,
        now: Instant,
    ) {
        let mut is_down = failure.is_down;
        if tenant.is_some() {
            let hash = GroupCursor::hash_of(tenant);
            let enough = self.rules.min_groups * TENANTS_FACTOR;
            if failure.is_first
                && self.failing_tenants.len() < enough
                && !self.failing_tenants.contains(&hash)
            {
                self.failing_tenants.push_back(hash);
            }
            is_down = self.is_open() || is_down && self.failing_tenants.len() >= enough;
        }
        let failure = CircuitFailure { is_down, is_common: false, ..failure };
        self.circuit.failed(failure, self.has_untried(), self.rules, self.time.observe(now));
        if self.is_open() {
            self.failing_tenants.clear();
        } else {
            self.search = Search::default();
        }
    }

    /// See [`Circuit::give_up`]. If it returns true, the caller must take the deferred turns.
    pub(super) fn give_up(
        &mut self,
        read: impl FnOnce() -> HashMap<Claim, Offset>,
        now: Instant,
    ) -> bool {
        let gives_up = self.circuit.give_up(read, self.time.observe(now));
        if gives_up {
            self.search = Search::default();
        }
        gives_up
    }

    pub(super) fn fate(&mut self, turn: &Turn, now: Instant) -> Option<Fate> {
        let now = self.time.observe(now);
        self.circuit.fate(turn, true, &self.time, now)
    }

    /// Returns true if it was open. The caller must then take the deferred turns.
    pub(super) fn close(&mut self) -> bool {
        self.search = Search::default();
        std::mem::take(&mut self.circuit).is_open()
    }

    pub(super) fn restart(&mut self) {
        self.circuit.restart();
    }

    /// See [`Circuit::batch_rejected`].
    pub(super) fn batch_rejected(&mut self) {
        self.circuit.batch_rejected();
    }

    /// A turn has succeeded. Returns true if that closed the breaker.
    #[inline]
    pub(super) fn succeeded(
        &mut self,
        concurrency: usize,
        is_down: bool,
        tenants_wait: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        if !self.is_open() {
            self.failing_tenants.pop_front();
            return false;
        }
        let enough = if self.waiting.is_empty() && !tenants_wait() { 0 } else { concurrency };
        let closed = self.circuit.succeeded((!is_down).then_some(enough), self.time.observe(now));
        if closed {
            self.search = Search::default();
        }
        closed
    }

    /// Whether the breaker is closed, or has chosen this turn as a probe.
    #[inline]
    pub(super) fn admits(&mut self, turn: &Turn) -> bool {
        !self.is_open() || self.search.chosen.remove(&(turn.claim(), turn.offset()))
    }

    /// Keeps a turn until it is chosen as a probe. Those that have run before come last.
    pub(super) fn defer(&mut self, turn: Turn, has_run: bool) {
        if has_run {
            self.waiting.add_failed(turn);
        } else {
            self.waiting.add_untried(turn);
        }
    }

    pub(super) fn probe(&mut self, now: Instant) -> Probe {
        if !self.is_open() || self.waiting.is_empty() {
            return Probe::Wait(None);
        }
        let (now, not_before) = (self.time.observe(now), self.circuit.not_before(true));
        if now < not_before {
            return Probe::Wait(self.time.instant(not_before));
        }
        self.circuit.started(now);
        let turn = match self.search.near.pop() {
            Some(near) => self.waiting.take_near(near),
            None => self.waiting.take_timed(),
        };
        let Some(turn) = turn else { return Probe::Wait(None) };
        self.search.chosen.insert((turn.claim(), turn.offset()));
        Probe::Chosen(turn)
    }

    pub(super) fn has_untried(&self) -> bool {
        self.waiting.has_untried()
    }

    pub(super) fn take_deferred(&mut self) -> impl Iterator<Item = Turn> + use<> {
        self.waiting.take_all()
    }

    #[inline]
    pub(super) fn started(&mut self, turn: &Turn) {
        if self.is_open() {
            self.search.running.insert(turn.id(), place_of(turn));
        }
    }

    #[inline]
    pub(super) fn ended(&mut self, id: TurnId, succeeded: bool) {
        if self.is_open() {
            let place = self.search.running.remove(&id);
            if succeeded {
                let sides = |place| [Near::Below(place), Near::Above(place)];
                self.search.near.extend(place.map_or([Near::Anywhere; 2], sides));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::turn;

    const CONFIG: CircuitBreaker = CircuitBreaker {
        min_groups: 3,
        probe_every: Duration::from_secs(1),
        is_paced: false,
        give_up_after: None,
    };

    fn fail(breaker: &mut Breaker, is_down: bool, tenant: Option<u32>, now: Instant) {
        let failure = CircuitFailure { is_down, is_first: true, ..CircuitFailure::default() };
        breaker.failed(failure, tenant.map(|it| it.to_string().into()).as_ref(), now);
    }

    fn succeed(breaker: &mut Breaker, now: Instant) -> bool {
        breaker.ended(turn(9, "good").id(), true);
        breaker.succeeded(8, false, || false, now)
    }

    fn probe(breaker: &mut Breaker, now: Instant) -> Option<u64> {
        match breaker.probe(now) {
            Probe::Chosen(turn) => Some(turn.offset().get()),
            Probe::Wait(_) => None,
        }
    }

    #[test]
    fn it_opens_when_distinct_failing_tenants_outnumber_successes() {
        let (mut breaker, now) = (Breaker::new(CONFIG), Instant::now());
        (0..58).for_each(|it| fail(&mut breaker, true, Some(it / 2), now));
        succeed(&mut breaker, now);
        fail(&mut breaker, true, Some(29), now);
        assert!(breaker.do_many_fail() && !breaker.is_open());
        fail(&mut breaker, true, Some(30), now);
        assert!(breaker.is_open());
    }

    #[test]
    fn after_an_outage_a_failure_closes_it_if_only_failed_records_wait() {
        for has_run in [false, true] {
            let (mut breaker, now) = (Breaker::new(CONFIG), Instant::now());
            fail(&mut breaker, true, None, now);
            breaker.defer(turn(0, "any"), has_run);
            fail(&mut breaker, false, None, now);
            assert_eq!(breaker.is_open(), !has_run);
        }
    }

    #[test]
    fn probes_are_spaced_prefer_untried_turns_and_multiply_with_successes() {
        let (mut breaker, now) = (Breaker::new(CONFIG), Instant::now());
        fail(&mut breaker, true, None, now);
        (0..5).for_each(|offset| breaker.defer(turn(offset, "any"), offset == 0));
        let at = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(
            [0, 1, 1, 2].map(|s| probe(&mut breaker, at(s))),
            [None, Some(4), None, Some(1)]
        );
        assert!(!succeed(&mut breaker, at(2)));
        assert_eq!([2, 2, 2].map(|s| probe(&mut breaker, at(s))), [Some(3), Some(2), None]);
        assert!(succeed(&mut breaker, at(7)) && !breaker.is_open());
        assert_eq!(breaker.take_deferred().count(), 1);
    }
}
