//! Small logs in a temporary folder, and a real disk whose segment writes can be held or failed.

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};

use futures::executor::block_on;
use procession_core::*;
use tempfile::TempDir;

use crate::disk::{Disk, DiskFile, Kind, RealDisk};
use crate::{FileClient, FileLog, OpenOptions};

pub(super) const P0: Partition = Partition::new(0);

pub(super) fn options(path: &Path) -> OpenOptions {
    FileLog::open(path).partitions(1).segment_bytes(1 << 20).record_bytes_max(64 << 10)
}

pub(super) fn open() -> (TempDir, FileLog) {
    let parent = tempfile::tempdir().unwrap();
    let log = options(&parent.path().join("log")).open_blocking().unwrap();
    (parent, log)
}

pub(super) fn connect(path: &Path) -> Result<FileClient, Error> {
    FileLog::open(path).connect().open_blocking()
}

pub(super) fn append(log: &impl Log, number: usize) -> Appending {
    log.append(Batch::one(P0, Record::new("k", number.to_string())))
}

/// The receipt's offset, or whether the record came back and the error.
pub(super) fn outcome(appending: Appending) -> Result<u64, (bool, Error)> {
    match block_on(appending).into_iter().next().unwrap() {
        Outcome::Stored(receipt) => Ok(receipt.offset.get()),
        Outcome::Refused(_, error) => Err((true, error)),
        Outcome::Unknown(error) => Err((false, error)),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn refusal(appending: Appending) -> ErrorKind {
    let (is_refused, error) = outcome(appending).unwrap_err();
    assert!(is_refused, "{error}");
    error.kind()
}

/// The numbers in the log.
pub(super) fn contents(log: &impl Log) -> Vec<usize> {
    let (mut from, mut all) = (Offset::ZERO, Vec::new());
    while from < block_on(log.ends(Position::End)).unwrap()[0] {
        let want = Want { partition: P0, from, max: Budget::MAX };
        let chunk = block_on(log.read(&[want], Budget::MAX)).unwrap().remove(0);
        let number = |stored: &Stored| str::from_utf8(stored.payload()).unwrap().trim().parse();
        all.extend(chunk.records.iter().map(|stored| -> usize { number(stored).unwrap() }));
        from = chunk.next;
    }
    all
}

#[track_caller]
pub(super) fn assert_error(error: &Error, kind: ErrorKind, text: &str) {
    assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Gate {
    #[default]
    Open,
    /// The next write to the first segment waits.
    Closed,
    Waiting,
    /// The waiting write finds the disk full, and later ones succeed.
    Full,
}

#[derive(Clone, Debug, Default)]
pub(super) struct GatedDisk(Arc<(Mutex<Gate>, Condvar)>);

impl GatedDisk {
    /// A log whose next write will wait.
    pub(super) fn log() -> (TempDir, FileLog, Self) {
        let (parent, log) = open();
        let (path, disk) = (log.path().to_owned(), Self::default());
        // Reopened, so that the segment is opened under its own name.
        drop(log);
        let log = options(&path).disk(Arc::new(disk.clone())).open_blocking().unwrap();
        disk.set(Gate::Closed);
        (parent, log, disk)
    }

    pub(super) fn set(&self, gate: Gate) {
        *self.0.0.lock().unwrap() = gate;
        self.0.1.notify_all();
    }

    pub(super) fn wait_for_write(&self) {
        drop(self.0.1.wait_while(self.0.0.lock().unwrap(), |gate| *gate != Gate::Waiting));
    }

    fn pass(&self) -> io::Result<()> {
        let mut gate = self.0.0.lock().unwrap();
        if *gate == Gate::Closed {
            *gate = Gate::Waiting;
            self.0.1.notify_all();
        }
        let mut gate = self.0.1.wait_while(gate, |gate| *gate == Gate::Waiting).unwrap();
        match std::mem::take(&mut *gate) {
            Gate::Full => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }
}

impl Disk for GatedDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let file = RealDisk.open(path, create)?;
        let is_gated = path.ends_with("00000000000000000001.seg");
        Ok(if is_gated { Arc::new(GatedFile(file, self.clone())) } else { file })
    }

    fn is_real(&self) -> bool {
        true
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        RealDisk.kind(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        RealDisk.unlink(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_dir(path)
    }
}

#[derive(Debug)]
struct GatedFile(Arc<dyn DiskFile>, GatedDisk);

impl DiskFile for GatedFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        self.0.read_at(buf, at)
    }

    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        // A mark has no records, and may be written at any time.
        if buf.len() > crate::format::batch::BATCH_HEADER {
            self.1.pass()?;
        }
        self.0.write_at(buf, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.0.try_lock()
    }
}
