//! Infers from librdkafka's errors whether the brokers are down, or refuse the member's logins.

use std::time::{Duration, Instant};

/// How long refused logins are retried. The log has connected with the same credentials, and brokers also refuse
/// logins while they start, limit connections or cannot reach their identity provider.
const REFUSED_FOR_MAX: Duration = Duration::from_secs(30);
/// librdkafka reports a refusal that persists every 30 s and a reconnect backoff, so an older one has ended.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub(crate) struct Connectivity {
    /// How long a report that all brokers are down holds.
    down_for: Duration,
    down_until: Option<Instant>,
    /// The first and the latest refusal since the coordinator last responded.
    refused: Option<(Instant, Instant)>,
}

impl Connectivity {
    /// librdkafka reports an outage again after each `reconnect_backoff_max`, and does not report its end.
    pub(crate) fn new(reconnect_backoff_max: Duration) -> Self {
        let down_for = reconnect_backoff_max + Duration::from_secs(2);
        Self { down_for, down_until: None, refused: None }
    }

    pub(crate) fn all_down(&mut self, now: Instant) {
        self.down_until = Some(now + self.down_for);
    }

    pub(crate) fn is_down(&self, now: Instant) -> bool {
        self.down_until.is_some_and(|until| now < until)
    }

    /// The coordinator has responded.
    pub(crate) const fn responded(&mut self) {
        (self.down_until, self.refused) = (None, None);
    }

    /// A broker refused a login. Returns whether that has lasted too long to be transient.
    pub(crate) fn refused(&mut self, now: Instant) -> bool {
        let recent = self.refused.filter(|(_, latest)| now < *latest + REFUSAL_AGE_MAX);
        let first = recent.map_or(now, |(first, _)| first);
        self.refused = Some((first, now));
        now >= first + REFUSED_FOR_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_permanent_only_if_they_persist_without_a_response() {
        let (mut brokers, start) = (Connectivity::new(Duration::ZERO), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!brokers.refused(at(0)) && !brokers.refused(at(29)));
        brokers.responded();
        assert!(!brokers.refused(at(31)));
        assert!(!brokers.refused(at(80)), "the previous refusal has ended");
        assert!(brokers.refused(at(110)));
    }

    #[test]
    fn an_outage_ends_with_a_response_or_when_it_is_no_longer_reported() {
        let (mut brokers, start) = (Connectivity::new(Duration::from_secs(10)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        brokers.all_down(at(0));
        assert!(brokers.is_down(at(11)) && !brokers.is_down(at(12)));
        brokers.responded();
        assert!(!brokers.is_down(at(1)));
    }
}
