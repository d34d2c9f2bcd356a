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
    /// The isolated groups and tenants, and what the ranges of those tenants can take.
    cursors: usize,
    tenant_bytes: usize,
    /// What they leave.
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
/// With isolated tenants: two more numbers in their mark, and the checksum of the keys.
const TENANTS_HEAD_BYTES: usize = 40;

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
        let (bytes, ranges_safe) = (usize::MAX, usize::MAX);
        Self { total, cursors: 0, tenant_bytes: 0, bytes, ranges_safe }.with_cursors(0)
    }

    /// The limit while this many groups and tenants are isolated.
    pub(super) const fn with_cursors(self, cursors: usize) -> Self {
        if self.is_unlimited() {
            return self;
        }
        let bytes = self.total.saturating_sub(Self { cursors, ..self }.taken());
        Self { cursors, bytes, ranges_safe: bytes.saturating_sub(HEAD_BYTES) / RANGE_BYTES, ..self }
    }

    /// The limit while the ranges of isolated tenants can take this many bytes.
    pub(super) const fn with_tenants(self, tenant_bytes: usize) -> Self {
        if self.is_unlimited() {
            self
        } else {
            Self { tenant_bytes, ..self }.with_cursors(self.cursors)
        }
    }

    pub(super) const fn is_unlimited(&self) -> bool {
        self.total == usize::MAX
    }

    /// The bytes of everything that is isolated.
    const fn taken(&self) -> usize {
        let head = if self.cursors == 0 { 0 } else { IsolatedProgress::HEAD_BYTES_MAX };
        let tenants = if self.tenant_bytes == 0 { 0 } else { TENANTS_HEAD_BYTES };
        head + self.cursors * GroupCursor::BYTES_MAX + tenants + self.tenant_bytes
    }

    pub(super) fn cursors_max(&self) -> usize {
        let bytes = IsolatedProgress::part_of(self.total);
        let others = Self { cursors: 1, ..*self }.taken() - GroupCursor::BYTES_MAX;
        bytes.saturating_sub(others) / GroupCursor::BYTES_MAX
    }

    /// How many groups may have cursors before those of isolated tenants get no more. The rest is for other tenants.
    pub(super) fn cursors_in_tenants_max(&self) -> usize {
        self.with_tenants(0).cursors_max() / 2
    }

    /// What the ranges of each of this many tenants may take. They leave room for the cursors of groups.
    pub(super) fn per_tenant(&self, tenants: usize) -> usize {
        if self.is_unlimited() {
            return usize::MAX;
        }
        let cursors = Self { cursors: self.cursors.max(tenants), tenant_bytes: 1, ..*self }.taken();
        let free = IsolatedProgress::part_of(self.total).saturating_sub(cursors);
        (free - free / 4).min(self.total / 2) / tenants.max(1)
    }

    /// How many tenants can be isolated, if the ranges of each need `bytes`.
    pub(super) fn tenants_max(&self, bytes: usize) -> usize {
        self.per_tenant(1) / bytes
    }

    /// Like [`fits`](Self::fits), if what is isolated stays within its part too.
    pub(super) fn fits_beside_cursors(&self, ranges: usize, span: u64) -> bool {
        self.taken() <= IsolatedProgress::part_of(self.total) && self.fits(ranges, span)
    }

    pub(super) const fn ranges_safe(&self) -> usize {
        self.ranges_safe
    }

    /// Whether this many ranges fit within `span` offsets of the watermark.
    pub(super) const fn fits(&self, ranges: usize, span: u64) -> bool {
        self.surely_fits(ranges, span) || Progress::bytes_max(ranges, span) <= self.bytes
    }

    /// A quick test that implies [`fits`](Self::fits). A range has two varints, and each byte after the first of a
    /// varint stands for at least 127 offsets of the span.
    #[inline]
    pub(super) const fn surely_fits(&self, ranges: usize, span: u64) -> bool {
        ranges <= self.ranges_safe
            || (HEAD_BYTES + 2 * ranges) as u64 + span / 127 <= self.bytes as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_test_accepts_only_what_fits() {
        let (limit, mut random) = (ProgressLimit::new(3000, 0), fastrand::Rng::with_seed(1));
        assert!(limit.surely_fits(1000, 100_000), "the turns of a bulk handler");
        for _ in 0..10_000 {
            let (ranges, span) = (random.usize(..2000), random.u64(..) >> random.u32(..64));
            let fits = Progress::bytes_max(ranges, span) <= limit.bytes;
            assert_eq!(limit.fits(ranges, span), fits, "{ranges} ranges in {span} offsets");
        }
    }
}
