//! Decides what follows a transient failure: the record spends an attempt, repeats its last one, or waits.
//!
//! The conditions of the consumer and of the record's tenant decide what follows a failed last attempt:
//!
//! - Both are up, and were up when the turn started: the record goes to the failure policy.
//! - One is down: the attempt is repeated without limit.
//! - One is degraded, or other turns may have kept the service too busy for this record: the attempt is repeated for up
//!   to [`PATIENCE`]. The same holds within [`RECENT`] of an outage that the record has been through.

use std::time::Duration;

use super::RECENT;
use super::condition::State;
use super::pair::Pair;
use crate::consumer::state::admission::Blame;

/// How long a last attempt is repeated while the service is degraded. The time starts again whenever another record's
/// repeated attempt succeeds, because that shows that waiting helps.
const PATIENCE: Duration = Duration::from_secs(15 * 60);
/// How long after its first failure a record is kept from the policy, unless another key of its tenant succeeds. A
/// small tenant may have too few keys to ever count as degraded.
const TENANT_PATIENCE: Duration = Duration::from_secs(60);
const REPEAT_AFTER_MIN: Duration = Duration::from_secs(1);
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(30);

/// What is known about a transient failure, once it has been counted.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::consumer::state) struct Facts {
    pub(super) states: Pair<State>,
    /// `None` if the record has attempts left, if it has asked for its own delay, or if its tenant is down.
    pub(super) last_attempt: Option<LastAttempt>,
}

/// What is known about a record that has no attempt left.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastAttempt {
    /// The service was up for the consumer and for the tenant when the turn started.
    pub(super) was_up: bool,
    /// How long ago the service may last have been down, if the record had failed by then.
    pub(super) since_outage: Option<Duration>,
    /// The turn was a first attempt, and has timed out.
    pub(super) is_first_timeout: bool,
    /// The turn has timed out under a lowered limit, and no later turn has succeeded.
    pub(super) was_queued: bool,
    /// A turn from before the record's first failure still runs, and no turn from after it has succeeded.
    pub(super) do_older_turns_run: bool,
    /// The consumer has tenants, and no turn of this one has succeeded since the record's first failure.
    pub(super) is_tenant_silent: bool,
    /// Under `until_end`, only failing records are left, and each has failed again since the last success.
    pub(super) is_at_end: bool,
    /// The time since the record's first failure.
    pub(super) failing_for: Duration,
    /// The time since its last attempt first failed.
    pub(super) waited: Duration,
    /// The part of `waited` that counts towards [`PATIENCE`].
    pub(super) degraded_for: Duration,
    pub(super) give_up_after: Option<Duration>,
    /// How long the breaker would take to probe every failing record of the consumer once.
    pub(super) probe_round: Duration,
    /// A random number from 0 to 1.
    pub(super) jitter: f64,
}

impl Facts {
    /// `is_breaker_open` is about the consumer's breaker, which then paces the retries of every tenant.
    pub(in crate::consumer::state) fn verdict(&self, is_breaker_open: bool) -> Blame {
        if self.is_down() || is_breaker_open && self.is_consumer_down() {
            return Blame::Outage;
        }
        self.repeat_after().map_or(Blame::Record, Blame::Undecided)
    }

    /// Whether the service is down for the record's tenant, or without tenants for the consumer.
    pub(in crate::consumer::state) fn is_down(&self) -> bool {
        self.states.tenant == State::Down
    }

    pub(in crate::consumer::state) fn is_consumer_down(&self) -> bool {
        self.states.consumer == State::Down
    }

    /// The backoff of a last attempt that must be repeated.
    pub(in crate::consumer::state) fn repeat_after(&self) -> Option<Duration> {
        let last = self.last_attempt?;
        let may_be_innocent = match self.states.consumer.max(self.states.tenant) {
            State::Down => true,
            State::Up if last.was_up && !last.may_flap() && !last.is_crowded_out() => false,
            State::Up | State::Degraded => last.degraded_for < PATIENCE && !last.is_at_end,
        };
        let is_given_up = last.give_up_after.is_some_and(|time| last.waited >= time);
        let awaits_tenant = last.is_tenant_silent && last.failing_for < TENANT_PATIENCE;
        (awaits_tenant || may_be_innocent && !is_given_up).then(|| last.back_off())
    }
}

impl LastAttempt {
    /// After an outage, retries fill the queue. The conditions ignore those, and so notice the next outage late.
    fn may_flap(&self) -> bool {
        self.since_outage.is_some_and(|time| time < RECENT)
    }

    /// Whether the record may have failed only because other turns kept the service busy. The conditions count the
    /// timeout of a first attempt, but ignore retries.
    const fn is_crowded_out(&self) -> bool {
        !self.is_first_timeout && (self.was_queued || self.do_older_turns_run)
    }

    /// A quarter of the time waited so far, so that a short incident adds only a short delay.
    fn back_off(&self) -> Duration {
        let mut delay = self.waited / 4;
        if self.is_tenant_silent {
            // The tenant may have no other records to probe with.
            delay = delay.min(self.probe_round);
        }
        // Without jitter, records that have overloaded a small service together would do so again.
        delay.clamp(REPEAT_AFTER_MIN, REPEAT_AFTER_MAX).mul_f64(1.0 - self.jitter / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);
    const POLICY: Blame = Blame::Record;
    const REPEAT: Blame = Blame::Undecided(SECOND);

    /// A last attempt that started while the service was up.
    fn last() -> LastAttempt {
        LastAttempt { was_up: true, ..LastAttempt::default() }
    }

    fn verdict(consumer: State, tenant: State, last_attempt: LastAttempt) -> Blame {
        Facts { states: Pair { consumer, tenant }, last_attempt: Some(last_attempt) }.verdict(false)
    }

    #[test]
    fn an_earlier_attempt_counts_unless_an_open_breaker_paces_its_retry() {
        for (consumer, tenant, is_breaker_open, expected) in [
            (Up, Up, false, Blame::Record),
            (Degraded, Degraded, true, Blame::Record),
            (Up, Down, false, Blame::Outage),
            (Down, Up, true, Blame::Outage),
            (Down, Up, false, Blame::Record),
        ] {
            let facts = Facts { states: Pair { consumer, tenant }, last_attempt: None };
            assert_eq!(facts.verdict(is_breaker_open), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_last_attempt_is_judged_by_the_worse_of_the_two_states() {
        assert_eq!(verdict(Up, Up, last()), POLICY);
        assert_eq!(verdict(Degraded, Up, last()), REPEAT);
        assert_eq!(verdict(Up, Degraded, last()), REPEAT);
        assert_eq!(verdict(Degraded, Down, last()), Blame::Outage);
    }

    #[test]
    fn a_last_attempt_that_started_in_an_outage_is_repeated() {
        assert_eq!(verdict(Up, Up, LastAttempt { was_up: false, ..last() }), REPEAT);
    }

    #[test]
    fn a_record_that_has_been_through_an_outage_is_repeated_for_two_minutes_after_it() {
        let after = |time| LastAttempt { since_outage: Some(time), ..last() };
        assert_eq!(verdict(Up, Up, after(2 * MINUTE - SECOND)), REPEAT);
        assert_eq!(verdict(Up, Up, after(2 * MINUTE)), POLICY);
        let for_long = LastAttempt { degraded_for: 15 * MINUTE, ..after(SECOND) };
        assert_eq!(verdict(Up, Up, for_long), POLICY);
    }

    #[test]
    fn extra_retries_end_after_15_minutes_unless_the_service_is_down() {
        let after = |degraded_for| LastAttempt { degraded_for, ..last() };
        assert_eq!(verdict(Degraded, Degraded, after(15 * MINUTE - SECOND)), REPEAT);
        assert_eq!(verdict(Degraded, Degraded, after(15 * MINUTE)), POLICY);
        assert_eq!(verdict(Down, Up, after(60 * MINUTE)), REPEAT);
    }

    #[test]
    fn extra_retries_end_when_only_failing_records_are_left_before_the_end() {
        let at_end = LastAttempt { is_at_end: true, ..last() };
        assert_eq!(verdict(Degraded, Degraded, at_end), POLICY);
    }

    #[test]
    fn give_up_after_shortens_the_extra_retries() {
        let after = |waited| LastAttempt { waited, give_up_after: Some(2 * SECOND), ..last() };
        for consumer in [Degraded, Down] {
            assert_eq!(verdict(consumer, Up, after(SECOND)), REPEAT);
            assert_eq!(verdict(consumer, Up, after(2 * SECOND)), POLICY);
        }
    }

    #[test]
    fn a_record_is_repeated_if_other_turns_may_have_kept_the_service_busy() {
        let queued = LastAttempt { was_queued: true, ..last() };
        let beside_slow_turns = LastAttempt { do_older_turns_run: true, ..last() };
        for crowded in [queued, beside_slow_turns] {
            assert_eq!(verdict(Up, Up, crowded), REPEAT);
            assert_eq!(verdict(Up, Up, LastAttempt { is_first_timeout: true, ..crowded }), POLICY);
        }
    }

    #[test]
    fn a_record_of_a_tenant_without_successes_is_retried_for_a_minute() {
        let after = |failing_for| LastAttempt { failing_for, is_tenant_silent: true, ..last() };
        assert_eq!(verdict(Up, Up, after(MINUTE - SECOND)), REPEAT);
        assert_eq!(verdict(Up, Up, after(MINUTE)), POLICY);
    }

    #[test]
    fn the_backoff_is_a_quarter_of_the_wait_from_1_to_30_seconds() {
        for (waited, back_off) in [(0, 1), (40, 10), (600, 30)] {
            let last = LastAttempt { waited: waited * SECOND, ..last() };
            assert_eq!(verdict(Degraded, Up, last), Blame::Undecided(back_off * SECOND));
            let shortest = verdict(Degraded, Up, LastAttempt { jitter: 1.0, ..last });
            assert_eq!(shortest, Blame::Undecided(back_off * SECOND / 2));
        }
    }

    #[test]
    fn a_tenant_without_successes_repeats_at_the_rate_of_probes() {
        let last = LastAttempt { waited: 10 * MINUTE, probe_round: 3 * SECOND, ..last() };
        let silent = LastAttempt { is_tenant_silent: true, ..last };
        assert_eq!(verdict(Degraded, Up, silent), Blame::Undecided(3 * SECOND));
        assert_eq!(verdict(Degraded, Up, last), Blame::Undecided(30 * SECOND));
    }
}
