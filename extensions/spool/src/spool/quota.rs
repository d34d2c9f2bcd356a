//! Limits the size of a folder.
//!
//! A file log already refuses appends on a full disk, keeps serving reads and commits, and recovers after retention.
//! The spool's size limit therefore presents itself as a full disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use procession_file::disk::{Disk, DiskFile, Kind};

/// A disk on which the files of one folder may total at most `bytes_max`.
#[derive(Debug)]
pub(crate) struct QuotaDisk {
    disk: Arc<dyn Disk>,
    usage: Arc<Usage>,
}

/// The cause of a write that the quota refused.
#[derive(Debug)]
pub(super) struct LimitReached(pub(super) u64);

#[derive(Debug)]
struct Usage {
    bytes: AtomicU64,
    bytes_max: u64,
}

#[derive(Debug)]
struct QuotaFile {
    file: Arc<dyn DiskFile>,
    usage: Arc<Usage>,
}

impl QuotaDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>, folder: &Path, bytes_max: u64) -> io::Result<Self> {
        let mut bytes = 0;
        if disk.kind(folder)? == Kind::Folder {
            bytes = disk.list(folder)?.iter().map(|name| size(&*disk, &folder.join(name))).sum();
        }
        Ok(Self { disk, usage: Arc::new(Usage { bytes: AtomicU64::new(bytes), bytes_max }) })
    }
}

/// Zero for a missing file, and for an entry that is not a file, such as the socket.
fn size(disk: &dyn Disk, path: &Path) -> u64 {
    disk.open_read(path).and_then(|file| file.size()).unwrap_or(0)
}

impl Usage {
    fn reserve(&self, more: u64) -> io::Result<()> {
        let add = |bytes: u64| bytes.checked_add(more).filter(|sum| *sum <= self.bytes_max);
        match self.bytes.try_update(Relaxed, Relaxed, add) {
            Ok(_) => Ok(()),
            Err(_) => {
                Err(io::Error::new(io::ErrorKind::QuotaExceeded, LimitReached(self.bytes_max)))
            }
        }
    }

    fn release(&self, less: u64) {
        let subtract = |bytes: u64| Some(bytes.saturating_sub(less));
        let _ = self.bytes.try_update(Relaxed, Relaxed, subtract);
    }
}

impl QuotaFile {
    /// Runs an operation that may extend the file to `end`, and accounts for the resulting size.
    fn resize<T>(&self, end: u64, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let before = self.file.size()?;
        if end > before {
            self.usage.reserve(end - before)?;
        }
        let (result, reserved) = (operation(), end.max(before));
        self.usage.release(reserved.saturating_sub(self.file.size().unwrap_or(reserved)));
        result
    }
}

impl Disk for QuotaDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, create)?;
        Ok(Arc::new(QuotaFile { file, usage: Arc::clone(&self.usage) }))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open_read(path)
    }

    fn free_bytes(&self, folder: &Path) -> Option<u64> {
        self.disk.free_bytes(folder)
    }

    fn is_real(&self) -> bool {
        self.disk.is_real()
    }

    fn is_linked(&self, path: &Path) -> bool {
        self.disk.is_linked(path)
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        self.disk.kind(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let replaced = size(&*self.disk, to);
        self.disk.rename(from, to).inspect(|()| self.usage.release(replaced))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let removed = size(&*self.disk, path);
        self.disk.unlink(path).inspect(|()| self.usage.release(removed))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
}

impl DiskFile for QuotaFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        self.file.read_at(buf, at)
    }

    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        self.resize(at.saturating_add(buf.len() as u64), || self.file.write_at(buf, at))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.resize(size, || self.file.set_size(size))
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }
}

impl std::fmt::Display for LimitReached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the spool has reached `bytes_max({})`", self.0)
    }
}

impl std::error::Error for LimitReached {}

#[cfg(test)]
mod tests {
    use procession_file::disk::MemoryDisk;

    use super::*;

    #[test]
    fn existing_files_count_and_every_way_of_freeing_space_is_credited() {
        let (memory, path) = (MemoryDisk::new(), Path::new);
        memory.put(path("/log/old"), &[0; 60]);
        let disk = QuotaDisk::new(Arc::new(memory), path("/log"), 100).unwrap();
        let used = || disk.usage.bytes.load(Relaxed);
        let file = disk.open(path("/log/new"), true).unwrap();
        assert_eq!(file.write_at(&[1; 41], 0).unwrap_err().kind(), io::ErrorKind::QuotaExceeded);
        file.write_at(&[1; 40], 0).unwrap();
        file.write_at(&[2; 40], 0).unwrap();
        assert_eq!(used(), 100);
        file.set_size(10).unwrap();
        assert_eq!(used(), 70);
        disk.rename(path("/log/new"), path("/log/old")).unwrap();
        assert_eq!(used(), 10);
        disk.unlink(path("/log/old")).unwrap();
        assert_eq!(used(), 0);
    }
}
