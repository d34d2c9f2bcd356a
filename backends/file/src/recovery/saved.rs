//! Resumes from the state that a clean close saved, without scanning the newest segment.

use std::sync::Arc;

use super::inspect::Inspector;
use super::scan::{scan, used};
use crate::disk::{DiskFile, read_full, read_whole};
use crate::format::batch::{BATCH_HEADER, BatchHeader, CLOSED};
use crate::format::segment::SegmentHeader;
use crate::progress;
use crate::segment::groups::Groups;
use crate::segment::shutdown::{CLEAN_SHUTDOWN, SCAN_BYTES_MAX, ShutdownState};

/// How many bytes after the closing mark must be zero.
const ZEROS: usize = 4096;

/// A saved state that still describes its segment.
pub(super) struct Saved {
    pub(super) state: ShutdownState,
    pub(super) mark: BatchHeader,
    pub(super) groups: Groups,
    /// The size of the segment file.
    pub(super) size: u64,
}

/// Loads the state and adds its groups to `groups`. `None` in any doubt: the scan then finds out
/// what happened, and reports damage and I/O errors.
pub(super) fn load(
    files: &Inspector<'_>,
    header: &SegmentHeader,
    file: &Arc<dyn DiskFile>,
    groups: Groups,
) -> Option<Saved> {
    // Only a scan can quarantine damage.
    if files.skip_corruption {
        return None;
    }
    let saved = files.folder.disk.open_read(&files.folder.at(CLEAN_SHUTDOWN)).ok()?;
    let bytes = read_whole(&*saved).ok()?;
    let (state, saved_groups) = ShutdownState::decode(&bytes, header.salt())?;
    let (mark_at, size) = (state.end.checked_sub(BATCH_HEADER as u64)?, file.size().ok()?);
    let mark = BatchHeader::check(&state.mark, header.salt(), mark_at)?;
    // An older version does not delete the file. If it appended and lost power, the bytes after the
    // mark may be zero and later ones not, so only the generation shows that it opened the log.
    let is_current = progress::generation(files.folder, files.log) == Some(state.generation)
        && mark.flags & CLOSED != 0
        && state.next.len() == files.partitions
        && (files.checkpoint().bytes_of(header.id)..=size).contains(&state.end)
        && ends_with_mark(files, header, &**file, &state);
    let groups = is_current.then(|| saved_groups.add_to(groups))??;
    Some(Saved { state, mark, groups, size })
}

/// Whether the segment has the saved mark, and nothing after it. A short one must also be intact.
fn ends_with_mark(
    files: &Inspector<'_>,
    header: &SegmentHeader,
    file: &dyn DiskFile,
    state: &ShutdownState,
) -> bool {
    let is_short = state.end <= SCAN_BYTES_MAX;
    let from = if is_short { 0 } else { state.end - BATCH_HEADER as u64 };
    let end = (state.end - from) as usize;
    let mut bytes = vec![0; end + ZEROS];
    read_full(file, &mut bytes, from).is_ok()
        && bytes[..end].ends_with(&state.mark)
        && used(&bytes) <= end
        && (!is_short
            || scan(&bytes, header, files.partitions, header.start(), header.log_number).end == end)
}
