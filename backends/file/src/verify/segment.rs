//! Checks the batches and frames of one segment, in blocks.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::BytesMut;

use super::findings::Findings;
use super::report::Damage;
use crate::disk::{DiskFile, read_full};
use crate::format::batch::{BATCH_HEADER, BatchHeader, PRODUCERS};
use crate::format::frame::Frame;
use crate::format::segment::SegmentHeader;
use crate::format::{Salt, codec, producers};

/// Small enough to stay in the processor's cache between the read and the checksums.
const BLOCK_BYTES: usize = 256 << 10;

/// Checks the first `end` bytes of a segment, all of which were synced.
pub(super) fn check(
    (file, path): (&dyn DiskFile, &Path),
    header: &SegmentHeader,
    end: u64,
    findings: &mut Findings,
) {
    let mut walk = Walk { path, salt: header.salt(), findings };
    let mut window = Window { file, end, buffer: Vec::new(), filled: 0..0 };
    let mut at = header.start() as u64;
    while at < end {
        match walk.step(&mut window, at) {
            Ok(next) => at = next,
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                return walk.damage(at..end, "the segment is truncated");
            }
            Err(e) => return walk.damage(at..end, &format!("the file cannot be read ({e})")),
        }
    }
}

struct Walk<'a> {
    path: &'a Path,
    salt: Salt,
    findings: &'a mut Findings,
}

impl Walk<'_> {
    /// Checks the batch at `at`, and returns the position of the next one.
    fn step(&mut self, window: &mut Window<'_>, at: u64) -> io::Result<u64> {
        let Some(header) = BatchHeader::check(window.get(at, BATCH_HEADER)?, self.salt, at) else {
            let next = self.next_header(window, at + 1)?;
            self.damage(at..next, "a batch header is damaged");
            return Ok(next);
        };
        self.findings.batch(header.routing);
        let body_at = at + BATCH_HEADER as u64;
        let next = body_at + u64::from(header.body);
        let body = window.get(body_at, header.body as usize)?;
        if header.flags & PRODUCERS != 0 {
            if producers::decode(body, self.salt, at).is_none() {
                self.damage(body_at..next, "the table of idempotent producers is damaged");
            }
        } else if header.codec == 0 {
            let mut done = 0;
            while done < body.len() {
                done += self.frames(&body[done..]);
                if done < body.len() {
                    let is_frame = |from: &usize| Frame::check(&body[*from..], self.salt).is_some();
                    let to = (done + 1..body.len()).find(is_frame).unwrap_or(body.len());
                    self.damage(body_at + done as u64..body_at + to as u64, "a record is damaged");
                    done = to;
                }
            }
        } else {
            let frames = codec::unpack(header.codec, body, self.salt, at, BytesMut::zeroed);
            if frames.is_none_or(|frames| self.frames(&frames) < frames.len()) {
                self.damage(body_at..next, "a compressed batch is damaged");
            }
        }
        Ok(next)
    }

    /// The length of the intact frames at the start of `bytes`.
    fn frames(&mut self, bytes: &[u8]) -> usize {
        let mut done = 0;
        while let Some(frame) = Frame::check(&bytes[done..], self.salt)
            && self.findings.record(frame.place.partition, frame.place.offset)
        {
            done += frame.length;
        }
        done
    }

    /// The position of the first batch header from `at` on, or where the synced bytes or the file end.
    fn next_header(&self, window: &mut Window<'_>, mut at: u64) -> io::Result<u64> {
        let end = window.end.min(window.file.size()?).max(at);
        while end - at >= BATCH_HEADER as u64 {
            let block = window.get(at, BLOCK_BYTES.min((end - at) as usize))?;
            for bytes in block.windows(BATCH_HEADER) {
                if BatchHeader::check(bytes, self.salt, at).is_some() {
                    return Ok(at);
                }
                at += 1;
            }
        }
        Ok(end)
    }

    fn damage(&mut self, Range { start, end }: Range<u64>, cause: &str) {
        let damage = Damage::new(self.path.to_owned(), Some(start), cause);
        self.findings.damage(Damage { bytes: Some(end - start), ..damage });
    }
}

/// A buffer over the part of a file that is being checked.
struct Window<'a> {
    file: &'a dyn DiskFile,
    end: u64,
    buffer: Vec<u8>,
    /// The positions in the file that the buffer holds.
    filled: Range<u64>,
}

impl Window<'_> {
    /// Fails with `UnexpectedEof` if the file ends before these bytes.
    fn get(&mut self, at: u64, length: usize) -> io::Result<&[u8]> {
        let to = at + length as u64;
        if at < self.filled.start || to > self.filled.end {
            if to > self.file.size()? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // Keep the bytes that have been read already.
            let mut kept = 0;
            if self.filled.contains(&at) {
                kept = (self.filled.end - at) as usize;
                let from = (at - self.filled.start) as usize;
                self.buffer.copy_within(from..from + kept, 0);
            }
            let wanted = length.max(BLOCK_BYTES);
            self.buffer.resize(self.buffer.len().max(wanted), 0);
            let read = read_full(self.file, &mut self.buffer[kept..wanted], at + kept as u64)?;
            self.filled = at..at + (kept + read) as u64;
            if to > self.filled.end {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let from = (at - self.filled.start) as usize;
        Ok(&self.buffer[from..from + length])
    }
}
