//! Decides when a member on a pattern looks for topics, and how its client learns of a change.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// The shortest time between two searches, when errors suggest that a topic is gone.
const SEARCH_EVERY_MIN: Duration = Duration::from_millis(250);
/// librdkafka never forgets a topic, so its client is replaced after this many removals.
const REMOVALS_MAX: usize = 256;
/// How long the replacement of a client waits for its pending join. Leaving meanwhile would not reach the coordinator.
const JOIN_WITHIN: Duration = Duration::from_secs(6);

#[derive(Debug)]
pub(crate) struct Following {
    search_every: Duration,
    /// `None` while a search is running.
    search_at: Option<Instant>,
    searched_at: Instant,
    /// Every topic that the present client has had.
    names: HashSet<String>,
    removals: usize,
    client: Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    Current,
    /// The topics have changed since it subscribed.
    Outdated {
        since: Instant,
        is_usable: bool,
    },
    /// It is being drained, and its successor subscribes to the topics of that time.
    Retired,
}

/// How to bring the subscription up to date.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Update {
    Subscribe,
    ReplaceClient,
}

impl Following {
    pub(crate) fn new(search_every: Duration, topics: &[String], now: Instant) -> Self {
        let mut following = Self {
            search_every: search_every.max(SEARCH_EVERY_MIN),
            search_at: Some(now),
            searched_at: now,
            names: HashSet::new(),
            removals: 0,
            client: Client::Current,
        };
        following.joined(topics);
        following
    }

    /// A new client has subscribed to `topics`. Removed ones have no name.
    pub(crate) fn joined(&mut self, topics: &[String]) {
        self.names = topics.iter().filter(|name| !name.is_empty()).cloned().collect();
        (self.removals, self.client) = (0, Client::Current);
    }

    pub(crate) const fn search_at(&self) -> Option<Instant> {
        self.search_at
    }

    /// Whether to search now. Returns `true` once per result.
    pub(crate) fn take_search(&mut self, now: Instant) -> bool {
        self.search_at.take_if(|at| *at <= now).is_some()
    }

    pub(crate) fn searched(&mut self, now: Instant) {
        (self.searched_at, self.search_at) = (now, Some(now + self.search_every));
    }

    /// An error suggests that a topic is gone.
    pub(crate) fn search_soon(&mut self) {
        self.search_at = self.search_at.map(|_| self.searched_at + SEARCH_EVERY_MIN);
    }

    /// The group would not assign the partitions of a recreated topic again, and librdkafka would continue at their old
    /// positions. So a name that returns needs a new client. So does the first: this one has not joined.
    pub(crate) fn added(&mut self, name: &str, now: Instant) {
        let is_first = self.names.is_empty();
        let is_new = self.names.insert(name.to_owned());
        self.outdate(is_new && !is_first, now);
    }

    /// A client cannot subscribe to nothing.
    pub(crate) fn removed(&mut self, is_last: bool, now: Instant) {
        self.removals += 1;
        self.outdate(!is_last && self.removals < REMOVALS_MAX, now);
    }

    /// The client cannot continue, unless `is_usable`.
    pub(crate) fn outdate(&mut self, is_usable: bool, now: Instant) {
        self.client = match self.client {
            Client::Current => Client::Outdated { since: now, is_usable },
            Client::Outdated { since, is_usable: was } => {
                Client::Outdated { since, is_usable: was && is_usable }
            }
            Client::Retired => Client::Retired,
        };
    }

    /// The update that is due. librdkafka can abort the process if the subscription changes while a client without a
    /// member id is joining.
    pub(crate) fn take_update(
        &mut self,
        has_member_id: impl FnOnce() -> bool,
        is_joining: bool,
        now: Instant,
    ) -> Option<Update> {
        let Client::Outdated { since, is_usable } = self.client else { return None };
        if is_usable && has_member_id() {
            self.client = Client::Current;
            Some(Update::Subscribe)
        } else if !is_joining || now >= since + JOIN_WITHIN {
            self.client = Client::Retired;
            Some(Update::ReplaceClient)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(5);

    #[test]
    fn only_a_name_that_returns_or_many_removals_replace_the_client() {
        let now = Instant::now();
        let mut following = Following::new(EVERY, &["a".to_owned()], now);
        let update = |following: &mut Following| following.take_update(|| true, false, now);
        following.added("b", now);
        assert_eq!(
            [update(&mut following), update(&mut following)],
            [Some(Update::Subscribe), None]
        );
        following.removed(false, now);
        assert_eq!(update(&mut following), Some(Update::Subscribe));
        following.added("b", now);
        following.added("c", now);
        assert_eq!(following.take_update(|| true, true, now), None, "its join is pending");
        assert_eq!(update(&mut following), Some(Update::ReplaceClient));
        following.added("d", now);
        assert_eq!(update(&mut following), None, "the next client subscribes to it");
        following.joined(&["a".to_owned()]);
        (0..REMOVALS_MAX).for_each(|_| following.removed(false, now));
        assert_eq!(update(&mut following), Some(Update::ReplaceClient));
    }

    #[test]
    fn a_client_without_a_member_id_is_replaced_if_its_join_does_not_end() {
        let now = Instant::now();
        let mut following = Following::new(EVERY, &["a".to_owned()], now);
        following.added("b", now);
        assert_eq!(following.take_update(|| false, true, now), None);
        let late = following.take_update(|| false, true, now + JOIN_WITHIN);
        assert_eq!(late, Some(Update::ReplaceClient));
    }

    #[test]
    fn one_search_runs_at_a_time_and_errors_bring_the_next_forward() {
        let now = Instant::now();
        let mut following = Following::new(EVERY, &[], now);
        assert!(following.take_search(now));
        following.search_soon();
        assert!(!following.take_search(now + EVERY));
        following.searched(now);
        assert_eq!(following.search_at(), Some(now + EVERY));
        following.search_soon();
        assert_eq!(following.search_at(), Some(now + SEARCH_EVERY_MIN));
    }
}
