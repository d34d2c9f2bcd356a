//! The contents of a write group on their way from the append queue to the writer.

use std::sync::Arc;

use bytes::Bytes;
use procession_core::{Error, Permit};

use super::producers::Change;
use super::write_group::{Entry, WriteGroup, WriteOutcome};
use crate::format::Salt;
use crate::format::batch::BatchStamp;
use crate::segment::groups::Rolled;

/// A round on its way to the writer.
#[derive(Debug)]
pub(crate) struct SealedWrite {
    pub(crate) write_group: Arc<WriteGroup>,
    /// Batches: room for the header, then the frames.
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) sections: Vec<Section>,
    pub(crate) permits: Vec<Permit>,
    pub(crate) first_log_number: u64,
    pub(crate) time: i64,
    pub(crate) wants_sync: bool,
    /// Under which its frames are sealed: that of the segment it must go to.
    pub(crate) salt: Salt,
    /// The next offsets after this round.
    pub(crate) ends: Vec<u64>,
    /// Set if the segment begins with this round.
    pub(crate) roll: Option<SegmentRoll>,
}

impl SealedWrite {
    /// The records come back to who sent them.
    pub(crate) fn refuse(self, error: Error) {
        self.write_group.resolve(WriteOutcome::Refused(
            self.entries,
            Bytes::from(self.bytes),
            error,
        ));
        drop(self.permits);
    }

    /// Nobody knows.
    pub(crate) fn leave_unknown(self, error: Error) {
        self.write_group.resolve(WriteOutcome::Unknown(error));
        drop(self.permits);
    }
}

/// What a new segment must know of the one before.
#[derive(Debug)]
pub(crate) struct SegmentRoll {
    pub(crate) rolled: Rolled,
    pub(crate) base: Vec<u64>,
    pub(crate) log_number: u64,
    /// The table of producers that it begins with.
    pub(crate) table: Option<Vec<u8>>,
}

/// One batch of a round: a header, and what lies behind it.
#[derive(Debug)]
pub(crate) struct Section {
    /// Where its header goes, from the start of the round.
    pub(crate) at: usize,
    /// Its first record among those of the round.
    pub(crate) first: usize,
    pub(crate) stamp: Option<BatchStamp>,
    /// It is a table of producers; this is what to take back if it is not stored.
    pub(crate) change: Option<Change>,
}

impl Section {
    /// Whether a record with this stamp belongs to it, as the one behind `records` others.
    pub(crate) fn accepts(&self, stamp: Option<BatchStamp>, records: usize) -> bool {
        let next = |stamp: BatchStamp| BatchStamp { base: stamp.base + records as u64, ..stamp };
        self.change.is_none() && self.stamp.map(next) == stamp
    }

    pub(crate) const fn is_plain(&self) -> bool {
        self.stamp.is_none() && self.change.is_none()
    }
}
