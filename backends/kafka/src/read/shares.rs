//! Divides a fetch response among the partitions that are being scanned. No I/O.
//!
//! If each could fill a response, a scan of many would get more of one than can be kept, and fetch that again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use procession_core::{Offset, Partition, Want};

use super::reach::FEW_RECORDS;

/// It fits several batches of 1 MB, because the partial batch at the end of a response is fetched again.
const RESPONSE_BYTES: usize = 4 << 20;
/// A partition with fewer unread records is not scanned.
const BACKLOG_MIN: u64 = 256;
/// How long a partition counts after a read.
const COUNTS_FOR: Duration = Duration::from_secs(5);
/// A change needs a new client, so it waits for this factor.
const FACTOR_MIN: usize = 4;

#[derive(Debug)]
pub(super) struct Shares {
    count: usize,
    scanned_at: HashMap<Partition, Instant>,
}

impl Default for Shares {
    fn default() -> Self {
        Self { count: 1, scanned_at: HashMap::new() }
    }
}

impl Shares {
    /// The most bytes of one partition in a response.
    pub(super) fn bytes(&self) -> usize {
        (RESPONSE_BYTES / self.count).max(16 << 10)
    }

    /// Notes a read, and returns whether [`bytes`](Self::bytes) has changed. Each want comes with its partition's end.
    pub(super) fn adjust(&mut self, wants: &[(Want, Offset)], now: Instant) -> bool {
        let scans = wants.iter().filter(|(want, end)| {
            want.max.records > FEW_RECORDS && end.get() - want.from.get() >= BACKLOG_MIN
        });
        self.scanned_at.extend(scans.map(|(want, _)| (want.partition, now)));
        self.scanned_at.retain(|_, at| now < *at + COUNTS_FOR);
        let (count, before) = (self.scanned_at.len(), self.bytes());
        if count > 0 && count.max(self.count) >= FACTOR_MIN * count.min(self.count) {
            self.count = count;
        }
        self.bytes() != before
    }
}

#[cfg(test)]
mod tests {
    use procession_core::Budget;

    use super::*;

    fn wants(partitions: u32, end: u64) -> Vec<(Want, Offset)> {
        let want = |number| Want {
            partition: Partition::new(number),
            from: Offset::ZERO,
            max: Budget::new(1_000, 1 << 20),
        };
        (0..partitions).map(|number| (want(number), Offset::new(end))).collect()
    }

    #[test]
    fn the_partitions_of_a_scan_share_a_response_until_only_one_is_left() {
        let (mut shares, now) = (Shares::default(), Instant::now());
        assert!(!shares.adjust(&wants(64, 10), now));
        assert!(!shares.adjust(&wants(3, 5_000), now));
        assert!(shares.adjust(&wants(64, 5_000), now));
        assert!(!shares.adjust(&wants(1, 5_000), now));
        assert_eq!(shares.bytes(), 64 << 10);
        assert!(shares.adjust(&wants(1, 5_000), now + COUNTS_FOR));
        assert_eq!(shares.bytes(), 4 << 20);
    }
}
