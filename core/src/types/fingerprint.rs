//! The checksum of the last finished record, which progress in a custom store has.
//!
//! ```text
//! offset: varint | hash: u64
//! ```

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::progress::{put_varint, take_varint};
use super::{Offset, Stored};

/// Identifies a finished record, so that a claim notices a log that has given its offset to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) offset: Offset,
    hash: u64,
}

impl Fingerprint {
    pub(crate) fn of(stored: &Stored) -> Self {
        let mut hasher = SipHasher13::new();
        hasher.write(&stored.log_time.as_millis().to_be_bytes());
        hasher.write(stored.key().map_or(&[], AsRef::as_ref));
        hasher.write(stored.payload());
        Self { offset: stored.offset, hash: hasher.finish() }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut value = Vec::new();
        put_varint(&mut value, self.offset.get());
        value.extend(self.hash.to_be_bytes());
        value
    }

    pub(super) fn read(mut value: &[u8]) -> Option<Self> {
        let offset = Offset::new(take_varint(&mut value)?);
        Some(Self { offset, hash: u64::from_be_bytes(*value.first_chunk()?) })
    }
}
