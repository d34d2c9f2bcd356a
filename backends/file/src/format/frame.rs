//! One record on disk.
//!
//! ```text
//!  0        4        8        12       16       20       24
//!  +--------+--------+--------+--------+--------+--------+
//!  | crc    | length | partit.| key len| headers| flags  |   little-endian
//!  +--------+--------+--------+--------+--------+--------+
//!  24                32                40                48                56
//!  +-----------------+-----------------+-----------------+-----------------+
//!  | offset          | sequence        | previous offset | timestamp (ms)  |
//!  +-----------------+-----------------+-----------------+-----------------+
//!  56
//!  +-----+---------+---------+
//!  | key | headers | payload |      length = 56 + the three
//!  +-----+---------+---------+
//! ```
//!
//! `crc` is the CRC-32C of everything after it, started with the segment's salt. `previous` is the
//! offset of the group's record before this one, all ones if there is none. Flags: 1 the key is
//! absent (and the sequence means nothing), 2 the payload is absent, 4 the sequence restarted at
//! the record's log number because the group's past was trimmed away. After a resize, `previous` may
//! be in another partition: the upper 24 bits of the flags are then its number plus one.

use std::ops::Range;

use bytes::Bytes;
use procession_core::{GroupKey, Headers, Offset, Record, Sequence, Timestamp};

use super::{COUNTER_MAX, Salt, put, u32_at, u64_at};

pub(crate) const FRAME_HEADER: usize = 56;
pub(crate) const NO_KEY: u32 = 1;
pub(crate) const NO_PAYLOAD: u32 = 2;
pub(crate) const RESTARTED: u32 = 4;
const FLAGS: u32 = NO_KEY | NO_PAYLOAD | RESTARTED;
const MOVED_SHIFT: u32 = 8;
/// A frame can link to this many partitions.
pub(crate) const LINKED_PARTITIONS_MAX: u32 = u32::MAX >> MOVED_SHIFT;
/// `previous` of a group's first record.
pub(crate) const NO_PREVIOUS: u64 = u64::MAX;

/// The numbers that the log assigns to a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordPosition {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) sequence: u64,
    pub(crate) previous: u64,
    /// The partition of `previous`, if it is another one.
    pub(crate) moved_from: Option<u32>,
    pub(crate) restarted: bool,
}

impl RecordPosition {
    /// The position of a record without a predecessor.
    pub(crate) const fn first(partition: u32, offset: u64) -> Self {
        Self {
            partition,
            offset,
            sequence: 0,
            previous: NO_PREVIOUS,
            moved_from: None,
            restarted: false,
        }
    }
}

/// Bytes the record takes on disk.
pub(crate) fn length(record: &Record) -> usize {
    FRAME_HEADER + record.size_bytes()
}

/// Appends the frame of `record` to `out`.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    salt: Salt,
    place: RecordPosition,
    at: Timestamp,
    record: &Record,
) {
    let key = record.key().map_or(&[][..], AsRef::as_ref);
    let payload = record.payload().map_or(&[][..], AsRef::as_ref);
    let headers = &record.headers().encoded()[..];
    let mut flags = place.moved_from.map_or(0, |from| (from + 1) << MOVED_SHIFT);
    if record.key().is_none() {
        flags |= NO_KEY;
    }
    if record.payload().is_none() {
        flags |= NO_PAYLOAD;
    }
    if place.restarted {
        flags |= RESTARTED;
    }
    let length = FRAME_HEADER + key.len() + headers.len() + payload.len();
    let mut head = [0; FRAME_HEADER];
    // Lengths fit: a record is at most `record_bytes_max`, which is checked to be below 2^31.
    put(&mut head, 4, &(length as u32).to_le_bytes());
    put(&mut head, 8, &place.partition.to_le_bytes());
    put(&mut head, 12, &(key.len() as u32).to_le_bytes());
    put(&mut head, 16, &(headers.len() as u32).to_le_bytes());
    put(&mut head, 20, &flags.to_le_bytes());
    put(&mut head, 24, &place.offset.to_le_bytes());
    put(&mut head, 32, &place.sequence.to_le_bytes());
    put(&mut head, 40, &place.previous.to_le_bytes());
    put(&mut head, 48, &record.timestamp().unwrap_or(at).as_millis().to_le_bytes());
    let start = out.len();
    out.extend_from_slice(&head);
    out.extend_from_slice(key);
    out.extend_from_slice(headers);
    out.extend_from_slice(payload);
    let crc = crc32c::crc32c_append(salt.0, &out[start + 4..]);
    put(out, start, &crc.to_le_bytes());
}

/// What [`Frame::content`] will be for this record.
pub(crate) fn content_of(record: &Record) -> u32 {
    let key = record.key().map_or(&[][..], AsRef::as_ref);
    let headers = &record.headers().encoded()[..];
    let payload = record.payload().map_or(&[][..], AsRef::as_ref);
    let absent = |absent: bool, flag| if absent { flag } else { 0 };
    let flags =
        absent(record.key().is_none(), NO_KEY) | absent(record.payload().is_none(), NO_PAYLOAD);
    let head = content([key.len(), headers.len()], flags, key);
    crc32c::crc32c_append(crc32c::crc32c_append(head, headers), payload)
}

fn content(lengths: [usize; 2], flags: u32, bytes: &[u8]) -> u32 {
    let mut crc = crc32c::crc32c(&(flags & (NO_KEY | NO_PAYLOAD)).to_le_bytes());
    for length in lengths {
        crc = crc32c::crc32c_append(crc, &(length as u32).to_le_bytes());
    }
    crc32c::crc32c_append(crc, bytes)
}

/// Recomputes the checksum of a frame with the salt of its new segment.
pub(crate) fn reseal(frame: &mut [u8], salt: Salt) {
    let crc = crc32c::crc32c_append(salt.0, &frame[4..]);
    put(frame, 0, &crc.to_le_bytes());
}

/// The header of a frame whose lengths are valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) length: usize,
    pub(crate) place: RecordPosition,
    key_len: usize,
    headers_len: usize,
    flags: u32,
    timestamp: i64,
}

impl Frame {
    /// Reads the header at the start of `bytes`; `None` if it cannot be one, or if the frame would
    /// be longer than `limit`. Nothing is allocated on the word of a length.
    #[inline]
    pub(crate) fn peek(bytes: &[u8], limit: usize) -> Option<Self> {
        if bytes.len() < FRAME_HEADER {
            return None;
        }
        let length = u32_at(bytes, 4) as usize;
        let key_len = u32_at(bytes, 12) as usize;
        let headers_len = u32_at(bytes, 16) as usize;
        let flags = u32_at(bytes, 20);
        let parts = FRAME_HEADER.checked_add(key_len)?.checked_add(headers_len)?;
        let absent_but_there =
            (flags & NO_KEY != 0 && key_len > 0) || (flags & NO_PAYLOAD != 0 && parts != length);
        let unknown_flags = flags & !FLAGS & ((1 << MOVED_SHIFT) - 1) != 0;
        if parts > length || length > limit || unknown_flags || absent_but_there {
            return None;
        }
        let place = RecordPosition {
            partition: u32_at(bytes, 8),
            offset: u64_at(bytes, 24),
            sequence: u64_at(bytes, 32),
            previous: u64_at(bytes, 40),
            moved_from: (flags >> MOVED_SHIFT).checked_sub(1),
            restarted: flags & RESTARTED != 0,
        };
        if place.moved_from.is_some() && place.previous > COUNTER_MAX {
            return None;
        }
        if place.offset > COUNTER_MAX || (place.sequence > COUNTER_MAX && flags & NO_KEY == 0) {
            return None;
        }
        let timestamp = u64_at(bytes, 48) as i64;
        Some(Self { length, place, key_len, headers_len, flags, timestamp })
    }

    /// The frame at the start of `bytes`, whole and with the right checksum.
    #[inline]
    pub(crate) fn check(bytes: &[u8], salt: Salt) -> Option<Self> {
        let frame = Self::peek(bytes, bytes.len())?;
        let crc = crc32c::crc32c_append(salt.0, &bytes[4..frame.length]);
        (crc == u32_at(bytes, 0)).then_some(frame)
    }

    pub(crate) const fn has_key(&self) -> bool {
        self.flags & NO_KEY == 0
    }

    /// Where the key lies, from the start of the frame.
    pub(crate) const fn key(&self) -> Range<usize> {
        FRAME_HEADER..FRAME_HEADER + self.key_len
    }

    /// A checksum of the key, headers and payload, for deduplication. The frame starts at
    /// `bytes[0]`.
    pub(crate) fn content(&self, bytes: &[u8]) -> u32 {
        content([self.key_len, self.headers_len], self.flags, &bytes[FRAME_HEADER..self.length])
    }

    /// Bytes of key, headers and payload.
    pub(crate) const fn body(&self) -> usize {
        self.length - FRAME_HEADER
    }

    pub(crate) fn sequence(&self) -> Option<Sequence> {
        self.has_key().then(|| Sequence::new(self.place.sequence))
    }

    pub(crate) const fn offset(&self) -> Offset {
        Offset::new(self.place.offset)
    }

    /// The record, as slices of the block that holds the frame from `at` on. `None` if its headers
    /// are not headers.
    pub(crate) fn record(&self, block: &Bytes, at: usize) -> Option<Record> {
        self.record_with(at, |part| block.slice(part))
    }

    /// The record of the frame at `at`; `part` supplies the bytes of its key, headers and payload.
    #[inline]
    pub(crate) fn record_with(
        &self,
        at: usize,
        mut part: impl FnMut(Range<usize>) -> Bytes,
    ) -> Option<Record> {
        let key_at = at + FRAME_HEADER;
        let headers_at = key_at + self.key_len;
        let payload_at = headers_at + self.headers_len;
        let key = self.has_key().then(|| GroupKey::from(part(key_at..headers_at)));
        let headers = if self.headers_len == 0 {
            Headers::EMPTY
        } else {
            Headers::decode(part(headers_at..payload_at)).ok()?
        };
        let payload = (self.flags & NO_PAYLOAD == 0).then(|| part(payload_at..at + self.length));
        Some(Record::from_parts(
            key,
            payload,
            headers,
            Some(Timestamp::from_millis(self.timestamp)),
        ))
    }
}
