//! Copies the parts of records out of read blocks.

use bytes::{Bytes, BytesMut};

/// Parts up to this size, such as most keys, share a slab instead of getting an allocation each.
const SHARED_MAX: usize = 64;
/// The most memory that such a part keeps alive.
const SLAB: usize = 256;

/// Keys, headers and payloads are copied separately: a consumer may keep a key and drop the rest.
#[derive(Debug, Default)]
pub(super) struct Copier {
    slab: BytesMut,
}

impl Copier {
    pub(super) fn copy(&mut self, part: &[u8]) -> Bytes {
        if part.is_empty() || part.len() > SHARED_MAX {
            return Bytes::copy_from_slice(part);
        }
        if self.slab.capacity() < part.len() {
            self.slab = BytesMut::with_capacity(SLAB);
        }
        self.slab.extend_from_slice(part);
        self.slab.split().freeze()
    }
}
