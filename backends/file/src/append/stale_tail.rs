//! Writes into a recycled segment, which still holds the bytes of its previous use.
//!
//! Those bytes fail their checksums. But readers take only zeros for the end of the batches, so the
//! writer keeps a batch header of zeros after the last one.

use std::io;
use std::ops::Range;

use crate::disk::{DiskFile, write_all};
use crate::format::batch::BATCH_HEADER;
use crate::segment::file::Segment;
use crate::segment::folder::wipe;

/// Zeros are written in whole pages, because a partial write must first read a page that is not cached.
const PAGE: u64 = 4096;
const GAP: u64 = BATCH_HEADER as u64;

/// The bytes of the active segment that are neither batches nor zeros. Opening a log leaves none.
#[derive(Debug, Default)]
pub(super) struct StaleTail(Range<u64>);

impl StaleTail {
    /// For a segment that has just begun.
    pub(super) fn of(segment: &Segment) -> Self {
        Self(if segment.header.is_recycled { segment.end() + GAP..segment.size() } else { 0..0 })
    }

    /// Writes batches after the last one, which ends at `at`.
    pub(super) fn write(&mut self, file: &dyn DiskFile, batches: &[u8], at: u64) -> io::Result<()> {
        let end = at + batches.len() as u64;
        if self.0.is_empty() || end + GAP <= self.0.start {
            return write_all(file, batches, at);
        }
        let to = (end + GAP).next_multiple_of(PAGE).min(self.0.end);
        let from = (end - end % PAGE).clamp(self.0.start, to);
        write_all(file, &[0; 2 * PAGE as usize][..(to - from) as usize], from)?;
        // The first header goes last, so that another process never follows it into stale bytes.
        let (header, rest) = batches.split_at(BATCH_HEADER);
        write_all(file, rest, at + GAP)?;
        write_all(file, header, at)?;
        self.0.start = to;
        Ok(())
    }

    /// Zeroes the stale bytes, durably.
    pub(super) fn wipe(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        if !self.0.is_empty() {
            wipe(file, self.0.start, self.0.end)?;
            self.0 = 0..0;
        }
        Ok(())
    }
}
