//! Finds the first difference of each key, in bounded memory.
//!
//! A pass over the records tracks the keys of one range of hashes. When they exceed the memory, the range
//! shrinks, and the next pass starts where it ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use procession_core::{GroupKey, RecordId, RoutingEpoch};
use sha2::{Digest, Sha256};

/// An estimate of the memory for one key, without its bytes.
const ENTRY_BYTES: usize = 256;
/// The same for an element of `early`.
const EARLY_BYTES: usize = 64;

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
    /// The record was applied before an earlier one of its key, as when a dead letter is redriven late, or a skipped
    /// event is sent again.
    OutOfOrder {
        /// The earlier record.
        overtook: RecordId,
    },
    /// The record's [outbox number](crate::OUTBOX_SEQUENCE_HEADER) is not above that of an earlier event of its key, as
    /// after a restore of the source. A version check may have dropped it. This is reported only for a database that
    /// has [`Versions`](crate::Versions).
    NumberReused {
        /// The record's number.
        number: u64,
    },
    /// An event with the record's id and another key was applied, so the inbox does not apply the record.
    EventIdReused,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(f, "key \"{key}\", ")?;
        }
        write!(f, "partition {}, offset {}: ", self.record.partition, self.record.offset)?;
        match self.kind {
            DifferenceKind::Missing => f.write_str("not applied"),
            DifferenceKind::EventIdReused => {
                f.write_str("not applied, because an event of another key has its id")
            }
            DifferenceKind::NumberReused { number } => write!(
                f,
                "its outbox number {number} was already used, so a version check may have dropped it"
            ),
            DifferenceKind::OutOfOrder { overtook } => {
                write!(
                    f,
                    "applied before partition {}, offset {}",
                    overtook.partition, overtook.offset
                )
            }
        }
    }
}

/// What the inbox says about a record. The numbers are the serial numbers of marks.
#[derive(Clone, Copy)]
pub(super) enum Finding {
    Applied(i64),
    /// Its event was applied from another record, which this pass may still reach if it is `in_same_log`.
    Duplicate {
        serial: i64,
        in_same_log: bool,
    },
    Differs(DifferenceKind),
}

enum State {
    InOrder {
        /// The first record of the event that was applied last.
        record: RecordId,
        routing: RoutingEpoch,
        serial: i64,
        /// The events that were checked at their first record, and were applied from a later one.
        early: BTreeSet<i64>,
        /// The outbox number of the last applied record that had one.
        number: Option<u64>,
    },
    Differs(Difference),
}

impl State {
    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + match self {
                Self::InOrder { early, .. } => early.len() * EARLY_BYTES,
                Self::Differs(it) => it.key.as_ref().map_or(0, |key| key.as_ref().len()),
            }
    }

    /// The state after the next record of `key`. An event's place in the order is that of its first record.
    fn next(
        state: Option<Self>,
        key: &GroupKey,
        record: RecordId,
        routing: RoutingEpoch,
        number: Option<u64>,
        finding: Finding,
    ) -> Self {
        // The key is copied, because it shares the buffer of a whole read.
        let differs = |kind| {
            Self::Differs(Difference { key: Some(key.as_ref().to_vec().into()), record, kind })
        };
        let (last, mut early, mut highest) = match state {
            Some(differs @ Self::Differs(_)) => return differs,
            // Two partitions are ordered only across a resize.
            Some(Self::InOrder { record: last, routing: epoch, serial, early, number })
                if last.partition == record.partition || epoch < routing =>
            {
                (Some((last, epoch, serial)), early, number)
            }
            _ => (None, BTreeSet::new(), None),
        };
        let (record, routing, serial) = match (finding, last) {
            (Finding::Differs(kind), _) => return differs(kind),
            (Finding::Applied(serial), Some(last)) if early.remove(&serial) => last,
            (Finding::Applied(serial), Some((overtook, _, earlier))) if serial < earlier => {
                return differs(DifferenceKind::OutOfOrder { overtook });
            }
            (Finding::Applied(serial), _) => {
                if let Some(number) = number.filter(|number| Some(*number) <= highest) {
                    return differs(DifferenceKind::NumberReused { number });
                }
                highest = number.or(highest);
                (record, routing, serial)
            }
            (Finding::Duplicate { serial, .. }, Some(last)) if serial <= last.2 => last,
            (Finding::Duplicate { serial, in_same_log }, _) => {
                if in_same_log {
                    early.insert(serial);
                }
                (record, routing, serial)
            }
        };
        Self::InOrder { record, routing, serial, early, number: highest }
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

    /// Adds the next record of a key.
    pub(super) fn add(
        &mut self,
        key: &GroupKey,
        record: RecordId,
        routing: RoutingEpoch,
        number: Option<u64>,
        finding: Finding,
    ) {
        let hash = hash(key);
        if !self.covers(hash) {
            return;
        }
        let old = self.states.remove(&hash);
        self.bytes -= old.as_ref().map_or(0, State::bytes);
        let state = State::next(old, key, record, routing, number, finding);
        self.bytes += state.bytes();
        self.states.insert(hash, state);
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
    use procession_core::{LogUuid, Offset, Partition};

    use super::*;

    #[test]
    fn passes_stay_within_the_memory_and_report_each_key_once() {
        for bytes_max in [0, 10 * ENTRY_BYTES, usize::MAX] {
            let (mut next, mut found) = (Some(Keys::new(bytes_max)), Vec::new());
            while let Some(mut keys) = next {
                for offset in 0..150 {
                    let (key, at) = (format!("k{}", offset % 50).into(), Offset::new(offset));
                    let record = RecordId::new(LogUuid::from_u128(1), Partition::new(0), at);
                    let finding = if offset < 50 {
                        Finding::Applied(offset as i64)
                    } else {
                        Finding::Differs(DifferenceKind::Missing)
                    };
                    keys.add(&key, record, RoutingEpoch::FIRST, None, finding);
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
