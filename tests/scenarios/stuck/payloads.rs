//! Payloads of any size that take no memory: each is a different slice of one buffer of serial numbers.

use bytes::Bytes;
use procession::Stored;

use super::case::Case;

pub(super) struct Payloads {
    buffer: Bytes,
    size: usize,
    /// The key and the number of each record, by its serial number.
    records: Vec<(usize, u32)>,
}

impl Payloads {
    pub(super) fn new(case: &Case) -> Self {
        let mut buffer: Vec<_> = (0..case.records() as u64).flat_map(u64::to_le_bytes).collect();
        buffer.extend_from_slice(&vec![0; case.record_bytes]);
        Self { buffer: buffer.into(), size: case.record_bytes, records: Vec::new() }
    }

    pub(super) fn add(&mut self, key: usize, number: u32) -> Bytes {
        let start = 8 * self.records.len();
        self.records.push((key, number));
        self.buffer.slice(start..start + self.size)
    }

    /// The key and the number of a record.
    pub(super) fn identify(&self, stored: &Stored) -> (usize, u32) {
        assert_eq!(stored.payload().len(), self.size, "at offset {}", stored.offset);
        let serial = stored.payload().first_chunk().expect("eight bytes");
        self.records[u64::from_le_bytes(*serial) as usize]
    }
}
