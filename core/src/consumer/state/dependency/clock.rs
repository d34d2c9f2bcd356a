//! Measures the time that does not count towards a record's retry time limit.

use std::time::{Duration, Instant};

use super::pair::Pair;

/// A stopwatch that runs while the dependency is down, or has asked for a wait.
#[derive(Default)]
pub(super) struct Standstill {
    total: Duration,
    /// The start and the end of the period that is not yet in `total`. While `is_down`, the end is ignored.
    current: Option<(Instant, Instant)>,
    is_down: bool,
}

/// A reading of the consumer's [`Standstill`], and of a tenant's.
#[derive(Clone, Copy, Default)]
pub(in crate::consumer::state) struct Stopped(pub(super) Pair<Duration>);

impl Stopped {
    /// Moves to the reading `to`, and returns the time stopped since the previous one. The consumer's and the tenant's
    /// periods mostly overlap, so this is the larger difference and not the sum.
    pub(in crate::consumer::state) fn advance(&mut self, to: Self) -> Duration {
        let Self(from) = std::mem::replace(self, to);
        let Self(to) = to;
        to.consumer.saturating_sub(from.consumer).max(to.tenant.saturating_sub(from.tenant))
    }
}

impl Standstill {
    pub(super) fn total(&self, now: Instant) -> Duration {
        let Some((from, until)) = self.current else { return self.total };
        self.total + if self.is_down { now } else { now.min(until) }.saturating_duration_since(from)
    }

    /// What is left of a wait.
    pub(super) fn wait(&self, now: Instant) -> Option<Duration> {
        self.current?.1.checked_duration_since(now).filter(|it| !it.is_zero())
    }

    pub(super) fn wait_until(&mut self, until: Instant, now: Instant) {
        self.total = self.total(now);
        self.current = Some((now, self.current.map_or(until, |it| it.1.max(until))));
    }

    pub(super) fn set_down(&mut self, is_down: bool, now: Instant) {
        if self.is_down != is_down {
            self.wait_until(now, now);
            self.is_down = is_down;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_waits_and_outages_count_once() {
        let (mut standstill, start) = (Standstill::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        standstill.wait_until(at(20), at(10));
        standstill.wait_until(at(13), at(12));
        assert_eq!([15, 30].map(|it| standstill.total(at(it)).as_secs()), [5, 10]);
        standstill.set_down(true, at(15));
        standstill.set_down(false, at(40));
        assert_eq!(standstill.total(at(100)).as_secs(), 30);
    }
}
