//! Tracks subscribed topics that a broker does not know. They may have just been created.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::ledger::MISSING_WITHIN;

/// The interval between metadata requests.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Missing {
    /// Since when each topic, by log index, has been missing.
    since: BTreeMap<usize, Instant>,
    /// When the next request is due; `None` while one is in flight or nothing is missing.
    ask_at: Option<Instant>,
}

impl Missing {
    /// A broker returned `UNKNOWN_TOPIC_OR_PARTITION` for this topic.
    pub(crate) fn add(&mut self, topic: usize, now: Instant) {
        if self.since.is_empty() {
            self.ask_at = Some(now);
        }
        self.since.entry(topic).or_insert(now);
    }

    pub(crate) const fn ask_at(&self) -> Option<Instant> {
        self.ask_at
    }

    /// Whether to send a metadata request now. Returns `true` once per response.
    pub(crate) fn asks(&mut self, now: Instant) -> bool {
        self.ask_at.take_if(|at| *at <= now).is_some()
    }

    /// Handles a metadata response; `None` means that there was none, which restarts the timeouts.
    /// Returns a topic that has been missing for [`MISSING_WITHIN`].
    pub(crate) fn answered(
        &mut self,
        knows: Option<impl Fn(usize) -> bool>,
        now: Instant,
    ) -> Option<usize> {
        match knows {
            Some(knows) => self.since.retain(|topic, _| !knows(*topic)),
            None => self.since.values_mut().for_each(|since| *since = now),
        }
        let is_gone = |since: &Instant| now.saturating_duration_since(*since) >= MISSING_WITHIN;
        self.ask_at = (!self.since.is_empty()).then(|| now + ASK_AGAIN_AFTER);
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
        let mut missing = Missing::default();
        assert_eq!(missing.ask_at(), None);
        missing.add(7, start);
        missing.add(7, start + STEP);
        assert!(missing.asks(start));
        assert!(!missing.asks(start + STEP), "one question at a time");
        assert_eq!(missing.answered(Some(|_| false), start + 2 * STEP), None);
        assert!(missing.asks(start + 3 * STEP));
        assert_eq!(missing.answered(Some(|_| false), start + 3 * STEP), Some(7));
    }

    #[test]
    fn one_answer_to_the_contrary_is_enough_and_none_at_all_says_nothing() {
        let start = Instant::now();
        let mut missing = Missing::default();
        missing.add(1, start);
        missing.add(2, start);
        assert!(missing.asks(start));
        let nothing = None::<fn(usize) -> bool>;
        assert_eq!(missing.answered(nothing, start + 5 * STEP), None, "the brokers were away");
        assert_eq!(missing.answered(Some(|topic| topic == 1), start + 7 * STEP), None);
        assert_eq!(missing.answered(Some(|topic| topic == 1), start + 8 * STEP), Some(2));
        assert_eq!(missing.answered(Some(|_| true), start + 8 * STEP), None);
        assert_eq!(missing.ask_at(), None);
    }
}
