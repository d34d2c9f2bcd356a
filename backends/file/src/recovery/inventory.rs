//! Lists the segments, and distinguishes removed ones from lost ones.

use std::sync::Arc;

use procession_core::Error;

use super::inspect::{Inspector, OPERATION};
use super::reindex::load_sealed;
use super::report::RecoveryReport;
use super::scan::scan;
use crate::disk::read_whole;
use crate::errors::system;
use crate::format::segment::SegmentHeader;
use crate::segment::file::Segment;
use crate::segment::index;
use crate::segment::lookup::Lookup;
use crate::segment::trims::Trims;

/// All segments but the last one.
pub(super) struct SealedSegments {
    pub(super) segments: Vec<Arc<Segment>>,
    /// Where their groups are found, and those of removed segments between them.
    pub(super) older: Vec<(u64, Arc<dyn Lookup>)>,
    /// Whether an unknown group may have had records that were removed.
    pub(super) trimmed: bool,
}

/// The existing segments, oldest first, with their headers and file sizes.
pub(super) struct Inventory {
    pub(super) ids: Vec<u64>,
    pub(super) headers: Vec<SegmentHeader>,
    sizes: Vec<u64>,
}

/// The segments of the stream; `None` if there never were any.
pub(super) fn list_segments(
    files: &Inspector<'_>,
    trims: &mut Trims,
    ids: &[u64],
    report: &mut RecoveryReport,
) -> Result<Option<Inventory>, Error> {
    let present: Vec<u64> = ids.iter().copied().filter(|id| !trims.contains(*id)).collect();
    // Retention never removes the newest segment.
    let reached = files.reached()?.max(trims.last().map_or(0, |removed| removed + 1));
    let Some(last) = present.last().copied() else {
        return if reached > 0 { Err(files.end_missing(reached)) } else { Ok(None) };
    };
    let described = present.iter().map(|id| files.header(*id)).collect::<Result<Vec<_>, _>>()?;
    let (headers, sizes): (Vec<_>, Vec<_>) = described.into_iter().unzip();
    let found = Inventory { ids: present, headers, sizes };
    account_for_missing(files, trims, &found, last, report)?;
    if reached > last && !files.skip_corruption {
        return Err(files.missing(last + 1));
    }
    files.check_closed(last)?;
    report.segments_missing.extend(last + 1..=reached);
    Ok(Some(found))
}

/// Checks that every segment up to `last` exists or was removed.
fn account_for_missing(
    files: &Inspector<'_>,
    trims: &mut Trims,
    found: &Inventory,
    last: u64,
    report: &mut RecoveryReport,
) -> Result<(), Error> {
    let above = trims.last().filter(|removed| *removed > last);
    if let Some(removed) = above {
        // The segments after the last removed one are lost.
        return Err(files.end_missing(removed + 1));
    }
    let mut before = 0;
    for (number, id) in found.ids.iter().enumerate() {
        for missing in before + 1..*id {
            if trims.contains(missing) {
                continue;
            }
            if !files.skip_corruption {
                return Err(files.missing(missing));
            }
            let end = match number.checked_sub(1) {
                Some(previous) => valid_end(files, found, previous)?,
                None => 0,
            };
            report.segments_missing.push(missing);
            if !trims.add(missing, end) {
                return Err(files.missing(missing));
            }
        }
        before = *id;
    }
    Ok(())
}

/// The valid length of a segment whose successor is lost.
fn valid_end(files: &Inspector<'_>, found: &Inventory, number: usize) -> Result<u64, Error> {
    let id = found.ids[number];
    let file = files.open(id)?;
    let bytes = read_whole(&*file).map_err(|e| system(OPERATION, &files.folder.segment(id), e))?;
    let header = &found.headers[number];
    Ok(scan(&bytes, header, files.partitions, header.start(), header.log_number).end as u64)
}

/// The sealed segments with their groups.
pub(super) fn sealed_segments(
    files: &Inspector<'_>,
    trims: &Trims,
    found: &Inventory,
    report: &mut RecoveryReport,
) -> Result<SealedSegments, Error> {
    let Inventory { ids, headers, sizes } = found;
    // The log's beginning is gone.
    let mut trimmed = ids.first().is_some_and(|first| *first > 1);
    let mut segments = Vec::with_capacity(ids.len() + 1);
    let mut older: Vec<(u64, Arc<dyn Lookup>)> = Vec::new();
    for (number, pair) in ids.windows(2).enumerate() {
        let (id, next) = (pair[0], pair[1]);
        let end = trims.end_of(id).unwrap_or(headers[number + 1].previous_end);
        files.check_size(id, sizes[number], end)?;
        let header = headers[number].clone();
        let (segment, lookup) = load_sealed(files, id, header, sizes[number], end, report)?;
        segments.push(segment);
        older.push((id, lookup));
        for removed in trims.between(id, next) {
            match removed_index(files, removed)? {
                Some(lookup) => older.push((removed, lookup)),
                // Older indexes may be stale: their groups may have continued in this segment.
                None => {
                    older.clear();
                    trimmed = true;
                }
            }
        }
    }
    Ok(SealedSegments { segments, older, trimmed })
}

/// The groups of a removed segment.
fn removed_index(files: &Inspector<'_>, id: u64) -> Result<Option<Arc<dyn Lookup>>, Error> {
    let path = files.folder.index(id);
    let disk = &files.folder.disk;
    let read = index::read_orphan(disk, &path, files.log, id, files.partitions);
    let read = read.map_err(|e| system(OPERATION, &path, e))?;
    Ok(read.map(|groups| Arc::new(groups) as Arc<dyn Lookup>))
}
