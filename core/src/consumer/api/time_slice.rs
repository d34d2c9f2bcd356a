//! Decides when a stream that always has a delivery lets other tasks run.

use std::time::{Duration, Instant};

use crate::runtime::later;

/// As many as a worker polls before it yields.
const DELIVERIES_MAX: usize = 512;
const TIME_MAX: Duration = Duration::from_millis(10);

pub(super) struct TimeSlice {
    deliveries_max: usize,
    deliveries: usize,
    ends_at: Option<Instant>,
    /// The unfinished deliveries at the previous poll, if that one yielded.
    yielded_with: Option<usize>,
}

impl TimeSlice {
    /// A slice can have `concurrency` deliveries, so that it does not limit the size of a chunk.
    pub(super) fn new(concurrency: usize) -> Self {
        let deliveries_max = DELIVERIES_MAX.max(concurrency);
        Self { deliveries_max, deliveries: 0, ends_at: None, yielded_with: None }
    }

    #[inline]
    pub(super) fn delivered(&mut self, now: Instant) {
        self.deliveries += 1;
        self.ends_at.get_or_insert_with(|| later(now, TIME_MAX));
    }

    /// Time without records does not count.
    pub(super) const fn found_none(&mut self) {
        self.ends_at = None;
    }

    /// Combinators such as `buffer_unordered` ignore `Pending` while they have deliveries to finish. So the stream
    /// keeps yielding until none was finished between two polls.
    #[inline]
    pub(super) fn must_yield(&mut self, now: Instant, unfinished: impl FnOnce() -> usize) -> bool {
        if self.deliveries < self.deliveries_max && self.ends_at.is_none_or(|end| now < end) {
            return false;
        }
        let unfinished = unfinished();
        if self.yielded_with.replace(unfinished) == Some(unfinished) {
            (self.deliveries, self.ends_at, self.yielded_with) = (0, None, None);
        }
        self.yielded_with.is_some()
    }
}
