//! Copies the keys, headers and payloads of records out of read blocks.
//!
//! An allocation per record costs a consumer that does no work about a quarter more CPU, so small
//! parts share slabs. But one held record keeps its whole slab alive, so the slabs have a quota.
//! While it is used up, every part gets an allocation of its own size.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use procession_core::Want;

const SLAB: usize = 16 << 10;
/// Larger parts never share a slab.
const SHARED_MAX: usize = SLAB / 8;
/// The quota is half of the most bytes that one read has asked for, within these limits. A consumer
/// asks for what is left of its budget.
const QUOTA_MIN: u64 = 512 << 10;
const QUOTA_MAX: u64 = 256 << 20;
/// How many filled slabs each read checks for reuse.
const CHECKS: usize = 256;
/// Unused slabs beyond this many are freed.
const FREE_MAX: usize = 128;

/// The default has no quota and shares nothing.
#[derive(Debug, Default)]
pub(super) struct Copier {
    /// The unused rest of each slab that records may refer to. The last one is being filled.
    filled: VecDeque<BytesMut>,
    free: Vec<BytesMut>,
    slabs_max: usize,
}

impl Copier {
    /// Adjusts the quota to a read, and takes back slabs whose records were all dropped.
    pub(super) fn prepare(&mut self, wants: &[Want]) {
        let limits = wants.iter().map(|want| want.max.bytes).filter(|bytes| *bytes < u64::MAX);
        let quota = (limits.fold(0, u64::saturating_add) / 2).clamp(QUOTA_MIN, QUOTA_MAX);
        self.slabs_max = self.slabs_max.max(quota as usize / SLAB);
        let current = self.filled.pop_back();
        for _ in 0..self.filled.len().min(CHECKS) {
            let Some(mut slab) = self.filled.pop_front() else { break };
            if !slab.try_reclaim(SLAB) {
                self.filled.push_back(slab);
            } else if self.free.len() < FREE_MAX {
                self.free.push(slab);
            }
        }
        self.filled.extend(current);
    }

    #[inline]
    pub(super) fn copy(&mut self, part: &[u8]) -> Bytes {
        let Some(slab) = self.slab_for(part.len()) else { return Bytes::copy_from_slice(part) };
        slab.extend_from_slice(part);
        slab.split().freeze()
    }

    #[inline]
    fn slab_for(&mut self, bytes: usize) -> Option<&mut BytesMut> {
        if bytes == 0 || bytes > SHARED_MAX {
            return None;
        }
        if self.filled.back().is_none_or(|slab| slab.capacity() < bytes) {
            if self.filled.len() >= self.slabs_max {
                return None;
            }
            self.filled.push_back(self.free.pop().unwrap_or_else(|| BytesMut::with_capacity(SLAB)));
        }
        self.filled.back_mut()
    }
}
