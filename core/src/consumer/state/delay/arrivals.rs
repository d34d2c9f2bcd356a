//! Remembers by when the records of a partition are known to have been appended.
//!
//! That bounds the wait of a record whose log time is wrong. Forgetting an arrival is safe: its records then count
//! as part of the next one.

use std::time::{Duration, Instant};

use crate::types::{Offset, Timestamp};

/// Arrivals are merged if they are closer than the delay divided by this.
pub(super) const STEPS: u32 = 100;
/// At most `2 * STEPS` arrivals are younger than the delay. The older ones give the age of a stuck record.
const ARRIVALS_MAX: usize = 4 * STEPS as usize;

/// Ascending in offset and time.
#[derive(Default)]
pub(super) struct Arrivals(Vec<Arrival>);

/// Every record below `end` was in the log at this time, by both clocks of this member.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) end: Offset,
    pub(super) at: Instant,
    pub(super) wall: Timestamp,
}

impl Arrivals {
    pub(super) fn add(&mut self, arrival: Arrival, delay: Duration) {
        let age = |earlier: &Arrival| arrival.at.saturating_duration_since(earlier.at);
        match &mut self.0[..] {
            [.., last] if last.end >= arrival.end => {}
            [.., before, last] if age(before) < delay / STEPS => *last = arrival,
            _ => self.0.push(arrival),
        }
        if self.0.len() > ARRIVALS_MAX {
            let mut keeps = false;
            self.0.retain(|earlier| {
                keeps = !keeps;
                keeps || age(earlier) < delay
            });
        }
    }

    /// The first arrival that included this record.
    pub(super) fn of(&self, offset: Offset) -> Option<Arrival> {
        self.0.get(self.0.partition_point(|arrival| arrival.end <= offset)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_are_bounded_never_early_and_precise_for_records_that_still_wait() {
        let (start, delay, mut arrivals) =
            (Instant::now(), Duration::from_secs(10), Arrivals::default());
        let time_of = |offset| start + Duration::from_millis(offset);
        for offset in 0..100_000 {
            let (end, wall) = (Offset::new(offset + 1), Timestamp::default());
            arrivals.add(Arrival { end, at: time_of(offset), wall }, delay);
            assert!(arrivals.0.len() <= ARRIVALS_MAX);
        }
        for offset in 0..100_000 {
            let at = arrivals.of(Offset::new(offset)).unwrap().at;
            let late = at.checked_duration_since(time_of(offset)).unwrap();
            assert!(offset < 90_000 || late <= delay / STEPS, "{offset}: {late:?}");
        }
        assert!(arrivals.of(Offset::new(100_000)).is_none());
    }
}
