//! Measures how fast an isolated group moves through its partition.

use super::timers::Nanos;

/// The totals are halved at this many records, so that they follow a change.
const RECORDS_MAX: u64 = 64;
/// One long gap must not make the group look fast for long.
const STEP_MAX: u64 = 4096;

/// Recent totals of the records that the group finished, the offsets that they spanned, and the time that it had
/// records in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    records: u64,
    offsets: u64,
    busy: Nanos,
    /// Since when it has worked on its current record.
    since: Option<Nanos>,
}

impl Pace {
    /// The group has a record in memory.
    pub(super) fn start(&mut self, now: Nanos) {
        self.since.get_or_insert(now);
    }

    /// It has finished a record that is `step` offsets above the one before.
    pub(super) fn finish(&mut self, step: u64, has_more: bool, now: Nanos) {
        (self.busy, self.since) = (self.busy(now), has_more.then_some(now));
        self.records += 1;
        self.offsets += step.clamp(1, STEP_MAX);
        if self.records == RECORDS_MAX {
            (self.records, self.offsets, self.busy) =
                (self.records / 2, self.offsets / 2, self.busy / 2);
        }
    }

    /// The offsets per record of the group, at least one.
    pub(super) fn stride(&self) -> u64 {
        (self.offsets / self.records.max(1)).max(1)
    }

    /// The time per offset, which grows while a record is stuck. `None` until a record has finished.
    pub(super) fn per_offset(&self, now: Nanos) -> Option<Nanos> {
        self.busy(now).checked_div(self.offsets)
    }

    fn busy(&self, now: Nanos) -> Nanos {
        self.busy + self.since.map_or(0, |since| now.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_records_does_not_count_and_time_on_a_stuck_record_does() {
        let mut pace = Pace::default();
        pace.start(0);
        assert_eq!((pace.per_offset(50), pace.stride()), (None, 1));
        pace.finish(10, false, 100);
        assert_eq!((pace.per_offset(5_000), pace.stride()), (Some(10), 10));
        pace.start(5_000);
        assert_eq!(pace.per_offset(5_900), Some(100));
    }
}
