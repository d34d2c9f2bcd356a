//! Opens segments and their indexes for reading, while retention may remove them.

use std::sync::Arc;

use procession_core::{Error, ErrorKind, Partition};

use super::pass::{Start, segment_of};
use crate::disk::{DiskFile, Kind};
use crate::errors::system;
use crate::segment::file::Segment;
use crate::segment::index::{self, SparseIndex};
use crate::segment::stream::SegmentStream;

#[derive(Debug)]
pub(super) struct Source {
    stream: Arc<SegmentStream>,
    /// Whether another process may write the log and remove segments.
    read_only: bool,
}

impl Source {
    pub(super) const fn new(stream: Arc<SegmentStream>, read_only: bool) -> Self {
        Self { stream, read_only }
    }

    pub(super) fn open(&self, segment: &Arc<Segment>) -> Result<Arc<dyn DiskFile>, ReadError> {
        let opened = self.stream.files.file(segment, &*self.stream.folder.disk);
        match opened {
            Err(_) if self.is_gone(segment) => Err(self.removed(segment)),
            opened => Ok(opened.map_err(|e| self.system(e, &segment.path))?),
        }
    }

    /// Loads the sparse index of a sealed segment. Without an index file, reads start at its
    /// beginning.
    pub(super) fn load(&self, segment: &Arc<Segment>) -> Result<(), ReadError> {
        self.stream.files.touch(segment);
        if segment.cached().sparse_index.is_some() {
            return Ok(());
        }
        let stream = &*self.stream;
        let (path, partitions) = (stream.folder.index(segment.id()), stream.width());
        let disk = &stream.folder.disk;
        let read = index::read(disk, &path, stream.log, segment.id(), segment.end(), partitions)
            .map_err(|e| self.system(e, &path))?;
        let sparse_index =
            read.map_or_else(|| SparseIndex::new(partitions), |(sparse_index, _)| sparse_index);
        let mut cached = segment.cached();
        (cached.sparse_index, cached.indexed) = (Some(sparse_index), true);
        drop(cached);
        stream.files.limit_indexes();
        Ok(())
    }

    /// The closest indexed position at or before a record.
    pub(super) fn start(
        &self,
        segments: &[Arc<Segment>],
        partition: Partition,
        from: u64,
    ) -> Result<Start, ReadError> {
        let at = partition.get();
        let number = segment_of(segments, partition, from);
        let segment = &segments[number];
        self.load(segment)?;
        let header = segment.start();
        let cached = segment.cached();
        let entry =
            cached.sparse_index.as_ref().and_then(|sparse_index| sparse_index.before(at, from));
        Ok(match entry {
            Some(entry) => Start::of(number, entry),
            None => Start { segment: number, frame: header, batch: header },
        })
    }

    /// Whether retention removed the segment, in this process or in the writer's. In the second
    /// case it also leaves the stream, unless it is the only segment, which the follower handles.
    pub(super) fn is_gone(&self, segment: &Segment) -> bool {
        let stream = &*self.stream;
        let missing = || matches!(stream.folder.disk.kind(&segment.path), Ok(Kind::Missing));
        if segment.is_removed() {
            return true;
        }
        // A missing segment that retention did not remove is a read error.
        let gone = self.read_only
            && missing()
            && crate::progress::removed_segments(&stream.folder, stream.log).contains(segment.id());
        if gone && stream.segments().len() > 1 {
            stream.remove(&[segment.id()]);
        }
        gone
    }

    /// Retry if the segment has left the stream; otherwise fail with `Trimmed`.
    pub(super) fn removed(&self, segment: &Segment) -> ReadError {
        if segment.is_removed() {
            return ReadError::Removed;
        }
        ReadError::Error(self.error(ErrorKind::Trimmed).at_path(&segment.path))
    }

    pub(super) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("read log \"{}\"", self.stream.info.name))
    }

    pub(super) fn system(&self, cause: std::io::Error, path: &std::path::Path) -> Error {
        system(format!("read log \"{}\"", self.stream.info.name), path, cause)
    }
}

/// Why a read attempt failed.
pub(super) enum ReadError {
    /// A segment was removed during the read: retry.
    Removed,
    Error(Error),
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}
