//! The real disk, with its reads, writes and syncs counted. Each is one system call.
//!
//! Syncs are only counted, because they are slow on a busy machine.

use std::cell::Cell;
use std::io::Result;
use std::path::Path;
use std::sync::Arc;

use procession_file::disk::{Disk, DiskFile, Kind, RealDisk};

#[derive(Clone, Copy, Default)]
pub(crate) struct Calls {
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) syncs: u64,
}

thread_local! {
    pub(crate) static CALLS: Cell<Calls> = Cell::default();
}

fn count(change: impl FnOnce(&mut Calls)) {
    let mut calls = CALLS.get();
    change(&mut calls);
    CALLS.set(calls);
}

#[derive(Debug)]
pub(crate) struct CountingDisk;

impl Disk for CountingDisk {
    fn open(&self, path: &Path, create: bool) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CountingFile(RealDisk.open(path, create)?)))
    }
    fn kind(&self, path: &Path) -> Result<Kind> {
        RealDisk.kind(path)
    }
    fn create_dir(&self, path: &Path) -> Result<()> {
        RealDisk.create_dir(path)
    }
    fn list(&self, path: &Path) -> Result<Vec<String>> {
        RealDisk.list(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        RealDisk.rename(from, to)
    }
    fn unlink(&self, path: &Path) -> Result<()> {
        RealDisk.unlink(path)
    }
    fn sync_dir(&self, _: &Path) -> Result<()> {
        count(|calls| calls.syncs += 1);
        Ok(())
    }
}

#[derive(Debug)]
struct CountingFile(Arc<dyn DiskFile>);

impl DiskFile for CountingFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> Result<usize> {
        let bytes = self.0.read_at(buf, at)?;
        count(|calls| {
            calls.reads += 1;
            calls.read_bytes += bytes as u64;
        });
        Ok(bytes)
    }
    fn write_at(&self, buf: &[u8], at: u64) -> Result<usize> {
        let bytes = self.0.write_at(buf, at)?;
        count(|calls| {
            calls.writes += 1;
            calls.written_bytes += bytes as u64;
        });
        Ok(bytes)
    }
    fn sync(&self) -> Result<()> {
        count(|calls| calls.syncs += 1);
        Ok(())
    }
    fn size(&self) -> Result<u64> {
        self.0.size()
    }
    fn set_size(&self, size: u64) -> Result<()> {
        self.0.set_size(size)
    }
    fn try_lock(&self) -> Result<bool> {
        self.0.try_lock()
    }
}
