//! Decides whether a read is worth fetching ahead. No I/O.

use std::collections::HashMap;

use procession_core::{Chunk, Offset, Partition, Want};

/// A read of up to this many records is probably for a retry or a check, so the records after it are not needed.
pub(super) const FEW_RECORDS: u64 = 16;
/// Small reads count as a scan once this many in a row have each started where the previous one ended.
const STREAK_MIN: u32 = 8;

/// How far a client fetches. librdkafka fixes that when the client is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// A few MiB beyond the read.
    Ahead,
    /// Only the batch with the first record.
    OneBatch,
}

impl Reach {
    pub(super) const fn properties(self) -> &'static [(&'static str, &'static str)] {
        match self {
            // Keep the queue short: its records are wasted unless the next read continues this one.
            Self::Ahead => &[
                ("queued.min.messages", "4096"),
                ("queued.max.messages.kbytes", "4096"),
                ("fetch.queue.backoff.ms", "2"),
            ],
            // A broker returns the first batch whatever its size.
            Self::OneBatch => &[
                ("queued.min.messages", "1"),
                ("max.partition.fetch.bytes", "1024"),
                ("fetch.queue.backoff.ms", "10"),
            ],
        }
    }
}

/// For each partition, where the last read ended, and how many consecutive reads led there.
#[derive(Debug, Default)]
pub(super) struct Streaks(HashMap<Partition, (Offset, u32)>);

impl Streaks {
    /// Chooses the reach of a read. Each want comes with the end offset of its partition, because fetching ahead wastes
    /// nothing if the read goes up to the end.
    pub(super) fn reach(&self, wants: &[(Want, Offset)]) -> Reach {
        let [(want, end)] = wants else { return Reach::Ahead };
        let is_few =
            want.max.records <= FEW_RECORDS && want.max.records < end.get() - want.from.get();
        if is_few && self.length(want) < STREAK_MIN { Reach::OneBatch } else { Reach::Ahead }
    }

    pub(super) fn note(&mut self, wants: &[(Want, Offset)], chunks: &[Chunk]) {
        if let ([(want, _)], [chunk]) = (wants, chunks) {
            self.0.insert(want.partition, (chunk.next, self.length(want).saturating_add(1)));
        }
    }

    fn length(&self, want: &Want) -> u32 {
        self.0.get(&want.partition).filter(|(next, _)| *next == want.from).map_or(0, |it| it.1)
    }
}

#[cfg(test)]
mod tests {
    use procession_core::Budget;

    use super::*;

    fn read(streaks: &mut Streaks, from: u64, records: u64) -> Reach {
        let (partition, next) = (Partition::new(0), Offset::new(from + records));
        let want = Want { partition, from: Offset::new(from), max: Budget::new(records, u64::MAX) };
        let wants = [(want, Offset::new(1_000))];
        let reach = streaks.reach(&wants);
        streaks.note(&wants, &[Chunk { partition, records: Vec::new(), next }]);
        reach
    }

    #[test]
    fn a_small_read_fetches_ahead_only_in_a_streak_or_at_the_end() {
        let streaks = &mut Streaks::default();
        assert!((0..8).all(|from| read(streaks, from, 1) == Reach::OneBatch));
        assert_eq!(read(streaks, 8, 1), Reach::Ahead);
        assert_eq!(read(streaks, 500, 1), Reach::OneBatch);
        assert_eq!(read(streaks, 100, 17), Reach::Ahead);
        assert_eq!(read(streaks, 997, 3), Reach::Ahead);
    }
}
