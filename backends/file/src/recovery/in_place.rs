//! Recovery without any free space: the tail is rewritten where it is.

use std::path::Path;

use procession_core::Error;

use super::inspect::OPERATION;
use super::scan::{Scanned, torn_bytes, used};
use crate::disk::{DiskFile, write_all};
use crate::errors::system;
use crate::format::segment::SegmentHeader;
use crate::recovery::report::RecoveryReport;

/// Rewrites the unproven tail with the same bytes, zeroes everything after it, and syncs. A crash
/// leaves each page old or new, which is the same for valid data. An incomplete batch was never
/// acknowledged, and is dropped.
pub(super) fn rewrite_in_place(
    file: &dyn DiskFile,
    path: &Path,
    bytes: &[u8],
    header: &SegmentHeader,
    scanned: &mut Scanned,
    proven: usize,
    report: &mut RecoveryReport,
) -> Result<(), Error> {
    if let Some(torn) = scanned.batches.pop_if(|batch| !batch.is_whole()) {
        scanned.end = torn.at;
    }
    let (end, used) = (scanned.end, used(bytes));
    report.cut(torn_bytes(bytes, header, scanned));
    let tail = scanned.batches.iter().filter(|batch| batch.at >= proven);
    report.rewritten_records = tail.map(|batch| u64::from(batch.records)).sum();
    let zeros = vec![0; used.saturating_sub(end)];
    // Zeros first: nothing may follow the tail once it is proven.
    let written = write_all(file, &zeros, end as u64)
        .and_then(|()| write_all(file, &bytes[proven.min(end)..end], proven.min(end) as u64))
        .and_then(|()| file.sync());
    written.map_err(|e| system(OPERATION, path, e))
}
