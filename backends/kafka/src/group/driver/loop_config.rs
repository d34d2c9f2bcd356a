//! The settings of a member's poll loop.

use std::time::Duration;

use procession_core::{OutOfRange, Subscription};

use crate::config::KafkaOptions;
use crate::group::state::{DRAIN_DEFAULT, DrainLimit};

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoopConfig {
    pub(super) out_of_range: OutOfRange,
    pub(super) session: Duration,
    pub(super) limit: DrainLimit,
}

impl LoopConfig {
    /// Logs a setting that had to be changed.
    pub(crate) fn new(options: &KafkaOptions, subscription: &Subscription) -> Self {
        let Subscription { name, out_of_range, drain_within, handoff_within, .. } = subscription;
        let default = DrainLimit::default_poll_interval(*handoff_within).as_millis() as u64;
        let poll_interval = options.settings.millis("max.poll.interval.ms", default);
        let limit = DrainLimit::new(*drain_within, poll_interval).waiting_up_to(*handoff_within);
        if limit.drain_within < drain_within.unwrap_or(DRAIN_DEFAULT) {
            tracing::warn!(target: "procession::kafka", subscription = &**name,
                "a handoff waits only {:?} for running turns, because `max.poll.interval.ms` is at most a day",
                limit.drain_within);
        } else if limit.poll_interval > poll_interval {
            tracing::info!(target: "procession::kafka", subscription = &**name,
                "raising `max.poll.interval.ms` to {}, so that a handoff can wait for `drain_within`",
                limit.poll_interval.as_millis());
        }
        Self { out_of_range: *out_of_range, session: options.settings.session(), limit }
    }

    /// The `max.poll.interval.ms` that the client needs.
    pub(crate) const fn poll_interval(&self) -> Duration {
        self.limit.poll_interval
    }
}
