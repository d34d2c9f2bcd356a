//! Decides whether the member's session can still be valid, on a clock that includes suspend.

use std::collections::BTreeMap;
use std::time::Duration;

use procession_core::PartitionId;

/// A lease on starting turns, renewed by each iteration of the poll loop and by successful commits.
///
/// A process that was suspended for longer than its session has lost its partitions. librdkafka may
/// not notice for another session, because it treats a heartbeat response that waited in the socket
/// as fresh. No turn starts during that time, unless a commit sent after the suspension succeeds:
/// the coordinator accepts commits only from members.
///
/// librdkafka also ignores the session timeout during a rebalance. A member that reaches the
/// partition leaders but not the coordinator would run forever, so failing commits also end the
/// lease.
#[derive(Debug)]
pub(crate) struct Pulse {
    /// `session.timeout.ms`.
    session: Duration,
    last: Duration,
    doubt: Option<Doubt>,
    /// When a commit last succeeded.
    heard: Duration,
    /// Owned partitions with an unacknowledged commit, and when it was first sent.
    unheard: BTreeMap<PartitionId, Duration>,
    /// The earliest of those times, which every poll needs.
    unheard_since: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Doubt {
    until: Duration,
    /// The id of the last commit sent before the suspension.
    commit: usize,
}

impl Pulse {
    pub(crate) const fn new(session: Duration, now: Duration) -> Self {
        Self {
            session,
            last: now,
            doubt: None,
            heard: now,
            unheard: BTreeMap::new(),
            unheard_since: None,
        }
    }

    pub(crate) const fn session(&self) -> Duration {
        self.session
    }

    /// Records an iteration of the poll loop. `commit` is the id of the latest request.
    pub(crate) fn beat(&mut self, now: Duration, commit: usize) {
        if now.saturating_sub(self.last) >= self.session / 2 {
            self.doubt = Some(Doubt { until: now + self.session, commit });
        } else if self.doubt.is_some_and(|doubt| now >= doubt.until) {
            self.doubt = None;
        }
        self.last = now;
    }

    /// A commit for this partition was sent. The consumer retries it while it owns the partition.
    pub(crate) fn sent(&mut self, partition: PartitionId, now: Duration) {
        self.unheard.entry(partition).or_insert(now);
        self.unheard_since.get_or_insert(now);
    }

    /// The commit with this id succeeded.
    pub(crate) fn taken(&mut self, commit: usize, now: Duration) {
        self.doubt = self.doubt.filter(|doubt| commit <= doubt.commit);
        self.heard = now;
        self.unheard.clear();
        self.unheard_since = None;
    }

    /// The partition was lost, so its commit will not be retried.
    pub(crate) fn lost(&mut self, partition: PartitionId) {
        self.unheard.remove(&partition);
        self.unheard_since = self.unheard.values().min().copied();
    }

    /// Until when turns may start without another renewal.
    pub(crate) fn live_until(&self) -> Duration {
        if self.doubt.is_some() {
            return Duration::ZERO;
        }
        let looked = self.last + self.session / 2;
        match self.unheard_since {
            // The first commit after an idle period gets an eighth of a session to succeed.
            Some(since) => {
                looked.min((self.heard + self.session / 2).max(since + self.session / 8))
            }
            None => looked,
        }
    }

    /// The longest allowed wait before the next tick.
    pub(crate) fn wait_max(&self) -> Duration {
        let left = self.doubt.map(|doubt| doubt.until.saturating_sub(self.last));
        (self.session / 8).min(left.unwrap_or(Duration::MAX)).max(Duration::from_millis(1))
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{LogId, Partition};

    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    /// Suspended from 110 s to 131 s, with a session of 40 s.
    fn stopped() -> Pulse {
        let mut pulse = Pulse::new(S(40), S(100));
        pulse.beat(S(110), 7);
        assert_eq!(pulse.live_until(), S(130));
        pulse.beat(S(131), 7);
        pulse
    }

    #[test]
    fn who_was_stopped_for_long_starts_nothing_until_the_group_had_time_to_object() {
        // The lease expired at 130 s, and ticks alone do not renew it.
        let mut pulse = stopped();
        for now in (131..171).step_by(5) {
            pulse.beat(S(now), 7);
            assert_eq!(pulse.live_until(), Duration::ZERO, "at {now}");
            assert!(pulse.wait_max() <= S(5));
        }
        pulse.beat(S(171), 7);
        assert_eq!(pulse.live_until(), S(191));
    }

    #[test]
    fn a_commit_that_was_sent_after_the_stop_and_taken_ends_the_doubt() {
        let mut pulse = stopped();
        pulse.taken(7, S(131));
        assert_eq!(pulse.live_until(), Duration::ZERO, "it was sent before");
        pulse.taken(8, S(131));
        assert_eq!(pulse.live_until(), S(151));
    }

    #[test]
    fn whose_commits_nobody_takes_starts_nothing_after_half_a_session() {
        let [one, other] = [0, 1].map(|n| PartitionId::new(LogId::new(0), Partition::new(n)));
        let mut pulse = Pulse::new(S(40), S(100));
        let mut at = |now: u64, what: &dyn Fn(&mut Pulse)| {
            what(&mut pulse);
            pulse.beat(S(now), 0);
            pulse.live_until()
        };
        assert_eq!(at(110, &|pulse| pulse.sent(one, S(110))), S(120));
        assert_eq!(at(115, &|pulse| pulse.sent(one, S(115))), S(120), "the same commit again");
        assert_eq!(at(118, &|pulse| pulse.taken(1, S(118))), S(138));
        assert_eq!(at(130, &|_| ()), S(150), "there is nothing to be taken");
        assert_eq!(at(145, &|pulse| pulse.sent(one, S(145))), S(150), "the first for long");
        assert_eq!(at(147, &|pulse| pulse.sent(other, S(147))), S(150));
        assert_eq!(at(148, &|pulse| pulse.lost(one)), S(152));
        assert_eq!(at(149, &|pulse| pulse.lost(other)), S(169));
    }
}
