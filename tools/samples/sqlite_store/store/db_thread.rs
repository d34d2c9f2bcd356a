//! Runs a SQLite connection on its own thread.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};

use futures::channel::oneshot;
use procession::{Error, ErrorKind};
use rusqlite::Connection;

use super::errors::JobError;

/// The maximum queued jobs; more are refused with [`Unavailable`](ErrorKind::Unavailable). A
/// consumer queues one commit, its claims and its turns (256 by default).
const JOBS_MAX: usize = 1_024;

type Job = Box<dyn FnOnce(&mut Connection) + Send>;

/// Runs jobs on a connection, one after the other, on a thread of its own. Cheap to clone; the last
/// clone to go waits for the job that runs, and closes the connection.
///
/// SQLite blocks during an fsync and while another connection has the lock. Inside a future, that
/// would stall every turn on the thread, and could deadlock: a commit would wait for the lock of a
/// handler that needs the same thread to finish.
#[derive(Clone)]
pub(crate) struct DbThread(Arc<Inner>);

struct Inner {
    path: PathBuf,
    jobs: Option<SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl DbThread {
    /// Opens the database on a new thread.
    ///
    /// # Errors
    /// As `open`; [`Unavailable`](ErrorKind::Unavailable) if no thread can be started.
    pub(crate) async fn start(
        path: &Path,
        open: impl FnOnce(&Path) -> Result<Connection, Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let (jobs, waiting) = sync_channel(JOBS_MAX);
        let (opened, wait) = oneshot::channel();
        let own_path = path.to_path_buf();
        let work = move || match open(&own_path) {
            Ok(connection) => {
                // If the caller has gone, there are no jobs.
                drop(opened.send(Ok(())));
                serve(connection, &waiting);
            }
            Err(error) => drop(opened.send(Err(error))),
        };
        let thread = thread::Builder::new().name("sqlite-store".to_owned()).spawn(work);
        let thread = thread.map_err(|cause| {
            Error::new(ErrorKind::Unavailable, "open a database")
                .at_path(path)
                .with_hint(format!("cannot start a thread: {cause}"))
                .caused_by(cause)
        })?;
        let db =
            Self(Arc::new(Inner { path: path.into(), jobs: Some(jobs), thread: Some(thread) }));
        wait.await.map_err(|_| db.gone("open a database"))??;
        Ok(db)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    /// Runs a job; `operation` says in errors what was attempted.
    ///
    /// # Cancel safety
    /// Queued at the first poll. Dropping this afterwards stops the waiting, not the job.
    ///
    /// # Errors
    /// As the job; [`Unavailable`](ErrorKind::Unavailable) if too many wait, and
    /// [`Closed`](ErrorKind::Closed) if an earlier job panicked.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        operation: String,
        job: impl FnOnce(&mut Connection) -> Result<T, JobError> + Send + 'static,
    ) -> Result<T, Error> {
        let (answer, wait) = oneshot::channel();
        // The caller may have stopped waiting.
        let job: Job = Box::new(move |connection| drop(answer.send(job(connection))));
        let jobs = self.0.jobs.as_ref().expect("taken in `drop` alone");
        match jobs.try_send(job) {
            Ok(()) => {}
            Err(TrySendError::Disconnected(_)) => return Err(self.gone(&operation)),
            Err(TrySendError::Full(_)) => {
                return Err(Error::new(ErrorKind::Unavailable, operation)
                    .at_path(self.path())
                    .with_hint(format!(
                        "{JOBS_MAX} calls are already queued for this connection; retry later"
                    )));
            }
        }
        match wait.await {
            Ok(result) => result.map_err(|error| error.during(operation, self.path())),
            Err(_) => Err(self.gone(&operation)),
        }
    }

    fn gone(&self, operation: &str) -> Error {
        Error::new(ErrorKind::Closed, operation.to_owned())
            .at_path(self.path())
            .with_hint("the thread of this connection panicked; open the database again")
    }
}

fn serve(mut connection: Connection, waiting: &Receiver<Job>) {
    for job in waiting {
        job(&mut connection);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take()
            // A job may own the last clone.
            && thread.thread().id() != thread::current().id()
        {
            // A panic has already been printed and reported to the waiting callers.
            let _ = thread.join();
        }
    }
}
