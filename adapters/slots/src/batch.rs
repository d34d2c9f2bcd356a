//! How large a batch is, and whether the next one may begin.

use std::time::Duration;

use procession_core::Offset;

/// By default, the busiest slot gets this many turns. Slots idle at the end of each batch, so with 16 about half of 64
/// slots are in use on average, and with 4 about a quarter.
const TURNS_PER_SLOT: u32 = 16;
/// With quick turns, a batch still lasts long enough to be worth its commit.
const WITHIN_MIN: Duration = Duration::from_millis(50);

/// The bounds of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The fewest records.
    pub(crate) min: u64,
    /// The most records.
    pub(crate) max: u64,
    /// How long its turns may take in the busiest slot, if the user has set that.
    pub(crate) within: Option<Duration>,
}

/// The records of a claim between two acknowledgements.
///
/// ```text
///  open ──(every record is terminal)──> finished ──(its progress is durable)──> open, the next one
/// ```
#[derive(Debug)]
pub(crate) struct Batch {
    /// How many records the next one may have.
    size: u64,
    /// How many records of this one are terminal.
    records: u64,
    /// How long the turns of this one took together, slot by slot.
    work: Vec<Duration>,
    slowest_turn: Duration,
    /// Where it ended, once all its records are terminal.
    finished: Option<Offset>,
    /// Whether its commit has been requested.
    asked: bool,
}

impl Batch {
    /// The first batch has room for one record a slot.
    pub(crate) fn new(slots: u32, bounds: Bounds) -> Self {
        Self {
            size: u64::from(slots).clamp(bounds.min, bounds.max),
            records: 0,
            work: vec![Duration::ZERO; slots as usize],
            slowest_turn: Duration::ZERO,
            finished: None,
            asked: false,
        }
    }

    /// How many records the next one may have.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// A turn has ended in a slot, after so long.
    pub(crate) fn worked(&mut self, slot: usize, time: Duration) {
        self.work[slot] = self.work[slot].saturating_add(time);
        self.slowest_turn = self.slowest_turn.max(time);
    }

    /// Makes room for as many new records as are `carried` over from the batch before.
    pub(crate) fn make_room(&mut self, carried: u64, bounds: Bounds) {
        self.size = self.size.max(2 * carried).min(bounds.max);
    }

    /// A record has become terminal.
    pub(crate) const fn count(&mut self) {
        self.records += 1;
    }

    /// Every record below `end` is terminal: nothing begins until that is durable.
    pub(crate) const fn finish(&mut self, end: Offset) {
        self.finished = Some(end);
    }

    pub(crate) const fn is_finished(&self) -> bool {
        self.finished.is_some()
    }

    /// Returns true once per finished batch, to request its commit.
    pub(crate) const fn ask(&mut self) -> bool {
        self.is_finished() && !std::mem::replace(&mut self.asked, true)
    }

    /// Everything below `next` is durable. Says whether that acknowledges this batch, and the next
    /// one begins.
    pub(crate) fn committed(&mut self, next: Offset, bounds: Bounds) -> bool {
        if self.finished.is_none_or(|end| next < end) {
            return false;
        }
        self.adapt(bounds);
        self.records = 0;
        self.work.fill(Duration::ZERO);
        self.slowest_turn = Duration::ZERO;
        (self.finished, self.asked) = (None, false);
        true
    }

    /// Chooses the size of the next batch by the work in the busiest slot of this one.
    fn adapt(&mut self, bounds: Bounds) {
        let default = self.slowest_turn.saturating_mul(TURNS_PER_SLOT).max(WITHIN_MIN);
        let within = bounds.within.unwrap_or(default);
        let longest = self.work.iter().max().map_or(1, |time| time.as_nanos().max(1));
        let fits = u128::from(self.records) * within.as_nanos() / longest;
        let fits = u64::try_from(fits).unwrap_or(u64::MAX);
        let total: u128 = self.work.iter().map(Duration::as_nanos).sum();
        if bounds.within.is_none() && 2 * total < longest * self.work.len() as u128 {
            // Most slots were idle, as when the records of a key are adjacent. A larger batch has more keys.
            self.size = self.size.max(2 * self.records);
        } else if longest > within.as_nanos() {
            self.size = fits.clamp(self.size / 2, self.size);
        } else if self.records >= self.size {
            self.size = fits.min(self.size.saturating_mul(2));
        }
        // Neither: it was quick because there was little to do, which says nothing.
        self.size = self.size.clamp(bounds.min, bounds.max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Option<Duration> = Some(Duration::from_millis(50));

    /// The size at which it settles when every record takes `work` and the slots share them evenly.
    fn settles_at(slots: u32, work: Duration, bounds: Bounds) -> u64 {
        let mut batch = Batch::new(slots, bounds);
        for _ in 0..40 {
            for record in 0..batch.size() {
                batch.worked((record % u64::from(slots)) as usize, work);
                batch.count();
            }
            batch.finish(Offset::new(1));
            assert!(batch.committed(Offset::new(1), bounds), "it is finished and durable");
        }
        batch.size()
    }

    #[test]
    fn a_batch_has_what_its_busiest_slot_handles_in_time() {
        let bounds = Bounds { min: 1, max: 4_096, within: WITHIN };
        assert_eq!(settles_at(1, Duration::from_millis(10), bounds), 5);
        assert_eq!(settles_at(64, Duration::from_millis(10), bounds), 320);
        assert_eq!(settles_at(16, Duration::from_secs(5), bounds), 1);
        assert_eq!(settles_at(16, Duration::ZERO, bounds), 4_096);
        let fixed = Bounds { min: 100, max: 100, within: WITHIN };
        assert_eq!(settles_at(16, Duration::from_secs(5), fixed), 100);
    }

    #[test]
    fn a_quick_batch_that_was_not_full_says_nothing() {
        let bounds = Bounds { min: 1, max: 4_096, within: WITHIN };
        let mut batch = Batch::new(64, bounds);
        batch.worked(0, Duration::from_millis(10));
        batch.count();
        batch.finish(Offset::new(1));
        assert!(batch.committed(Offset::new(1), bounds), "it is finished and durable");
        assert_eq!(batch.size(), 64);
    }

    #[test]
    fn a_batch_is_acknowledged_by_progress_that_covers_it_and_asks_once() {
        let bounds = Bounds { min: 1, max: 4_096, within: WITHIN };
        let mut batch = Batch::new(4, bounds);
        assert!(!batch.ask(), "it is not finished");
        assert!(!batch.committed(Offset::new(10), bounds), "it is not finished");
        batch.finish(Offset::new(10));
        assert!(batch.ask() && !batch.ask(), "one commit a batch");
        assert!(!batch.committed(Offset::new(9), bounds), "the last record is not durable");
        assert!(batch.committed(Offset::new(10), bounds) && !batch.is_finished(), "the next one");
    }
}
