//! Validates a resize and makes it durable.
//!
//! ```text
//!  1  check the count, and reserve meta.new      a failure changes nothing
//!  2  queue a mark, and switch the routes        under the append lock: the resize's place in the log's order
//!  3  write and sync everything before the mark
//!  4  write meta.new, sync, rename to meta       the commit point; a failure poisons the log
//!  5  publish the routes, and reply              records of the new epoch are written only now
//! ```
//!
//! The writer runs the steps for one resize at a time. No record is moved and no segment is started, so the cost does
//! not depend on the size of the log.

use std::io;
use std::num::NonZeroU32;
use std::sync::Arc;

use procession_core::{Error, ErrorKind};

use crate::errors::system;
use crate::format::batch::BATCH_HEADER;
use crate::format::frame::{FRAME_HEADER, LINKED_PARTITIONS_MAX};
use crate::format::meta::Meta;
use crate::format::segment::SegmentHeader;
use crate::segment::folder::META;
use crate::segment::routes::Routes;
use crate::segment::stream::SegmentStream;

/// A log can grow to this many partitions.
const PARTITIONS_MAX: u32 = 4096;
/// Every resize rewrites the metadata while sends wait, so its size is bounded.
const META_BYTES_MAX: usize = if cfg!(test) { 1 << 15 } else { 1 << 20 };

pub(super) fn operation(stream: &SegmentStream, partitions: u32) -> String {
    format!("resize log \"{}\" to {partitions} partitions", stream.info.name)
}

/// Checks the count and reserves disk space. Returns `None` if the log already has this count.
pub(super) fn prepare(
    stream: &SegmentStream,
    partitions: u32,
) -> Result<Option<NonZeroU32>, Error> {
    let (routes, folder) = (stream.routes(), &stream.folder);
    if partitions == routes.meta().count().get() {
        return Ok(None);
    }
    let operation = || operation(stream, partitions);
    let checked =
        check(routes.meta(), partitions, folder.segment_bytes, stream.info.record_bytes_max);
    let count = checked.map_err(|(kind, hint)| Error::new(kind, operation()).with_hint(hint))?;
    let path = folder.at(META);
    folder.reserve(&path, routes.meta().next_size()).map_err(|e| system(operation(), &path, e))?;
    Ok(Some(count))
}

/// Replaces the metadata and publishes the routes. All earlier records must be synced.
pub(super) fn commit(stream: &SegmentStream, routes: Arc<Routes>) -> io::Result<()> {
    // Another process may route by the new file as soon as it has its name.
    stream.widen(routes.meta().width());
    stream.folder.replace_reserved(&stream.folder.at(META), &routes.meta().encode())?;
    stream.publish_routes(routes);
    Ok(())
}

fn check(
    meta: &Meta,
    partitions: u32,
    segment_bytes: u64,
    record_bytes_max: usize,
) -> Result<NonZeroU32, (ErrorKind, String)> {
    let config = |hint: String| Err((ErrorKind::Config, hint));
    let Some(count) = NonZeroU32::new(partitions) else {
        return config("a log needs at least one partition".into());
    };
    let width = meta.width().get();
    if partitions > width.max(PARTITIONS_MAX) {
        return config(format!("a file log can grow to at most {PARTITIONS_MAX} partitions"));
    }
    let header = SegmentHeader::size(partitions as usize) as u64;
    // Two writes of the largest record must still fit, or the log could not be opened again.
    let writes = 2 * (record_bytes_max + FRAME_HEADER + 2 * BATCH_HEADER) as u64;
    if header > SegmentHeader::size(width as usize) as u64
        && (header > segment_bytes / 8 || header + writes > segment_bytes)
    {
        return config(format!(
            "the count is too high for segments of {segment_bytes} bytes; raise `segment_bytes` to {} or use \
             fewer partitions",
            (8 * header).max(header + writes)
        ));
    }
    if meta.next_size() > META_BYTES_MAX || width > LINKED_PARTITIONS_MAX {
        let hint = format!(
            "the list of resizes would exceed {META_BYTES_MAX} bytes ({} resizes so far, 8 bytes per partition \
             each); create a new log with the count that you need",
            meta.resizes.len()
        );
        return Err((ErrorKind::Exhausted, hint));
    }
    Ok(count)
}
