//! Finds the first difference of each key in one partition, in bounded memory.
//!
//! A pass over the partition tracks the keys of one range of hashes. When they exceed the memory, the range
//! shrinks, and the next pass starts where it ended.

use std::collections::BTreeMap;
use std::fmt;

use procession_core::{GroupKey, Offset, RecordId};
use sha2::{Digest, Sha256};

/// An estimate of the memory for one key, without its bytes.
const ENTRY_BYTES: usize = 256;

/// The first record of a key on which a log and the inbox disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The key. Each record without one is reported by itself.
    pub key: Option<GroupKey>,
    /// The record.
    pub record: RecordId,
    /// How they disagree.
    pub kind: DifferenceKind,
}

/// How a log and the inbox disagree on a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// The subscription has finished the record, but it was not applied. It was skipped, dead-lettered or parked,
    /// it precedes the subscription's start, or the database has lost it.
    Missing,
    /// The record was applied before an earlier one of its key, as when a dead letter is redriven late.
    OutOfOrder {
        /// The offset of the earlier record.
        overtook: Offset,
    },
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(f, "key \"{key}\", ")?;
        }
        write!(f, "partition {}, offset {}: ", self.record.partition, self.record.offset)?;
        match self.kind {
            DifferenceKind::Missing => f.write_str("not applied"),
            DifferenceKind::OutOfOrder { overtook } => {
                write!(f, "applied before offset {overtook}")
            }
        }
    }
}

enum State {
    /// The newest applied record.
    InOrder {
        offset: Offset,
        serial: i64,
    },
    Differs(Difference),
}

impl State {
    fn bytes(&self) -> usize {
        match self {
            Self::Differs(Difference { key: Some(key), .. }) => ENTRY_BYTES + key.as_ref().len(),
            _ => ENTRY_BYTES,
        }
    }
}

/// One pass.
pub(super) struct Keys {
    first: u128,
    /// The lowest hash that is left to the next pass.
    end: Option<u128>,
    states: BTreeMap<u128, State>,
    bytes: usize,
    bytes_max: usize,
}

impl Keys {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self { first: 0, end: None, states: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub(super) fn tracks(&self, key: &GroupKey) -> bool {
        self.covers(hash(key))
    }

    /// Adds the next record of a key, with the serial number of its mark, or `None` if it is missing.
    pub(super) fn add(&mut self, key: &GroupKey, record: RecordId, serial: Option<i64>) {
        let hash = hash(key);
        // The key is copied, because it shares the buffer of a whole read.
        let differs = |kind| {
            State::Differs(Difference { key: Some(key.as_ref().to_vec().into()), record, kind })
        };
        let state = match (self.states.get(&hash), serial) {
            _ if !self.covers(hash) => return,
            (Some(State::Differs(_)), _) => return,
            (_, None) => differs(DifferenceKind::Missing),
            (Some(&State::InOrder { offset, serial: earlier }), Some(serial))
                if serial < earlier =>
            {
                differs(DifferenceKind::OutOfOrder { overtook: offset })
            }
            (_, Some(serial)) => State::InOrder { offset: record.offset, serial },
        };
        self.bytes += state.bytes();
        self.bytes -= self.states.insert(hash, state).map_or(0, |old| old.bytes());
        // One key always stays, so that every pass makes progress.
        while self.bytes > self.bytes_max
            && self.states.len() > 1
            && let Some((hash, state)) = self.states.pop_last()
        {
            self.bytes -= state.bytes();
            self.end = Some(hash);
        }
    }

    /// Returns the differences of this pass, and the next pass if keys remain.
    pub(super) fn finish(self) -> (impl Iterator<Item = Difference>, Option<Self>) {
        let next = self.end.map(|first| Self { first, ..Self::new(self.bytes_max) });
        let differences = self.states.into_values().filter_map(|state| match state {
            State::Differs(difference) => Some(difference),
            State::InOrder { .. } => None,
        });
        (differences, next)
    }

    fn covers(&self, hash: u128) -> bool {
        hash >= self.first && self.end.is_none_or(|end| hash < end)
    }
}

fn hash(key: &GroupKey) -> u128 {
    Sha256::digest(key)[..16].iter().fold(0, |hash, byte| hash << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use procession_core::{LogUuid, Partition};

    use super::*;

    #[test]
    fn passes_stay_within_the_memory_and_report_each_key_once() {
        for bytes_max in [0, 10 * ENTRY_BYTES, usize::MAX] {
            let (mut next, mut found) = (Some(Keys::new(bytes_max)), Vec::new());
            while let Some(mut keys) = next {
                for offset in 0..150 {
                    let (key, at) = (format!("k{}", offset % 50).into(), Offset::new(offset));
                    let record = RecordId::new(LogUuid::from_u128(1), Partition::new(0), at);
                    keys.add(&key, record, (offset < 50).then_some(offset as i64));
                    assert!(keys.bytes <= bytes_max || keys.states.len() == 1);
                }
                let (differences, rest) = keys.finish();
                found.extend(differences.map(|it| it.record.offset.get()));
                next = rest;
            }
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter(50..100));
        }
    }
}
