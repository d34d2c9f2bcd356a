//! The state of the circuit breaker. [`CircuitBreaker`] describes its behaviour.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use super::probes::{Near, Place, Probes, place_of};
use crate::consumer::attempt::Running;
use crate::consumer::config::CircuitBreaker;
use crate::executor::{Scope, Turn, TurnId};
use crate::failure::{Failure, truncate};
use crate::runtime::later;
use crate::types::{Claim, GroupKey, LogId, Offset, Partition, PartitionId};

/// Two successes this far apart close the breaker, so that it also closes under light traffic.
const RECOVERY: Duration = Duration::from_secs(5);
/// With tenants, it takes this many times `min_groups` failing tenants. Fewer are probed each by itself.
const TENANTS_FACTOR: usize = 10;
const ERROR_BYTES_MAX: usize = 1024;

pub(super) struct Breaker {
    config: CircuitBreaker,
    /// Distinct groups whose record failed for the first time. Each success removes the oldest.
    evidence: VecDeque<Scope>,
    /// Records that failed without spending an attempt, until their next turn starts.
    excused: HashSet<(Claim, Offset)>,
    /// The running turns of such records.
    retrying: HashSet<TurnId>,
    open: Option<Open>,
    waiting: Probes,
}

struct Open {
    next_probe: Instant,
    /// Probes that are back in the executor, and may start when it yields them.
    chosen: HashSet<(Claim, Offset)>,
    /// The running probes.
    running: HashMap<TurnId, Place>,
    /// Probes that may be chosen without waiting for `next_probe`.
    permits: Vec<Near>,
    successes: usize,
    first_success: Option<Instant>,
    /// The latest failure.
    error: String,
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
            config,
            evidence: VecDeque::new(),
            excused: HashSet::new(),
            retrying: HashSet::new(),
            open: None,
            waiting: Probes::default(),
        }
    }

    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// The latest failure, while it is open.
    pub(super) fn error(&self) -> Option<&str> {
        self.open.as_ref().map(|open| open.error.as_str())
    }

    pub(super) fn set_error(&mut self, error: &str) {
        if let Some(open) = &mut self.open {
            truncate(error, ERROR_BYTES_MAX).clone_into(&mut open.error);
        }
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
        self.is_open() || self.evidence.len() >= self.config.min_groups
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
        failure: &Failure,
        now: Instant,
    ) -> Blame {
        let record = (running.claim, offset);
        if self.is_open() {
            self.excused.insert(record);
            return Blame::Outage;
        }
        let unavailable = failure.is_unavailable() && tenant.is_none();
        let scope = match tenant {
            Some(tenant) => {
                Scope::new(PartitionId::new(LogId::new(0), Partition::new(0)), tenant.clone())
            }
            None => Scope {
                partition: running.claim.partition,
                key: running.group.as_ref().map(GroupKey::detached),
            },
        };
        // Records without a key are counted one by one.
        if self.is_evidence(running, offset, failure)
            && (scope.key.is_none() || !self.evidence.contains(&scope))
        {
            self.evidence.push_back(scope);
        }
        let needed = self.config.min_groups * if tenant.is_some() { TENANTS_FACTOR } else { 1 };
        if !unavailable && self.evidence.len() < needed {
            return Blame::Record;
        }
        self.evidence.clear();
        self.excused.insert(record);
        let next_probe = later(now, self.config.probe_every);
        self.open = Some(Open {
            next_probe,
            chosen: HashSet::new(),
            running: HashMap::new(),
            permits: Vec::new(),
            successes: 0,
            first_success: None,
            error: String::new(),
        });
        Blame::NewOutage
    }

    /// A turn has succeeded. Returns true if that closed the breaker.
    #[inline]
    pub(super) fn succeeded(
        &mut self,
        concurrency: usize,
        tenants_wait: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        let Some(open) = &mut self.open else {
            self.evidence.pop_front();
            return false;
        };
        open.successes += 1;
        let recovered = open.successes >= concurrency
            || now.saturating_duration_since(*open.first_success.get_or_insert(now)) >= RECOVERY
            || (self.waiting.is_empty() && !tenants_wait());
        self.open.take_if(|_| recovered).is_some()
    }

    /// Whether the breaker is closed, or has chosen this turn as a probe.
    #[inline]
    pub(super) fn admits(&mut self, turn: &Turn) -> bool {
        self.open.as_mut().is_none_or(|open| open.chosen.remove(&(turn.claim(), turn.offset())))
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
        let Some(open) = self.open.as_mut().filter(|_| !self.waiting.is_empty()) else {
            return Probe::Wait(None);
        };
        let turn = if let Some(near) = open.permits.pop() {
            self.waiting.take_near(near)
        } else if now < open.next_probe {
            return Probe::Wait(Some(open.next_probe));
        } else {
            open.next_probe = later(now, self.config.probe_every);
            self.waiting.take_timed()
        };
        let Some(turn) = turn else { return Probe::Wait(None) };
        open.chosen.insert((turn.claim(), turn.offset()));
        Probe::Chosen(turn)
    }

    pub(super) fn take_deferred(&mut self) -> impl Iterator<Item = Turn> + use<> {
        self.waiting.take_all()
    }

    #[inline]
    pub(super) fn started(&mut self, turn: &Turn) {
        if !self.excused.is_empty() && self.excused.remove(&(turn.claim(), turn.offset())) {
            self.retrying.insert(turn.id());
        }
        if let Some(open) = &mut self.open {
            open.running.insert(turn.id(), place_of(turn));
        }
    }

    #[inline]
    pub(super) fn ended(&mut self, id: TurnId, succeeded: bool) {
        if !self.retrying.is_empty() {
            self.retrying.remove(&id);
        }
        if let Some(open) = &mut self.open {
            let place = open.running.remove(&id);
            if succeeded {
                // As in TCP slow start, the number of running turns doubles while they succeed.
                let sides = |place| [Near::Below(place), Near::Above(place)];
                open.permits.extend(place.map_or([Near::Anywhere; 2], sides));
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
        CircuitBreaker { min_groups: 3, probe_every: Duration::from_secs(1) };

    fn fail(breaker: &mut Breaker, offset: u64, group: &str, now: Instant) -> Blame {
        breaker.failed(
            (&Running::of(&turn(offset, group)), None),
            Offset::new(offset),
            &Failure::transient("bad"),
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
            breaker.failed((&retry, None), retry.offset, &Failure::transient("bad"), now),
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
            breaker.failed((&first, None), first.offset, &Failure::unavailable("down"), now),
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
