//! Retry limits and backoff.

use std::time::Duration;

use crate::production::RETRY_FOR;

/// The limits and backoff for retrying transient failures. A record is retried in place: its group
/// waits, and other groups continue.
///
/// The n-th retry waits `initial x 2^(n-1)`, capped at `max`, times a random factor between 0.5 and
/// 1. The jitter spreads the retries of groups that failed together.
///
/// ```
/// use procession_core::Retry;
/// use std::time::Duration;
/// let patient = Retry::exponential().attempts(20).max(Duration::from_secs(300));
/// let timed = Retry::for_up_to(Duration::from_secs(600));
/// let unlimited = Retry::unlimited().max(Duration::from_secs(5));
/// # let _ = (patient, timed, unlimited);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retry {
    attempts: u32,
    /// `Duration::MAX` for unlimited retries, which are timed for their warnings.
    time_limit: Option<Duration>,
    initial: Duration,
    max: Duration,
    jitter: bool,
}

impl Default for Retry {
    /// The same as [`Retry::exponential`].
    fn default() -> Self {
        Self {
            attempts: 8,
            time_limit: None,
            initial: Duration::from_millis(100),
            max: Duration::from_secs(30),
            jitter: true,
        }
    }
}

impl Retry {
    /// Exponential backoff from 100 ms to at most 30 s, with 8 attempts in total.
    #[must_use]
    pub fn exponential() -> Self {
        Self::default()
    }

    /// No retries: the policy applies at the first failure.
    #[must_use]
    pub fn never() -> Self {
        Self::default().attempts(1)
    }

    /// Retries with the default backoff until `limit` has passed since the record first failed. A consumer's default is
    /// 10 minutes.
    ///
    /// Time in the handler counts, but a running attempt is not interrupted. The last backoff is
    /// shortened to end at the limit. If [`retry_after`](crate::Failure::retry_after) asks for a
    /// delay past the limit, the record goes to the policy at once. With
    /// [`attempts`](Self::attempts), the limit that is reached first applies.
    ///
    /// The time is kept in memory: it starts again after a restart, a handoff or a redrive. A record
    /// that crashes the process is treated as under [`unlimited`](Self::unlimited).
    #[must_use]
    pub fn for_up_to(limit: Duration) -> Self {
        Self { attempts: u32::MAX, time_limit: Some(limit), ..Self::default() }
    }

    /// Retries transient failures with the default backoff until the handler succeeds, and reports
    /// [`KeepsFailing`](crate::Warning::KeepsFailing) meanwhile.
    ///
    /// Permanent and corrupt failures still go to the policy. So does a record that
    /// [crashes the process](crate::ConsumerBuilder::on_exhausted) 8 times (or
    /// [`attempts`](Self::attempts) times, if set), because a crash stops every group.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::for_up_to(Duration::MAX)
    }

    /// The maximum number of attempts, including the first. See also [`unlimited`](Self::unlimited).
    /// 0 is refused when the consumer is built.
    #[must_use]
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// The delay before the second attempt. The default is 100 ms.
    #[must_use]
    pub const fn initial(mut self, delay: Duration) -> Self {
        self.initial = delay;
        self
    }

    /// The maximum delay between attempts. The default is 30 s.
    #[must_use]
    pub const fn max(mut self, delay: Duration) -> Self {
        self.max = delay;
        self
    }

    /// Disables the random factor. For tests.
    #[must_use]
    pub const fn without_jitter(mut self) -> Self {
        self.jitter = false;
        self
    }

    #[cfg(feature = "serde")]
    pub(crate) const fn with_time_limit(mut self, limit: Option<Duration>) -> Self {
        self.time_limit = limit;
        self
    }

    pub(crate) const fn attempts_max(&self) -> u32 {
        self.attempts
    }

    pub(crate) const fn time_limit(&self) -> Option<Duration> {
        self.time_limit
    }

    /// How long `until_end` waits for an outage. A few attempts say nothing about that, so they get the default time.
    pub(crate) fn outage_limit(&self) -> Duration {
        self.time_limit.unwrap_or_else(|| self.waited(self.attempts - 1).max(RETRY_FOR))
    }

    /// How often a record may crash the process. A time limit restarts with the process, so it
    /// cannot end a crash loop.
    pub(crate) fn crashes_max(&self) -> u32 {
        if self.limits_attempts() { self.attempts } else { Self::default().attempts }
    }

    const fn limits_attempts(&self) -> bool {
        self.time_limit.is_none() || self.attempts < u32::MAX
    }

    /// The total backoff after `failed` failed attempts, without jitter.
    pub(crate) fn waited(&self, failed: u32) -> Duration {
        let (mut delay, mut sum, mut left) = (self.initial, Duration::ZERO, failed);
        while left > 0 && delay < self.max && !delay.is_zero() {
            sum = sum.saturating_add(delay);
            delay = delay.saturating_mul(2);
            left -= 1;
        }
        sum.saturating_add(delay.min(self.max).saturating_mul(left))
    }

    /// The number of failed attempts that triggers a warning: three quarters of the limit.
    pub(crate) const fn alarm_at(&self) -> u32 {
        self.attempts - self.attempts.div_ceil(4)
    }

    /// The delay after `failed` failed attempts (from 1); `None` if the attempts are exhausted.
    pub(crate) fn delay(&self, failed: u32, random: &mut fastrand::Rng) -> Option<Duration> {
        if failed >= self.attempts && self.limits_attempts() {
            return None;
        }
        let doublings = (failed - 1).min(63);
        let full = self.initial.saturating_mul(2_u32.saturating_pow(doublings)).min(self.max);
        Some(if self.jitter { full.mul_f64(0.5 + random.f64() / 2.0) } else { full })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_retries_limit_crashes_but_not_attempts() {
        assert!(Retry::unlimited().delay(u32::MAX, &mut fastrand::Rng::with_seed(1)).is_some());
        assert_eq!(Retry::unlimited().crashes_max(), 8);
        assert_eq!(Retry::for_up_to(Duration::from_secs(1)).attempts(20).crashes_max(), 20);
        assert_eq!(Retry::exponential().attempts(u32::MAX).crashes_max(), u32::MAX);
    }

    #[test]
    fn back_off_doubles_up_to_its_bound_and_then_ends() {
        let mut random = fastrand::Rng::with_seed(1);
        let exact =
            Retry::exponential().max(Duration::from_millis(500)).attempts(5).without_jitter();
        let delays: Vec<_> =
            (1..=5).map(|n| exact.delay(n, &mut random).map(|d| d.as_millis())).collect();
        assert_eq!(delays, [Some(100), Some(200), Some(400), Some(500), None]);
        let most = Retry::exponential().attempts(u32::MAX);
        assert!(most.delay(u32::MAX - 1, &mut random).unwrap() <= Duration::from_secs(30));
    }

    #[test]
    fn jitter_stays_between_half_and_whole() {
        let mut random = fastrand::Rng::with_seed(2);
        for _ in 0..1000 {
            let delay = Retry::exponential().delay(1, &mut random).unwrap();
            assert!((Duration::from_millis(50)..=Duration::from_millis(100)).contains(&delay));
        }
    }
}
