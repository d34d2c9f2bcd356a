//! Measures the longest groups of a claim, and decides which are hot and which to isolate.
//!
//! A group with a backlog is always busy, so its service time is the interval between two samples over the records
//! that it finished. Its arrivals are those records plus the growth of its backlog.

use std::time::Duration;

use super::tuning::{
    FREED_MIN, HOT_GROWTH, HOT_GROWTH_MIN, HOT_WINDOW, MEMBER_SLOW, OUTLIER, SAMPLE_FULL,
    SAMPLE_OTHERWISE, SAMPLE_SOON, SAMPLE_STILL, SHORT_GROUP_PARTS, SLOW, SMALL, STILL_AFTER,
    STILL_RECORDS_MIN, STREAK,
};
use crate::executor::timeline::Nanos;

/// Whether a member that finished this many records in this time can afford a second read.
pub(crate) const fn is_member_slow(finished: u64, interval: Nanos) -> bool {
    finished.saturating_mul(MEMBER_SLOW) <= interval
}

/// A group's state when it is sampled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) chain: u32,
    pub(crate) len: u32,
    /// Records finished since its last sample; `None` if it was empty meanwhile or finished very many.
    pub(crate) finished: Option<u16>,
}

/// The samples of one claim. There are no more than groups can be isolated, plus one.
#[derive(Debug, Default)]
pub(crate) struct LagMonitor {
    /// Longest first.
    samples: Vec<Sample>,
    sampled_at: Option<Nanos>,
    /// The records that the member had finished then.
    member_finished: u64,
    /// A counter of the claim's changes, as of then.
    changes: u64,
    /// When a sample last found a new value of `changes`.
    active_at: Nanos,
    /// It had changed since the sample before, so a group that was fast then may have stopped since.
    was_active: bool,
    /// The next sample may lead to an isolation.
    pending: bool,
    /// The limit was reported, and the claim has had no room since.
    reported_limit: bool,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    chain: u32,
    len: u32,
    measured: bool,
    service_time: Option<Duration>,
    slow: u8,
    /// The start of the current window, the length then, and the records finished since.
    window: (Nanos, u32, u64),
    hot: u8,
    reported_hot: bool,
}

/// A group whose arrival rate times its service time is above one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hot {
    pub(crate) chain: u32,
    pub(crate) arrivals_per_second: u64,
    pub(crate) service_time: Duration,
}

/// The groups to isolate, with their service times.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) chains: Vec<(u32, Option<Duration>)>,
    /// There are slow groups, but too many.
    pub(crate) too_many: bool,
}

impl LagMonitor {
    /// When the next sample is due.
    pub(crate) fn due_at(&self, is_full: bool) -> Nanos {
        let interval = match (is_full, self.pending) {
            (true, true) => SAMPLE_SOON,
            (true, false) => SAMPLE_FULL,
            (false, _) => SAMPLE_OTHERWISE,
        };
        self.sampled_at.map_or(0, |at| at.saturating_add(interval))
    }

    /// For a large claim in which nothing has changed for a while, the time until which sampling pauses. The time is
    /// rounded, so that all such claims share one timer.
    pub(crate) fn rests_until(&self, changes: u64, records: u64) -> Option<Nanos> {
        let at = self.sampled_at.filter(|at| at.saturating_sub(self.active_at) >= STILL_AFTER)?;
        (records >= STILL_RECORDS_MIN && !self.needs_timer(changes))
            .then(|| (at / SAMPLE_STILL + 1) * SAMPLE_STILL)
    }

    /// Whether a full claim needs a timer for its next sample.
    pub(crate) const fn needs_timer(&self, changes: u64) -> bool {
        self.pending || self.was_active || self.changes != changes
    }

    /// Replaces the samples with these readings, longest first. Returns the groups that have become hot.
    pub(crate) fn sample(
        &mut self,
        readings: &[Reading],
        (member_finished, changes): (u64, u64),
        now: Nanos,
    ) -> Vec<Hot> {
        let interval = now.saturating_sub(self.sampled_at.replace(now).unwrap_or(now));
        let is_member_slow = is_member_slow(member_finished - self.member_finished, interval);
        self.was_active = self.changes != changes;
        if self.was_active {
            self.active_at = now;
        }
        (self.member_finished, self.changes, self.pending) = (member_finished, changes, true);
        let (mut before, mut hot) = (std::mem::take(&mut self.samples), Vec::new());
        before.sort_unstable_by_key(|old| old.chain);
        for &Reading { chain, len, finished } in readings {
            let old =
                before.binary_search_by_key(&chain, |old| old.chain).ok().map(|at| &before[at]);
            let Some((mut sample, finished)) = old.copied().zip(finished) else {
                self.samples.push(Sample::new(chain, len, old.is_some(), now));
                continue;
            };
            let is_slow = is_member_slow || u64::from(finished) * SLOW <= interval;
            sample.slow = if is_slow { sample.slow.saturating_add(1) } else { 0 };
            sample.service_time = interval.checked_div(finished.into()).map(Duration::from_nanos);
            (sample.len, sample.measured) = (len, true);
            hot.extend(sample.update_window(finished.into(), now));
            self.samples.push(sample);
        }
        hot
    }

    /// Chooses groups of a full claim that holds `held` records, if `room` more can be isolated.
    pub(crate) fn choose(
        &mut self,
        held: u64,
        room: usize,
        may_isolate: impl Fn(u32) -> bool,
    ) -> Choice {
        let mut groups: Vec<_> = self.samples.iter().filter(|it| may_isolate(it.chain)).collect();
        let longest = groups.first().map_or(0, |it| u64::from(it.len));
        let any_slow = groups.first().is_some_and(|it| it.slow >= STREAK);
        let first_undecided = groups.first().is_some_and(|it| it.is_undecided());
        let too_many = any_slow && groups.len() > room;
        // Short groups free too little. They are chosen later if the claim stays full.
        let shortest =
            SMALL.of(longest).max(held / (room as u64).saturating_mul(2).max(SHORT_GROUP_PARTS));
        groups.retain(|it| u64::from(it.len) >= shortest);
        // Isolating some of many equal groups would only let the rest fill the claim.
        let excluded = groups.get(room).map(|it| u64::from(it.len) * OUTLIER);
        groups.retain(|it| u64::from(it.len) >= excluded.unwrap_or(0));
        self.pending = first_undecided || groups.iter().any(|it| it.is_undecided());
        groups.retain(|it| it.slow >= STREAK);
        if groups.iter().map(|it| u64::from(it.len)).sum::<u64>() < FREED_MIN.of(held) {
            groups.clear();
        }
        self.pending |= !groups.is_empty();
        Choice {
            too_many: too_many && groups.is_empty(),
            chains: groups.iter().map(|it| (it.chain, it.service_time)).collect(),
        }
    }

    /// All slow groups among the candidates, whatever their length.
    pub(crate) fn slow_groups(
        &mut self,
        is_candidate: impl Fn(u32) -> bool,
    ) -> Vec<(u32, Option<Duration>)> {
        let groups = || self.samples.iter().filter(|it| is_candidate(it.chain));
        self.pending |= groups().any(Sample::is_undecided);
        groups().filter(|it| it.slow >= STREAK).map(|it| (it.chain, it.service_time)).collect()
    }

    /// The records of the sampled groups among the candidates.
    pub(crate) fn records(&self, is_candidate: impl Fn(u32) -> bool) -> u64 {
        self.samples.iter().filter(|it| is_candidate(it.chain)).map(|it| u64::from(it.len)).sum()
    }

    /// The slow groups cannot be isolated. Returns true if that must be reported.
    pub(crate) const fn limit_reached(&mut self) -> bool {
        self.pending = false;
        !std::mem::replace(&mut self.reported_limit, true)
    }

    /// The claim is far from full.
    pub(crate) const fn has_room(&mut self) {
        self.reported_limit = false;
    }
}

impl Sample {
    const fn new(chain: u32, len: u32, measured: bool, now: Nanos) -> Self {
        let window = (now, len, 0);
        Self {
            chain,
            len,
            measured,
            service_time: None,
            slow: 0,
            window,
            hot: 0,
            reported_hot: false,
        }
    }

    const fn is_undecided(&self) -> bool {
        self.slow < STREAK && (self.slow > 0 || !self.measured)
    }

    fn update_window(&mut self, finished: u64, now: Nanos) -> Option<Hot> {
        self.window.2 += finished;
        let (since, len_before, finished) = self.window;
        let elapsed = now.checked_sub(since).filter(|elapsed| *elapsed >= HOT_WINDOW)?;
        self.window = (now, self.len, 0);
        let growth = self.len.saturating_sub(len_before);
        let grows = growth >= HOT_GROWTH_MIN && u64::from(growth) >= HOT_GROWTH.of(finished);
        self.hot = if grows { self.hot.saturating_add(1) } else { 0 };
        // A group that finishes nothing is stuck, not hot.
        let service_time = Duration::from_nanos(elapsed.checked_div(finished)?);
        let arrivals_per_second = (finished + u64::from(growth)) * 1000 / (elapsed / 1_000_000);
        (self.hot >= STREAK && !std::mem::replace(&mut self.reported_hot, true)).then_some(Hot {
            chain: self.chain,
            arrivals_per_second,
            service_time,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes `samples` samples of groups that keep these lengths and finish this many records in each interval.
    fn choose(groups: &[(u32, u16)], samples: u64, room: usize) -> Choice {
        let reading =
            |(chain, it): (u32, &(u32, u16))| Reading { chain, len: it.0, finished: Some(it.1) };
        let readings: Vec<_> = (0..).zip(groups).map(reading).collect();
        let finished: u64 = groups.iter().map(|it| u64::from(it.1)).sum();
        let mut monitor = LagMonitor::default();
        (0..samples)
            .for_each(|n| _ = monitor.sample(&readings, (n * finished, 0), n * SAMPLE_SOON));
        monitor.choose(groups.iter().map(|it| u64::from(it.0)).sum(), room, |_| true)
    }

    fn chains(choice: &Choice) -> Vec<u32> {
        choice.chains.iter().map(|(chain, _)| *chain).collect()
    }

    #[test]
    fn a_large_claim_that_stands_still_is_sampled_rarely() {
        let (mut monitor, mut samples) = (LagMonitor::default(), 0);
        for now in (0..5_000).map(|probe| probe * SAMPLE_FULL) {
            if monitor.rests_until(1, 1_000).is_none_or(|until| until <= now) {
                monitor.sample(&[], (0, 1), now);
                monitor.choose(1_000, 10, |_| true);
                samples += 1;
            }
        }
        assert!(samples <= 300, "{samples}");
        assert_eq!(monitor.rests_until(2, 1_000), None);
    }

    #[test]
    fn long_groups_are_chosen_after_two_slow_intervals() {
        let groups = [(9_000, 0), (1_000, 5), (20, 5)];
        assert_eq!(choose(&groups, 2, 8), Choice::default());
        assert_eq!(choose(&groups, 3, 8).chains, [(0, None), (1, Some(Duration::from_millis(10)))]);
    }

    #[test]
    fn groups_that_are_nearly_as_fast_as_the_reader_are_not_chosen() {
        assert_eq!(choose(&[(5_000, 20_000), (5_000, 20_000)], 9, 8), Choice::default());
        assert_eq!(chains(&choose(&[(5_000, 20_000), (5_000, 1)], 3, 8)), [1]);
        assert_eq!(chains(&choose(&[(5_000, 500), (5_000, 500)], 3, 8)), [0, 1]);
    }

    #[test]
    fn of_too_many_groups_only_outliers_are_chosen() {
        assert_eq!(choose(&[(100, 1); 3], 3, 2), Choice { chains: Vec::new(), too_many: true });
        assert!(choose(&[(2, 1); 400], 3, 128).too_many);
        assert_eq!(chains(&choose(&[(400, 1), (100, 1), (100, 1)], 3, 2)), [0]);
    }

    #[test]
    fn a_group_is_hot_once_after_ten_seconds_of_growth_and_again_after_it_has_caught_up() {
        let mut monitor = LagMonitor::default();
        let mut reports = Vec::new();
        for second in 0..60 {
            // Group 0 gets 150 records a second and finishes 100. Group 1 got one burst.
            let finished = (second != 30).then_some(100);
            let hot = Reading { chain: 0, len: 2 + 50 * (second % 30), finished };
            let burst = Reading { chain: 1, len: 2 + 5_000 * second.min(1), finished: Some(100) };
            let hot = monitor.sample(&[hot, burst], (0, 0), u64::from(second) * SAMPLE_OTHERWISE);
            reports.extend(hot.into_iter().map(|hot| (second, hot)));
        }
        let hot =
            || Hot { chain: 0, arrivals_per_second: 150, service_time: Duration::from_millis(10) };
        assert_eq!(reports, [(10, hot()), (40, hot())]);
    }
}
