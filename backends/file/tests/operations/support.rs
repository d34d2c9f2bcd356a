//! A disk that counts reads, and helpers that fill and read a log.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures::executor::block_on;
use procession_core::*;
use procession_file::disk::{Disk, DiskFile, Kind, MemoryDisk};
use procession_file::{Compression, FileLog, OpenOptions};

pub(crate) const COMPRESSIONS: &[Compression] = &[
    Compression::None,
    #[cfg(feature = "lz4")]
    Compression::Lz4,
];

pub(crate) fn options(disk: &(impl Disk + Clone + 'static)) -> OpenOptions {
    FileLog::open("/log").disk(Arc::new(disk.clone())).entropy(7).segment_bytes(16 << 20)
}

/// Segments of 64 KiB.
pub(crate) fn small(disk: &(impl Disk + Clone + 'static)) -> OpenOptions {
    options(disk).segment_bytes(64 << 10).record_bytes_max(4 << 10).progress_bytes(8 << 10)
}

/// Records of 100 bytes with unique keys, spread over all partitions.
pub(crate) fn batch(log: &FileLog, numbers: Range<u32>) -> Batch {
    let partitions = log.info().partitions.get();
    Batch::many(numbers.map(|n| {
        (Partition::new(n % partitions), Record::new(format!("{n:010}"), vec![n as u8; 90]))
    }))
}

pub(crate) fn append(log: &FileLog, numbers: Range<u32>) {
    for outcome in block_on(log.append(batch(log, numbers))) {
        assert!(matches!(outcome, Outcome::Stored(_)), "{outcome:?}");
    }
}

pub(crate) fn read(log: &dyn Log, partition: u32, from: u64, records: u64) -> Vec<Stored> {
    let max = Budget::new(records, u64::MAX);
    let want = Want { partition: Partition::new(partition), from: Offset::new(from), max };
    block_on(log.read(&[want], max)).unwrap().remove(0).records
}

pub(crate) fn commit(log: &FileLog, subscription: &str, next: u64) {
    let (store, partition) = (log.store(), Partition::new(0));
    let key = Key { subscription: subscription.into(), log: log.info().uuid, partition };
    let claim = block_on(store.claim(&key, Epoch::FIRST, Some(Offset::ZERO))).unwrap().unwrap();
    let progress = Progress::at(Offset::new(next));
    block_on(store.commit(&[Commit { key: &key, epoch: claim.0, progress: &progress }])).unwrap();
}

/// Counts the reads of a disk or of one of its files.
#[derive(Clone, Debug)]
pub(crate) struct Counted<T> {
    inner: T,
    bytes: Arc<AtomicU64>,
    calls: Arc<AtomicU64>,
}

impl Counted<MemoryDisk> {
    pub(crate) fn new(inner: MemoryDisk) -> Self {
        Self { inner, bytes: Arc::default(), calls: Arc::default() }
    }

    pub(crate) fn take_bytes(&self) -> u64 {
        self.bytes.swap(0, SeqCst)
    }

    pub(crate) fn take_calls(&self) -> u64 {
        self.calls.swap(0, SeqCst)
    }
}

impl Disk for Counted<MemoryDisk> {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let (bytes, calls) = (Arc::clone(&self.bytes), Arc::clone(&self.calls));
        Ok(Arc::new(Counted { inner: self.inner.open(path, create)?, bytes, calls }))
    }
    fn kind(&self, path: &Path) -> io::Result<Kind> {
        self.inner.kind(path)
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.inner.unlink(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }
}

impl DiskFile for Counted<Arc<dyn DiskFile>> {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        let bytes = self.inner.read_at(buf, at)?;
        self.bytes.fetch_add(bytes as u64, SeqCst);
        self.calls.fetch_add(1, SeqCst);
        Ok(bytes)
    }
    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        self.inner.write_at(buf, at)
    }
    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
    fn set_size(&self, size: u64) -> io::Result<()> {
        self.inner.set_size(size)
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.inner.try_lock()
    }
}
