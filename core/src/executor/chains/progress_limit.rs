//! Decides how many finished ranges fit into the stored progress of a claim.

use crate::types::{GroupCursor, IsolatedProgress, Progress};

/// The size limit of one claim's progress.
///
/// A started turn cannot be undone, so the limit is checked for the worst case beforehand: every
/// running record finishes without its neighbours and adds a range.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProgressLimit {
    /// The bytes available, after marks and the reserve for a gap.
    total: usize,
    /// What the cursors of isolated groups leave of them.
    bytes: usize,
    /// This many ranges fit at any offsets.
    ranges_safe: usize,
}

/// The last range extends to the next record read, across a gap of any length. One varint can
/// therefore grow from one byte to ten after the check.
const GAP_BYTES: usize = 9;
/// The maximum encoded size of one range, and of everything other than ranges.
const RANGE_BYTES: usize = 20;
const HEAD_BYTES: usize = 21;

/// Records read far ahead run far ahead, and each may add a range. With a progress limit, a claim
/// holds this many turns' worth of records, and more only while nothing is ready to run or they
/// wait in a few slow groups.
const TURNS_AHEAD: u64 = 512;

/// The number of records that a claim may always hold.
pub(super) fn ahead_min(progress_bytes_max: usize, turn_records_max: u32) -> u64 {
    match progress_bytes_max {
        usize::MAX => u64::MAX,
        _ => TURNS_AHEAD * u64::from(turn_records_max),
    }
}

impl ProgressLimit {
    /// `marks` bytes of `bytes_max` are always taken.
    pub(super) fn new(bytes_max: usize, marks: usize) -> Self {
        let is_unlimited = bytes_max == usize::MAX;
        let total =
            if is_unlimited { usize::MAX } else { bytes_max.saturating_sub(marks + GAP_BYTES) };
        Self { total, bytes: usize::MAX, ranges_safe: usize::MAX }.with_cursors(0)
    }

    /// The limit while this many groups are isolated.
    pub(super) const fn with_cursors(self, cursors: usize) -> Self {
        if self.is_unlimited() {
            return self;
        }
        let head = if cursors == 0 { 0 } else { IsolatedProgress::HEAD_BYTES_MAX };
        let bytes = self.total.saturating_sub(head + cursors * GroupCursor::BYTES_MAX);
        Self { bytes, ranges_safe: bytes.saturating_sub(HEAD_BYTES) / RANGE_BYTES, ..self }
    }

    pub(super) const fn is_unlimited(&self) -> bool {
        self.total == usize::MAX
    }

    pub(super) fn cursors_max(&self) -> usize {
        let bytes = IsolatedProgress::part_of(self.total);
        bytes.saturating_sub(IsolatedProgress::HEAD_BYTES_MAX) / GroupCursor::BYTES_MAX
    }

    pub(super) const fn ranges_safe(&self) -> usize {
        self.ranges_safe
    }

    /// Whether this many ranges fit within `span` offsets of the watermark.
    pub(super) const fn fits(&self, ranges: usize, span: u64) -> bool {
        ranges <= self.ranges_safe || Progress::bytes_max(ranges, span) <= self.bytes
    }
}
