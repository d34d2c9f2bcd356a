//! Caches what was read last, so that the next read continues without reading it again.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// The most that is read ahead at once.
pub(super) const BLOCK: usize = if cfg!(test) { 1 << 12 } else { 1 << 18 };
/// A cache evicts its oldest blocks beyond 2 MiB or 64 blocks, but always keeps the newest.
const BYTES_MAX: usize = 8 * BLOCK;
const BLOCKS_MAX: usize = 64;

/// The caches of one reader. Records are copied out, so they never keep a block alive.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// Bytes as they are in the segment.
    pub(super) raw: Cache,
    /// Decompressed batches, by the position of their body.
    pub(super) unpacked: Cache,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    /// Segment id, position and contents, oldest first.
    blocks: VecDeque<(u64, u64, Bytes)>,
    bytes: usize,
    /// An evicted full block. Reusing it saves zeroing fresh memory.
    spare: Option<BytesMut>,
}

impl Cache {
    /// The newest block of `segment` whose position and length match.
    pub(super) fn find(
        &self,
        segment: u64,
        matches: impl Fn(u64, usize) -> bool,
    ) -> Option<(Bytes, u64)> {
        let mut blocks = self.blocks.iter().rev();
        let found = blocks.find(|(id, at, block)| *id == segment && matches(*at, block.len()));
        found.map(|(_, at, block)| (block.clone(), *at))
    }

    /// A buffer of `size` bytes with any content.
    pub(super) fn buffer(&mut self, size: usize) -> BytesMut {
        self.spare.take_if(|spare| spare.len() == size).unwrap_or_else(|| BytesMut::zeroed(size))
    }

    pub(super) fn insert(&mut self, segment: u64, at: u64, block: Bytes) {
        self.bytes += block.len();
        while (self.bytes > BYTES_MAX || self.blocks.len() >= BLOCKS_MAX)
            && let Some((.., evicted)) = self.blocks.pop_front()
        {
            self.bytes -= evicted.len();
            if evicted.len() == BLOCK {
                self.spare = evicted.try_into_mut().ok();
            }
        }
        self.blocks.push_back((segment, at, block));
    }
}
