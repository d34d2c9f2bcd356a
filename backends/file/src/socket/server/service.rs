//! Executes the requests of clients on the components of an open log.

use std::path::Path;
use std::sync::Arc;

use procession_core::{
    Batch, BoxFuture, CleanupPolicy, Epoch, Error, ErrorKind, Key, Offset, Progress, Receipts,
};

use crate::append::appender::Appender;
use crate::append::enlist::enlist;
use crate::append::refusal::follows_failure;
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::progress::ProgressRequest;
use crate::segment::stream::SegmentStream;
use crate::socket::address::folder_id;
use crate::socket::protocol::{FolderId, Response, VERSION, Welcome};

/// A request that has started.
pub(super) type Call = BoxFuture<'static, Result<Response, Error>>;

/// It holds no `FileLog`, so clients do not keep the log open.
#[derive(Debug)]
pub(crate) struct Service {
    stream: Arc<SegmentStream>,
    appender: Arc<Appender>,
    progress: Arc<Mailbox<ProgressRequest>>,
    welcome: Welcome,
}

impl Service {
    pub(crate) fn new(
        stream: Arc<SegmentStream>,
        appender: Arc<Appender>,
        progress: Arc<Mailbox<ProgressRequest>>,
        cleanup: CleanupPolicy,
        short_lived: bool,
    ) -> Self {
        let welcome = Welcome {
            log: stream.info.uuid,
            record_bytes_max: stream.info.record_bytes_max,
            segment_bytes: stream.folder.segment_bytes,
            cleanup,
            short_lived,
        };
        Self { stream, appender, progress, welcome }
    }

    pub(super) fn log_name(&self) -> &str {
        &self.stream.info.name
    }

    pub(super) fn folder(&self) -> &Path {
        &self.stream.folder.path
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
            Ok(self.welcome)
        }
    }

    pub(super) fn append(&self, batch: Batch, starts: Vec<usize>) -> Arc<dyn Receipts> {
        self.appender.append_run(batch, starts)
    }

    pub(super) fn refuse_append(&self) -> Response {
        Response::Failed { error: follows_failure(&self.stream) }
    }

    pub(super) fn synced(&self) -> Response {
        let segments = self.stream.segments();
        let (segment, byte) = segments.last().map_or((0, 0), |last| (last.id(), last.end()));
        Response::Synced { segment, byte }
    }

    pub(super) fn enlist(&self, name: String) -> Call {
        let appender = Arc::clone(&self.appender);
        Box::pin(
            async move { Ok(Response::Enlisted { enlisted: enlist(&appender, &name).await? }) },
        )
    }

    pub(super) fn claim(&self, key: Key, floor: Epoch, start: Option<Offset>) -> Call {
        let checked = self.check(&key);
        let request =
            move |reply| ProgressRequest::Claim(key, floor, start, reply).without_members();
        self.store(checked, request, |claim| Response::Claimed { claim })
    }

    pub(super) fn commit(&self, commits: Vec<(Key, Epoch, Progress)>) -> Call {
        let checked = commits.iter().try_for_each(|(key, ..)| self.check(key));
        let encode =
            |(key, epoch, progress): (_, _, Progress)| (key, epoch, progress.to_bytes().into());
        let items = commits.into_iter().map(encode).collect();
        let request = |reply| ProgressRequest::Commit(items, reply).without_members();
        self.store(checked, request, |results| Response::Committed { results })
    }

    pub(super) fn progress(&self, key: Key) -> Call {
        let request = |reply| ProgressRequest::Read(key, reply);
        self.store(Ok(()), request, |progress| Response::Progress { progress })
    }

    /// A client may change only the progress in this log's partitions.
    fn check(&self, key: &Key) -> Result<(), Error> {
        let info = &self.stream.info;
        if key.log == info.uuid && key.partition.get() < info.partitions.get() {
            return Ok(());
        }
        Err(self.error(ErrorKind::NotFound, &format!("has no partition for {key}")))
    }

    fn store<T: Send + 'static>(
        &self,
        checked: Result<(), Error>,
        request: impl FnOnce(Reply<T>) -> ProgressRequest + Send + 'static,
        respond: fn(T) -> Response,
    ) -> Call {
        let progress = Arc::clone(&self.progress);
        let closed = self.closed();
        Box::pin(async move {
            checked?;
            progress.request(request, || closed).await.map(respond)
        })
    }
}
