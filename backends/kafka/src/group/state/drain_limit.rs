//! Fits `drain_within` and `max.poll.interval.ms` to each other.
//!
//! A member's poll interval is also its rebalance timeout: a group evicts a member that drains for
//! longer, and runs its records elsewhere.

use std::time::Duration;

/// The consumer's default `drain_within`.
pub(crate) const DRAIN_DEFAULT: Duration = Duration::from_secs(30);
/// The time that a long handoff needs besides its drain: for a heartbeat, a commit and a join.
const MARGIN: Duration = Duration::from_secs(60);
/// librdkafka's default.
const POLL_INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
/// librdkafka's maximum.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DrainLimit {
    /// How long other members expect a handoff to take.
    pub(crate) drain_within: Duration,
    /// How long a handoff waits for running turns.
    pub(crate) handoff_within: Duration,
    pub(crate) poll_interval: Duration,
}

impl DrainLimit {
    /// Raises the poll interval if the drain does not fit it.
    pub(crate) fn new(drain_within: Option<Duration>, poll_interval: Duration) -> Self {
        let drain_within = drain_within.unwrap_or(DRAIN_DEFAULT).min(POLL_INTERVAL_MAX - MARGIN);
        let needed = (3 * drain_within).min(drain_within + MARGIN);
        Self {
            drain_within,
            handoff_within: drain_within,
            poll_interval: poll_interval.max(needed),
        }
    }

    /// The poll interval of a member whose user has chosen none.
    pub(crate) fn default_poll_interval(handoff_within: Duration) -> Duration {
        handoff_within.saturating_add(MARGIN).clamp(POLL_INTERVAL_DEFAULT, POLL_INTERVAL_MAX)
    }

    /// Lets a handoff wait this long for overdue turns, as far as the poll interval allows.
    pub(crate) fn waiting_up_to(self, handoff_within: Duration) -> Self {
        let allowed = self.poll_interval.saturating_sub(MARGIN).max(self.drain_within);
        Self { handoff_within: handoff_within.min(allowed), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drain_fits_the_poll_interval_up_to_a_day() {
        let fit = |drain: Option<u64>, poll| {
            let limit = DrainLimit::new(drain.map(Duration::from_secs), Duration::from_secs(poll));
            (limit.drain_within.as_secs(), limit.poll_interval.as_secs())
        };
        assert_eq!(fit(None, 300), (30, 300));
        assert_eq!(fit(None, 45), (30, 90));
        assert_eq!(fit(Some(120), 300), (120, 300));
        assert_eq!(fit(Some(600), 300), (600, 660));
        assert_eq!(fit(Some(10), 6), (10, 30));
        assert_eq!(fit(Some(u64::MAX), 300), (86_340, 86_400));
    }

    #[test]
    fn a_handoff_waits_for_overdue_turns_as_far_as_a_chosen_poll_interval_allows() {
        let wanted = Duration::from_secs(301);
        let waits =
            |poll| DrainLimit::new(None, poll).waiting_up_to(wanted).handoff_within.as_secs();
        assert_eq!(waits(DrainLimit::default_poll_interval(wanted)), 301);
        assert_eq!([300, 45].map(Duration::from_secs).map(waits), [240, 30]);
    }
}
