//! Reports the memory of the indexes, which no budget limits.

use super::DeadLetterState;
use crate::consumer::report::Warning;

/// Indexes up to this size are never reported, and may be loaded a second time for any summary.
pub(super) const SMALL_BYTES_MAX: u64 = if cfg!(test) { 1 << 16 } else { 16 << 20 };

impl DeadLetterState {
    /// An estimate of the memory of all indexes.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.indexes.values().map(|owned| owned.index.size_bytes()).sum()
    }

    /// Warns once the indexes are larger than the byte budget, and again each time they have doubled.
    pub(crate) fn check_memory(&mut self, budget_bytes: u64) -> Option<Warning> {
        let (bytes, limit) = (self.index_bytes(), budget_bytes.max(SMALL_BYTES_MAX));
        if bytes < limit / 2 {
            self.reported_bytes = 0;
        }
        if bytes <= limit.max(2 * self.reported_bytes) {
            return None;
        }
        self.reported_bytes = bytes;
        let records = self.indexes.values().map(|owned| owned.index.counts().0).sum();
        Some(Warning::DeadLetterIndexLarge { records, bytes })
    }
}
