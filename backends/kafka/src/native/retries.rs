//! Notes when a producer retries a Produce request, which its delivery reports do not say.
//!
//! When a request ends, its broker's thread either reports the records at once, or queues them again. So a request
//! that has ended without a report is retried.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::support::lock;

thread_local! {
    /// The broker whose request has just ended on this thread. It saves a lock for each reported record.
    static JUST_ENDED: Cell<Option<i32>> = const { Cell::new(None) };
}

/// Moments are given as the number of Produce requests that the client had sent by then.
pub(super) struct Retries {
    /// librdkafka sends no retry sooner than this.
    backoff_min: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the last request ended that is known to be retried.
    last: u64,
    /// The last request of each broker, unless it was reported. The report may be a few microseconds away.
    unreported: BTreeMap<i32, (u64, Instant)>,
}

impl Retries {
    pub(super) fn new(config: &Config) -> Self {
        let millis = |name, default| {
            config.get(name).map_or(default, |value| value.trim().parse().unwrap_or(0))
        };
        let backoff = millis("retry.backoff.ms", 100).min(millis("retry.backoff.max.ms", 1000));
        // The jitter is a fifth.
        Self { backoff_min: Duration::from_millis(backoff) * 3 / 4, state: Mutex::default() }
    }

    /// A Produce request has ended at `moment`. Call it on the broker's thread.
    pub(super) fn ended(&self, broker: i32, moment: u64, was_sent: bool) {
        let mut state = lock(&self.state);
        if let Some((earlier, _)) = state.unreported.remove(&broker) {
            state.last = state.last.max(earlier);
        }
        if was_sent {
            state.unreported.insert(broker, (moment, Instant::now()));
        }
        JUST_ENDED.set(was_sent.then_some(broker));
    }

    /// A record's report is ready. `broker` is -1 if the record was taken from a queue.
    pub(super) fn reported(&self, broker: i32) {
        if JUST_ENDED.get() == Some(broker) {
            JUST_ENDED.set(None);
            lock(&self.state).unreported.remove(&broker);
        }
    }

    /// Whether a request that was sent after `moment` may have been queued again.
    pub(super) fn is_any_queued_since(&self, moment: u64) -> bool {
        self.is_any_since(moment, Duration::ZERO)
    }

    /// Whether a request that was sent after `moment` may have been sent again.
    pub(super) fn is_any_sent_since(&self, moment: u64) -> bool {
        self.is_any_since(moment, self.backoff_min)
    }

    fn is_any_since(&self, moment: u64, age_min: Duration) -> bool {
        let state = lock(&self.state);
        let counts = |(ended, at): &(u64, Instant)| *ended > moment && at.elapsed() >= age_min;
        state.last > moment || state.unreported.values().any(counts)
    }
}
