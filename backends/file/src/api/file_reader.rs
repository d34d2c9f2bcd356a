//! A log that is open for reading only, beside whoever writes it.

use std::fmt;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, ErrorKind, GroupKey, Log,
    LogInfo, Offset, Partition, Position, Version, Want,
};

use super::history::History;
use crate::append::appender::refuse_all;
use crate::append::enlist::check_name;
use crate::disk::Watch;
use crate::errors::spawn_failed;
use crate::read::follow::Follower;
use crate::read::reader::Reader;
use crate::requests::read::ReadClient;
use crate::segment::stream::SegmentStream;
use crate::worker::{join_others, spawn};

/// A file log that is open for reading only, made by
/// [`FileLog::open(path).read_only()`](crate::OpenOptions::read_only): in another process than the
/// one that writes it, or in the same, on the same machine. Cheap to clone.
///
/// It takes no lock and writes nothing, not even in a folder that is full or read-only. It goes on
/// while the writer is killed, recovers, or comes back later, and follows it into new segments and
/// past those that are removed. It is a [`Log`], so a consumer can read it, with a progress store
/// of its own; appends are refused as [`Unsupported`](ErrorKind::Unsupported) and handed back.
///
/// ```
/// # let folder = tempfile::tempdir().unwrap();
/// # let path = folder.path().join("permits");
/// use procession_core::{Log, Position, Record, Version};
/// use procession_file::FileLog;
/// # futures::executor::block_on(async {
/// let log = FileLog::open(&path).await?;
/// let reader = FileLog::open(&path).read_only().await?;
/// log.producer().send(Record::new("case-10011", "submitted")).await?;
/// // Woken when the writer has proven that the record is synced: with its next write, or within
/// // 200 ms.
/// let mut seen = Version::NEVER;
/// while reader.ends(Position::End).await? != log.ends(Position::End).await? {
///     seen = reader.changed(seen).await?;
/// }
/// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
/// ```
///
/// # Durability
/// It sees only what the writer has synced, and what says so: a record appears when the next write
/// or the writer's mark after 200 ms of quiet names it as synced. So nothing that it has given is
/// ever gone or another record later, unless it was trimmed away. After a crash of the writer, its
/// last write appears when the log is opened for writing again.
///
/// # Cost
/// Opening reads the last segment whole, and later each new batch is read once when it is proven.
/// Two threads: one reads, one waits for changes of the folder: inotify on Linux, which costs
/// nothing while nothing is written. Where folders cannot be watched (other systems, `Disk`s
/// without [`watch`](crate::disk::Disk::watch), or no inotify instance is left) it looks every
/// 100 ms. It does not see what another machine writes over a network file system.
#[derive(Clone)]
pub struct FileReader(Arc<Inner>);

struct Inner {
    reads: ReadClient,
    watch: Arc<dyn Watch>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

/// After an error of the system that may pass, it is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl FileReader {
    /// Starts the reader and follower threads.
    pub(super) fn start(
        reads: ReadClient,
        watch: Arc<dyn Watch>,
        follower: Follower,
    ) -> Result<Self, Error> {
        let (stream, stop) = (Arc::clone(reads.stream()), Arc::<AtomicBool>::default());
        // If a thread fails to start, dropping this stops the other one.
        let mut inner = Inner {
            reads,
            watch: Arc::clone(&watch),
            stop: Arc::clone(&stop),
            threads: Vec::new(),
        };
        let fail = |e| spawn_failed("open the log", &inner.reads.stream().folder.path, e);
        inner.threads.push(spawn("read", Reader::new(&inner.reads, None), ()).map_err(fail)?);
        let thread = thread::Builder::new().name("procession-follow".to_owned());
        let following = thread.spawn(move || follow(&stream, &*watch, &stop, follower));
        inner.threads.push(following.map_err(fail)?);
        Ok(Self(Arc::new(inner)))
    }

    fn read_only_error(&self) -> Error {
        let operation = format!("append to log \"{}\"", self.0.reads.stream().info.name);
        Error::new(ErrorKind::Unsupported, operation)
            .with_hint("the log is open for reading only; open it without `read_only()` to write")
    }

    /// Its folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.reads.stream().folder.path
    }

    /// The past of a group; see [`FileLog::history`](crate::FileLog::history). Its newest record is
    /// looked for by a scan of the last segment first, then in the indexes.
    pub fn history(&self, key: impl Into<GroupKey>) -> History {
        History::new(&self.0.reads, key.into())
    }
}

fn follow(stream: &SegmentStream, watch: &dyn Watch, stop: &AtomicBool, mut follower: Follower) {
    let (log, mut retry) = (&stream.info.name, None);
    while !stop.load(Ordering::SeqCst) {
        retry = match follower.poll() {
            Ok(()) => None,
            Err(error) if error.is_retryable() => {
                if retry.is_none() {
                    tracing::warn!(log, "{error}; retrying every {RETRY_INTERVAL:?}");
                }
                Some(RETRY_INTERVAL)
            }
            Err(error) => {
                tracing::error!(log, "{error}; no further records will be read");
                return stream.close(error);
            }
        };
        watch.wait(retry);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.watch.wake();
        self.reads.mailbox().close();
        let operation = format!("wait for log \"{}\"", self.reads.stream().info.name);
        self.reads.stream().close(Error::new(ErrorKind::Closed, operation));
        join_others(std::mem::take(&mut self.threads));
    }
}

impl fmt::Debug for FileReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileReader")
            .field("path", &self.path())
            .field("info", &self.0.reads.stream().info)
            .finish_non_exhaustive()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for FileReader {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.0.reads.stream().info)
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        // Retention is a setting of the writer and is not stored.
        CleanupPolicy::default()
    }

    fn append(&self, batch: Batch) -> Appending {
        refuse_all(self.0.reads.stream(), batch, &self.read_only_error())
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.reads.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.reads.ends(at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        // All of them are known at once.
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        check_name(name, &self.0.reads.stream().info.name)?;
        Err(self.read_only_error())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.reads.stream().changed(seen).await
    }
}
