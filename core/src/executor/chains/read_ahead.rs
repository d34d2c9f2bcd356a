//! Pauses reading while turns end at once and enough records are ready.
//!
//! Reading far ahead finds long groups early, which shortens the total time if turns take time. If they end at once,
//! their order hardly matters, and records that no longer fit the CPU's caches cost several times as much to schedule.
//! All partitions pause together, so that they stay at the same position in a file that they share.

use super::timers::Nanos;
use crate::types::Budget;

/// A turn that ends within this time is quick.
const QUICK: Nanos = 200_000;
/// A slow turn outweighs this many quick ones.
const SLOW_WEIGHT: u32 = 16;
/// Turns count as quick from this score on.
const SCORE_QUICK: u32 = 1024;
/// High enough that one preempted worker, whose turns all look slow, changes nothing.
const SCORE_MAX: u32 = 8192;
/// This much lasts until the next read is done.
const ENOUGH: Budget = Budget::new(4096, 2 << 20);
/// Fewer records are never enough, however large. A long pause ends for this many, because Kafka delivers one partition
/// at a time, and most of those may have only a few.
const RECORDS_MIN: u64 = 512;
/// Quick turns can still be far apart, as under a rate limit. Other partitions wait at most this long for a read.
const PAUSE_MAX: Nanos = 50_000_000;

#[derive(Debug)]
pub(super) struct ReadAhead {
    is_enabled: bool,
    score: u32,
    /// When [`RECORDS_MIN`] records had last been read, and how many have been read since.
    read_at: Nanos,
    read: u64,
    is_overdue: bool,
}

impl ReadAhead {
    pub(super) const fn new(is_enabled: bool) -> Self {
        Self { is_enabled, score: 0, read_at: 0, read: 0, is_overdue: false }
    }

    pub(super) const fn admitted(&mut self, records: u64, now: Nanos) {
        self.read += records;
        if self.read >= RECORDS_MIN {
            (self.read_at, self.read, self.is_overdue) = (now, 0, false);
        }
    }

    #[inline]
    pub(super) fn turn_ended(&mut self, took: Nanos, now: Nanos) {
        self.is_overdue = now.saturating_sub(self.read_at) >= PAUSE_MAX;
        self.score = match took < QUICK {
            true => (self.score + 1).min(SCORE_MAX),
            false => self.score.saturating_sub(SLOW_WEIGHT),
        };
    }

    /// A turn has left a record unfinished. It counts as slow, because its retries would keep enough records ready, and
    /// the records that are not read yet would wait for all of them.
    pub(super) const fn turn_set_back(&mut self) {
        self.score = self.score.saturating_sub(SLOW_WEIGHT);
    }

    /// Whether reading can wait, if `ready` of the `held` records can run.
    #[inline]
    pub(super) const fn is_enough(&self, ready: u64, held: Budget) -> bool {
        self.is_enabled
            && self.score >= SCORE_QUICK
            && !self.is_overdue
            && ready >= RECORDS_MIN
            && (ready >= ENOUGH.records
                || ready.saturating_mul(held.bytes) >= ENOUGH.bytes.saturating_mul(held.records))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Budget = Budget::new(10_000, 1_000_000);

    fn after(turns: &[(u32, Nanos)]) -> ReadAhead {
        let mut ahead = ReadAhead::new(true);
        for (count, took) in turns {
            (0..*count).for_each(|_| ahead.turn_ended(*took, 0));
        }
        ahead
    }

    #[test]
    fn only_a_long_run_of_quick_turns_pauses_reading() {
        assert!(!after(&[(1023, 0)]).is_enough(10_000, SMALL));
        assert!(after(&[(1024, 0)]).is_enough(10_000, SMALL));
        assert!(!after(&[(9, 0), (1, QUICK)].repeat(10_000)).is_enough(10_000, SMALL));
    }

    #[test]
    fn slow_turns_resume_reading_and_one_preemption_does_not() {
        assert!(after(&[(100_000, 0), (64, QUICK)]).is_enough(10_000, SMALL));
        assert!(!after(&[(100_000, 0), (512, QUICK)]).is_enough(10_000, SMALL));
    }

    #[test]
    fn a_long_pause_ends_for_the_small_chunks_of_many_partitions() {
        let mut ahead = after(&[(1024, 0)]);
        ahead.turn_ended(0, PAUSE_MAX);
        for _ in 0..128 {
            assert!(!ahead.is_enough(10_000, SMALL));
            ahead.admitted(4, PAUSE_MAX);
        }
        ahead.turn_ended(0, 2 * PAUSE_MAX - 1);
        assert!(ahead.is_enough(10_000, SMALL));
    }

    #[test]
    fn only_ready_records_count_and_fewer_large_ones_are_enough() {
        let (ahead, large) = (after(&[(1024, 0)]), Budget::new(10_000, 80_000_000));
        assert_eq!([4095, 4096].map(|ready| ahead.is_enough(ready, SMALL)), [false, true]);
        assert_eq!([511, 512].map(|ready| ahead.is_enough(ready, large)), [false, true]);
    }
}
