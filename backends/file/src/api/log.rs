//! The public handle of a log that is open for writing.

use std::fmt;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{self, FutureExt};
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, Growth, Log, LogInfo,
    Offset, Partition, Position, Resize, RoutingEpoch, Version, Want,
};

use super::handles::Handles;
use crate::append::enlist::enlist;
use crate::disk::DiskFile;
use crate::recovery::report::RecoveryReport;
use crate::socket::{Listener, Server};
use crate::sync::IgnorePoison;
use crate::worker::join_others;

/// A durable, partitioned log stored in one folder.
///
/// All partitions share one sequence of segment files. Appends that arrive during a sync share the
/// next one (group commit). Clones are cheap and refer to the same log, which closes when the last
/// clone is dropped.
///
/// ```no_run
/// use procession_core::{Batch, Log, Partition, Record};
/// use procession_file::FileLog;
/// # async fn f() -> Result<(), procession_core::Error> {
/// let log = FileLog::open("data/permits").partitions(8).await?;
/// let record = Record::new("case-10011", "submitted");
/// let partition = log.info().router.route(b"case-10011", log.info().partitions);
/// let outcome = log.append(Batch::one(Partition::new(partition), record)).await;
/// log.close().await
/// # }
/// ```
///
/// # Durability
/// At [`Synced`](procession_core::Durability::Synced), the default, a receipt is returned after the
/// `fdatasync` that covers the record. Reads return only synced records.
///
/// A failed write or sync *poisons* the log: pending and later appends fail, nothing is retried,
/// and the log must be reopened to find out what was stored. A full disk does not poison it: the
/// records are refused and returned to the caller.
///
/// # Cancel safety
/// Records are normally queued by the call to `append`, and dropping the future does not cancel
/// them. If the queue is full (two pending writes of up to
/// [`round_bytes_max`](crate::OpenOptions::round_bytes_max)), records wait in the future, and
/// dropping it discards those not yet queued.
///
/// # Limits
/// - One process at a time can open a log for writing; others can open it
///   [read-only](crate::OpenOptions::read_only), or [connect](crate::OpenOptions::connect) to that process.
/// - An open log runs five threads: writer, reader, progress writer, maintenance and
///   [socket](crate::OpenOptions::socket).
/// - Records are kept forever unless [`retain_bytes`](crate::OpenOptions::retain_bytes) or
///   [`retain_for`](crate::OpenOptions::retain_for) is set.
/// - Memory holds the progress of every subscription and up to
///   [`groups_max`](crate::OpenOptions::groups_max) groups. Appending to a group that is not in
///   memory reads the index files during the call.
/// - Reads copy records into shared slabs that total at most half of a consumer's byte budget (512
///   KiB to 32 MiB). Beyond that, each record gets its own allocation.
#[derive(Clone)]
pub struct FileLog(Arc<Inner>);

struct Inner {
    handles: Handles,
    report: RecoveryReport,
    /// Joined on drop. Empty after `close`, and in a stepped log.
    threads: Mutex<Vec<JoinHandle<()>>>,
    server: Mutex<Option<(Server, JoinHandle<()>)>>,
    /// Resolves when every worker has dropped its [`WorkerGuard`].
    stopped: future::Shared<oneshot::Receiver<()>>,
}

/// Shared by the workers until the last one stops. The fields drop in order: the socket is removed while
/// the folder is locked, and the lock is released before the callers of `close` are woken.
pub(crate) type WorkerGuard = (Option<Arc<Listener>>, Arc<dyn DiskFile>, oneshot::Sender<()>);

impl FileLog {
    /// The folder of the log.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.handles.stream.folder.path
    }

    /// What recovery found and repaired when the log was opened.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        &self.0.report
    }

    /// Writes and syncs the queued records, marks the log as cleanly closed, and stops its threads.
    /// Other clones and stores then fail with [`Closed`](procession_core::ErrorKind::Closed).
    /// Clients of the socket get the outcomes of the appends that have started, and the others are refused. A client
    /// that does not read delays this by at most 500 ms.
    ///
    /// Dropping the last clone also closes the log, but blocks the thread for the final sync and
    /// cannot return an error.
    ///
    /// # Errors
    /// [`Poisoned`](procession_core::ErrorKind::Poisoned) if a write or sync failed, now or
    /// earlier.
    ///
    /// # Cancel safety
    /// Once polled, the log closes even if the future is dropped.
    pub async fn close(self) -> Result<(), Error> {
        // Detach the threads, so that dropping the handle does not block.
        drop(self.0.close());
        // Nothing is sent: the last worker drops the sender.
        let _ = self.0.stopped.clone().await;
        self.0.handles.appender.failure().map_or(Ok(()), Err)
    }

    pub(crate) fn handles(&self) -> &Handles {
        &self.0.handles
    }

    /// `threads` is empty for a stepped log. `stopped` is the other end of the workers'
    /// [`WorkerGuard`].
    pub(super) fn new(
        handles: Handles,
        report: RecoveryReport,
        threads: Vec<JoinHandle<()>>,
        server: Option<(Server, JoinHandle<()>)>,
        stopped: oneshot::Receiver<()>,
    ) -> Self {
        let (threads, stopped) = (Mutex::new(threads), stopped.shared());
        Self(Arc::new(Inner { handles, report, threads, server: Mutex::new(server), stopped }))
    }
}

impl Inner {
    /// Starts the shutdown and returns the threads that have not been joined or detached.
    fn close(&self) -> Vec<JoinHandle<()>> {
        let server = self.server.lock().ignore_poison().take();
        server.iter().for_each(|(server, _)| server.stop());
        self.handles.close();
        let mut threads = std::mem::take(&mut *self.threads.lock().ignore_poison());
        // The socket thread waits for the workers, so a worker must not wait for it.
        if threads.iter().all(|worker| worker.thread().id() != thread::current().id()) {
            threads.extend(server.map(|(_, thread)| thread));
        }
        threads
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        join_others(self.close());
    }
}

impl fmt::Debug for FileLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileLog")
            .field("path", &self.path())
            .field("info", &self.info())
            .finish_non_exhaustive()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for FileLog {
    fn info(&self) -> Arc<LogInfo> {
        self.0.handles.stream.current_info()
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.0.handles.cleanup_policy()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.0.handles.appender.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.handles.reads.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.handles.reads.ends(at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        // The ends of all partitions are computed together.
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        enlist(&self.0.handles.appender, name).await
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        self.0.handles.appender.resize(partitions).await
    }

    fn growth(&self) -> Growth {
        Growth::Coordinated
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.0.handles.stream.readable()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        Ok(self.0.handles.stream.resizes())
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.records.last().is_some_and(|last| last.routing > RoutingEpoch::FIRST)
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.0.handles.reads.barriers(chunk).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.handles.stream.changed(seen).await
    }
}
