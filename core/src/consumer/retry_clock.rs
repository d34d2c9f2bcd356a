//! Tracks how long records have been failing, for time-limited and unlimited retries.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::executor::TurnId;
use crate::types::{Claim, Offset};

/// A record that fails for this long is reported, however many attempts it has left.
pub(crate) const WARN_AFTER: Duration = Duration::from_secs(60);

type RecordKey = (Claim, Offset);

/// Holds one entry per record that is being retried. Stays empty if only attempts are limited.
#[derive(Default)]
pub(crate) struct RetryClock {
    failing: HashMap<RecordKey, Failing>,
    running: HashMap<TurnId, RecordKey>,
}

/// An attempt that ended with a transient failure.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) record: RecordKey,
    /// From 1.
    pub(crate) number: u32,
    pub(crate) back_off: Duration,
    /// The handler's `retry_after`, which replaces the back-off and is never shortened.
    pub(crate) requested: Option<Duration>,
}

pub(crate) struct NextRetry {
    pub(crate) delay: Duration,
    /// Whether the wait has become long enough to report.
    pub(crate) warn: bool,
}

struct Failing {
    since: Instant,
    warn_after: Duration,
}

impl RetryClock {
    /// Returns the next retry, or `None` if it cannot start within `limit` of the first failure.
    pub(crate) fn failed(
        &mut self,
        attempt: Attempt,
        limit: Duration,
        now: Instant,
    ) -> Option<NextRetry> {
        let earlier = self.failing.remove(&attempt.record).filter(|_| attempt.number > 1);
        let mut failing = earlier
            .unwrap_or_else(|| Failing { since: now, warn_after: WARN_AFTER.min(limit / 4 * 3) });
        let elapsed = now.saturating_duration_since(failing.since);
        let left = limit.saturating_sub(elapsed);
        let delay = attempt.requested.unwrap_or_else(|| attempt.back_off.min(left));
        let wait = elapsed.saturating_add(delay);
        if left.is_zero() || wait > limit {
            return None;
        }
        let warn = wait >= failing.warn_after;
        if warn {
            failing.warn_after = wait.saturating_mul(2);
        }
        self.failing.insert(attempt.record, failing);
        Some(NextRetry { delay, warn })
    }

    /// A turn retries `record`.
    pub(crate) fn started(&mut self, turn: TurnId, record: RecordKey) {
        if self.failing.contains_key(&record) {
            self.running.insert(turn, record);
        }
    }

    /// A turn ended. If `finished`, its first record succeeded or went to the policy.
    pub(crate) fn ended(&mut self, turn: TurnId, finished: bool) {
        // Every turn passes here, and `remove` hashes even if the map is empty.
        if !self.running.is_empty()
            && let Some(record) = self.running.remove(&turn)
            && finished
        {
            self.forget(record);
        }
    }

    /// The record will not be retried.
    pub(crate) fn forget(&mut self, record: RecordKey) {
        self.failing.remove(&record);
    }

    /// The claim has ended.
    pub(crate) fn release(&mut self, claim: Claim) {
        self.failing.retain(|(of, _), _| *of != claim);
        self.running.retain(|_, (of, _)| *of != claim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, PartitionId};

    const LIMIT: Duration = Duration::from_secs(10);

    fn attempt(number: u32) -> Attempt {
        let claim = Claim { partition: PartitionId::default(), epoch: Epoch::FIRST };
        Attempt { record: (claim, Offset::ZERO), number, back_off: LIMIT / 10, requested: None }
    }

    #[test]
    fn a_first_attempt_restarts_the_clock() {
        let (mut clock, start) = (RetryClock::default(), Instant::now());
        assert!(clock.failed(attempt(1), LIMIT, start).is_some());
        assert!(clock.failed(attempt(1), LIMIT, start + LIMIT).is_some());
        assert!(clock.failed(attempt(2), LIMIT, start + 2 * LIMIT).is_none());
        assert!(clock.failing.is_empty());
    }

    #[test]
    fn entries_last_until_the_record_finishes_or_its_claim_ends() {
        let mut clock = RetryClock::default();
        let (turn, record) = (TurnId { index: 0, generation: 0 }, attempt(1).record);
        for finished in [true, false] {
            clock.failed(attempt(1), LIMIT, Instant::now());
            clock.started(turn, record);
            clock.ended(turn, finished);
            assert_eq!((clock.failing.is_empty(), clock.running.len()), (finished, 0));
        }
        clock.started(turn, record);
        clock.release(record.0);
        assert!(clock.failing.is_empty() && clock.running.is_empty());
    }
}
