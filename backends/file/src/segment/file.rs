//! One segment file: its header, readable length and cached index.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::index::SparseIndex;
use crate::disk::DiskFile;
use crate::format::Salt;
use crate::format::segment::SegmentHeader;
use crate::sync::IgnorePoison;

/// One file of the stream.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) salt: Salt,
    pub(crate) path: PathBuf,
    /// Bytes its file takes.
    size: AtomicU64,
    /// Bytes that may be read: what is durable.
    end: AtomicU64,
    /// Set before its file is unlinked or used again.
    removed: AtomicBool,
    /// Loaded on demand, and evicted by `OpenFiles`.
    cached: Mutex<Cached>,
}

#[derive(Debug, Default)]
pub(crate) struct Cached {
    pub(crate) sparse_index: Option<SparseIndex>,
    pub(crate) file: Option<Arc<dyn DiskFile>>,
    /// Whether the sparse index can be reloaded.
    pub(crate) indexed: bool,
}

impl Segment {
    pub(crate) fn new(
        header: SegmentHeader,
        path: PathBuf,
        end: u64,
        size: u64,
        cached: Cached,
    ) -> Self {
        let (salt, cached) = (header.salt(), Mutex::new(cached));
        let (end, removed) = (AtomicU64::new(end), AtomicBool::new(false));
        Self { header, salt, path, size: AtomicU64::new(size), end, removed, cached }
    }

    pub(crate) fn id(&self) -> u64 {
        self.header.id
    }

    pub(crate) fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    /// Records that the writer has extended the file.
    pub(crate) fn set_size(&self, size: u64) {
        self.size.store(size, Ordering::Release);
    }

    pub(crate) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Makes the bytes up to `end` readable.
    pub(crate) fn publish(&self, end: u64) {
        self.end.store(end, Ordering::Release);
    }

    pub(crate) fn cached(&self) -> MutexGuard<'_, Cached> {
        self.cached.lock().ignore_poison()
    }

    /// Drops the file handle, and the sparse index if it can be reloaded.
    pub(crate) fn evict(&self) {
        let mut cached = self.cached();
        cached.file = None;
        if cached.indexed {
            cached.sparse_index = None;
        }
    }

    /// Whether retention has removed it. Its file may then hold unrelated data.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::SeqCst)
    }

    /// The position of the first batch.
    pub(crate) fn start(&self) -> u64 {
        self.header.start() as u64
    }

    pub(super) fn mark_removed(&self) {
        self.removed.store(true, Ordering::SeqCst);
    }
}
