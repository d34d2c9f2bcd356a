//! The consumer's [`Circuit`], with the turns that wait for it and the records that it has excused.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::latest::LatestAttempts;
use super::probes::{Near, Place, Probes, place_of};
use crate::consumer::attempt::Running;
use crate::consumer::config::CircuitBreaker;
use crate::consumer::state::running::group_hash;
use crate::executor::{Circuit, CircuitFailure, CircuitRules, Fate, Timeline, Turn, TurnId};
use crate::failure::Failure;
use crate::types::{Claim, GroupCursor, GroupKey, Offset};

/// With tenants, it takes this many times `min_groups` failing tenants. Fewer are probed each by itself.
const TENANTS_FACTOR: usize = 10;

pub(super) struct Breaker {
    rules: CircuitRules,
    circuit: Circuit,
    time: Timeline,
    /// Records that failed without spending an attempt, until their next turn starts.
    excused: HashSet<(Claim, Offset)>,
    /// The running turns of such records.
    retrying: HashSet<TurnId>,
    /// Empty with tenants.
    latest: LatestAttempts,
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
    /// A record has failed and then succeeded, so the cause is not bad records.
    has_recovered: bool,
}

/// What a transient failure means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// It counts as an attempt.
    Record,
    /// It does not count, and has opened the breaker.
    NewOutage,
    /// It does not count.
    Outage,
    /// It would be the last attempt, and the record may not be to blame. It is repeated after this time.
    Undecided(Duration),
    /// The outage or the retries have lasted too long, so the policy applies.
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
            excused: HashSet::new(),
            retrying: HashSet::new(),
            latest: LatestAttempts::new(config.min_groups),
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

    pub(super) fn set_error(&mut self, error: &str) {
        self.circuit.set_error(error);
    }

    /// Whether the transient failure of the record at `offset` counts towards opening a breaker.
    pub(super) fn is_evidence(&self, running: &Running, offset: Offset, failure: &Failure) -> bool {
        let has_failed = running.attempt > 1 || self.retrying.contains(&running.id);
        // A requested delay says when this record can run, which tells nothing about the others.
        (!has_failed || offset != running.offset)
            && (failure.is_unavailable() || failure.delay().is_none())
    }

    /// Whether so many tenants fail that their failures are no attempts.
    pub(super) fn do_many_fail(&self) -> bool {
        self.is_open() || self.circuit.failing_groups() >= self.rules.min_groups
    }

    /// The failure of this record was no attempt.
    pub(super) fn excuse(&mut self, record: (Claim, Offset)) {
        self.excused.insert(record);
    }

    /// The `new` record runs instead of the `old` one.
    pub(super) fn replace(&mut self, old: (Claim, Offset), new: (Claim, Offset)) {
        if !self.excused.is_empty() && self.excused.remove(&old) {
            self.excuse(new);
        }
    }

    /// The record at `offset` had a transient failure. With tenants, it counts for its `tenant` instead of its group.
    pub(super) fn failed(
        &mut self,
        (running, tenant): (&Running, Option<&GroupKey>),
        offset: Offset,
        (failure, is_unavailable): (&Failure, bool),
        now: Instant,
    ) -> Blame {
        let evidence = self.is_evidence(running, offset, failure).then(|| match tenant {
            Some(_) => GroupCursor::hash_of(tenant),
            None => group_hash(running.claim.partition, running.group.as_ref(), offset),
        });
        if let Some(group) = evidence {
            self.latest.failed(running.id, group);
        }
        let is_down = is_unavailable || evidence.is_some() && self.latest.have_all_failed();
        let failure = CircuitFailure {
            evidence,
            is_unavailable: is_down && tenant.is_none(),
            ..CircuitFailure::default()
        };
        let min_groups = self.rules.min_groups * if tenant.is_some() { TENANTS_FACTOR } else { 1 };
        let (rules, was_open) = (CircuitRules { min_groups, ..self.rules }, self.is_open());
        self.circuit.failed(failure, rules, self.time.observe(now));
        if !self.is_open() {
            return Blame::Record;
        }
        self.excuse((running.claim, offset));
        if was_open { Blame::Outage } else { Blame::NewOutage }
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
        self.latest.clear();
        std::mem::take(&mut self.circuit).is_open()
    }

    pub(super) fn restart(&mut self) {
        self.circuit.restart();
    }

    /// The record has reached the policy.
    pub(super) fn forget(&mut self, record: (Claim, Offset)) {
        self.excused.remove(&record);
    }

    /// A turn has succeeded. Returns true if that closed the breaker.
    #[inline]
    pub(super) fn succeeded(
        &mut self,
        concurrency: usize,
        tenants_wait: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        if !self.is_open() {
            // A closed circuit does not need the time.
            return self.circuit.succeeded(0, 0);
        }
        if self.latest.have_all_failed() {
            // The turn began before them.
            return false;
        }
        let are_only_bad_left =
            self.latest.have_all_succeeded() && !self.has_untried() && !self.search.has_recovered;
        let enough = if are_only_bad_left || self.waiting.is_empty() && !tenants_wait() {
            0
        } else {
            concurrency
        };
        let closed = self.circuit.succeeded(enough, self.time.observe(now));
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
    pub(super) fn defer(&mut self, turn: Turn, is_postponed: bool) {
        if is_postponed
            || turn.attempt() > 1
            || self.excused.contains(&(turn.claim(), turn.offset()))
        {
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
    pub(super) fn started(&mut self, turn: &Turn, has_tenants: bool) {
        if !self.excused.is_empty() && self.excused.remove(&(turn.claim(), turn.offset())) {
            self.retrying.insert(turn.id());
        } else if turn.attempt() == 1 && !has_tenants {
            self.latest.started(turn.id());
        }
        if self.is_open() {
            self.search.running.insert(turn.id(), place_of(turn));
        }
    }

    #[inline]
    pub(super) fn ended(&mut self, id: TurnId, succeeded: bool) {
        let was_excused = !self.retrying.is_empty() && self.retrying.remove(&id);
        if self.is_open() {
            let place = self.search.running.remove(&id);
            if succeeded {
                self.latest.succeeded(id);
                self.search.has_recovered |= was_excused;
                if place.is_some() && self.latest.have_all_failed() {
                    self.latest.clear();
                }
                let sides = |place| [Near::Below(place), Near::Above(place)];
                self.search.near.extend(place.map_or([Near::Anywhere; 2], sides));
            }
        }
    }

    pub(super) fn release(&mut self, claim: Claim) {
        self.excused.retain(|(of, _)| *of != claim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::turn;

    const CONFIG: CircuitBreaker =
        CircuitBreaker { min_groups: 3, probe_every: Duration::from_secs(1), give_up_after: None };

    fn fail(breaker: &mut Breaker, offset: u64, group: &str, now: Instant) -> Blame {
        breaker.failed(
            (&Running::of(&turn(offset, group)), None),
            Offset::new(offset),
            (&Failure::transient("bad"), false),
            now,
        )
    }

    fn succeed(breaker: &mut Breaker, now: Instant) -> bool {
        breaker.ended(turn(9, "good").id(), true);
        breaker.succeeded(8, || false, now)
    }

    fn probe(breaker: &mut Breaker, now: Instant) -> Option<u64> {
        match breaker.probe(now) {
            Probe::Chosen(turn) => Some(turn.offset().get()),
            Probe::Wait(_) => None,
        }
    }

    #[test]
    fn it_opens_when_distinct_failing_groups_outnumber_successes() {
        let (mut breaker, now) = (Breaker::new(CONFIG), Instant::now());
        for (offset, group) in (0..).zip(["a", "a", "a", "b"]) {
            assert_eq!(fail(&mut breaker, offset, group, now), Blame::Record);
        }
        succeed(&mut breaker, now);
        let retry = Running { attempt: 2, ..Running::of(&turn(4, "c")) };
        assert_eq!(
            breaker.failed((&retry, None), retry.offset, (&Failure::transient("bad"), false), now),
            Blame::Record
        );
        assert_eq!(fail(&mut breaker, 5, "d", now), Blame::Record);
        assert_eq!(fail(&mut breaker, 6, "e", now), Blame::NewOutage);
        assert_eq!(fail(&mut breaker, 7, "f", now), Blame::Outage);
    }

    #[test]
    fn probes_are_spaced_prefer_untried_turns_and_multiply_with_successes() {
        let (mut breaker, now) = (Breaker::new(CONFIG), Instant::now());
        let first = Running::of(&turn(0, "bad"));
        assert_eq!(
            breaker.failed(
                (&first, None),
                first.offset,
                (&Failure::unavailable("down"), true),
                now
            ),
            Blame::NewOutage
        );
        (0..5).for_each(|offset| breaker.defer(turn(offset, "any"), false));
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
