//! The public handle of a log that is open read-only.

use std::any::Any;
use std::fmt;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, ErrorKind, GroupKey,
    Growth, Log, LogInfo, LogUuid, Offset, OffsetStore, Partition, Position, Resize, Version, Want,
};

use super::history::History;
use super::store_snapshot::StoreSnapshot;
use crate::append::appender::refuse_all;
use crate::append::enlist::check_name;
use crate::disk::Watch;
use crate::errors::spawn_failed;
use crate::read::follow::Follower;
use crate::read::reader::Reader;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::read::ReadClient;
use crate::segment::checkpoint::Extent;
use crate::segment::stream::SegmentStream;
use crate::worker::{join_others, spawn};

/// A file log that is open read-only, created by
/// [`FileLog::open(path).read_only()`](crate::OpenOptions::read_only). The writer may be in this
/// process or in another one on the same machine. Cheap to clone.
///
/// It takes no lock and writes nothing, so it works on a full or read-only file system. It keeps
/// following the log across writer crashes, restarts, new segments, resizes and retention. It implements
/// [`Log`], so a consumer can read it with a separate progress store. Appends are refused with
/// [`Unsupported`](ErrorKind::Unsupported), and their records are returned.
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
/// // The record becomes visible with the next write, or after 200 ms without one.
/// let mut seen = Version::NEVER;
/// while reader.ends(Position::End).await? != log.ends(Position::End).await? {
///     seen = reader.changed(seen).await?;
/// }
/// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
/// ```
///
/// # Durability
/// A record becomes visible once the segment states that it is synced: with the writer's next
/// write, or after 200 ms without one. A record that was read is therefore never lost or replaced,
/// except by retention. After a writer crash, its last write becomes visible when the log is next
/// opened for writing.
///
/// # Cost
/// Opening reads the whole last segment; after that, each new batch is scanned once. Two threads
/// run: one serves reads, and one watches the folder, with inotify on Linux. If the folder cannot
/// be watched (another OS, or no free inotify
/// instance), it is polled every 100 ms. Writes from another machine over a network file system are
/// not seen.
#[derive(Clone)]
pub struct FileReader(Arc<Inner>);

struct Inner {
    reads: ReadClient,
    watch: Arc<dyn Watch>,
    /// Closing it stops the follower.
    catch_ups: Arc<CatchUps>,
    threads: Vec<JoinHandle<()>>,
}

/// Requests to publish up to a position that is known to be synced.
type CatchUps = Mailbox<(Extent, Reply<()>)>;

/// The delay before a retry after a transient I/O error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl FileReader {
    /// Starts the reader and follower threads.
    pub(super) fn start(
        reads: ReadClient,
        watch: Arc<dyn Watch>,
        follower: Follower,
    ) -> Result<Self, Error> {
        let (stream, catch_ups) = (Arc::clone(reads.stream()), Arc::<CatchUps>::default());
        // If a thread fails to start, dropping this stops the other one.
        let mut inner = Inner {
            reads,
            watch: Arc::clone(&watch),
            catch_ups: Arc::clone(&catch_ups),
            threads: Vec::new(),
        };
        let fail = |e| spawn_failed("open the log", &inner.reads.stream().folder.path, e);
        inner.threads.push(spawn("read", Reader::new(&inner.reads, None), ()).map_err(fail)?);
        let thread = thread::Builder::new().name("procession-follow".to_owned());
        let following = thread.spawn(move || follow(&stream, &*watch, &catch_ups, follower));
        inner.threads.push(following.map_err(fail)?);
        Ok(Self(Arc::new(inner)))
    }

    pub(super) fn stream(&self) -> &SegmentStream {
        self.0.reads.stream()
    }

    #[cfg(unix)]
    pub(super) fn reads(&self) -> &ReadClient {
        &self.0.reads
    }

    /// Like [`catch_up`](Self::catch_up), without waiting.
    #[cfg(unix)]
    pub(super) fn trust(&self, synced: Extent) {
        self.0.catch_ups.send((synced, oneshot::channel().0));
        self.0.watch.wake();
    }

    /// Waits until everything up to `synced`, which the writer has reported, is readable.
    pub(super) async fn catch_up(&self, synced: Extent) -> Result<(), Error> {
        let (reply, response) = oneshot::channel();
        self.0.catch_ups.send((synced, reply));
        self.0.watch.wake();
        match response.await {
            Ok(result) => result,
            // The follower has stopped, and closed the stream with its error.
            Err(oneshot::Canceled) => self.changed(Version(u64::MAX)).await.map(drop),
        }
    }

    fn read_only_error(&self) -> Error {
        read_only(format!("append to log \"{}\"", self.0.reads.stream().info.name))
    }

    /// The folder of the log.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.reads.stream().folder.path
    }

    /// Reads the progress of all subscriptions from the log's own store. This works beside a writer, and may include
    /// a commit whose sync has not completed.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// [`Corrupt`](ErrorKind::Corrupt) if the progress files are missing or damaged, or an I/O error.
    pub async fn store_snapshot(&self) -> Result<StoreSnapshot, Error> {
        StoreSnapshot::read_from(Arc::clone(self.0.reads.stream())).await
    }

    /// Reads the records of one group, newest first; see
    /// [`FileLog::history`](crate::FileLog::history). To find the newest record, it scans the last
    /// segment and then searches the indexes.
    pub fn history(&self, key: impl Into<GroupKey>) -> History {
        History::new(&self.0.reads, key.into())
    }
}

fn read_only(operation: String) -> Error {
    Error::new(ErrorKind::Unsupported, operation)
        .with_hint("the log is open for reading only; open it without `read_only()` to write")
}

fn follow(stream: &SegmentStream, watch: &dyn Watch, catch_ups: &CatchUps, mut follower: Follower) {
    let (log, mut retry) = (&stream.info.name, None);
    loop {
        let mut replies = Vec::new();
        loop {
            match catch_ups.pop() {
                (Some((synced, reply)), _) => {
                    follower.trust(synced);
                    replies.push(reply);
                }
                (None, true) => return,
                (None, false) => break,
            }
        }
        let polled = follower.poll();
        replies.into_iter().for_each(|reply| drop(reply.send(polled.clone())));
        retry = match polled {
            Ok(()) => None,
            Err(error) if error.is_retryable() => {
                if retry.is_none() {
                    tracing::warn!(log, "{error}; retrying every {RETRY_INTERVAL:?}");
                }
                Some(RETRY_INTERVAL)
            }
            Err(error) => {
                tracing::error!(log, "{error}; no further records will be read");
                stream.close(error);
                while catch_ups.pop_or_close().is_some() {}
                return;
            }
        };
        watch.wait(retry);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.catch_ups.close();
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
            .field("info", &self.info())
            .finish_non_exhaustive()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for FileReader {
    fn info(&self) -> Arc<LogInfo> {
        self.stream().current_info()
    }

    fn appends_without_gaps(&self) -> bool {
        false
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        None
    }

    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        None
    }

    async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> {
        Ok(None)
    }

    fn former_uuid(&self) -> Option<LogUuid> {
        None
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        // Retention is a setting of the writer.
        CleanupPolicy::default()
    }

    fn append(&self, batch: Batch) -> Appending {
        refuse_all(self.0.reads.stream(), batch, &self.read_only_error())
    }

    fn append_blocking(&self, batch: Batch) -> Appending {
        self.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.reads.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.reads.ends(at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        // The ends of all partitions are computed together.
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        check_name(name, &self.0.reads.stream().info.name)?;
        Err(self.read_only_error())
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        let operation =
            format!("resize log \"{}\" to {partitions} partitions", self.stream().info.name);
        Err(read_only(operation))
    }

    fn growth(&self) -> Growth {
        Growth::Coordinated
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.stream().readable()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        Ok(self.stream().resizes())
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.follows_resize()
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.0.reads.barriers(chunk).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.reads.stream().changed(seen).await
    }
}
