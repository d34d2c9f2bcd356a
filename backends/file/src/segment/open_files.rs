//! An LRU cache of open segment files and their sparse indexes.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::{Disk, DiskFile};
use crate::segment::file::Segment;
use crate::segment::index::SparseIndex;
use crate::sync::IgnorePoison;

/// Bytes of reloadable sparse indexes kept in memory, besides those of the two most recently used
/// segments.
const INDEX_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct OpenFiles {
    max: usize,
    /// Least recently used first.
    open: Mutex<VecDeque<Arc<Segment>>>,
}

impl OpenFiles {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, open: Mutex::default() }
    }

    /// The file of a segment, opened on demand.
    pub(crate) fn file(
        &self,
        segment: &Arc<Segment>,
        disk: &dyn Disk,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.touch(segment);
        let mut cached = segment.cached();
        if let Some(file) = &cached.file {
            return Ok(Arc::clone(file));
        }
        let file = disk.open(&segment.path, false)?;
        cached.file = Some(Arc::clone(&file));
        Ok(file)
    }

    /// Marks a segment as most recently used, which may evict another.
    pub(crate) fn touch(&self, segment: &Arc<Segment>) {
        let cold = {
            let mut open = self.open();
            // Usually the last entry, and the list is short.
            if let Some(at) = open.iter().rposition(|open| Arc::ptr_eq(open, segment)) {
                open.remove(at);
            }
            open.push_back(Arc::clone(segment));
            if open.len() > self.max { open.pop_front() } else { None }
        };
        if let Some(cold) = cold {
            cold.evict();
        }
    }

    /// Unloads the least recently used sparse indexes. With many partitions, each takes megabytes.
    pub(crate) fn limit_indexes(&self) {
        let mut bytes = 0;
        for segment in self.open().iter().rev().skip(2) {
            let mut cached = segment.cached();
            if cached.indexed {
                bytes += cached.sparse_index.as_ref().map_or(0, SparseIndex::size_bytes);
                cached.sparse_index.take_if(|_| bytes > INDEX_BYTES_MAX);
            }
        }
    }

    /// Drops a removed segment from the cache.
    pub(crate) fn forget(&self, segment: &Arc<Segment>) {
        self.open().retain(|open| !Arc::ptr_eq(open, segment));
        segment.evict();
    }

    fn open(&self) -> MutexGuard<'_, VecDeque<Arc<Segment>>> {
        self.open.lock().ignore_poison()
    }
}
