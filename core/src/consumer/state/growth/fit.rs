//! Finds the known partitioner that the keys of a log fit, and notices when they stop fitting it.

use std::num::NonZeroU32;

use crate::known_hash::KnownHash;
use crate::log::Chunk;

/// A hash counts as the log's once the chance that the keys fit it by accident is below one in two to this power.
pub(super) const EVIDENCE_BITS: f64 = 24.0;
/// Only the newest records of a chunk are checked. They are the ones that show a growth.
const CHECKED_MAX: usize = 128;

pub(super) struct Fit {
    /// False if the log has several partitioners, or its groups are not its keys.
    is_enabled: bool,
    /// The hashes that all keys have fitted.
    candidates: Vec<KnownHash>,
    /// A bit for each key that has fitted them, so that a repeated key counts once.
    keys: u64,
    is_proven: bool,
}

impl Fit {
    pub(super) fn new() -> Self {
        Self { is_enabled: true, candidates: KnownHash::ALL.into(), keys: 0, is_proven: false }
    }

    /// It never has a hash.
    pub(super) const fn none() -> Self {
        Self { is_enabled: false, candidates: Vec::new(), keys: 0, is_proven: false }
    }

    pub(super) fn restart(&mut self) {
        if self.is_enabled {
            *self = Self::new();
        }
    }

    pub(super) fn hash(&self) -> Option<KnownHash> {
        self.candidates.first().copied().filter(|_| self.is_proven)
    }

    /// Whether no known hash explains all keys.
    pub(super) const fn has_failed(&self) -> bool {
        self.candidates.is_empty()
    }

    /// Takes the hash that an earlier owner has found, unless a key has contradicted it since.
    pub(super) fn adopt(&mut self, hash: Option<KnownHash>) {
        if let Some(hash) = hash.filter(|hash| self.candidates.contains(hash)) {
            self.candidates = vec![hash];
            self.is_proven = true;
        }
    }

    /// Returns false if a key contradicts the [`hash`](Self::hash), which stays.
    pub(super) fn check(&mut self, chunk: &Chunk, count: NonZeroU32) -> bool {
        // With one partition, all partitioners agree.
        if self.candidates.is_empty() || count == NonZeroU32::MIN {
            return true;
        }
        let newest = chunk.records.iter().rev().take(CHECKED_MAX);
        // librdkafka sends an empty key to any partition.
        let mut keys = newest
            .filter_map(|stored| stored.key())
            .map(AsRef::as_ref)
            .filter(|key: &&[u8]| !key.is_empty());
        let fits = |hash: KnownHash, key: &[u8]| hash.route(key, count) == chunk.partition.get();
        if let Some(hash) = self.hash() {
            return keys.all(|key| fits(hash, key));
        }
        for key in keys {
            self.candidates.retain(|hash| fits(*hash, key));
            if self.candidates.is_empty() {
                return true;
            }
            self.keys |= 1 << (KnownHash::Murmur2.of(key) >> 25);
        }
        let bits = f64::from(self.keys.count_ones()) * f64::from(count.get()).log2();
        self.is_proven = self.candidates.len() == 1 && bits >= EVIDENCE_BITS;
        true
    }
}
