//! The sizes of segment files, which grow with use so that a small log stays small.
//!
//! A log's first segment starts small, and the writer extends it with zeros before it writes there.
//! The spare is small until the first roll is near. A roll always starts a full-size segment.

/// The size of a new segment. Every size below the full one is a multiple of it.
const FIRST_BYTES: u64 = 256 << 10;
/// The most that a segment grows beyond what one write needs. Appends wait while it grows.
const STEP_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentSizes {
    full: u64,
}

impl SegmentSizes {
    pub(crate) const fn up_to(full: u64) -> Self {
        Self { full }
    }

    /// The smallest size that holds `bytes`, or the full size if none does.
    pub(crate) fn fitting(self, bytes: u64) -> u64 {
        bytes.max(1).next_multiple_of(FIRST_BYTES).min(self.full)
    }

    /// The size to which a segment must grow to hold `bytes`. `None` if it need not or cannot grow.
    pub(crate) fn grown(self, size: u64, bytes: u64) -> Option<u64> {
        (size < bytes.min(self.full))
            .then(|| self.fitting(bytes.max(size + size.min(STEP_BYTES_MAX))))
    }

    /// The size of the spare beside an active segment of `active` bytes.
    pub(crate) fn spare(self, active: u64, free_bytes: impl FnOnce() -> Option<u64>) -> u64 {
        // An early spare keeps the first roll from waiting, but must leave the active segment room to grow.
        let is_due =
            active >= self.full || (active >= self.full / 2 && free_bytes() >= Some(2 * self.full));
        if is_due { self.full } else { self.fitting(0) }
    }

    /// Whether a segment can have this size unless it was truncated.
    pub(crate) fn is_regular(self, size: u64) -> bool {
        size >= self.fitting(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SIZES: SegmentSizes = SegmentSizes::up_to(64 * MIB);

    #[test]
    fn a_segment_doubles_in_bounded_steps_up_to_the_full_size() {
        let sizes =
            std::iter::successors(Some(SIZES.fitting(0)), |size| SIZES.grown(*size, size + 1));
        let sizes: Vec<u64> = sizes.collect();
        assert_eq!(sizes[..2], [MIB / 4, MIB / 2]);
        assert_eq!(sizes[2..], [1, 2, 4, 8, 16, 24, 32, 40, 48, 56, 64].map(|mib| mib * MIB));
        assert!(sizes.iter().all(|size| SIZES.is_regular(*size) && !SIZES.is_regular(size - 1)));
        assert_eq!(SIZES.grown(MIB, MIB), None);
        assert_eq!(SIZES.grown(MIB, 5 * MIB - 1), Some(5 * MIB));
    }

    #[test]
    fn the_spare_gets_its_full_size_early_only_if_there_is_room() {
        let spare = |active, free: Option<u64>| SIZES.spare(active * MIB, || Some(free? * MIB));
        assert_eq!([spare(24, Some(999)), spare(32, Some(127)), spare(32, None)], [MIB / 4; 3]);
        assert_eq!([spare(32, Some(128)), spare(64, Some(0)), spare(64, None)], [64 * MIB; 3]);
    }
}
