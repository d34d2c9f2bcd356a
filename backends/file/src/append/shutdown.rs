//! Saves the append state at a clean close, so that the next open need not scan the newest segment.

use std::io;

use super::appender::Appender;
use crate::disk::{DiskFile, read_full, write_all};
use crate::errors::system;
use crate::format::batch::BATCH_HEADER;
use crate::progress;
use crate::segment::file::Segment;
use crate::segment::shutdown::{CLEAN_SHUTDOWN, SCAN_BYTES_MAX, ShutdownState};

/// Call it once the closing mark of `segment` is durable. A failure is logged.
pub(super) fn save(appender: &Appender, segment: &Segment, file: &dyn DiskFile) {
    let stream = appender.stream();
    if segment.size().max(stream.folder.segment_bytes) > SCAN_BYTES_MAX
        && let Err(e) = try_save(appender, segment, file)
    {
        let path = stream.folder.at(CLEAN_SHUTDOWN);
        // Free the space. A partial file that stays fails its checksum.
        let _ = stream.folder.unlink(&path);
        let error = system("save the shutdown state", &path, e);
        tracing::info!(log = stream.info.name, "{error}; the next open scans the newest segment");
    }
}

fn try_save(appender: &Appender, segment: &Segment, file: &dyn DiskFile) -> io::Result<()> {
    let (folder, log) = (&appender.stream().folder, appender.stream().log);
    // If the progress writer still compacts after this, the state is stale and is not used.
    let generation = progress::generation(folder, log);
    let sparse_index = segment.cached().sparse_index.clone();
    let Some((generation, sparse_index)) = generation.zip(sparse_index) else { return Ok(()) };
    let (end, mut mark) = (segment.end(), [0; BATCH_HEADER]);
    read_full(file, &mut mark, end - BATCH_HEADER as u64)?;
    let bytes = appender.with_queue(|queue| {
        let (next, producers) = (queue.ends().to_vec(), queue.producers().entries(usize::MAX));
        let state = ShutdownState { generation, end, mark, next, sparse_index, producers };
        // The queue may have rolled for a record that was then refused.
        let groups = queue.groups();
        (groups.current() == segment.id()).then(|| state.encode(segment.salt, groups))
    });
    let Some(bytes) = bytes else { return Ok(()) };
    let saved = folder.disk.open(&folder.at(CLEAN_SHUTDOWN), true)?;
    saved.set_size(0)?;
    write_all(&*saved, &bytes, 0)
}
