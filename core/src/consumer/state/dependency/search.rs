//! Decides how fast an open circuit breaker may look for healthy keys among those that it has not tried.
//!
//! A backlog of bad records looks like an outage, and only a call tells a healthy key from a bad one. So a first attempt
//! that fails gives its place to the next untried key. In a real outage, each waiting key then gets one call.

use std::time::Instant;

use crate::failure::Failure;
use crate::runtime::later;

#[derive(Default)]
pub(super) struct Search {
    /// The calls that may run at once, on average. With 0, only timed probes run.
    places: u32,
    /// The failed calls have used all places until then.
    used_until: Option<Instant>,
}

impl Search {
    pub(super) const fn new(places: u32) -> Self {
        Self { places, used_until: None }
    }

    /// A first attempt that started at `since` has failed. Returns whether the next untried key may take its place.
    pub(super) fn frees_place(&mut self, since: Instant, failure: &Failure, now: Instant) -> bool {
        if failure.shows_outage() || self.places == 0 {
            return false;
        }
        let cost = now.saturating_duration_since(since) / self.places;
        let used_until = later(self.used_until.map_or(since, |at| at.max(since)), cost);
        let has_room = used_until <= now;
        if has_room {
            self.used_until = Some(used_until);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// How many of 64 calls that run together free their places, in each of three rounds.
    fn freed(places: u32, failure: &Failure) -> [usize; 3] {
        let (mut search, start) = (Search::new(places), Instant::now());
        [0, 1, 2].map(|second| {
            let since = start + Duration::from_secs(second);
            let now = since + Duration::from_secs(1);
            (0..64).filter(|_| search.frees_place(since, failure, now)).count()
        })
    }

    #[test]
    fn failed_first_attempts_pass_on_at_most_the_places_of_the_search() {
        assert_eq!(freed(10, &Failure::transient("500")), [10; 3]);
        assert_eq!(freed(0, &Failure::transient("500")), [0; 3]);
    }

    #[test]
    fn a_failure_that_shows_an_outage_frees_no_place() {
        let plain = || Failure::transient("no");
        for failure in [Failure::unavailable("refused"), plain().unanswered(), plain().timed_out()]
        {
            assert_eq!(freed(10, &failure), [0; 3]);
        }
    }
}
