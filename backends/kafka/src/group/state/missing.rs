//! Tracks subscribed topics that a broker does not know. They may have just been created.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::commits::MISSING_WITHIN;

/// The interval between metadata requests.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct MissingTopics {
    /// Since when each topic, by log index, has been missing.
    since: BTreeMap<usize, Instant>,
    /// When the next request is due; `None` while one is in flight or nothing is missing.
    request_at: Option<Instant>,
}

impl MissingTopics {
    /// A broker returned `UNKNOWN_TOPIC_OR_PARTITION` for this topic.
    pub(crate) fn add(&mut self, topic: usize, now: Instant) {
        if self.since.is_empty() {
            self.request_at = Some(now);
        }
        self.since.entry(topic).or_insert(now);
    }

    pub(crate) const fn request_at(&self) -> Option<Instant> {
        self.request_at
    }

    /// Whether to send a metadata request now. Returns `true` once per response.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        self.request_at.take_if(|at| *at <= now).is_some()
    }

    /// Handles a metadata response; `None` means that there was none, which restarts the timeouts.
    /// Returns a topic that has been missing for [`MISSING_WITHIN`].
    pub(crate) fn on_response(
        &mut self,
        knows: Option<impl Fn(usize) -> bool>,
        now: Instant,
    ) -> Option<usize> {
        match knows {
            Some(knows) => self.since.retain(|topic, _| !knows(*topic)),
            None => self.since.values_mut().for_each(|since| *since = now),
        }
        let is_gone = |since: &Instant| now.saturating_duration_since(*since) >= MISSING_WITHIN;
        self.request_at = (!self.since.is_empty()).then(|| now + REQUEST_INTERVAL);
        self.since.iter().find(|(_, since)| is_gone(since)).map(|(topic, _)| *topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A third of [`MISSING_WITHIN`].
    const STEP: Duration = Duration::from_secs(10);

    #[test]
    fn a_topic_is_gone_when_no_broker_has_known_it_for_a_while() {
        let start = Instant::now();
        let mut missing = MissingTopics::default();
        assert_eq!(missing.request_at(), None);
        missing.add(7, start);
        missing.add(7, start + STEP);
        assert!(missing.take_due(start));
        assert!(!missing.take_due(start + STEP), "one request at a time");
        assert_eq!(missing.on_response(Some(|_| false), start + 2 * STEP), None);
        assert!(missing.take_due(start + 3 * STEP));
        assert_eq!(missing.on_response(Some(|_| false), start + 3 * STEP), Some(7));
    }

    #[test]
    fn one_response_clears_a_topic_and_no_response_restarts_its_timeout() {
        let start = Instant::now();
        let mut missing = MissingTopics::default();
        missing.add(1, start);
        missing.add(2, start);
        assert!(missing.take_due(start));
        let nothing = None::<fn(usize) -> bool>;
        assert_eq!(missing.on_response(nothing, start + 5 * STEP), None, "the brokers were away");
        assert_eq!(missing.on_response(Some(|topic| topic == 1), start + 7 * STEP), None);
        assert_eq!(missing.on_response(Some(|topic| topic == 1), start + 8 * STEP), Some(2));
        assert_eq!(missing.on_response(Some(|_| true), start + 8 * STEP), None);
        assert_eq!(missing.request_at(), None);
    }
}
