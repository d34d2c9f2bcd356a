//! Reads segment headers, and detects deleted or truncated segments.

use std::sync::Arc;

use procession_core::{Error, ErrorKind, Remedy};

use super::scan::{scan, torn_bytes};
use crate::disk::{DiskFile, read_full, read_whole};
use crate::errors::system;
use crate::format::batch::BATCH_HEADER;
use crate::format::codec;
use crate::format::segment::{self, BadSegment, SegmentHeader};
use crate::progress;
use crate::segment::checkpoint::Checkpoint;
use crate::segment::folder::{Folder, META};
use crate::segment::index;

pub(super) const OPERATION: &str = "recover the log";

/// Read-only access to the segment files, shared by recovery and the follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inspector<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) log: u128,
    /// The highest count that the log has had.
    pub(crate) partitions: usize,
    pub(crate) skip_corruption: bool,
}

impl Inspector<'_> {
    /// The validated header of a segment, and the size of its file.
    pub(crate) fn header(&self, id: u64) -> Result<(SegmentHeader, u64), Error> {
        let path = self.folder.segment(id);
        let file = self.open(id)?;
        let mut bytes = vec![0; SegmentHeader::size(self.partitions)];
        read_full(&*file, &mut bytes, 0).map_err(|e| system(OPERATION, &path, e))?;
        let header = match SegmentHeader::decode(&bytes, self.partitions) {
            Ok(header) => header,
            Err(BadSegment::Newer(version)) => {
                return Err(self.error(ErrorKind::Version).at_path(path).with_hint(format!(
                    "the file has format version {version}, but this build reads only up to {}; \
                     upgrade the program",
                    segment::VERSION
                )));
            }
            Err(BadSegment::Damaged)
                if is_wider(&*file, SegmentHeader::listed(&bytes), self.partitions) =>
            {
                return Err(self.outdated_meta());
            }
            Err(BadSegment::Damaged) => {
                return Err(self.error(ErrorKind::Corrupt).at_path(path).with_hint(
                    "the segment header is damaged or truncated; restore the file from a backup, \
                     or delete it and continue without its records using",
                ).with_remedy(Remedy::SkipCorruption));
            }
        };
        if header.log != self.log || header.id != id {
            return Err(self.error(ErrorKind::Mismatch).at_path(path).with_hint(format!(
                "the file is segment {} of log {:032x}, but segment {id} of log {:032x} was \
                 expected; restore the correct file",
                header.id, header.log, self.log
            )));
        }
        if let Some(remedy) = codec::missing(header.codecs) {
            return Err(self.error(ErrorKind::Unsupported).at_path(path).with_hint(format!(
                "the segment may contain compressed batches that this build cannot read; {remedy}"
            )));
        }
        let size = file.size().map_err(|e| system(OPERATION, &self.folder.segment(id), e))?;
        Ok((header, size))
    }

    pub(super) fn open(&self, id: u64) -> Result<Arc<dyn DiskFile>, Error> {
        let path = self.folder.segment(id);
        self.folder.disk.open(&path, false).map_err(|e| system(OPERATION, &path, e))
    }

    pub(super) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, OPERATION)
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint::of_segments(self.folder, self.log)
    }

    /// A segment id that the log is known to have reached; 0 if there is no evidence of any.
    pub(crate) fn reached(&self) -> Result<u64, Error> {
        if let Some(extent) = self.checkpoint().read() {
            return Ok(extent.file);
        }
        // Without a checkpoint, an index shows that its segment had a successor.
        let Folder { disk, path, .. } = self.folder;
        let names = disk.list(path).map_err(|e| system(OPERATION, path, e))?;
        let last = names.iter().filter_map(|name| Folder::parse(name)).max().unwrap_or(0);
        Ok(match names.iter().filter_map(|name| Folder::parse_index(name)).max() {
            Some(id) if id > last || (id == last && self.was_sealed(id) == Some(true)) => id + 1,
            _ => 0,
        })
    }

    /// Whether the index of the last segment was written for a successor. An interrupted recovery
    /// also leaves one, but that ends before the unproven tail or at a closing mark. `None` if a
    /// file cannot be read, which the recovery reports.
    fn was_sealed(&self, id: u64) -> Option<bool> {
        let (header, size) = self.header(id).ok()?;
        let bytes = read_whole(&*self.open(id).ok()?).ok()?;
        let start = header.start();
        let scanned = scan(&bytes, &header, self.partitions, start, header.log_number);
        let (path, end) = (self.folder.index(id), scanned.end as u64);
        index::read(&self.folder.disk, &path, self.log, id, end, self.partitions).ok()??;
        // A recovery shortens the old segment only once the new one exists.
        let untouched = torn_bytes(&bytes, &header, &scanned) == 0;
        Some(size == end || (scanned.end > start && untouched && !scanned.closed))
    }

    /// For a log without a checkpoint: refuses a newest segment that ends before its closing mark,
    /// although the progress store was closed cleanly.
    pub(crate) fn check_closed(&self, id: u64) -> Result<(), Error> {
        if self.checkpoint().read().is_some() || !progress::was_closed(self.folder, self.log) {
            return Ok(());
        }
        let (header, size) = self.header(id)?;
        if size >= self.folder.segment_bytes {
            return Ok(());
        }
        let bytes = read_whole(&*self.open(id)?)
            .map_err(|e| system(OPERATION, &self.folder.segment(id), e))?;
        let start = header.start();
        let scanned = scan(&bytes, &header, self.partitions, start, header.log_number);
        if scanned.closed {
            return Ok(());
        }
        let end = scanned.batches.last().map_or(start, |p| p.frames_from + p.header.body as usize);
        self.check_size(id, size, (end + BATCH_HEADER) as u64)
    }

    /// Refuses a file of `size` bytes whose batches reach up to `end`.
    pub(crate) fn check_size(&self, id: u64, size: u64, end: u64) -> Result<(), Error> {
        if size >= end || self.skip_corruption {
            return Ok(());
        }
        Err(self.error(ErrorKind::Corrupt).at_path(self.folder.segment(id)).with_hint(format!(
            "the segment is truncated to {size} of at least {end} bytes; restore the file from a \
             backup, or continue without the lost records using"
        )).with_remedy(Remedy::SkipCorruption))
    }

    /// The segments were written after a resize that the metadata does not list.
    pub(crate) fn outdated_meta(&self) -> Error {
        self.error(ErrorKind::Corrupt).at_path(self.folder.at(META)).with_hint(
            "the file is older than the log's last resize; restore it from a backup that was made after the \
             resize, or restore a whole backup",
        )
    }

    pub(crate) fn missing(&self, id: u64) -> Error {
        let hint = if progress::exists(self.folder, self.log) {
            "the segment is missing and was not removed by retention; restore it from a backup, \
             or continue without its records using"
        } else {
            "the segment is missing, and the progress file that lists removed segments \
             (\"progress.a\" or \"progress.b\") is missing or damaged; restore the files from a \
             backup, or continue without these records and without any progress using"
        };
        self.error(ErrorKind::Corrupt)
            .at_path(self.folder.segment(id))
            .with_hint(hint)
            .with_remedy(Remedy::SkipCorruption)
    }

    /// Segment `id` is missing, and no other one holds the offsets to continue from.
    pub(crate) fn end_missing(&self, id: u64) -> Error {
        self.error(ErrorKind::Corrupt).at_path(self.folder.segment(id)).with_hint(
            "the newest segments are missing, and the log cannot continue without them; restore \
             them from a backup, or move the folder away to start an empty log",
        )
    }
}

/// Whether `file` has an intact header that lists `listed` partitions, and these are more than `known`.
fn is_wider(file: &dyn DiskFile, listed: usize, known: usize) -> bool {
    // The count is not verified yet, so it must not decide the size of an allocation.
    listed > known
        && read_whole(file).is_ok_and(|bytes| SegmentHeader::decode(&bytes, listed).is_ok())
}
