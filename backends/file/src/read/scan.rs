//! Reads the batches and frames of a segment, block by block.

use std::io;

use bytes::{Bytes, BytesMut};

use super::blocks::{BLOCK, Blocks};
use super::copier::Copier;
use crate::disk::{DiskFile, read_full};
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::codec;
use crate::format::frame::{FRAME_HEADER, Frame};
use crate::segment::file::Segment;

/// The first read of a scan. Each further one is twice as large, up to a block.
const FIRST_READ: usize = BLOCK / 64;

/// A segment, block by block.
pub(super) struct Scan<'a> {
    pub(super) segment: &'a Segment,
    pub(super) file: &'a dyn DiskFile,
    pub(super) blocks: &'a mut Blocks,
    /// The batch that comes next.
    pub(super) at: u64,
    pub(super) end: u64,
    pub(super) block: Bytes,
    pub(super) block_at: u64,
    /// How much is read next.
    block_bytes: usize,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        segment: &'a Segment,
        file: &'a dyn DiskFile,
        blocks: &'a mut Blocks,
        at: u64,
    ) -> Self {
        let at = at.max(segment.start());
        let (block, block_at, block_bytes) = (Bytes::new(), 0, FIRST_READ);
        Self { segment, file, blocks, at, end: segment.end(), block, block_at, block_bytes }
    }

    /// The header of the batch at `at`; `None` at the end of the segment.
    pub(super) fn header(&mut self) -> Result<Option<BatchHeader>, ScanError> {
        if self.at >= self.end {
            return Ok(None);
        }
        let at = self.at;
        let salt = self.segment.salt;
        let bytes = self.bytes(at, BATCH_HEADER)?;
        let header = BatchHeader::check(bytes, salt, at).ok_or(ScanError::Damaged(at))?;
        if at + BATCH_HEADER as u64 + u64::from(header.body) > self.end {
            return Err(ScanError::Damaged(at));
        }
        Ok(Some(header))
    }

    /// The frame at `at`, fully loaded and verified. Even unwanted frames are verified, because a
    /// damaged partition number could hide a wanted one.
    #[inline]
    pub(super) fn frame(&mut self, at: u64, end: u64) -> Result<Frame, ScanError> {
        let from = at.checked_sub(self.block_at).map(|from| from as usize);
        if let Some(loaded) = from.and_then(|from| self.block.get(from..))
            && let loaded = &loaded[..loaded.len().min(end.saturating_sub(at) as usize)]
            && let Some(frame) = Frame::check(loaded, self.segment.salt)
        {
            return Ok(frame);
        }
        self.load_frame(at, end)
    }

    /// Handles a frame that is damaged or not completely in the current block.
    #[cold]
    fn load_frame(&mut self, at: u64, end: u64) -> Result<Frame, ScanError> {
        if at + FRAME_HEADER as u64 > end {
            return Err(ScanError::Damaged(at));
        }
        let limit = (end - at) as usize;
        let bytes = self.bytes(at, FRAME_HEADER)?;
        let frame = Frame::peek(bytes, limit).ok_or(ScanError::Damaged(at))?;
        let salt = self.segment.salt;
        let bytes = self.bytes(at, frame.length)?;
        Frame::check(&bytes[..frame.length], salt).ok_or(ScanError::Damaged(at))
    }

    /// A copy of the record whose frame was just checked.
    #[inline]
    pub(super) fn record(
        &self,
        frame: &Frame,
        at: u64,
        copier: &mut Copier,
    ) -> Result<procession_core::Record, ScanError> {
        let from = (at - self.block_at) as usize;
        frame.record_with(from, |part| copier.copy(&self.block[part])).ok_or(ScanError::Damaged(at))
    }

    /// Where the next valid batch header after damage is.
    pub(super) fn after(&self, damage: u64) -> io::Result<Option<u64>> {
        let mut bytes = vec![0; self.end.min(self.file.size()?) as usize];
        let n = read_full(self.file, &mut bytes, 0)?;
        let found = BatchHeader::search(&bytes[..n], self.segment.salt, damage as usize + 1);
        Ok(found.map(|(at, _)| at as u64))
    }

    /// At least `len` bytes from `at` on, which lie before the end.
    pub(super) fn bytes(&mut self, at: u64, len: usize) -> Result<&[u8], ScanError> {
        let covers = |from: u64, size: usize| at >= from && at + len as u64 <= from + size as u64;
        if !covers(self.block_at, self.block.len()) {
            (self.block, self.block_at) = match self.blocks.raw.find(self.segment.id(), covers) {
                Some(cached) => cached,
                None => (self.read(at, len)?, at),
            };
        }
        Ok(&self.block[(at - self.block_at) as usize..])
    }

    fn read(&mut self, at: u64, len: usize) -> Result<Bytes, ScanError> {
        // After a large frame, read only the next headers: a partial frame would be read twice.
        let mut size = len + BATCH_HEADER + FRAME_HEADER;
        if len < BLOCK / 8 {
            // Cached blocks count too, so that a sequential reader keeps reading full blocks.
            let follows = at <= self.block_at + self.block.len() as u64;
            let grown = if follows { (2 * self.block.len()).min(BLOCK) } else { 0 };
            size = size.max(self.block_bytes).max(grown);
            self.block_bytes = (2 * size).min(BLOCK);
        }
        let size = (size as u64).min(self.end.saturating_sub(at)) as usize;
        let mut block = self.blocks.raw.buffer(size);
        let n = read_full(self.file, &mut block, at).map_err(ScanError::System)?;
        if n < len {
            return Err(ScanError::Damaged(at));
        }
        block.truncate(n);
        let block = block.freeze();
        if size <= BLOCK {
            self.blocks.raw.insert(self.segment.id(), at, block.clone());
        }
        Ok(block)
    }

    /// Visits every frame in order, until `visit` returns `false`.
    pub(super) fn walk(
        &mut self,
        mut visit: impl FnMut(&BatchHeader, &Frame, &[u8]) -> bool,
    ) -> Result<(), ScanError> {
        while let Some(header) = self.header()? {
            let (mut at, end) = self.frames(&header)?;
            while at < end {
                let frame = self.frame(at, end)?;
                if !visit(&header, &frame, self.bytes(at, frame.length)?) {
                    return Ok(());
                }
                at += frame.length as u64;
            }
            self.leave(&header);
        }
        Ok(())
    }

    /// The range in which `frame` finds the frames of the current batch.
    pub(super) fn frames(&mut self, header: &BatchHeader) -> Result<(u64, u64), ScanError> {
        let from = self.at + BATCH_HEADER as u64;
        if header.records == 0 {
            // A mark, or a producer table.
            return Ok((from, from));
        }
        let body = header.body as usize;
        if header.codec == 0 {
            return Ok((from, from + body as u64));
        }
        let (id, salt, at) = (self.segment.id(), self.segment.salt, self.at);
        let plain = match self.blocks.unpacked.find(id, |cached, _| cached == from) {
            Some((plain, _)) => plain,
            None => {
                let packed = &self.bytes(from, body)?[..body];
                let plain = codec::unpack(header.codec, packed, salt, at, BytesMut::zeroed)
                    .ok_or(ScanError::Damaged(at))?;
                self.blocks.unpacked.insert(id, from, plain.clone());
                plain
            }
        };
        // As if they lay there in the file; `leave` forgets them.
        let end = from + plain.len() as u64;
        (self.block, self.block_at) = (plain, from);
        Ok((from, end))
    }

    /// Continues after the batch at `at`.
    pub(super) fn leave(&mut self, header: &BatchHeader) {
        if header.codec != 0 {
            self.block = Bytes::new();
        }
        self.at += BATCH_HEADER as u64 + u64::from(header.body);
    }
}

pub(super) enum ScanError {
    Damaged(u64),
    System(io::Error),
}
