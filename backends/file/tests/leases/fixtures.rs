//! A log with one partition, and servers and workers on threads of the test.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::channel::oneshot;
use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Error, Failure, Handle, Record, Summary, Turn, Warning};
use procession_file::FileLog;
use procession_file::leases::{LeaseServer, LeaseWorker, WorkerHandle, WorkerSummary};
use procession_testkit::CountAttempts;

use crate::children::PATIENCE;

/// For tests in which a lease expires. Other workers must renew within it on a loaded machine.
pub(crate) const SHORT: Duration = Duration::from_secs(2);
/// For tests in which none may.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

pub(crate) struct Site {
    pub(crate) log: FileLog,
    /// The server's folder, whose path is too long for a socket address.
    pub(crate) folder: PathBuf,
    pub(crate) parent: tempfile::TempDir,
}

impl Site {
    pub(crate) fn new<K: AsRef<str>>(records: impl IntoIterator<Item = (K, K)>) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let log = FileLog::open(parent.path().join("log")).partitions(1).open_blocking().unwrap();
        let producer = log.producer();
        let record =
            |(key, payload): (K, K)| Record::new(key.as_ref(), payload.as_ref().to_owned());
        let sends = records.into_iter().map(|it| producer.send(record(it)));
        block_on(futures::future::try_join_all(sends)).unwrap();
        Self { log, folder: parent.path().join("leases".repeat(25)), parent }
    }

    pub(crate) fn subscribe(&self) -> ConsumerBuilder {
        self.log.subscribe("s").count_attempts()
    }

    pub(crate) fn serve(&self, builder: ConsumerBuilder, lease: Duration) -> Server {
        let (sender, warnings) = channel();
        let builder = builder.on_warning(move |warning| drop(sender.send(warning.clone())));
        let server = LeaseServer::bind(&self.folder, builder.stream().unwrap()).unwrap();
        let (handle, run) = (server.handle(), server.lease_duration(lease).run());
        Server { handle, warnings, thread: thread::spawn(|| block_on(run)) }
    }

    /// A worker whose turns end when the test answers them.
    pub(crate) fn worker(&self, configure: impl FnOnce(LeaseWorker) -> LeaseWorker) -> Worker {
        let (worker, (sender, turns)) = (configure(LeaseWorker::new(&self.folder)), channel());
        let handle = worker.handle();
        let run = worker.run(move |turn| {
            let (reply, result) = oneshot::channel();
            sender.send((turn, reply)).unwrap();
            async { result.await.expect("the test dropped the reply") }
        });
        Worker { handle, turns, thread: thread::spawn(|| block_on(run)) }
    }

    /// Like `worker`, but the handler blocks one of two threads and cannot be cancelled.
    pub(crate) fn blocking_worker(&self) -> Worker {
        let (worker, (sender, turns)) = (LeaseWorker::new(&self.folder).concurrency(2), channel());
        let handle = worker.handle();
        let run = worker.run_blocking(move |turn| {
            let (reply, result) = oneshot::channel();
            sender.send((turn, reply)).unwrap();
            thread::spawn(|| block_on(result)).join().unwrap().unwrap()
        });
        Worker { handle, turns, thread: thread::spawn(|| block_on(run)) }
    }
}

pub(crate) struct Server {
    pub(crate) handle: Handle,
    pub(crate) warnings: Receiver<Warning>,
    thread: JoinHandle<Result<Summary, Error>>,
}

impl Server {
    /// Waits for a warning whose text contains `text`.
    #[track_caller]
    pub(crate) fn warning(&self, text: &str) -> Warning {
        loop {
            let warning = self.warnings.recv_timeout(PATIENCE).unwrap();
            if warning.to_string().contains(text) {
                return warning;
            }
        }
    }

    pub(crate) fn join(self) -> Result<Summary, Error> {
        self.thread.join().unwrap()
    }

    pub(crate) fn stop(self) -> Summary {
        self.handle.request_shutdown();
        self.join().unwrap()
    }
}

/// Ends a turn. It is cancelled when the handler is dropped.
pub(crate) type Reply = oneshot::Sender<Result<(), Failure>>;

pub(crate) struct Worker {
    pub(crate) handle: WorkerHandle,
    turns: Receiver<(Turn, Reply)>,
    thread: JoinHandle<Result<WorkerSummary, Error>>,
}

impl Worker {
    #[track_caller]
    pub(crate) fn next(&self) -> (Turn, Reply) {
        self.turns.recv_timeout(PATIENCE).unwrap()
    }

    /// The next turn, which must have this payload and attempt.
    #[track_caller]
    pub(crate) fn expect(&self, payload: &str, attempt: u32) -> Reply {
        let (turn, reply) = self.next();
        assert_eq!((str::from_utf8(turn.payload()).unwrap(), turn.attempt()), (payload, attempt));
        reply
    }

    pub(crate) fn join(self) -> Result<WorkerSummary, Error> {
        self.thread.join().unwrap()
    }

    pub(crate) fn stop(self) -> WorkerSummary {
        self.handle.request_shutdown();
        self.join().unwrap()
    }
}
