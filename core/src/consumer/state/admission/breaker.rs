//! The state of the circuit breaker. [`CircuitBreaker`] describes its behaviour.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::consumer::attempt::Running;
use crate::consumer::config::CircuitBreaker;
use crate::executor::{Scope, Turn, TurnId};
use crate::failure::{Failure, truncate};
use crate::runtime::later;
use crate::types::{Claim, GroupKey, LogId, Offset, Partition, PartitionId};

/// Two successes this far apart close the breaker, so that it also closes under light traffic.
const RECOVERY: Duration = Duration::from_secs(5);
/// With tenants, it takes this many times `min_groups` failing tenants. An open breaker stops the reader, so fewer
/// get breakers of their own.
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
    /// Turns that wait for a probe, oldest first.
    untried: VecDeque<Turn>,
    failed: VecDeque<Turn>,
}

struct Open {
    next_probe: Instant,
    /// Whether the next timed probe takes the oldest untried turn instead of the newest.
    oldest_next: bool,
    /// Probes that are back in the executor, and may start when it yields them.
    chosen: HashSet<(Claim, Offset)>,
    /// Probes that may be chosen without waiting for `next_probe`.
    permits: usize,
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
        let (evidence, untried, failed) = Default::default();
        Self {
            config,
            evidence,
            excused: HashSet::new(),
            retrying: HashSet::new(),
            open: None,
            untried,
            failed,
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
        self.evidence.len() >= self.config.min_groups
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
        let (permits, successes) = (0, 0);
        self.open = Some(Open {
            next_probe,
            chosen: HashSet::new(),
            oldest_next: false,
            permits,
            successes,
            first_success: None,
            error: String::new(),
        });
        Blame::NewOutage
    }

    /// A turn has succeeded. Returns true if that closed the breaker.
    #[inline]
    pub(super) fn succeeded(&mut self, concurrency: usize, now: Instant) -> bool {
        let Some(open) = &mut self.open else {
            self.evidence.pop_front();
            return false;
        };
        // As in TCP slow start, the number of running turns doubles while they succeed.
        open.permits += 2;
        open.successes += 1;
        let recovered = open.successes >= concurrency
            || now.saturating_duration_since(*open.first_success.get_or_insert(now)) >= RECOVERY
            || (self.untried.is_empty() && self.failed.is_empty());
        self.open.take_if(|_| recovered).is_some()
    }

    /// Whether the breaker is closed, or has chosen this turn as a probe.
    #[inline]
    pub(super) fn admits(&mut self, turn: &Turn) -> bool {
        self.open.as_mut().is_none_or(|open| open.chosen.remove(&(turn.claim(), turn.offset())))
    }

    /// Keeps a turn until it is chosen as a probe.
    pub(super) fn defer(&mut self, turn: Turn) {
        if turn.attempt() > 1 || self.excused.contains(&(turn.claim(), turn.offset())) {
            self.failed.push_back(turn);
        } else {
            self.untried.push_back(turn);
        }
    }

    /// The newest untried turn is the most likely to be healthy: it has just arrived, or follows a success.
    /// Every second timed probe takes the oldest instead, so that none starves.
    pub(super) fn probe(&mut self, now: Instant) -> Probe {
        let is_empty = self.untried.is_empty() && self.failed.is_empty();
        let Some(open) = self.open.as_mut().filter(|_| !is_empty) else { return Probe::Wait(None) };
        let mut oldest = false;
        if open.permits > 0 {
            open.permits -= 1;
        } else if now < open.next_probe {
            return Probe::Wait(Some(open.next_probe));
        } else {
            open.next_probe = later(now, self.config.probe_every);
            oldest = open.oldest_next;
            open.oldest_next = !oldest;
        }
        let untried = if oldest { self.untried.pop_front() } else { self.untried.pop_back() };
        let Some(turn) = untried.or_else(|| self.failed.pop_front()) else {
            return Probe::Wait(None);
        };
        open.chosen.insert((turn.claim(), turn.offset()));
        Probe::Chosen(turn)
    }

    /// Also frees the queues, which can be as long as the budget.
    pub(super) fn take_deferred(&mut self) -> impl Iterator<Item = Turn> + use<> {
        std::mem::take(&mut self.untried).into_iter().chain(std::mem::take(&mut self.failed))
    }

    #[inline]
    pub(super) fn started(&mut self, turn: &Turn) {
        if !self.excused.is_empty() && self.excused.remove(&(turn.claim(), turn.offset())) {
            self.retrying.insert(turn.id());
        }
    }

    #[inline]
    pub(super) fn ended(&mut self, id: TurnId) {
        if !self.retrying.is_empty() {
            self.retrying.remove(&id);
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
        breaker.succeeded(8, now);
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
        (0..5).for_each(|offset| breaker.defer(turn(offset, "any")));
        let at = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(
            [0, 1, 1, 2].map(|s| probe(&mut breaker, at(s))),
            [None, Some(4), None, Some(1)]
        );
        assert!(!breaker.succeeded(8, at(2)));
        assert_eq!([2, 2, 2].map(|s| probe(&mut breaker, at(s))), [Some(3), Some(2), None]);
        assert!(breaker.succeeded(8, at(7)) && !breaker.is_open());
        assert_eq!(breaker.take_deferred().count(), 1);
    }
}
