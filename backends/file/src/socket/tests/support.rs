//! Small logs in a temporary folder, and a real disk whose segment writes can be held or failed.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};

use futures::executor::block_on;
use procession_core::*;
pub(super) use procession_testkit::wait_until as eventually;
use tempfile::TempDir;

use crate::disk::{Disk, DiskFile, Kind, RealDisk};
use crate::{FileLog, OpenOptions};

pub(super) const P0: Partition = Partition::new(0);

pub(super) fn options(path: &Path) -> OpenOptions {
    FileLog::open(path).partitions(1).segment_bytes(1 << 20).record_bytes_max(64 << 10)
}

pub(super) fn open() -> (TempDir, FileLog) {
    let parent = tempfile::tempdir().unwrap();
    let log = options(&parent.path().join("log")).open_blocking().unwrap();
    (parent, log)
}

pub(super) fn connect(path: &Path) -> Result<FileLog, Error> {
    options(path).shared().open_blocking()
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

/// Record `number` of the ten keys that start with `prefix`.
pub(super) fn keyed(prefix: &str, number: usize) -> Record {
    Record::new(format!("{prefix}{}", number % 10), number.to_string())
}

pub(super) fn send_all(log: &FileLog, prefix: &str, numbers: std::ops::Range<usize>) {
    let producer = log.producer();
    let sends: Vec<_> = numbers.map(|number| producer.send(keyed(prefix, number))).collect();
    sends.into_iter().for_each(|sending| _ = block_on(sending).unwrap());
}

pub(super) fn number(payload: &[u8]) -> usize {
    str::from_utf8(payload).unwrap().trim().parse().unwrap()
}

/// Checks that these are the records `0..count` of [`keyed`], each once and in order per key.
#[track_caller]
pub(super) fn assert_in_order(numbers: &[usize], count: usize) {
    for key in 0..10 {
        let of_key: Vec<_> = numbers.iter().copied().filter(|number| number % 10 == key).collect();
        assert_eq!(of_key, (key..count).step_by(10).collect::<Vec<_>>());
    }
}

/// A consumer on its own thread, and what it has reported.
pub(super) struct Running {
    pub(super) handle: Handle,
    pub(super) seen: Arc<Mutex<Seen>>,
    thread: JoinHandle<Result<Summary, Error>>,
}

#[derive(Default)]
pub(super) struct Seen {
    pub(super) started: Vec<usize>,
    pub(super) revoked: usize,
    pub(super) warnings: Vec<String>,
}

impl Running {
    pub(super) fn start(builder: ConsumerBuilder) -> Self {
        Self::with(builder, |_| Ok(()))
    }

    pub(super) fn with(
        builder: ConsumerBuilder,
        handler: impl Fn(usize) -> Result<(), Failure> + Send + Sync + 'static,
    ) -> Self {
        let seen = Arc::<Mutex<Seen>>::default();
        let [turns, claims, warnings] = [(); 3].map(|()| Arc::clone(&seen));
        let builder = builder
            .on_revoked(move |lost| claims.lock().unwrap().revoked += lost.len())
            .on_warning(move |warning| warnings.lock().unwrap().warnings.push(warning.to_string()));
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let handler = move |turn: Turn| {
            turns.lock().unwrap().started.push(number(turn.payload()));
            handler(number(turn.payload()))
        };
        Self {
            handle,
            seen,
            thread: thread::spawn(move || block_on(consumer.run_blocking(1, handler))),
        }
    }

    pub(super) fn started(&self) -> Vec<usize> {
        self.seen.lock().unwrap().started.clone()
    }

    pub(super) fn has_warned(&self, text: &str) -> bool {
        self.seen.lock().unwrap().warnings.iter().any(|warning| warning.contains(text))
    }

    #[track_caller]
    pub(super) fn wait_for(&self, holds: impl Fn(&Self) -> bool) {
        eventually(|| holds(self) || self.thread.is_finished());
        assert!(holds(self), "the consumer has stopped: {:?}", self.handle.health());
    }

    #[track_caller]
    pub(super) fn wait_for_partitions(&self, count: usize) {
        self.wait_for(|it| it.handle.partitions().len() == count);
    }

    pub(super) fn stop(self) -> Summary {
        self.handle.request_shutdown();
        self.thread.join().unwrap().unwrap()
    }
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
pub(super) struct GatedDisk(Arc<(Mutex<Gate>, Condvar)>, Fault);

#[derive(Clone, Debug, Default)]
enum Fault {
    #[default]
    None,
    NeverLocks,
    /// The process ends after this many further changes.
    ExitsAfter(Arc<AtomicU64>),
}

impl GatedDisk {
    /// For a shared handle that never becomes the primary.
    pub(super) fn never_locking() -> Arc<Self> {
        Arc::new(Self(Arc::default(), Fault::NeverLocks))
    }

    pub(super) fn exiting_after(steps: u64) -> Arc<Self> {
        Arc::new(Self(Arc::default(), Fault::ExitsAfter(Arc::new(steps.into()))))
    }

    /// Takes the result of a change. Like a kill, the exit runs no destructor.
    fn step<T>(&self, result: T) -> T {
        if matches!(&self.1, Fault::ExitsAfter(left) if left.fetch_sub(1, Ordering::SeqCst) == 0) {
            std::process::exit(9);
        }
        result
    }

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
        Ok(Arc::new(GatedFile(file, self.clone(), is_gated)))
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
        self.step(RealDisk.rename(from, to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        RealDisk.unlink(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.step(RealDisk.sync_dir(path))
    }
}

#[derive(Debug)]
struct GatedFile(Arc<dyn DiskFile>, GatedDisk, bool);

impl DiskFile for GatedFile {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        self.0.read_at(buf, at)
    }

    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        // A mark has no records, and may be written at any time.
        if self.2 && buf.len() > crate::format::batch::BATCH_HEADER {
            self.1.pass()?;
        }
        self.1.step(self.0.write_at(buf, at))
    }

    fn sync(&self) -> io::Result<()> {
        self.1.step(self.0.sync())
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.1.step(self.0.set_size(size))
    }

    fn try_lock(&self) -> io::Result<bool> {
        if matches!(self.1.1, Fault::NeverLocks) { Ok(false) } else { self.0.try_lock() }
    }
}
