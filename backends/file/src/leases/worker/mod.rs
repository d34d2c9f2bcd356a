//! The worker's side. Slots run the handler, and a thread holds the connection, so a handler that blocks does not
//! stop the renewals.
//!
//! | Module | Job |
//! |---|---|
//! | `link` | What the slots, the handles and the thread pass to each other |
//! | `slot` | Asks for a turn, runs the handler and reports its result, in a loop |
//! | `connection` | One connection: its leases and their renewal |
//! | `client` | The thread: connects, and connects again |

mod client;
mod connection;
mod link;
mod slot;

use std::future::{Future, ready};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::join_all;
use procession_core::{BoxError, Error, ErrorKind, Turn};

use self::client::Client;
use self::connection::OPERATION;
use self::link::Link;
pub use self::link::WorkerSummary;
use super::protocol::NAME_CHARS_MAX;
use crate::errors::{spawn_failed, system};

/// Runs a handler on turns that it leases from a [`LeaseServer`](super::LeaseServer) on this host.
///
/// The handler is that of [`Consumer::run`](procession_core::Consumer::run). A [`Failure`](procession_core::Failure)
/// keeps its class, and any other error or a panic is transient. A separate thread renews the leases, so a handler may
/// run for any time and may block.
///
/// If a lease is lost or cancelled, the handler's future is dropped. A handler that blocks, or whose process is
/// suspended, can outlive its lease and overlap the group's next turn. Its result is refused; use
/// [`Turn::fencing_token`] to refuse its effects too.
///
/// The worker waits for the server to start, and connects again after a restart.
#[derive(Debug)]
#[must_use = "a worker does nothing until it is run"]
pub struct LeaseWorker {
    folder: PathBuf,
    name: String,
    concurrency: usize,
    until_shutdown: bool,
    link: Arc<Link>,
}

/// Inspects and shuts down a [`LeaseWorker`]. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug)]
pub struct WorkerHandle(Arc<Link>);

impl LeaseWorker {
    /// A worker for the server that binds `folder`. Performs no I/O.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        let (folder, name) = (folder.into(), format!("process {}", std::process::id()));
        Self { folder, name, concurrency: 1, until_shutdown: false, link: Arc::default() }
    }

    /// Sets the name in the consumer's status and warnings. It is truncated to 100 characters, and the process id is
    /// added.
    pub fn name(mut self, name: &str) -> Self {
        self.name = format!("{name:.NAME_CHARS_MAX$} (process {})", std::process::id());
        self
    }

    /// Sets how many turns it runs at once, each of another group. The default is 1.
    pub const fn concurrency(mut self, turns: usize) -> Self {
        self.concurrency = turns;
        self
    }

    /// Stops when the consumer shuts down cleanly or reaches its end, instead of waiting for the next one. It still
    /// waits after a crash or a failure of the consumer.
    pub const fn until_shutdown(mut self) -> Self {
        self.until_shutdown = true;
        self
    }

    /// Returns a handle to inspect or shut down the worker.
    #[must_use]
    pub fn handle(&self) -> WorkerHandle {
        WorkerHandle(Arc::clone(&self.link))
    }

    /// Calls `handler` for each turn, until [`WorkerHandle::request_shutdown`]. Handlers run inside this future, on any
    /// executor, so one that blocks delays the other turns of this worker.
    ///
    /// # Cancel safety
    /// Dropping the future loses no records, but acts like a crash: each running turn counts as an attempt.
    ///
    /// # Errors
    /// [`Denied`](ErrorKind::Denied) without permission to connect; [`Version`](ErrorKind::Version) or
    /// [`Mismatch`](ErrorKind::Mismatch) if the folder is served with another protocol; [`Config`](ErrorKind::Config) if
    /// the concurrency is 0; [`Unavailable`](ErrorKind::Unavailable) if a thread cannot start.
    #[allow(clippy::future_not_send, reason = "it is `Send` if the handler is")]
    pub async fn run<H, F, E>(self, handler: H) -> Result<WorkerSummary, Error>
    where
        H: Fn(Turn) -> F,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        let stopped = self.start()?;
        // Declared before the slots, so that their handlers are dropped before the connection is closed.
        let _disconnect = OnDrop(|| self.link.disconnect());
        join_all((0..self.concurrency).map(|_| slot::run(&self.link, &handler))).await;
        self.result(stopped).await
    }

    /// Like [`run`](Self::run), for a synchronous handler. It runs on as many threads as the
    /// [`concurrency`](Self::concurrency), and cannot be cancelled.
    ///
    /// # Cancel safety
    /// Dropping the future is like [`WorkerHandle::request_shutdown`].
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_blocking<H, E>(self, handler: H) -> Result<WorkerSummary, Error>
    where
        H: Fn(Turn) -> Result<(), E> + Send + Sync + 'static,
        E: Into<BoxError>,
    {
        let (stopped, handler) = (self.start()?, Arc::new(handler));
        let _leave = OnDrop(|| self.link.leave());
        let slots = (0..self.concurrency).map(|index| {
            let (link, handler) = (Arc::clone(&self.link), Arc::clone(&handler));
            let run = move || block_on(slot::run(&link, &|turn| ready(handler(turn))));
            self.spawn(format!("procession-turns-{index}"), run)
        });
        let slots = slots.collect::<Result<Vec<_>, _>>()?;
        join_all(slots).await;
        self.result(stopped).await
    }

    fn start(&self) -> Result<oneshot::Receiver<Result<(), Error>>, Error> {
        if self.concurrency == 0 {
            return Err(self.error(ErrorKind::Config, "`concurrency` is 0; set it to at least 1"));
        }
        let (folder, name, link) = (self.folder.clone(), self.name.clone(), Arc::clone(&self.link));
        let client = Client::new(folder, name, self.until_shutdown, link);
        let client = client.map_err(|e| system(OPERATION, &self.folder, e))?;
        self.spawn("procession-worker".to_owned(), move || client.run())
    }

    fn spawn<T: Send + 'static>(
        &self,
        name: String,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>, Error> {
        let (done, result) = oneshot::channel();
        let spawned = thread::Builder::new().name(name).spawn(move || drop(done.send(work())));
        spawned.map(|_| result).map_err(|e| spawn_failed(OPERATION, &self.folder, e))
    }

    async fn result(
        &self,
        stopped: oneshot::Receiver<Result<(), Error>>,
    ) -> Result<WorkerSummary, Error> {
        let hint = "the worker's thread panicked; see its message on standard error";
        stopped.await.map_err(|_| self.error(ErrorKind::Unknown, hint))??;
        Ok(self.link.summary())
    }

    fn error(&self, kind: ErrorKind, hint: &'static str) -> Error {
        Error::new(kind, OPERATION).at_path(&self.folder).with_hint(hint)
    }
}

impl WorkerHandle {
    /// Starts a graceful shutdown and returns at once. The worker takes no more turns, and its future resolves when the
    /// running ones have finished.
    pub fn request_shutdown(&self) {
        self.0.leave();
    }

    /// The current counters.
    #[must_use]
    pub fn counts(&self) -> WorkerSummary {
        self.0.summary()
    }
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
