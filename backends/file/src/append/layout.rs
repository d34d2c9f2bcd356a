//! Encodes a write group as on-disk batches.

use super::sealed::SealedWrite;
use super::write_group::Entry;
use crate::format::Salt;
use crate::format::batch::{BATCH_HEADER, BatchHeader, PRODUCERS};
use crate::format::codec::Codec;
use crate::format::producers;

/// Frames are compressed in batches of about this size: reading one record decompresses its batch.
const PACKED_BYTES: usize = if cfg!(test) { 1 << 13 } else { 1 << 18 };

/// The on-disk layout of a write group.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// The bytes to write if compression is on; otherwise the write group's own buffer is written.
    pub(crate) packed: Option<Vec<u8>>,
    batches: Vec<BatchLayout>,
}

#[derive(Debug)]
struct BatchLayout {
    /// Where its body begins in the write group.
    from: usize,
    /// Where its header begins in what is written.
    at: usize,
    packed: bool,
}

impl Layout {
    /// Maps a frame's position in the write group to the positions of its batch header and of the
    /// frame to read from, relative to the start of the write.
    pub(crate) fn locate(&self, frame: usize) -> (usize, usize) {
        let after = self.batches.partition_point(|batch| batch.from <= frame);
        let BatchLayout { from, at, packed } = self.batches[after - 1];
        // Compressed frames can only be read from the first one on.
        (at, at + BATCH_HEADER + if packed { 0 } else { frame - from })
    }
}

/// Encodes a write group for position `at` of its segment: fills in the headers, and compresses the
/// batches that shrink.
pub(crate) fn seal(
    sealed: &mut SealedWrite,
    blank: BatchHeader,
    salt: Salt,
    at: u64,
    codec: Codec,
) -> Layout {
    let SealedWrite { bytes, entries, sections, first_log_number, time, .. } = sealed;
    let mut layout = Layout::default();
    let mut out = Vec::new();
    for (number, section) in sections.iter().enumerate() {
        let (end, last) = match sections.get(number + 1) {
            Some(next) => (next.at, next.first),
            None => (bytes.len(), entries.len()),
        };
        let packs = codec != Codec::Plain;
        let here = at + if packs { out.len() } else { section.at } as u64;
        let body_at = section.at + BATCH_HEADER;
        let is_table = section.change.is_some();
        if is_table {
            producers::seal(&mut bytes[body_at..end], salt, here);
        }
        let header = BatchHeader {
            body: (end - body_at) as u32,
            records: (last - section.first) as u32,
            log_number: *first_log_number + section.first as u64,
            log_time: *time,
            flags: if is_table { PRODUCERS } else { 0 },
            stamp: section.stamp,
            ..blank
        };
        if !packs {
            header.encode(&mut bytes[section.at..], salt, here);
            layout.batches.push(BatchLayout { from: body_at, at: section.at, packed: false });
            continue;
        }
        let start = out.len();
        let batches =
            pack(&bytes[..end], &entries[section.first..last], header, salt, at, codec, &mut out);
        // The write group has room for one header per section; more must be paid for by
        // compression.
        if header.records > 0 && out.len() - start <= end - section.at {
            layout.batches.extend(batches);
            continue;
        }
        out.truncate(start);
        out.extend_from_slice(&bytes[section.at..end]);
        header.encode(&mut out[start..], salt, here);
        layout.batches.push(BatchLayout { from: body_at, at: start, packed: false });
    }
    layout.packed = (codec != Codec::Plain).then_some(out);
    layout
}

/// Appends the frames of `entries`, which end where `bytes` ends, as batches of [`PACKED_BYTES`].
/// `out` will be written at `at`.
fn pack(
    bytes: &[u8],
    mut entries: &[Entry],
    mut header: BatchHeader,
    salt: Salt,
    at: u64,
    codec: Codec,
    out: &mut Vec<u8>,
) -> Vec<BatchLayout> {
    let mut batches = Vec::new();
    while let Some(first) = entries.first() {
        let (from, start) = (first.at as usize, out.len());
        let records = entries.partition_point(|entry| (entry.at as usize) < from + PACKED_BYTES);
        entries = &entries[records..];
        let frames = &bytes[from..entries.first().map_or(bytes.len(), |next| next.at as usize)];
        out.resize(start + BATCH_HEADER, 0);
        let packed = codec.pack(frames, salt, at + start as u64, out);
        if !packed {
            out.extend_from_slice(frames);
        }
        header.codec = if packed { codec.number() } else { 0 };
        header.body = (out.len() - start - BATCH_HEADER) as u32;
        header.records = records as u32;
        header.encode(&mut out[start..], salt, at + start as u64);
        batches.push(BatchLayout { from, at: start, packed });
        header.log_number += records as u64;
        if let Some(stamp) = &mut header.stamp {
            stamp.base += records as u64;
        }
    }
    batches
}

/// Encodes a producer table as a batch at position `at`.
pub(crate) fn table_batch(mut table: Vec<u8>, blank: BatchHeader, salt: Salt, at: u64) -> Vec<u8> {
    producers::seal(&mut table, salt, at);
    let mut out = vec![0; BATCH_HEADER];
    let body = table.len() as u32;
    let header = BatchHeader { body, records: 0, flags: PRODUCERS, ..blank };
    header.encode(&mut out, salt, at);
    out.extend_from_slice(&table);
    out
}
