//! Derives the heartbeat's waits from how long its statements have taken.
//!
//! A dead connection must be replaced in time to renew the lease. But a statement that is given up on a slow server
//! still takes its time there, and its repeat queues behind it. So a slow answer, or none, lengthens the next waits.

use std::time::Duration;

/// The limits of the time for one statement. The upper one covers the wait for a lock, and a slow commit after it.
const TIMEOUT: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(15)];
/// A round waits for the members that were asked to join it for at most the lease divided by this.
const GATHER_PARTS: u32 = 25;

#[derive(Default)]
pub(super) struct Pace {
    /// The longest duration of a statement. It shrinks by a quarter with each later one.
    slowest: Duration,
}

impl Pace {
    /// A statement has ended or was given up.
    pub(super) fn note(&mut self, took: Duration) {
        self.slowest = took.max(self.slowest * 3 / 4);
    }

    /// When to give up a statement and its connection.
    pub(super) fn timeout(&self, lease: Duration) -> Duration {
        (lease / 2).max(self.slowest * 4).clamp(TIMEOUT[0], TIMEOUT[1])
    }
}

/// How long a round waits for other members. One that misses it waits for two commits, and then loses its turns if they
/// are slow. The first slow commit comes without warning, so the wait does not depend on earlier ones.
pub(super) fn gather_for(lease: Duration) -> Duration {
    lease / GATHER_PARTS
}

/// The time after which another login starts beside one that has not ended.
pub(super) fn login_every(lease: Duration) -> Duration {
    (lease / 3).clamp(TIMEOUT[0], TIMEOUT[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_leaves_time_for_another_connection_unless_the_server_is_slow() {
        let (mut pace, lease) = (Pace::default(), Duration::from_secs(10));
        assert_eq!(pace.timeout(lease), lease / 2);
        pace.note(lease / 2);
        assert_eq!(pace.timeout(lease), TIMEOUT[1]);
        (0..5).for_each(|_| pace.note(Duration::from_millis(1)));
        assert_eq!(pace.timeout(lease), lease / 2);
    }
}
