//! Remembers the held groups that were *passed*: another client has committed an offset beyond their letters. A redrive
//! could then run those letters after newer records, so it is refused. No I/O.
//!
//! Only the first claim afterwards can see this in the progress. So that claim appends a mark to the dead-letter log.
//! The mark follows the letters, so retention keeps it at least as long.

use std::collections::BTreeMap;

use super::control::ControlRecord;
use super::index::{Group, PartitionIndex};
use super::letter::{offset_of, text_of};
use crate::store::Key;
use crate::types::{Epoch, Offset, Partition, Ranges, Record, Stored};

const PASSED_HEADER: &str = "procession-passed";

/// Says that another client has committed the source offset `next`. For older releases, the record changes nothing.
pub(crate) fn passed_mark(origin: &Key, epoch: Epoch, next: Offset) -> Record {
    let record = ControlRecord::Repeats { letters: Ranges::default(), epoch }.write(origin);
    record.with_header(PASSED_HEADER, next.to_string())
}

/// The newest mark of each source partition.
#[derive(Default)]
pub(super) struct Passes(BTreeMap<Key, Mark>);

struct Mark {
    /// Its offset in the dead-letter log.
    at: Offset,
    next: Offset,
}

impl Passes {
    /// Remembers the control record if it is a mark.
    pub(super) fn note(&mut self, origin: &Key, stored: &Stored) {
        if let Some(next) = text_of(stored, PASSED_HEADER).and_then(offset_of) {
            self.0.insert(origin.clone(), Mark { at: stored.offset, next });
        }
    }

    /// The group's first record, if the group was passed and is still held.
    pub(super) fn of(&self, index: &PartitionIndex, group: &Group) -> Option<Passed> {
        let (mark, entry) = (self.0.get(&*index.key)?, index.group(group)?);
        (entry.kind().holds() && entry.first < mark.at && entry.source < mark.next)
            .then_some(Passed { partition: index.key.partition, offset: entry.source })
    }
}

/// The place of a passed record in its source log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Passed {
    pub(super) partition: Partition,
    pub(super) offset: Offset,
}

impl Passed {
    pub(super) fn hint(self) -> String {
        let Self { partition, offset } = self;
        format!(
            "partition {partition}: another client has committed an offset beyond the parked records, a seek after \
             a crash has passed them, or their log was restored, so newer records may have run; \
             seek the partition to offset {offset} to run them in order; \
             to accept another order, run `procession parked release` and then redrive the dead letters; or discard \
             them, so that they never run"
        )
    }
}
