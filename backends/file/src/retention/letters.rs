//! Recognises a dead-letter or park log, whose unfinished letters retention must keep.

use std::sync::Arc;

use procession_core::{Budget, Error, LETTER_HEADER, Letter, Offset, Partition, Want};

use crate::read::reader::Reader;
use crate::requests::read::ReadClient;
use crate::segment::stream::SegmentStream;

/// Whether the log starts with a control record, as a dead-letter log does until retention first removes something;
/// `None` while it is empty. A letter proves nothing, because it may have been forwarded.
pub(crate) fn starts_with_control_record(
    stream: &Arc<SegmentStream>,
) -> Result<Option<bool>, Error> {
    let (one, earliest) = (Budget::new(1, 1), stream.watermarks().earliest().to_vec());
    let wants = (0..stream.readable().get()).zip(earliest).map(|(partition, from)| Want {
        partition: Partition::new(partition),
        from: Offset::new(from),
        max: one,
    });
    // It reads no history, which is all that asks for a group's last offset.
    let mut reader =
        Reader::new(&ReadClient::new(Arc::clone(stream)), Some(Box::new(|_, _, _| Ok(None))));
    let chunks = reader.read(&wants.collect::<Vec<_>>(), one)?;
    let first = chunks.iter().flat_map(|chunk| &chunk.records).next();
    Ok(first.map(|stored| {
        stored.headers().get(LETTER_HEADER).is_some() && Letter::read(stored).is_none()
    }))
}
