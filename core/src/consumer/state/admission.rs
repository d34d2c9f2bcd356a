//! The gate that decides whether another turn may start, whichever group it belongs to.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use crate::runtime::later;

/// While this many turns are being written to dead-letter logs, no turn starts. Each write holds a copy of its
/// records outside the budget.
const WRITES_MAX: usize = 2048;
/// After this long at that limit turns start anyway, so that an unresponsive log does not stop healthy groups.
const WRITES_WAIT_MAX: Duration = Duration::from_secs(1);
/// Unused rate accumulates for this long, which bounds a burst.
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct Admission {
    rate: Option<RateLimiter>,
    /// Since when dead-letter writes have been at their limit.
    congested_since: Option<Instant>,
    /// When the driver must wake the workers, because a backoff ends or the gate opens.
    wake_at: Option<Instant>,
}

impl Admission {
    pub(super) fn new(turns_per_second: Option<u32>) -> Self {
        let rate = turns_per_second.and_then(NonZeroU32::new).map(RateLimiter::new);
        Self { rate, congested_since: None, wake_at: None }
    }

    /// Until when no turn may start. `writes` counts the turns being written to dead-letter logs.
    #[inline]
    pub(super) fn closed_until(&mut self, now: Instant, writes: usize) -> Option<Instant> {
        self.rate.as_ref().and_then(|rate| rate.not_before(now)).or_else(|| {
            if writes < WRITES_MAX {
                self.congested_since = None;
                return None;
            }
            let until = later(*self.congested_since.get_or_insert(now), WRITES_WAIT_MAX);
            (now < until).then_some(until)
        })
    }

    #[inline]
    pub(super) fn turn_started(&mut self, now: Instant) {
        if let Some(rate) = &mut self.rate {
            rate.acquire(now);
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

/// Spaces starts evenly, with the generic cell rate algorithm.
struct RateLimiter {
    interval: Duration,
    /// The theoretical arrival time of the next turn.
    due: Option<Instant>,
}

impl RateLimiter {
    fn new(turns_per_second: NonZeroU32) -> Self {
        Self { interval: Duration::from_secs(1) / turns_per_second.get(), due: None }
    }

    /// When the next turn may start, if not now.
    fn not_before(&self, now: Instant) -> Option<Instant> {
        let due = self.due?;
        // The interval may be longer than the burst, which is then one turn.
        let at = due.checked_sub(BURST.saturating_sub(self.interval)).unwrap_or(due);
        (at > now).then_some(at)
    }

    fn acquire(&mut self, now: Instant) {
        let from = self.due.map_or(now, |due| due.max(now));
        self.due = from.checked_add(self.interval).or(Some(from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(admission: &mut Admission, from: Instant, within: Duration) -> u32 {
        let (mut now, mut count) = (from, 0);
        while now < from + within {
            match admission.closed_until(now, 0) {
                Some(at) => now = at,
                None => {
                    admission.turn_started(now);
                    count += 1;
                }
            }
        }
        count
    }

    #[test]
    fn no_second_has_more_starts_than_the_rate_and_one_burst() {
        for rate in [1, 3, 10, 1000] {
            let mut admission = Admission::new(Some(rate));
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
    fn dead_letter_writes_close_the_gate_for_a_limited_time() {
        let (mut admission, now) = (Admission::new(None), Instant::now());
        let until = now + WRITES_WAIT_MAX;
        assert_eq!(admission.closed_until(now, WRITES_MAX), Some(until));
        assert_eq!(admission.closed_until(until, WRITES_MAX), None);
        assert_eq!(admission.closed_until(until, WRITES_MAX - 1), None);
        assert_eq!(admission.closed_until(until, WRITES_MAX), Some(until + WRITES_WAIT_MAX));
    }
}
