//! Notices producers that use a lower partition count, after a growth from just before the subscription began.

use std::num::NonZeroU32;

use super::origin::Sample;
use crate::known_hash::KnownHash;
use crate::log::Chunk;

/// It stops looking after this many keys or records, because the log then has another partitioner.
const KEYS_MAX: usize = 256;
const RECORDS_MAX: usize = 4096;

/// It is shown the chunks of a log from the first one whose keys do not fit the present count.
#[derive(Default)]
pub(super) struct StaleProducers {
    sample: Sample,
    records: usize,
    found: Option<(NonZeroU32, KnownHash)>,
}

impl StaleProducers {
    pub(super) fn see(&mut self, chunk: &Chunk, present: NonZeroU32) {
        let keys = self.sample.keys();
        if self.found.is_some() || keys >= KEYS_MAX || self.records >= RECORDS_MAX {
            return;
        }
        let records = &chunk.records[..chunk.records.len().min(RECORDS_MAX / 4)];
        self.records += records.len();
        self.sample.add(chunk.partition, records);
        if self.sample.keys() > keys {
            self.found = self.sample.earlier_count(present);
        }
    }

    /// Their count and their partitioner.
    pub(super) const fn found(&self) -> Option<(NonZeroU32, KnownHash)> {
        self.found
    }
}
