//! The thread that writes the journal and moves committed records to the spool.
//!
//! A request that was submitted runs to its end here, whatever happens to the caller's future. Requests that arrive
//! during a sync share the next one.

use std::collections::HashSet;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::join_all;
use procession_core::{Error, ErrorKind, Producer};

use super::entry::Entry;
use super::journal::Journal;
use super::message::{HalfId, HalfMessage};
use super::report;
use super::table::{Decision, Now, Table, weight};
use crate::spool::Spool;
use crate::sync::lock;

const BATCH_MAX: usize = 1024;
/// The interval between attempts to append to a spool that has refused a record.
const RETRY_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) enum Change {
    /// Its weight is reserved in the table.
    Prepare(HalfMessage),
    Decide(HalfId, Decision),
    CountCheck(HalfId),
}

pub(super) type Reply = oneshot::Sender<Result<(), Error>>;
pub(super) type Request = (Change, Reply);

#[derive(Debug)]
pub(super) struct Worker {
    name: String,
    table: Arc<Mutex<Table>>,
    journal: Journal,
    spool: Spool,
    producer: Producer,
    /// Set while the spool refuses committed records.
    retry_at: Option<Instant>,
}

impl Change {
    const fn id(&self) -> HalfId {
        match self {
            Self::Prepare(message) => message.id,
            Self::Decide(id, _) | Self::CountCheck(id) => *id,
        }
    }
}

impl Worker {
    /// Also spools the records whose commit a crash interrupted.
    pub(super) async fn recover(
        name: String,
        table: Arc<Mutex<Table>>,
        journal: Journal,
        spool: Spool,
    ) -> Self {
        let producer =
            Producer::builder(spool.log().clone()).absent_key(spool.absent_key()).build();
        let mut worker = Self { name, table, journal, spool, producer, retry_at: None };
        worker.hand_over().await;
        report::counts(&worker.name, lock(&worker.table).counts());
        worker
    }

    /// Serves requests until their sender is dropped, then closes the journal.
    pub(super) fn run(mut self, requests: &Receiver<Request>) -> Result<(), Error> {
        let mut next = None;
        loop {
            let first = match (next.take(), self.retry_at) {
                (Some(request), _) => Ok(request),
                (None, None) => requests.recv().map_err(Into::into),
                (None, Some(at)) => {
                    requests.recv_timeout(at.saturating_duration_since(Instant::now()))
                }
            };
            if matches!(first, Err(RecvTimeoutError::Disconnected)) {
                lock(&self.table).set_all_in_doubt();
                return block_on(self.journal.close());
            }
            let (mut batch, mut ids) = (Vec::new(), HashSet::new());
            for request in first.into_iter().chain(requests.try_iter()).take(BATCH_MAX) {
                // A second change to one message depends on the outcome of the first.
                if !ids.insert(request.0.id()) {
                    next = Some(request);
                    break;
                }
                batch.push(request);
            }
            block_on(self.serve(batch));
        }
    }

    async fn serve(&mut self, batch: Vec<Request>) {
        let (mut entries, mut waiting, mut answers) = (Vec::new(), Vec::new(), Vec::new());
        for (change, reply) in batch {
            match self.plan(change) {
                Ok(Some(entry)) => {
                    entries.push(entry);
                    waiting.push(reply);
                }
                other => answers.push((reply, other.map(drop))),
            }
        }
        let results = self.journal.append(&entries).await;
        for ((entry, reply), result) in entries.into_iter().zip(waiting).zip(results) {
            self.settle(entry, result.is_ok());
            answers.push((reply, result));
        }
        // Before the replies, so that a `Spool::send` after a commit cannot overtake it.
        if self.retry_at.is_none_or(|at| at <= Instant::now()) {
            self.hand_over().await;
        }
        let counts = lock(&self.table).counts();
        report::counts(&self.name, counts);
        for (reply, result) in answers {
            // The caller may have dropped its future.
            let _ = reply.send(result);
        }
        self.compact().await;
    }

    fn plan(&self, change: Change) -> Result<Option<Entry>, Error> {
        match change {
            Change::Prepare(message) => {
                let at = message.prepared_at;
                Ok(Some(Entry::Prepared(message, at)))
            }
            Change::Decide(id, decision) => lock(&self.table).decide(id, decision),
            Change::CountCheck(id) => Ok(lock(&self.table).count_check(id, Now::read())),
        }
    }

    fn settle(&self, entry: Entry, stored: bool) {
        let mut table = lock(&self.table);
        if let Entry::Prepared(message, _) = &entry {
            table.release(weight(message));
        }
        if let (Entry::Committed(id), false) = (&entry, stored) {
            table.set_in_doubt(*id, true);
        }
        let unresolved = stored.then(|| table.apply(entry, Now::read())).flatten();
        drop(table);
        if let Some(message) = unresolved {
            report::unresolved(&self.name, &message);
        }
    }

    /// Appends the committed records to the spool, in commit order per key, until it refuses one.
    async fn hand_over(&mut self) {
        let mut failure = None;
        while failure.is_none() {
            let records = lock(&self.table).next_to_spool(BATCH_MAX);
            if records.is_empty() {
                break;
            }
            let sends = records.iter().map(|(_, record)| self.producer.send(record.clone()));
            let mut spooled = Vec::new();
            for ((id, _), result) in records.iter().zip(join_all(sends).await) {
                match result {
                    Ok(_) => spooled.push(Entry::Spooled(*id)),
                    Err(error) => failure = Some(error),
                }
            }
            if !spooled.is_empty() {
                // Not awaited: if these entries are lost, the next open only repeats their records.
                drop(self.journal.start(&spooled));
            }
            spooled.into_iter().for_each(|entry| self.settle(entry, true));
        }
        if let (Some(error), None) = (&failure, self.retry_at) {
            tracing::warn!(
                spool = self.name,
                "committed half messages wait for the spool: {error}"
            );
        }
        // After any other error the spool is closed or poisoned, and `send` reports that.
        self.spool
            .set_reserved(failure.as_ref().is_some_and(|error| error.kind() == ErrorKind::Full));
        self.retry_at = failure.map(|_| Instant::now() + RETRY_EVERY);
    }

    async fn compact(&mut self) {
        if !self.journal.needs_snapshot(lock(&self.table).snapshot_bytes()) {
            return;
        }
        let snapshot = lock(&self.table).snapshot();
        if let Err(error) = self.journal.write_snapshot(&snapshot).await {
            tracing::warn!(
                spool = self.name,
                "cannot compact the journal of half messages: {error}"
            );
        }
    }
}
