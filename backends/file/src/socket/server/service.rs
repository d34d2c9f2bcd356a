//! Executes the requests of clients on the components of an open log.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use futures::channel::oneshot;
use procession_core::{
    Batch, BoxFuture, Epoch, Error, ErrorKind, Key, LocalMembership, LogInfo, Offset, Progress,
    Receipts,
};

use crate::append::appender::Appender;
use crate::append::enlist::{enlist, forget};
use crate::append::refusal::follows_failure;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::maintenance::MaintenanceQueue;
use crate::requests::progress::ProgressRequest;
use crate::segment::stream::SegmentStream;
use crate::socket::address::folder_id;
use crate::socket::presence::{ClientId, survey};
use crate::socket::protocol::{Author, FolderId, Response, VERSION, Welcome};

/// A request that has started.
pub(super) type Call = BoxFuture<'static, Result<Response, Error>>;

/// It holds no `FileLog`, so clients do not keep the log open.
pub(crate) struct Service {
    stream: Arc<SegmentStream>,
    appender: Arc<Appender>,
    progress: Arc<Mailbox<ProgressRequest>>,
    maintenance: Arc<MaintenanceQueue>,
    membership: LocalMembership,
}

impl Service {
    pub(crate) const fn new(
        stream: Arc<SegmentStream>,
        appender: Arc<Appender>,
        progress: Arc<Mailbox<ProgressRequest>>,
        maintenance: Arc<MaintenanceQueue>,
        membership: LocalMembership,
    ) -> Self {
        Self { stream, appender, progress, maintenance, membership }
    }

    pub(super) fn info(&self) -> Arc<LogInfo> {
        self.stream.current_info()
    }

    pub(super) fn log_name(&self) -> &str {
        &self.stream.info.name
    }

    pub(super) fn folder(&self) -> &Path {
        &self.stream.folder.path
    }

    pub(super) const fn membership(&self) -> &LocalMembership {
        &self.membership
    }

    pub(super) fn closed(&self) -> Error {
        self.error(ErrorKind::Closed, "has closed the log; open it again")
    }

    /// An error for a client. `cause` continues a sentence whose subject is this process.
    pub(super) fn error(&self, kind: ErrorKind, cause: &str) -> Error {
        Error::new(kind, format!("use the socket of log \"{}\"", self.log_name()))
            .with_hint(format!("process {} {cause}", std::process::id()))
    }

    /// Checks the `Hello` of a client that opened the folder `wanted`, on the socket that was bound in `bound`.
    pub(super) fn greet(
        &self,
        version: u32,
        wanted: FolderId,
        bound: FolderId,
    ) -> Result<Welcome, Error> {
        if version != VERSION {
            let cause = format!(
                "uses protocol version {VERSION}, but the client uses version {version}; use the same release \
                 of procession in both"
            );
            Err(self.error(ErrorKind::Version, &cause))
        } else if wanted != bound {
            let cause = "serves another folder, to whose socket this one links; remove the link \".socket\"";
            Err(self.error(ErrorKind::Mismatch, cause))
        } else if folder_id(self.folder()).ok() != Some(bound) {
            // The log would create its next files at the old path.
            let cause =
                "opened the folder before it was moved; move it back, or restart that process";
            Err(self.error(ErrorKind::Mismatch, cause))
        } else {
            self.survey_handles();
            Ok(Welcome {
                log: self.stream.info.uuid,
                record_bytes_max: self.stream.info.record_bytes_max,
                segment_bytes: self.stream.folder.segment_bytes,
                cleanup: self.maintenance.rules().cleanup_policy(),
            })
        }
    }

    fn survey_handles(&self) {
        self.maintenance.offer_rules(survey(self.folder()).unwrap_or_default());
    }

    pub(super) fn append(&self, batch: Batch, starts: Vec<usize>) -> Arc<dyn Receipts> {
        self.appender.append_run(batch, starts)
    }

    pub(super) fn refuse_append(&self) -> Response {
        Response::Failed { error: follows_failure(&self.stream) }
    }

    pub(super) fn controls_may_have_changed(&self) {
        self.stream.folder.control_changes.notify();
    }

    /// The last segment, and the byte up to which it is synced.
    pub(super) fn synced(&self) -> (u64, u64) {
        self.stream.segments().last().map_or((0, 0), |last| (last.id(), last.end()))
    }

    /// Wakes `waker` at the next change of [`synced`](Self::synced).
    pub(super) fn watch(&self, waker: &Waker) {
        let mut watermarks = self.stream.watermarks();
        let current = watermarks.version();
        let _ = watermarks.poll_changed(current, waker);
    }

    /// Removes the lock files and producers of shared handles that are gone.
    pub(super) fn clean_up(&self) -> BoxFuture<'static, ()> {
        self.survey_handles();
        let mut names = self.producer_names();
        names.retain(|name| ClientId::parse(name).is_some_and(|it| it.is_gone(self.folder())));
        let appender = Arc::clone(&self.appender);
        // After a failure, the next call tries again.
        Box::pin(async move {
            futures::future::join_all(names.iter().map(|name| forget(&appender, name))).await;
        })
    }

    pub(super) fn producer_names(&self) -> Vec<String> {
        self.appender.with_queue(|queue| queue.producers().names())
    }

    pub(super) fn enlist(&self, name: String) -> Call {
        let (appender, clean_up) = (Arc::clone(&self.appender), self.clean_up());
        Box::pin(async move {
            clean_up.await;
            Ok(Response::Enlisted { enlisted: enlist(&appender, &name).await? })
        })
    }

    pub(super) fn forget_producer(&self, name: String) -> Call {
        let appender = Arc::clone(&self.appender);
        Box::pin(
            async move { Ok(Response::Forgotten { existed: forget(&appender, &name).await? }) },
        )
    }

    pub(super) fn resize(&self, partitions: u32) -> Call {
        let appender = Arc::clone(&self.appender);
        Box::pin(async move { appender.resize(partitions).await.map(|()| Response::Done) })
    }

    pub(super) fn trim(&self) -> Call {
        let ((reply, response), closed) = (oneshot::channel(), self.closed());
        self.maintenance.trim(reply);
        Box::pin(async move {
            Ok(Response::Trimmed { trimmed: response.await.unwrap_or(Err(closed))? })
        })
    }

    pub(super) fn claim(&self, key: Key, floor: Epoch, start: Option<Offset>, by: &Author) -> Call {
        let request = |reply| authored(ProgressRequest::Claim(key, floor, start, reply), by);
        self.store(request, |claim| Response::Claimed { claim })
    }

    pub(super) fn commit(&self, commits: Vec<(Key, Epoch, Bytes)>, by: &Author) -> Call {
        if let Some(error) = commits.iter().find_map(|(.., it)| Progress::from_bytes(it).err()) {
            return Box::pin(async { Err(error) });
        }
        let request = |reply| authored(ProgressRequest::Commit(commits, reply), by);
        self.store(request, |results| Response::Committed { results })
    }

    pub(super) fn progress(&self, key: Key) -> Call {
        let request = |reply| ProgressRequest::Read(key, reply);
        self.store(request, |progress| Response::Progress { progress })
    }

    pub(super) fn keys(&self) -> Call {
        self.store(ProgressRequest::List, |keys| Response::Keys { keys })
    }

    pub(super) fn forget(&self, key: Key) -> Call {
        self.store(|reply| ProgressRequest::Forget(key, reply), |()| Response::Done)
    }

    pub(super) fn subscriptions(&self) -> Call {
        let ends = self.stream.watermarks().ends().to_vec();
        let request = |reply| ProgressRequest::Subscriptions(self.stream.segments(), ends, reply);
        self.store(request, |states| Response::Subscriptions { states })
    }

    pub(super) fn remove(&self, name: Arc<str>, force: bool) -> Call {
        self.store(|reply| ProgressRequest::Remove { name, force, reply }, |()| Response::Done)
    }

    /// Queues the request at once, so that it precedes the claim of a later owner.
    fn store<T: Send + 'static>(
        &self,
        request: impl FnOnce(Reply<T>) -> ProgressRequest,
        respond: fn(T) -> Response,
    ) -> Call {
        let ((reply, response), closed) = (oneshot::channel(), self.closed());
        self.progress.send(request(reply));
        Box::pin(async move { response.await.unwrap_or(Err(closed)).map(respond) })
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Service").field(&self.log_name()).finish()
    }
}

fn authored(request: ProgressRequest, by: &Author) -> ProgressRequest {
    if matches!(by, Author::Operator) { request.without_members() } else { request }
}
