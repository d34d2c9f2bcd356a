//! The implementation of a shared [`FileLog`](crate::FileLog): a client of whichever process is the primary.

mod host;
mod view;

use std::any::Any;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot;
use futures::future::{self, FutureExt};
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Durability, Enlisted, Error,
    ErrorKind, Growth, Log, LogInfo, LogUuid, Membership, Offset, OffsetStore, Partition, Position,
    Resize, Version, Want,
};

use self::host::Host;
pub(super) use self::host::Opener;
use self::view::View;
use super::handles::Handles;
use super::log::Inner;
use super::remote::Remote;
use crate::append::enlist::check_name;
use crate::append::pending::OnDrop;
use crate::recovery::report::RecoveryReport;
use crate::requests::progress::ProgressRequest;
use crate::requests::read::{Page, PageRequest, ReadClient, ReadRequest};
use crate::retention::report::Trimmed;
use crate::segment::checkpoint::Extent;
use crate::socket::client::{self, Connection, Linker, SharedMembership};
use crate::socket::protocol::{Request, Response, pick};
use crate::worker::{Parker, join_others};

pub(super) struct SharedLog {
    path: PathBuf,
    report: RecoveryReport,
    lease: Duration,
    connection: Connection,
    host: Arc<Host>,
    /// Whether `changed` has been called.
    is_waiting: AtomicBool,
    threads: Vec<JoinHandle<()>>,
    closed: future::Shared<oneshot::Receiver<Result<(), Error>>>,
}

impl SharedLog {
    pub(super) fn open(
        path: PathBuf,
        opener: Box<dyn Opener>,
        lease: Duration,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let (on_closed, closed) = oneshot::channel();
        let (retention, host) = (opener.retention(), Host::new(opener, on_closed));
        let linker = Linker::new(&path, timeout)?;
        let (link, presence) = linker.open(&*host, retention)?;
        let report = host.primary().map(|log| log.recovery().clone()).unwrap_or_default();
        let (connection, thread) =
            client::start(linker, link, presence, Arc::<Host>::clone(&host))?;
        Ok(Self {
            path,
            report,
            lease,
            connection,
            host,
            is_waiting: AtomicBool::new(false),
            threads: vec![thread],
            closed: closed.shared(),
        })
    }

    /// The primary's own records need no numbers for a takeover, because their sender ends with it.
    fn route(
        &self,
        mut batch: Batch,
        direct: impl FnOnce(&Inner, Batch) -> Appending,
    ) -> Appending {
        if self.connection.bypasses(&batch, self.is_primary())
            && let Some(log) = self.host.local()
        {
            batch.durability = batch.durability.max(Some(Durability::Synced));
            return direct(log, batch);
        }
        self.connection.append(self.host.view().reader.stream(), batch)
    }

    /// The view of a primary that answers, and how far that has synced the log.
    async fn locate(&self) -> Result<(Arc<View>, Extent), Error> {
        loop {
            let view = self.host.view();
            let pick =
                pick!(Response::Synced { segment, byte } => Extent { file: segment, bytes: byte });
            let synced = self.connection.call(Request::Synced, pick).await?;
            if view.number == self.host.view().number {
                return Ok((view, synced));
            }
        }
    }

    /// Runs `read` on everything that is synced now. Repeats it if the primary has changed meanwhile, because recovery
    /// may have moved the records.
    async fn consistent<T: Send, F: Future<Output = Result<T, Error>> + Send>(
        &self,
        read: impl Fn(Arc<View>) -> F + Sync,
    ) -> Result<T, Error> {
        let (mut view, mut synced) = self.locate().await?;
        loop {
            let number = view.number;
            let result = match view.reader.catch_up(synced).await {
                Ok(()) => read(view).await,
                Err(error) => Err(error),
            };
            (view, synced) = self.locate().await?;
            if view.number == number {
                return result;
            }
        }
    }
}

/// Outlasts a stopped primary, so that consumers do.
async fn patiently<T: Send, F: Future<Output = Result<T, Error>> + Send>(
    attempt: impl Fn() -> F + Send,
) -> Result<T, Error> {
    loop {
        match attempt().await {
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            result => return result,
        }
    }
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        self.connection.close();
        // The writer may drop the last handle with a permit, and the client's thread waits for the writer.
        if !self.host.local().is_some_and(Inner::is_worker) {
            join_others(std::mem::take(&mut self.threads));
        }
    }
}

#[async_trait]
impl Remote for SharedLog {
    fn path(&self) -> &Path {
        &self.path
    }

    fn recovery(&self) -> &RecoveryReport {
        &self.report
    }

    fn is_primary(&self) -> bool {
        self.host.local().is_some()
    }

    fn primary(&self) -> Option<Handles> {
        self.host.primary().and_then(|log| log.primary())
    }

    fn membership(&self) -> Arc<dyn Membership> {
        Arc::new(SharedMembership { connection: self.connection.clone(), lease: self.lease })
    }

    fn progress(&self, request: ProgressRequest) {
        client::forward(&self.connection, request);
    }

    fn reads(&self) -> ReadClient {
        self.host.view().reader.reads().clone()
    }

    fn producer_names(&self) -> Vec<String> {
        let (sender, receiver) = mpsc::channel();
        let pick = pick!(Response::Producers { names } => names);
        self.connection.submit(Request::Producers, pick, move |names| drop(sender.send(names)));
        let names = receiver.recv().unwrap_or_else(|_| Err(self.connection.closed()));
        names.inspect_err(|e| tracing::warn!("cannot list the producers: {e}")).unwrap_or_default()
    }

    async fn forget_producer(&self, name: &str) -> Result<bool, Error> {
        let request = Request::ForgetProducer { name: name.to_owned() };
        self.connection.call(request, pick!(Response::Forgotten { existed } => existed)).await
    }

    async fn history(&self, wanted: PageRequest) -> Result<Page, Error> {
        let wanted = &wanted;
        self.consistent(|view| async move {
            let request = |reply| ReadRequest::History(wanted.clone(), reply);
            view.reader.reads().mailbox().request(request, || self.connection.closed()).await
        })
        .await
    }

    async fn trim(&self) -> Result<Trimmed, Error> {
        self.connection.call(Request::Trim, pick!(Response::Trimmed { trimmed } => trimmed)).await
    }

    async fn close(&self) -> Result<(), Error> {
        self.connection.close();
        self.closed.clone().await.unwrap_or_else(|_| Err(self.connection.closed()))
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Log for SharedLog {
    fn info(&self) -> Arc<LogInfo> {
        self.host.view().info()
    }

    fn appends_without_gaps(&self) -> bool {
        true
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
        self.host.view().welcome.cleanup
    }

    fn append(&self, batch: Batch) -> Appending {
        self.route(batch, |log, batch| {
            log.handles.appender.append_with(batch, OnDrop::Keep, Parker::unpark)
        })
    }

    fn append_blocking(&self, batch: Batch) -> Appending {
        self.route(batch, |log, batch| log.append_blocking(batch, OnDrop::Keep))
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        patiently(|| self.consistent(|view| async move { view.reader.read(wants, max).await }))
            .await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.consistent(|view| async move { view.reader.ends(at).await }).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        Ok(self.ends(at).await?.get(partition.get() as usize).copied())
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        check_name(name, &self.info().name)?;
        let request = Request::Enlist { name: name.to_owned() };
        self.connection.call(request, pick!(Response::Enlisted { enlisted } => enlisted)).await
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        self.connection.call(Request::Resize { partitions }, pick!(Response::Done => ())).await?;
        // Reads the new count.
        self.resizes().await.map(drop)
    }

    fn growth(&self) -> Growth {
        Growth::Coordinated
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.host.view().reader.readable_partitions()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        self.consistent(|view| async move { view.reader.resizes().await }).await
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        chunk.follows_resize()
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        self.consistent(|view| async move { view.reader.barriers(chunk).await }).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        if !self.is_waiting.swap(true, Ordering::Relaxed) {
            // Makes the primary announce its syncs.
            self.connection.submit(Request::Synced, |_| Some(()), drop);
        }
        loop {
            let view = self.host.view();
            let result = view.changed(seen).await;
            // A takeover ends the previous view with an error.
            if result.is_ok() || patiently(|| self.locate()).await?.0.number == view.number {
                return result;
            }
        }
    }
}
