//! How long a member may use its partitions after a renewal.

use std::time::{Duration, Instant};

/// The deadlines of one renewal, on the member's clock. The coordinator counts the lease from a later moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadlines {
    /// No turn starts later.
    pub(super) live_until: Instant,
    /// Running turns are cancelled then.
    pub(super) cancel_at: Instant,
}

impl Deadlines {
    /// Of the last fifth of the lease, half is for running turns to end, and half for cancelling them.
    pub(super) fn after(sent_at: Instant, lease: Duration) -> Self {
        Self { live_until: sent_at + lease / 10 * 8, cancel_at: sent_at + lease / 10 * 9 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_stop_starting_and_are_then_cancelled_before_the_lease_ends() {
        let sent_at = Instant::now();
        let deadlines = Deadlines::after(sent_at, Duration::from_secs(10));
        assert_eq!(deadlines.live_until - sent_at, Duration::from_secs(8));
        assert_eq!(deadlines.cancel_at - sent_at, Duration::from_secs(9));
    }
}
