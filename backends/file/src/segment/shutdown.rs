//! The file `clean-shutdown`: what a scan of the newest segment would find, saved at a clean close.
//!
//! It is a cache. It is written without a sync and checked whole, and the next open deletes it.
//!
//! ```text
//!  0      4          12      14            16           24    32     112
//!  +------+----------+-------+-------------+------------+-----+------+
//!  | crc  | PRCNSHUT | vers. | segm. vers. | generation | end | mark |
//!  +------+----------+-------+-------------+------------+-----+------+
//!  four lists follow, each after its length (u32):
//!  next offsets: u64
//!  sparse index: partition, batch, frame (u32), offset (u64)
//!  producer table: bytes
//!  groups: hash, sequence, offset (u64), partition, key length (u32), moved (u8), key
//! ```
//!
//! `crc` is over the rest of the file, and starts with the segment's salt.

use super::groups::Groups;
use super::index::{IndexEntry, SparseIndex};
use crate::format::batch::BATCH_HEADER;
use crate::format::frame::RecordPosition;
use crate::format::producers::{self, ProducerEntry};
use crate::format::{COUNTER_MAX, Salt, array, put, segment, u16_at, u32_at, u64_at};

pub(crate) const CLEAN_SHUTDOWN: &str = "clean-shutdown";
/// Scanning this many bytes takes about a millisecond, so an open does not skip them.
pub(crate) const SCAN_BYTES_MAX: u64 = if cfg!(test) { 16 << 10 } else { 1 << 20 };

const MAGIC: [u8; 8] = *b"PRCNSHUT";
const VERSION: u16 = 1;
const HEAD: usize = 32 + BATCH_HEADER;
const ENTRY: usize = 20;
const GROUP: usize = 33;

/// The state of the newest segment at a clean close, except for its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShutdownState {
    /// The generation of the progress file. Every version raises it when it opens the log.
    pub(crate) generation: u64,
    /// The end of the closing mark.
    pub(crate) end: u64,
    pub(crate) mark: [u8; BATCH_HEADER],
    /// The next offset of each partition.
    pub(crate) next: Vec<u64>,
    pub(crate) sparse_index: SparseIndex,
    /// The highest producer id, and the producers.
    pub(crate) producers: (u32, Vec<ProducerEntry>),
}

/// The encoded groups of a [`ShutdownState`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SavedGroups<'a> {
    count: usize,
    bytes: &'a [u8],
    partitions: usize,
}

impl ShutdownState {
    /// Encodes the state, with the groups that have a record in the current segment.
    pub(crate) fn encode(&self, salt: Salt, groups: &Groups) -> Vec<u8> {
        let mut out = vec![0; HEAD];
        put(&mut out, 4, &MAGIC);
        put(&mut out, 12, &VERSION.to_le_bytes());
        put(&mut out, 14, &segment::VERSION.to_le_bytes());
        put(&mut out, 16, &self.generation.to_le_bytes());
        put(&mut out, 24, &self.end.to_le_bytes());
        put(&mut out, 32, &self.mark);
        push_list(&mut out, &self.next, |out, next| out.extend(next.to_le_bytes()));
        push_list(&mut out, self.sparse_index.entries(), |out, (partition, entry)| {
            out.extend([partition, entry.batch, entry.frame].map(u32::to_le_bytes).as_flattened());
            out.extend(entry.offset.to_le_bytes());
        });
        let mut table = producers::encode(self.producers.0, &self.producers.1);
        producers::seal(&mut table, salt, self.end);
        push_list(&mut out, table, Vec::push);
        push_list(&mut out, groups.in_current_segment(), |out, (hash, key, last)| {
            out.extend([hash, last.sequence, last.offset].map(u64::to_le_bytes).as_flattened());
            out.extend([last.partition, key.len() as u32].map(u32::to_le_bytes).as_flattened());
            out.push(last.moved.into());
            out.extend_from_slice(key);
        });
        seal(&mut out, salt);
        out
    }

    /// `None` if the bytes are damaged, of another segment, or of another version.
    pub(crate) fn decode(bytes: &[u8], salt: Salt) -> Option<(Self, SavedGroups<'_>)> {
        let (head, mut rest) = bytes.split_at_checked(HEAD)?;
        let is_intact = head[4..12] == MAGIC
            && (u16_at(head, 12), u16_at(head, 14)) == (VERSION, segment::VERSION)
            && crc32c::crc32c_append(salt.0, &bytes[4..]) == u32_at(head, 0);
        if !is_intact {
            return None;
        }
        let (generation, end, mark) = (u64_at(head, 16), u64_at(head, 24), array(head, 32));
        let next = take_list(&mut rest, 8)?.as_chunks::<8>().0.iter().map(|next| counter(next, 0));
        let next: Vec<u64> = next.collect::<Option<_>>()?;
        let mut sparse_index = SparseIndex::new(next.len());
        for entry in take_list(&mut rest, ENTRY)?.as_chunks::<ENTRY>().0 {
            let [partition, batch, frame] = [0, 4, 8].map(|at| u32_at(entry, at));
            next.get(partition as usize)?;
            sparse_index.add(partition, IndexEntry { offset: u64_at(entry, 12), batch, frame });
        }
        let producers = producers::decode(take_list(&mut rest, 1)?, salt, end)?;
        let count = take_length(&mut rest).filter(|count| *count <= rest.len() / GROUP)?;
        let groups = SavedGroups { count, bytes: rest, partitions: next.len() };
        Some((Self { generation, end, mark, next, sparse_index, producers }, groups))
    }
}

impl SavedGroups<'_> {
    /// Adds them to the current segment of `groups`. `None` if one is malformed.
    pub(crate) fn add_to(self, mut groups: Groups) -> Option<Groups> {
        groups.reserve(self.count);
        let mut rest = self.bytes;
        for _ in 0..self.count {
            let head = rest.split_off(..GROUP)?;
            let key = rest.split_off(..u32_at(head, 28) as usize)?;
            let partition = Some(u32_at(head, 24)).filter(|it| (*it as usize) < self.partitions)?;
            let (hash, sequence, offset) = (u64_at(head, 0), counter(head, 8)?, counter(head, 16)?);
            let place = RecordPosition { sequence, ..RecordPosition::first(partition, offset) };
            groups.recovered(hash, key, place);
            if head[32] != 0 {
                groups.set_moved(hash, partition, key, true);
            }
        }
        rest.is_empty().then_some(groups)
    }
}

/// Sets the checksum of an encoded state.
pub(crate) fn seal(bytes: &mut [u8], salt: Salt) {
    if let Some((crc, rest)) = bytes.split_first_chunk_mut() {
        *crc = crc32c::crc32c_append(salt.0, rest).to_le_bytes();
    }
}

fn push_list<I: IntoIterator>(out: &mut Vec<u8>, items: I, push: impl Fn(&mut Vec<u8>, I::Item)) {
    let (at, mut length) = (out.len(), 0_u32);
    out.extend([0; 4]);
    for item in items {
        push(out, item);
        length += 1;
    }
    put(out, at, &length.to_le_bytes());
}

fn take_list<'a>(rest: &mut &'a [u8], item_bytes: usize) -> Option<&'a [u8]> {
    let bytes = take_length(rest)?.checked_mul(item_bytes)?;
    rest.split_off(..bytes)
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    Some(u32_at(rest.split_off(..4)?, 0) as usize)
}

fn counter(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64_at(bytes, at)).filter(|value| *value <= COUNTER_MAX)
}
