//! Decides when to report that a member has no partitions.

use std::time::{Duration, Instant};

use procession_core::Event;

/// Tracks how long a member has had no partitions.
#[derive(Debug)]
pub(crate) struct Idle {
    phase: Phase,
    /// Why joining last failed.
    error: Option<String>,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for the first assignment since this time.
    Joining(Instant),
    /// The assignment has been empty since this time. Under the cooperative protocol a new member's
    /// first assignment is empty until the others have released partitions.
    Empty(Instant),
    /// The member has partitions, or was already reported.
    Quiet,
}

impl Idle {
    pub(crate) const fn joining(now: Instant) -> Self {
        Self { phase: Phase::Joining(now), error: None }
    }

    /// librdkafka has reported an error that it retries.
    pub(crate) fn failed(&mut self, reason: &str) {
        if matches!(self.phase, Phase::Joining(_)) {
            self.error = Some(reason.to_owned());
        }
    }

    /// An assignment has arrived.
    pub(crate) const fn assigned(&mut self) {
        self.phase = Phase::Quiet;
    }

    /// The assignment has left the member without partitions.
    pub(crate) const fn empty(&mut self, now: Instant) {
        self.phase = Phase::Empty(now);
    }

    /// Returns the event to report, once, if the member has been idle for long. Other members may
    /// take `drain` to release partitions.
    pub(crate) fn event(
        &mut self,
        now: Instant,
        session: Duration,
        drain: Duration,
    ) -> Option<Event> {
        let event = match self.phase {
            Phase::Joining(since) if now.duration_since(since) >= session / 8 => {
                let error = self.error.take().map(|error| format!("; the last error: {error}"));
                Event::Waits(format!(
                    "no partitions are assigned yet; other members are still draining, a \
                     killed member's session (`session.timeout.ms`, {session:?}) has not \
                     expired, or the group coordinator is not responding{}",
                    error.unwrap_or_default()
                ))
            }
            Phase::Empty(since) if now.duration_since(since) >= drain + session / 4 => {
                Event::Assigned(Vec::new())
            }
            _ => return None,
        };
        self.phase = Phase::Quiet;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idleness_is_reported_once_and_only_after_others_could_drain() {
        let (session, begun) = (Duration::from_secs(40), Instant::now());
        let at = |seconds| begun + Duration::from_secs(seconds);
        let drain = Duration::from_secs(30);
        let mut idle = Idle::joining(begun);
        assert!(idle.event(at(4), session, drain).is_none());
        assert!(
            matches!(idle.event(at(5), session, drain), Some(Event::Waits(why)) if why.contains("40s"))
        );
        assert!(idle.event(at(60), session, drain).is_none(), "reported once");
        idle.empty(at(60));
        assert!(idle.event(at(99), session, drain).is_none());
        assert!(
            matches!(idle.event(at(100), session, drain), Some(Event::Assigned(none)) if none.is_empty())
        );
        assert!(idle.event(at(999), session, drain).is_none(), "reported once");
    }
}
