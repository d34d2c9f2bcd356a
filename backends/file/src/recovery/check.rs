//! Verifies a segment for a backup, and finds the synced end of the newest one.

use super::scan::{for_each, prove, scan, torn_bytes, used};
use crate::format::batch::{BATCH_HEADER, BatchHeader, CLOSED, StreamPosition};
use crate::format::meta::Meta;
use crate::format::segment::SegmentHeader;

/// How far the bytes of a segment are valid, and a batch header that may follow them.
pub(crate) struct VerifiedSegment {
    /// Up to where all batches and frames are whole.
    pub(crate) end: usize,
    /// By partition, the next offset after them.
    pub(crate) ends: Vec<u64>,
    next: BatchHeader,
}

/// Reads the bytes of a segment, its header included.
pub(crate) fn check_segment(bytes: &[u8], header: &SegmentHeader, meta: &Meta) -> VerifiedSegment {
    let partitions = meta.width().get() as usize;
    let scanned = scan(bytes, header, partitions, header.start(), header.log_number);
    let numbers = scanned.batches.iter().map(|p| p.first_log_number + u64::from(p.records));
    let next = BatchHeader {
        log_number: numbers.max().unwrap_or(header.log_number),
        open_count: scanned.open_count,
        log_time: scanned.time,
        synced: StreamPosition { segment: header.id, byte: scanned.end as u64 },
        routing: meta.epoch().get(),
        ..BatchHeader::default()
    };
    let mut ends = header.bases(partitions);
    for_each(bytes, header.salt(), &scanned.batches, |_, _, frame, _| {
        let place = frame.place;
        ends[place.partition as usize] = ends[place.partition as usize].max(place.offset + 1);
    });
    VerifiedSegment { end: scanned.end, ends, next }
}

impl VerifiedSegment {
    /// The mark of a clean shutdown after what is valid.
    pub(crate) fn closing_mark(&self, header: &SegmentHeader) -> [u8; BATCH_HEADER] {
        let mut mark = [0; BATCH_HEADER];
        let next = BatchHeader { flags: CLOSED, ..self.next };
        next.encode(&mut mark, header.salt(), self.end as u64);
        mark
    }
}

/// The end of a segment that has no successor to record it.
pub(crate) struct Tail {
    /// Everything before this byte was synced, so any damage there is corruption.
    pub(crate) proven: u64,
    /// The valid records after it.
    pub(crate) records: u64,
    /// The bytes after those: a write in progress, or one that a crash tore.
    pub(crate) torn_bytes: u64,
}

/// Applies the rules of recovery to the bytes of a segment. The checkpoint says that `durable` bytes were synced.
pub(crate) fn check_tail(
    bytes: &[u8],
    header: &SegmentHeader,
    partitions: usize,
    durable: u64,
) -> Tail {
    let (start, used) = (header.start(), used(bytes));
    let scanned = scan(bytes, header, partitions, start, header.log_number);
    // A header may end in zeros.
    let readable = &bytes[..(used + BATCH_HEADER).min(bytes.len())];
    let proven = prove(readable, header, &scanned, start).max(durable as usize);
    // The scan stops at damage, but the batches after the proven bytes may be valid.
    let scanned =
        if scanned.end < proven { scan(bytes, header, partitions, proven, 0) } else { scanned };
    let unproven = scanned.batches.iter().filter(|batch| batch.at >= proven);
    Tail {
        proven: proven as u64,
        records: unproven.map(|batch| u64::from(batch.records)).sum(),
        torn_bytes: torn_bytes(bytes, header, &scanned),
    }
}
