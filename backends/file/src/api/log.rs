//! The public handle of a log that is open for writing.

use std::any::Any;
use std::fmt;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle, ThreadId};

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{self, FutureExt};
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Enlisted, Error, Growth, Log, LogInfo,
    LogUuid, Offset, OffsetStore, Partition, Position, Resize, Version, Want,
};

use super::handles::Handles;
use super::remote::Remote;
use crate::append::enlist::enlist;
use crate::append::pending::OnDrop;
use crate::append::shared_writer::WriterHandle;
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
/// - Several processes on one host can use a log if they open it as [`shared`](crate::OpenOptions::shared).
///   Otherwise one has it open for writing, and others can open it [read-only](crate::OpenOptions::read_only).
/// - An open log runs five threads: writer, reader, progress writer, maintenance and
///   [socket](crate::OpenOptions::socket).
/// - Records are kept forever unless [`retain_bytes`](crate::OpenOptions::retain_bytes) or
///   [`retain_for`](crate::OpenOptions::retain_for) is set.
/// - Memory holds the progress of every subscription and up to
///   [`groups_max`](crate::OpenOptions::groups_max) groups. Appending to a group that is not in
///   memory reads the index files during the call.
/// - Reads copy records into shared slabs that total at most half of a consumer's byte budget (512
///   KiB to 256 MiB). Beyond that, each record gets its own allocation.
/// - With retention, a log that fills a segment within 10 s reuses removed files without erasing them. Up to two
///   segments of removed records stay on disk, unreadable through the log, until they are overwritten or the log is
///   closed. Segments that version 0.1.2 sealed may keep removed records after their end, until retention removes them
///   too.
/// - Opening does not check every record, so some damage is found only by a read, a backup or `verify`. After a crash,
///   a truncation of the newest data can look like an unfinished write, and is then only logged.
/// - A log with 16 partitions can be resized about 7,900 times.
///
/// # Files
/// | File | Contents |
/// |---|---|
/// | `meta` | Identity, router and partition count. Only a resize changes it, by way of `meta.new` |
/// | `00000000000000000001.seg`, … | Records of all partitions, preallocated. The first one grows to `segment_bytes` |
/// | `00000000000000000001.idx`, … | Offsets and keys of a sealed segment |
/// | `spare.seg` | The next segment, preallocated. Small until the first segment is half full |
/// | `progress.a`, `progress.b` | Progress of subscriptions, and the segments that retention removed. One is in use at a time |
/// | `controls-…` | The [stored controls](procession_core::Handle::store_control) of a subscription, as text. They change by way of `.controls.new`, under `.controls.lock` |
/// | `checkpoint` | How far the newest segment and the progress file are known to reach |
/// | `clean-shutdown` | The state of the newest segment, from a clean close until the next open. Safe to delete |
/// | `lock` | Locked by the writing process |
/// | `.socket` | The socket of the writing process. A crash leaves it behind, and the next open replaces it |
/// | `.client-…`, `.leases` | The lock file of each shared handle, with its retention; the name of each of its members; and the partitions of all members. The primary removes stale lock files |
/// | `.guests-…` | Locked while a subscription runs that has added a shared handle as a further log, so that seeks are refused |
/// | `quarantine/` | Damaged bytes that `skip_corruption(true)` set aside |
///
/// A new log or a backup needs an empty folder. Names that start with a dot, `lost+found`,
/// `System Volume Information` and similar system entries are ignored.
///
/// On Unix, a new log gets the owner of its folder, a new folder that of its parent, and a new file
/// the owner, group and mode of `meta`. The same holds for backups, spools and the folders of lease
/// servers. Only root can change an owner. If a file cannot be opened, the error names its owner
/// and mode.
///
/// # Memory
/// | What | Size |
/// |---|---|
/// | Read cache | 2 MiB, plus 2 MiB of decompressed batches (or one batch, if that is larger) |
/// | Offset indexes | 4 MiB, plus those of the active segment and the two used last: up to 16 KiB per partition and segment |
/// | Key table | `groups_max` keys and 64 MB of them by default, or the keys of the segments without an index if those are more |
/// | Key filters | 1.25 bytes per distinct key and sealed segment, and up to 3 more if new keys keep arriving. Only retention bounds them |
/// | Links of recently read records, after a resize | About 3 MiB |
/// | Opening and backup | One segment, temporarily |
///
/// # Log events
/// The log emits `tracing` events under the target `procession_file`.
///
/// | Level | Events |
/// |---|---|
/// | `ERROR` | A write or sync failed and the log must be reopened; a read-only log stopped following |
/// | `WARN` | Skipped damage or segments; progress ahead of the log; an expired subscription, or one that pins segments and has no members; unfinished records removed; a full or too small volume; a socket that cannot be bound; a disconnected client; failures of retention, indexes, the spare or the checkpoint |
/// | `INFO` | Recovery after an unclean shutdown; a resize; a read that crosses removed offsets |
#[derive(Clone)]
pub struct FileLog(Backend);

#[derive(Clone)]
pub(super) enum Backend {
    Local(Arc<Inner>),
    Shared(Arc<dyn Remote>),
}

pub(super) struct Inner {
    pub(super) handles: Handles,
    writer: WriterHandle,
    report: RecoveryReport,
    /// Joined on drop. Empty after `close`, and in a stepped log.
    threads: Mutex<Vec<JoinHandle<()>>>,
    workers: Vec<ThreadId>,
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
        match &self.0 {
            Backend::Local(log) => &log.handles.stream.folder.path,
            Backend::Shared(log) => log.path(),
        }
    }

    /// What recovery found and repaired when the log was opened. Empty for a
    /// [shared](crate::OpenOptions::shared) handle that found another process to be the primary.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        match &self.0 {
            Backend::Local(log) => &log.report,
            Backend::Shared(log) => log.recovery(),
        }
    }

    /// Whether this handle has taken the lock, and so writes the files. A [shared](crate::OpenOptions::shared) handle may
    /// become the primary at any time, and never gives that up while it is open.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        match &self.0 {
            Backend::Local(_) => true,
            Backend::Shared(log) => log.is_primary(),
        }
    }

    /// Writes and syncs the queued records, marks the log as cleanly closed, and stops its threads.
    /// Other clones and stores then fail with [`Closed`](procession_core::ErrorKind::Closed).
    /// If other processes [share](crate::OpenOptions::shared) the log, one of them takes over. A client that does not
    /// read delays this by at most 500 ms.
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
        let log = match self.0 {
            Backend::Local(log) => log,
            Backend::Shared(log) => return log.close().await,
        };
        // Detach the threads, so that dropping the handle does not block.
        drop(log.close());
        // Nothing is sent: the last worker drops the sender.
        let _ = log.stopped.clone().await;
        log.handles.appender.failure().map_or(Ok(()), Err)
    }

    pub(super) const fn backend(&self) -> &Backend {
        &self.0
    }

    /// The components of the log, if this handle is the primary.
    pub(super) fn primary(&self) -> Option<Handles> {
        match &self.0 {
            Backend::Local(log) => Some(log.handles.clone()),
            Backend::Shared(log) => log.primary(),
        }
    }

    #[cfg(test)]
    pub(crate) fn handles(&self) -> &Handles {
        let Backend::Local(log) = &self.0 else { panic!("the log is shared") };
        &log.handles
    }

    #[cfg(unix)]
    pub(super) fn from_remote(log: Arc<dyn Remote>) -> Self {
        Self(Backend::Shared(log))
    }

    /// `threads` is empty for a stepped log. `stopped` is the other end of the workers'
    /// [`WorkerGuard`].
    pub(super) fn new(
        handles: Handles,
        writer: WriterHandle,
        report: RecoveryReport,
        threads: Vec<JoinHandle<()>>,
        server: Option<(Server, JoinHandle<()>)>,
        stopped: oneshot::Receiver<()>,
    ) -> Self {
        let workers = threads.iter().map(|worker| worker.thread().id()).collect();
        let (threads, stopped) = (Mutex::new(threads), stopped.shared());
        let inner = Inner {
            handles,
            writer,
            report,
            threads,
            workers,
            server: Mutex::new(server),
            stopped,
        };
        Self(Backend::Local(Arc::new(inner)))
    }
}

impl Inner {
    pub(super) fn append_blocking(&self, batch: Batch, on_drop: OnDrop) -> Appending {
        self.handles
            .appender
            .append_with(batch, on_drop, |parker| self.writer.write_or_wake(parker))
    }

    /// Whether the caller is one of the workers, which must not wait for the log to close.
    pub(super) fn is_worker(&self) -> bool {
        self.workers.contains(&thread::current().id())
    }

    /// Starts the shutdown and returns the threads that have not been joined or detached.
    fn close(&self) -> Vec<JoinHandle<()>> {
        let server = self.server.lock().ignore_poison().take();
        server.iter().for_each(|(server, _)| server.stop());
        self.handles.close();
        let mut threads = std::mem::take(&mut *self.threads.lock().ignore_poison());
        // The socket thread waits for the workers, so a worker must not wait for it.
        if !self.is_worker() {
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
        match &self.0 {
            Backend::Local(log) => log.handles.stream.current_info(),
            Backend::Shared(log) => log.info(),
        }
    }

    fn appends_without_gaps(&self) -> bool {
        true
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        Some(Arc::new(self.store()))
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
        match &self.0 {
            Backend::Local(log) => log.handles.cleanup_policy(),
            Backend::Shared(log) => log.cleanup_policy(),
        }
    }

    #[inline]
    fn append(&self, batch: Batch) -> Appending {
        match &self.0 {
            Backend::Local(log) => log.handles.appender.append(batch),
            Backend::Shared(log) => log.append(batch),
        }
    }

    fn append_blocking(&self, batch: Batch) -> Appending {
        match &self.0 {
            Backend::Local(log) => log.append_blocking(batch, OnDrop::Discard),
            Backend::Shared(log) => log.append_blocking(batch),
        }
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        match &self.0 {
            Backend::Local(log) => log.handles.reads.read(wants, max).await,
            Backend::Shared(log) => log.read(wants, max).await,
        }
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        match &self.0 {
            Backend::Local(log) => log.handles.reads.ends(at).await,
            Backend::Shared(log) => log.ends(at).await,
        }
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        // The ends of all partitions are computed together.
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        match &self.0 {
            Backend::Local(log) => enlist(&log.handles.appender, name).await,
            Backend::Shared(log) => log.enlist(name).await,
        }
    }

    /// Changes the partition count, up or down, and returns when the change is synced. It does
    /// nothing if the log already has this count. Another resize may follow at once.
    ///
    /// - No send is refused or reordered. One that was routed under the old count is routed again,
    ///   and its receipt may wait for up to three more syncs.
    /// - From then on, a record with a key, or one sent under `AbsentKey::Serial`, goes where the
    ///   router puts it, even if `Log::append` names another partition. Its receipt names the
    ///   actual one. Dead letters are exempt.
    /// - Sequences, `history` and producer deduplication continue. A repeated record gets its
    ///   original receipt.
    /// - A stopped subscription reads added partitions from the beginning, and retention keeps
    ///   their records for it.
    /// - Retired partitions stay readable and assigned, and a later resize may use them again. Code
    ///   that calls `Log::read` itself must cover `Log::readable_partitions` and respect
    ///   `Log::barriers`.
    /// - After a crash or power cut, the log has the old count or the new one, and every synced
    ///   record.
    ///
    /// # Errors
    /// - `Config`: 0 partitions, more than 4,096, or too many for `segment_bytes`
    /// - `Exhausted`: the list of resizes would exceed 1 MiB; each takes 8 bytes per partition
    /// - `Full`, `Denied`: the new `meta` file cannot be created; sends continue
    /// - `Poisoned`: a write or sync failed. The log must be reopened, and then has either count.
    ///   The other errors leave it unchanged
    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        match &self.0 {
            Backend::Local(log) => log.handles.appender.resize(partitions).await,
            Backend::Shared(log) => log.resize(partitions).await,
        }
    }

    fn growth(&self) -> Growth {
        Growth::Coordinated
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        match &self.0 {
            Backend::Local(log) => log.handles.stream.readable(),
            Backend::Shared(log) => log.readable_partitions(),
        }
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        match &self.0 {
            Backend::Local(log) => Ok(log.handles.stream.resizes()),
            Backend::Shared(log) => log.resizes().await,
        }
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.follows_resize()
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        match &self.0 {
            Backend::Local(log) => log.handles.reads.barriers(chunk).await,
            Backend::Shared(log) => log.barriers(chunk).await,
        }
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        match &self.0 {
            Backend::Local(log) => log.handles.stream.changed(seen).await,
            Backend::Shared(log) => log.changed(seen).await,
        }
    }
}
