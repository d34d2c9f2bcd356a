//! The contents of a write group on their way from the append queue to the writer.

use std::sync::Arc;

use bytes::Bytes;
use procession_core::{Error, Permit};

use super::producers::Change;
use super::write_group::{Entry, WriteGroup, WriteOutcome};
use crate::format::Salt;
use crate::format::batch::BatchStamp;
use crate::segment::groups::Rolled;
use crate::segment::routes::Routes;

/// A write group that accepts no more records.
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
    /// The salt of its frame checksums, which is that of its target segment.
    pub(crate) salt: Salt,
    /// The next offsets after this write group.
    pub(crate) ends: Vec<u64>,
    /// Set if the segment begins with this write group.
    pub(crate) roll: Option<SegmentRoll>,
    /// Set if the write group is the mark of a resize.
    pub(crate) resize: Option<RouteChange>,
}

/// The routes before and after a resize.
#[derive(Debug)]
pub(crate) struct RouteChange {
    pub(crate) from: Arc<Routes>,
    pub(crate) to: Arc<Routes>,
}

impl SealedWrite {
    /// Returns the records to their senders.
    pub(crate) fn refuse(self, error: Error) {
        self.write_group.resolve(WriteOutcome::Refused(
            self.entries,
            Bytes::from(self.bytes),
            error,
        ));
        drop(self.permits);
    }

    /// Reports that the records may or may not be stored.
    pub(crate) fn leave_unknown(self, error: Error) {
        self.write_group.resolve(WriteOutcome::Unknown(error));
        drop(self.permits);
    }
}

/// The state that a new segment starts from.
#[derive(Debug)]
pub(crate) struct SegmentRoll {
    pub(crate) rolled: Rolled,
    pub(crate) base: Vec<u64>,
    pub(crate) log_number: u64,
    /// The table of producers that it begins with.
    pub(crate) table: Option<Vec<u8>>,
}

/// One batch within a write group: a header and its body.
#[derive(Debug)]
pub(crate) struct Section {
    /// Where its header goes, from the start of the write group.
    pub(crate) at: usize,
    /// Its first record among those of the write group.
    pub(crate) first: usize,
    pub(crate) stamp: Option<BatchStamp>,
    /// Set for a producer table: the change to undo if the write fails.
    pub(crate) change: Option<Change>,
}

impl Section {
    /// Whether a record with `stamp` can follow the first `records` records of this batch.
    pub(crate) fn accepts(&self, stamp: Option<BatchStamp>, records: usize) -> bool {
        let next = |stamp: BatchStamp| BatchStamp { base: stamp.base + records as u64, ..stamp };
        self.change.is_none() && self.stamp.map(next) == stamp
    }

    pub(crate) const fn is_plain(&self) -> bool {
        self.stamp.is_none() && self.change.is_none()
    }
}
