//! The handle of an open log.

use std::fmt;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{self, FutureExt};
use procession_core::{
    Appending, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, Log, LogInfo, Offset,
    Partition, Position, Version, Want,
};

use super::handles::Handles;
use crate::append::enlist::enlist;
use crate::disk::DiskFile;
use crate::recovery::report::RecoveryReport;
use crate::sync::IgnorePoison;
use crate::worker::join_others;

/// A durable log in a folder of its own.
///
/// All partitions share one stream of segment files, and all appends that come in while a sync
/// runs share the next one. Cheap to clone: clones are the same log, which closes when the last
/// one goes.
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
/// A receipt at [`Synced`](procession_core::Durability::Synced), the default, is given after the
/// `fdatasync` that covers its record. Only synced records are read. After a failed write or sync
/// the handle is *poisoned*: every waiter is told, nothing is retried, and only reopening the log
/// finds out what is stored. A full disk refuses records and hands them back; the log stays usable.
///
/// # Cancel safety
/// Dropping the future of an append cancels nothing once its records are queued, which they are
/// at the call unless two whole rounds wait already; until then a dropped batch is not sent.
///
/// # Limits
/// One process at a time has a log open for writing; [others](crate::OpenOptions::read_only) may
/// read it. Four threads per open log: one writes, one reads, one keeps the progress store, one
/// does chores. Everything is kept unless
/// [`retain_bytes`](crate::OpenOptions::retain_bytes) or [`retain_for`](crate::OpenOptions::retain_for) says
/// otherwise. Memory holds up to
/// [`groups_max`](crate::OpenOptions::groups_max) groups and the progress of every subscription; a group
/// that is not in memory costs its next append a look-up in the index files, at the call. Records
/// are copied out of the read buffers, into shared slabs of at most half a consumer's byte budget
/// in total (512 KiB to 32 MiB), and beyond that into allocations of their own size.
#[derive(Clone)]
pub struct FileLog(Arc<Inner>);

struct Inner {
    handles: Handles,
    report: RecoveryReport,
    /// For a drop to wait for; empty once somebody closes the log, and in one without threads.
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Resolves when every worker has let go of its [`WorkerGuard`].
    stopped: future::Shared<oneshot::Receiver<()>>,
}

/// What the workers of a log hold together until the last of them has ended, whoever closed it: the
/// lock of its folder, and then those who wait for the end. They go in this order.
pub(crate) type WorkerGuard = (Arc<dyn DiskFile>, oneshot::Sender<()>);

impl FileLog {
    /// Its folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.handles.stream.folder.path
    }

    /// What opening it had to repair.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        &self.0.report
    }

    /// Writes and syncs what is queued, marks the log as closed in order, and ends its threads.
    /// Other clones, and stores, find it closed. Dropping the last clone does the same, but blocks
    /// its thread for the last sync and cannot tell of an error.
    ///
    /// # Errors
    /// [`Poisoned`](procession_core::ErrorKind::Poisoned) if something could not be written, now or before.
    ///
    /// # Cancel safety
    /// Once polled, the log closes even if this is dropped.
    pub async fn close(self) -> Result<(), Error> {
        // They end on their own: dropping this must not block for them.
        drop(self.0.close());
        // Nothing is ever sent: the last of them drops the other end.
        let _ = self.0.stopped.clone().await;
        self.0.handles.appender.failure().map_or(Ok(()), Err)
    }

    pub(crate) fn handles(&self) -> &Handles {
        &self.0.handles
    }

    /// `threads` is empty for a stepped log. `stopped` is the other end of the workers' [`WorkerGuard`].
    pub(super) fn new(
        handles: Handles,
        report: RecoveryReport,
        threads: Vec<JoinHandle<()>>,
        stopped: oneshot::Receiver<()>,
    ) -> Self {
        let (threads, stopped) = (Mutex::new(threads), stopped.shared());
        Self(Arc::new(Inner { handles, report, threads, stopped }))
    }
}

impl Inner {
    /// Starts the shutdown and returns the threads that have not been joined or detached.
    fn close(&self) -> Vec<JoinHandle<()>> {
        self.handles.close();
        std::mem::take(&mut *self.threads.lock().ignore_poison())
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
            .field("info", &self.0.handles.stream.info)
            .finish_non_exhaustive()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for FileLog {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.0.handles.stream.info)
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        let (rules, mut policy) = (self.0.handles.rules, CleanupPolicy::default());
        (policy.retain_bytes, policy.retain_for) = (rules.bytes, rules.age);
        policy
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
        // All of them are known at once.
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        enlist(&self.0.handles.appender, name).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.handles.stream.changed(seen).await
    }
}
