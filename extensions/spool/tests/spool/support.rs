//! A scripted target, and a spool on a simulated disk.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::executor::block_on;
use procession_core::{
    Appending, Batch, Budget, Chunk, CircuitBreaker, Durability, EVENT_ID_HEADER, Error, ErrorKind,
    Handle, Log, LogInfo, Offset, OneOrMany, Outcome, Position, Receipt, Record, Retry, Summary,
    Version, Want,
};
use procession_file::disk::MemoryDisk;
use procession_memory::MemoryLog;
use procession_spool::{Spool, SpoolOptions};

pub(crate) const SEGMENT: u64 = 32 << 10;
pub(crate) const MILLI: Duration = Duration::from_millis(1);

pub(crate) fn options(disk: &MemoryDisk) -> SpoolOptions {
    Spool::open("/spool")
        .disk(Arc::new(disk.clone()))
        .segment_bytes(SEGMENT)
        .record_bytes_max(8 << 10)
}

pub(crate) fn open(disk: &MemoryDisk) -> Spool {
    options(disk).open_blocking().unwrap()
}

/// The size of the files in one of the spool's folders.
pub(crate) fn folder_bytes(disk: &MemoryDisk, folder: &str) -> u64 {
    use procession_file::disk::Disk;
    let files =
        disk.files().into_iter().filter(|path| path.starts_with(format!("/spool/{folder}")));
    files.filter_map(|path| disk.open_read(&path).ok()?.size().ok()).sum()
}

#[track_caller]
pub(crate) fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(45);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition was not reached");
        thread::sleep(MILLI);
    }
}

pub(crate) fn text(record: &Record) -> String {
    String::from_utf8_lossy(record.payload().unwrap()).trim_end().to_owned()
}

pub(crate) fn event_id(record: &Record) -> String {
    String::from_utf8(record.headers().get(EVENT_ID_HEADER).unwrap().to_vec()).unwrap()
}

/// What the target does with a record.
#[derive(Clone, Copy)]
pub(crate) enum Reply {
    Store,
    Refuse(ErrorKind),
    Unknown { stored: bool },
}

type Script = Box<dyn FnMut(&Record) -> Reply + Send>;

/// A log that only accepts appends.
#[derive(Clone)]
pub(crate) struct Target(Arc<State>);

pub(crate) struct State {
    info: Arc<LogInfo>,
    script: Mutex<Script>,
    records: Mutex<Vec<Record>>,
    pub(crate) unreachable: AtomicBool,
    pub(crate) connects: AtomicUsize,
    pub(crate) appends: AtomicUsize,
}

impl std::ops::Deref for Target {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0
    }
}

impl Target {
    pub(crate) fn new() -> Self {
        Self(Arc::new(State {
            info: MemoryLog::new(3).info(),
            script: Mutex::new(Box::new(|_| Reply::Store)),
            records: Mutex::default(),
            unreachable: AtomicBool::new(false),
            connects: AtomicUsize::new(0),
            appends: AtomicUsize::new(0),
        }))
    }

    pub(crate) fn script(&self, script: impl FnMut(&Record) -> Reply + Send + 'static) {
        *self.script.lock().unwrap() = Box::new(script);
    }

    pub(crate) fn connector(&self) -> impl Fn() -> std::future::Ready<Result<Self, Error>> + use<> {
        let target = self.clone();
        move || {
            target.connects.fetch_add(1, SeqCst);
            std::future::ready(match target.unreachable.load(SeqCst) {
                true => Err(Error::new(ErrorKind::Unavailable, "connect to the test target")),
                false => Ok(target.clone()),
            })
        }
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        self.records.lock().unwrap().clone()
    }

    /// The payloads of each key that a consumer which deduplicates by event id would apply.
    pub(crate) fn deduplicated(&self) -> BTreeMap<String, Vec<String>> {
        let (mut seen, mut keys) = (HashSet::new(), BTreeMap::<_, Vec<_>>::new());
        for record in self.records().iter().filter(|record| seen.insert(event_id(record))) {
            keys.entry(record.key().unwrap().to_string()).or_default().push(text(record));
        }
        keys
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.records().iter().map(text).collect()
    }

    /// Forwards what the spool holds now.
    pub(crate) fn drain(&self, spool: &Spool) -> Summary {
        block_on(spool.subscribe().until_end().run(spool.handler(self.connector()))).unwrap()
    }
}

#[async_trait]
impl Log for Target {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.info)
    }

    fn append(&self, batch: Batch) -> Appending {
        let outcome = |(partition, record): (_, Record)| {
            self.appends.fetch_add(1, SeqCst);
            let reply = (self.script.lock().unwrap())(&record);
            if matches!(reply, Reply::Store | Reply::Unknown { stored: true }) {
                self.records.lock().unwrap().push(record.clone());
            }
            let error = |kind| Error::new(kind, "append to the test target");
            match reply {
                Reply::Store => {
                    Outcome::Stored(Receipt::new(partition, Offset::ZERO, None, Durability::Synced))
                }
                Reply::Refuse(kind) => Outcome::Refused(record, error(kind)),
                Reply::Unknown { .. } => Outcome::Unknown(error(ErrorKind::Unknown)),
            }
        };
        Appending::ready(batch.records.into_iter().map(outcome).collect::<OneOrMany<_>>())
    }

    async fn read(&self, _: &[Want], _: Budget) -> Result<Vec<Chunk>, Error> {
        unreachable!("the spool only appends")
    }

    async fn ends(&self, _: Position) -> Result<Vec<Offset>, Error> {
        unreachable!("the spool only appends")
    }

    async fn changed(&self, _: Version) -> Result<Version, Error> {
        unreachable!("the spool only appends")
    }
}

/// A forwarder on its own thread.
pub(crate) struct Forwarder {
    pub(crate) handle: Handle,
    thread: JoinHandle<Result<Summary, Error>>,
}

impl Forwarder {
    /// It probes quickly, and would park a record at the first attempt that an outage spends.
    pub(crate) fn start(spool: &Spool, target: &Target) -> Self {
        let breaker = CircuitBreaker::default().probe_every(MILLI);
        let builder = spool.subscribe().circuit_breaker(breaker).retry(Retry::never());
        let consumer =
            builder.commit_every(MILLI).drain_within(Duration::from_secs(5)).build().unwrap();
        let (handle, handler) = (consumer.handle(), spool.handler(target.connector()));
        Self { handle, thread: thread::spawn(move || block_on(consumer.run(handler))) }
    }

    pub(crate) fn stop(self) -> Result<Summary, Error> {
        self.handle.request_shutdown();
        self.thread.join().unwrap()
    }
}

/// Record `n` of a sequence over five keys, padded to `bytes`.
pub(crate) fn numbered(n: usize, bytes: usize) -> Record {
    Record::new(format!("key-{}", n % 5), format!("{n:<bytes$}"))
}

/// What [`Target::deduplicated`] returns for these numbered records.
pub(crate) fn expected(numbers: impl IntoIterator<Item = usize>) -> BTreeMap<String, Vec<String>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for n in numbers {
        keys.entry(format!("key-{}", n % 5)).or_default().push(n.to_string());
    }
    keys
}

pub(crate) fn send(spool: &Spool, numbers: std::ops::Range<usize>) {
    let sends = numbers.map(|n| spool.send(numbered(n, 0)));
    block_on(futures::future::try_join_all(sends)).unwrap();
}

/// Sends numbered records of 2 KiB until one is refused. Returns their count and the error.
pub(crate) fn fill(spool: &Spool) -> (usize, procession_core::SendError) {
    let refusal = |n| Some((n, block_on(spool.send(numbered(n, 2048))).err()?));
    (0..1000).find_map(refusal).expect("the spool fills up")
}
