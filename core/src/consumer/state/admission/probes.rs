//! Keeps the turns that wait for the circuit breaker, and chooses the probes among them.
//!
//! Bad records and healthy ones tend to come in runs. So timed probes look in different places, and a success leads
//! to its neighbours.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use crate::executor::{Turn, TurnId, sample_below};
use crate::types::{Offset, PartitionId};

/// This many of the latest turns are remembered as such.
const ARRIVALS_MAX: usize = 1024;
const FIRST_TURN: TurnId = TurnId { index: 0, generation: 0 };
const LAST_TURN: TurnId = TurnId { index: u32::MAX, generation: u32::MAX };

/// Where a turn's record is in the log.
pub(super) type Place = (PartitionId, Offset, TurnId);

pub(super) fn place_of(turn: &Turn) -> Place {
    (turn.partition(), turn.offset(), turn.id())
}

/// Where the probe that a success has allowed looks for a turn.
#[derive(Clone, Copy)]
pub(super) enum Near {
    Below(Place),
    Above(Place),
    /// The turn had started before the breaker opened.
    Anywhere,
}

#[derive(Default)]
pub(super) struct Probes {
    untried: BTreeMap<Place, Turn>,
    /// Oldest first. They are probed only if there is no untried turn.
    failed: VecDeque<Turn>,
    /// The untried turns that came since the last timed probe of the newest. Some may have been taken.
    arrivals: VecDeque<Place>,
    /// The partitions of the last timed probe of each kind.
    newest_in: Option<PartitionId>,
    sampled_in: Option<PartitionId>,
    samples: u32,
    samples_next: bool,
}

impl Probes {
    pub(super) fn is_empty(&self) -> bool {
        self.untried.is_empty() && self.failed.is_empty()
    }

    pub(super) fn has_untried(&self) -> bool {
        !self.untried.is_empty()
    }

    pub(super) fn add_failed(&mut self, turn: Turn) {
        self.failed.push_back(turn);
    }

    pub(super) fn add_untried(&mut self, turn: Turn) {
        if self.arrivals.len() == ARRIVALS_MAX {
            self.arrivals.pop_front();
        }
        self.arrivals.push_back(place_of(&turn));
        self.untried.insert(place_of(&turn), turn);
    }

    /// Alternates between the newest turn, which is the most likely to be healthy, and a sample of all, so that none
    /// starves. Both go through the partitions in rotation.
    pub(super) fn take_timed(&mut self) -> Option<Turn> {
        let samples = self.samples_next;
        self.samples_next = !samples;
        if samples {
            let place = self.sample();
            return self.take(place);
        }
        let place = self.latest().or_else(|| self.next_newest());
        self.arrivals.clear();
        self.take(place)
    }

    /// The turn to try after a success. The latest turn may be its successor.
    pub(super) fn take_near(&mut self, near: Near) -> Option<Turn> {
        let place = self.latest().or_else(|| self.nearest(near)).or_else(|| self.next_newest());
        self.take(place)
    }

    /// Also frees the queues, which can be as long as the budget.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Turn> + use<> {
        self.arrivals = VecDeque::new();
        std::mem::take(&mut self.untried).into_values().chain(std::mem::take(&mut self.failed))
    }

    fn take(&mut self, place: Option<Place>) -> Option<Turn> {
        place.and_then(|it| self.untried.remove(&it)).or_else(|| self.failed.pop_front())
    }

    fn latest(&mut self) -> Option<Place> {
        std::iter::from_fn(|| self.arrivals.pop_back()).find(|it| self.untried.contains_key(it))
    }

    /// The next turn on that side in the partition, or else on the other.
    fn nearest(&self, near: Near) -> Option<Place> {
        let (Near::Below(to) | Near::Above(to)) = near else { return None };
        let (below, above) =
            (self.untried.range(..to).next_back(), self.untried.range(to..).next());
        let sides = if matches!(near, Near::Below(_)) { [below, above] } else { [above, below] };
        sides.into_iter().flatten().map(|(place, _)| *place).find(|it| it.0 == to.0)
    }

    fn next_newest(&mut self) -> Option<Place> {
        let (_, last) = self.ends_after(self.newest_in)?;
        self.newest_in = Some(last.0);
        Some(last)
    }

    /// The first sample is the oldest turn.
    fn sample(&mut self) -> Option<Place> {
        let ((partition, from, _), (_, to, _)) = self.ends_after(self.sampled_in)?;
        self.sampled_in = Some(partition);
        let offset = from.get() + sample_below(to.get() - from.get(), &mut self.samples);
        Some(*self.untried.range((partition, Offset::new(offset), FIRST_TURN)..).next()?.0)
    }

    /// The first and the last untried turn of the next partition that has any.
    fn ends_after(&self, partition: Option<PartitionId>) -> Option<(Place, Place)> {
        let end = |partition| (partition, Offset::new(u64::MAX), LAST_TURN);
        let after =
            partition.and_then(|it| self.untried.range((Excluded(end(it)), Unbounded)).next());
        let first = *after.or_else(|| self.untried.first_key_value())?.0;
        Some((first, *self.untried.range(..=end(first.0)).next_back()?.0))
    }
}
