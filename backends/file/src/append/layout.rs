//! A round on its way to the disk: which batches it has, and how they are written.

use crate::append::producers::Change;
use crate::append::queue::Sealed;
use crate::append::write_group::Entry;
use crate::format::Salt;
use crate::format::batch::{BATCH_HEADER, BatchHeader, BatchStamp, PRODUCERS};
use crate::format::codec::Codec;
use crate::format::producers;

/// Frames are compressed in batches of about this size: reading one record decompresses its batch.
const PACKED_BYTES: usize = if cfg!(test) { 1 << 13 } else { 1 << 18 };

/// One batch of a round: a header, and what lies behind it.
#[derive(Debug)]
pub(crate) struct Section {
    /// Where its header goes, from the start of the round.
    pub(crate) at: usize,
    /// Its first record among those of the round.
    pub(crate) first: usize,
    pub(crate) stamp: Option<BatchStamp>,
    /// It is a table of producers; this is what to take back if it is not stored.
    pub(crate) change: Option<Change>,
}

impl Section {
    /// Whether a record with this stamp belongs to it, as the one behind `records` others.
    pub(crate) fn takes(&self, stamp: Option<BatchStamp>, records: usize) -> bool {
        let next = |stamp: BatchStamp| BatchStamp { base: stamp.base + records as u64, ..stamp };
        self.change.is_none() && self.stamp.map(next) == stamp
    }

    pub(crate) const fn is_plain(&self) -> bool {
        self.stamp.is_none() && self.change.is_none()
    }
}

/// How a round lies on the disk.
#[derive(Debug, Default)]
pub(crate) struct Laid {
    /// What to write, if it is not the bytes of the round as they are.
    pub(crate) packed: Option<Vec<u8>>,
    batches: Vec<Placed>,
}

#[derive(Debug)]
struct Placed {
    /// Where its body begins in the round.
    from: usize,
    /// Where its header begins in what is written.
    at: usize,
    packed: bool,
}

impl Laid {
    /// Where reading a record may begin, from the start of what is written: at which header, and at
    /// which frame. `frame` is its position in the round.
    pub(crate) fn spot(&self, frame: usize) -> (usize, usize) {
        let after = self.batches.partition_point(|batch| batch.from <= frame);
        let Placed { from, at, packed } = self.batches[after - 1];
        // Packed frames can only be read from the first one on.
        (at, at + BATCH_HEADER + if packed { 0 } else { frame - from })
    }
}

/// Makes of a round what is written at `at` of its segment: fills in the headers, and packs the
/// frames of batches that shrink.
pub(crate) fn seal(
    sealed: &mut Sealed,
    blank: BatchHeader,
    salt: Salt,
    at: u64,
    codec: Codec,
) -> Laid {
    let Sealed { bytes, entries, sections, first_log_number, time, .. } = sealed;
    let mut laid = Laid::default();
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
            laid.batches.push(Placed { from: body_at, at: section.at, packed: false });
            continue;
        }
        let start = out.len();
        let batches =
            pack(&bytes[..end], &entries[section.first..last], header, salt, at, codec, &mut out);
        // The round has room for one header per section; more must be paid for by compression.
        if !is_table && out.len() - start <= end - section.at {
            laid.batches.extend(batches);
            continue;
        }
        out.truncate(start);
        out.extend_from_slice(&bytes[section.at..end]);
        header.encode(&mut out[start..], salt, here);
        laid.batches.push(Placed { from: body_at, at: start, packed: false });
    }
    laid.packed = (codec != Codec::Plain).then_some(out);
    laid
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
) -> Vec<Placed> {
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
        batches.push(Placed { from, at: start, packed });
        header.log_number += records as u64;
        if let Some(stamp) = &mut header.stamp {
            stamp.base += records as u64;
        }
    }
    batches
}

/// A table of producers as a batch of its own, to lie at `at`.
pub(crate) fn table_batch(mut table: Vec<u8>, blank: BatchHeader, salt: Salt, at: u64) -> Vec<u8> {
    producers::seal(&mut table, salt, at);
    let mut out = vec![0; BATCH_HEADER];
    let body = table.len() as u32;
    let header = BatchHeader { body, records: 0, flags: PRODUCERS, ..blank };
    header.encode(&mut out, salt, at);
    out.extend_from_slice(&table);
    out
}
