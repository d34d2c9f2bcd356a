//! The gate that decides whether a turn may start: limits, pauses and the circuit breaker.

mod breaker;
mod pauses;
mod probes;

pub(crate) use breaker::{Blame, Probe};
pub(crate) use pauses::PauseTarget;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use self::breaker::Breaker;
use self::pauses::Pauses;
use crate::consumer::config::Options;
use crate::consumer::state::waits::Wait;
use crate::executor::{CircuitFailure, Fate, RateLimiter, Scope, Spacing, Timeline, Turn, TurnId};
use crate::runtime::later;
use crate::types::{Claim, GroupKey, LogId, Offset, PartitionId};

/// While this many turns are being written to dead-letter logs, no turn starts. Each write holds a copy of its
/// records outside the budget.
const WRITES_MAX: usize = 2048;
/// After this long at that limit turns start anyway, so that an unresponsive log does not stop healthy groups.
const WRITES_WAIT_MAX: Duration = Duration::from_secs(1);
/// Unused rate accumulates for this long, which bounds a burst.
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct Admission {
    concurrency: usize,
    /// A second limit, from a resource that other consumers share.
    concurrency_cap: usize,
    rate: Option<RateLimiter>,
    time: Timeline,
    /// A handler has postponed every turn. It is cleared when a turn is wanted after that time.
    postponed_until: Option<Instant>,
    pauses: Pauses,
    /// The deferred turns of paused partitions and groups.
    paused_turns: Vec<Turn>,
    breaker: Option<Breaker>,
    /// With tenants the breaker defers no turns: the executor holds back the tenants that have failed, and no others.
    has_tenants: bool,
    /// Since when dead-letter writes have been at their limit.
    congested_since: Option<Instant>,
    /// When the driver must wake the workers, because a backoff ends or the gate opens.
    wake_at: Option<Instant>,
}

impl Admission {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            concurrency: options.concurrency,
            concurrency_cap: usize::MAX,
            rate: options.turns_per_second.and_then(rate_limiter),
            time: Timeline::default(),
            postponed_until: None,
            pauses: Pauses::default(),
            paused_turns: Vec::new(),
            breaker: options.circuit_breaker.map(Breaker::new),
            has_tenants: options.tenant.is_some(),
            congested_since: None,
            wake_at: None,
        }
    }

    pub(crate) fn concurrency(&self) -> usize {
        self.concurrency.min(self.concurrency_cap)
    }

    pub(crate) const fn uncapped_concurrency(&self) -> usize {
        self.concurrency
    }

    pub(crate) const fn cap_concurrency(&mut self, turns: usize) {
        self.concurrency_cap = turns;
    }

    pub(crate) const fn set_concurrency(&mut self, turns: usize) {
        self.concurrency = turns;
    }

    pub(crate) fn set_rate(&mut self, turns_per_second: Option<u32>) {
        let rate = turns_per_second.and_then(rate_limiter);
        // A new limiter allows a burst, so setting the same rate repeatedly must keep the old one.
        if rate.as_ref().map(RateLimiter::spacing) != self.rate.as_ref().map(RateLimiter::spacing) {
            self.rate = rate;
        }
    }

    /// Returns whether anything changed. The caller must then take the deferred turns.
    pub(super) fn set_paused(&mut self, target: &PauseTarget, paused: bool) -> bool {
        self.pauses.set(target, paused)
    }

    /// Starts no turn before `until`. Returns true if turns could start until now.
    pub(super) fn postpone(&mut self, until: Instant) -> bool {
        let before = self.postponed_until;
        self.postponed_until = before.max(Some(until));
        before.is_none()
    }

    #[inline]
    pub(super) const fn postponed_until(&self) -> Option<Instant> {
        self.postponed_until
    }

    /// The id now belongs to another log, whose partitions are not paused.
    pub(crate) fn forget_log(&mut self, log: LogId) {
        self.pauses.forget_log(log);
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.pauses.is_consumer_paused()
    }

    pub(super) fn is_turn_paused(&self, turn: &Turn) -> bool {
        self.is_paused() || self.pauses.covers_turn(turn)
    }

    pub(super) fn is_partition_paused(&self, partition: PartitionId) -> bool {
        self.pauses.has_partition(partition)
    }

    pub(super) fn paused_groups(&self) -> impl Iterator<Item = &GroupKey> {
        self.pauses.groups()
    }

    pub(super) fn is_group_paused(&self, key: Option<&GroupKey>) -> bool {
        self.pauses.has_group(key)
    }

    #[inline]
    pub(crate) fn is_circuit_open(&self) -> bool {
        self.breaker.as_ref().is_some_and(Breaker::is_open)
    }

    /// The latest failure, while the circuit breaker is open.
    pub(super) fn circuit_error(&self) -> Option<&str> {
        self.breaker.as_ref()?.error()
    }

    /// False if [`defers`](Self::defers) is `None` for every turn.
    #[inline]
    pub(super) fn may_defer(&self) -> bool {
        self.pauses.has_any_scope() || self.wait_of_all().is_some()
    }

    /// Why every group waits, while turns are still taken from the executor.
    #[inline]
    pub(super) fn wait_of_all(&self) -> Option<Wait> {
        (self.is_circuit_open() && !self.has_tenants).then_some(Wait::Circuit)
    }

    /// Why the next turn of a group would not start.
    pub(super) fn waits_of(&self, scope: &Scope) -> impl Iterator<Item = Wait> + use<> {
        let is_paused = self.is_paused() || self.is_partition_paused(scope.partition);
        let group = self.is_group_paused(scope.key.as_ref()).then_some(Wait::GroupPaused);
        [is_paused.then_some(Wait::Paused), group, self.wait_of_all()].into_iter().flatten()
    }

    /// Why this turn must wait, if it must.
    #[inline]
    pub(super) fn defers(&mut self, turn: &Turn) -> Option<Wait> {
        if self.pauses.covers_turn(turn) {
            let is_partition = self.is_partition_paused(turn.partition());
            return Some(if is_partition { Wait::Paused } else { Wait::GroupPaused });
        }
        self.wait_of_all().filter(|_| self.breaker.as_mut().is_some_and(|it| !it.admits(turn)))
    }

    pub(super) fn defer(&mut self, turn: Turn, wait: Wait, has_run: bool) {
        match &mut self.breaker {
            Some(breaker) if wait == Wait::Circuit => breaker.defer(turn, has_run),
            _ => self.paused_turns.push(turn),
        }
    }

    pub(super) fn take_deferred(&mut self) -> Vec<Turn> {
        let waiting = self.breaker.iter_mut().flat_map(Breaker::take_deferred);
        std::mem::take(&mut self.paused_turns).into_iter().chain(waiting).collect()
    }

    /// A deferred turn to start although the circuit breaker is open.
    #[inline]
    pub(super) fn probe(&mut self, now: Instant) -> Probe {
        self.breaker.as_mut().map_or(Probe::Wait(None), |breaker| breaker.probe(now))
    }

    /// Whether a deferred turn has not failed yet.
    pub(super) fn lacks_untried_probes(&self) -> bool {
        self.breaker.as_ref().is_some_and(|breaker| !breaker.has_untried())
    }

    /// If this closes the circuit breaker, the caller must take the deferred turns.
    pub(super) fn turn_failed(
        &mut self,
        failure: CircuitFailure<'_>,
        tenant: Option<&GroupKey>,
        now: Instant,
    ) {
        if let Some(breaker) = &mut self.breaker {
            breaker.failed(failure, tenant, now);
        }
    }

    pub(super) fn do_many_fail(&self) -> bool {
        self.breaker.as_ref().is_some_and(Breaker::do_many_fail)
    }

    /// See [`Breaker::give_up`]. With tenants, each gives up by itself.
    pub(super) fn give_up(
        &mut self,
        read: impl FnOnce() -> HashMap<Claim, Offset>,
        now: Instant,
    ) -> bool {
        !self.has_tenants && self.breaker.as_mut().is_some_and(|it| it.give_up(read, now))
    }

    pub(super) fn fate(&mut self, turn: &Turn, now: Instant) -> Option<Fate> {
        self.breaker.as_mut()?.fate(turn, now)
    }

    /// See [`Breaker::close`].
    pub(super) fn close_circuit(&mut self) -> bool {
        self.breaker.as_mut().is_some_and(Breaker::close)
    }

    pub(super) fn batch_rejected(&mut self) {
        if let Some(breaker) = &mut self.breaker {
            breaker.batch_rejected();
        }
    }

    pub(super) fn restart_outage(&mut self) {
        if let Some(breaker) = &mut self.breaker {
            breaker.restart();
        }
    }

    /// Returns true if the turn closed the circuit breaker. The caller must then take the deferred turns.
    #[inline]
    pub(super) fn turn_ended(
        &mut self,
        id: TurnId,
        succeeded: bool,
        is_down: impl FnOnce() -> bool,
        tenants_wait: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        let Some(breaker) = &mut self.breaker else { return false };
        breaker.ended(id, succeeded);
        succeeded && breaker.succeeded(self.concurrency, is_down(), tenants_wait, now)
    }

    /// Until when no turn may start. `writes` counts the turns being written to dead-letter logs.
    #[inline]
    pub(super) fn closed_until(&mut self, now: Instant, writes: usize) -> Option<Instant> {
        if let Some(until) = self.postponed_until {
            if now < until {
                return Some(until);
            }
            self.postponed_until = None;
        }
        let rate_allows_at = self.rate.as_ref().and_then(|rate| {
            let at = rate.not_before();
            if at > self.time.observe(now) { self.time.instant(at) } else { None }
        });
        rate_allows_at.or_else(|| {
            if writes < WRITES_MAX {
                self.congested_since = None;
                return None;
            }
            let until = later(*self.congested_since.get_or_insert(now), WRITES_WAIT_MAX);
            (now < until).then_some(until)
        })
    }

    #[inline]
    pub(super) fn turn_started(&mut self, turn: &Turn, now: Instant) {
        if let Some(breaker) = &mut self.breaker {
            breaker.started(turn);
        }
        if let Some(rate) = &mut self.rate {
            rate.started(self.time.observe(now));
        }
    }

    /// Requests a wake-up. Returns true if it is the earliest, so that the driver must reset its timer.
    pub(super) fn schedule_wake_up(&mut self, at: Instant) -> bool {
        let is_earliest = self.wake_at.is_none_or(|scheduled| at < scheduled);
        if is_earliest {
            self.wake_at = Some(at);
        }
        is_earliest
    }

    pub(crate) const fn wake_at(&self) -> Option<Instant> {
        self.wake_at
    }

    pub(crate) const fn clear_wake_up(&mut self) {
        self.wake_at = None;
    }
}

fn rate_limiter(turns_per_second: u32) -> Option<RateLimiter> {
    let interval = Duration::from_secs(1).checked_div(turns_per_second)?;
    Some(RateLimiter::new(Spacing::new(Timeline::span(interval), Timeline::span(BURST))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{PARTITION, scope, turn};

    fn starts(admission: &mut Admission, from: Instant, within: Duration) -> u32 {
        let (mut now, mut count) = (from, 0);
        while now < from + within {
            match admission.closed_until(now, 0) {
                Some(at) => now = at,
                None => {
                    admission.turn_started(&turn(0, "a"), now);
                    count += 1;
                }
            }
        }
        count
    }

    #[test]
    fn no_second_has_more_starts_than_the_rate_and_one_burst() {
        for rate in [1, 3, 10, 1000] {
            let mut admission =
                Admission::new(&Options { turns_per_second: Some(rate), ..Options::default() });
            let start = Instant::now();
            let got = starts(&mut admission, start, Duration::from_secs(10));
            let burst = rate.div_ceil(10);
            assert!((rate * 10..=rate * 10 + burst).contains(&got), "{rate}: {got}");
            // A pause earns no more than one burst.
            let later = start + Duration::from_secs(60);
            let got = starts(&mut admission, later, Duration::from_secs(1));
            assert!((rate..=rate + burst).contains(&got), "{rate} after a pause: {got}");
        }
    }

    #[test]
    fn pauses_are_independent_and_defer_turns() {
        let mut admission = Admission::new(&Options::default());
        let (group, partition) =
            (PauseTarget::Group("a".into()), PauseTarget::Partition(PARTITION));
        assert!(admission.set_paused(&group, true) && !admission.set_paused(&group, true));
        assert!(admission.set_paused(&partition, true));
        assert_eq!(admission.defers(&turn(1, "b")), Some(Wait::Paused));
        assert!(admission.waits_of(&scope("a")).eq([Wait::Paused, Wait::GroupPaused]));
        assert!(admission.set_paused(&partition, false));
        assert_eq!(admission.defers(&turn(1, "b")), None);
        assert_eq!(admission.defers(&turn(0, "a")), Some(Wait::GroupPaused));
        admission.defer(turn(0, "a"), Wait::GroupPaused, false);
        assert_eq!([(); 2].map(|()| admission.take_deferred().len()), [1, 0]);
    }

    #[test]
    fn dead_letter_writes_close_the_gate_for_a_limited_time() {
        let (mut admission, now) = (Admission::new(&Options::default()), Instant::now());
        let until = now + WRITES_WAIT_MAX;
        assert_eq!(admission.closed_until(now, WRITES_MAX), Some(until));
        assert_eq!(admission.closed_until(until, WRITES_MAX), None);
        assert_eq!(admission.closed_until(until, WRITES_MAX - 1), None);
        assert_eq!(admission.closed_until(until, WRITES_MAX), Some(until + WRITES_WAIT_MAX));
    }
}
