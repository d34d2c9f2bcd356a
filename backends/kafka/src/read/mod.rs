//! Reading at any offset without a consumer group.
//!
//! ```text
//!  read ──> Reader ──> Fetcher ──> brokers        one thread while it has a client; runs jobs in order
//!  ends ──> Reader ──> Clients ──> brokers        a pool and a client that all topics share
//!  changed ──> EndOffsets <── Watch <── Clients   one thread while there are waiters
//!  leader_epochs ──> a temporary client           detects truncation after an outage
//! ```

mod batch;
mod client;
mod end_offsets;
mod fetcher;
mod leader_epochs;
mod reach;
mod read_ahead;
mod shares;
mod thread;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{
    Budget, Chunk, Error, ErrorKind, LogInfo, Offset, Partition, Position, Version, Want,
};

use crate::cluster::{Clients, Isolation, sleep_before_retry};
use crate::config::KafkaOptions;
use crate::support::errors::{error, spawn_failed};
use crate::support::pool::Lane;
use client::Offsets;
use end_offsets::EndOffsets;
use fetcher::Fetcher;
pub(crate) use leader_epochs::{TopicPartition, leader_epochs};
use thread::ReaderThread;
use watch::Watch;

/// Serves the reads and offset queries of one log.
pub(crate) struct Reader {
    options: KafkaOptions,
    end_offsets: Arc<EndOffsets>,
    thread: ReaderThread,
    clients: Arc<Clients>,
    isolation: Isolation,
    /// A topic that fails occupies one thread of the pool, however many queries wait.
    lane: Lane,
}

impl Reader {
    pub(crate) fn new(
        options: &KafkaOptions,
        clients: &Arc<Clients>,
        isolation: Isolation,
        partitions: usize,
    ) -> Self {
        let options = match isolation {
            Isolation::Configured => options.clone(),
            Isolation::Uncommitted => options.clone().set("isolation.level", "read_uncommitted"),
        };
        let thread = ReaderThread::new(options.clone(), Arc::downgrade(clients));
        let end_offsets = Arc::new(EndOffsets::new(partitions));
        let (clients, lane) = (Arc::clone(clients), Lane::new());
        Self { options, end_offsets, thread, clients, isolation, lane }
    }

    /// No read is expected soon.
    pub(crate) fn close_client(&self) {
        self.thread.close_client();
    }

    /// Partitions were added.
    pub(crate) fn add_partitions(&self, partitions: usize) {
        self.end_offsets.add_partitions(partitions);
    }

    /// `refresh` runs on the reader thread if a partition is not known yet: a member can be assigned
    /// one that was added before this log has noticed it.
    pub(crate) async fn read(
        &self,
        refresh: impl FnOnce() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        wants: &[Want],
        max: Budget,
    ) -> Result<Vec<Chunk>, Error> {
        let (wants, end_offsets) = (wants.to_vec(), Arc::clone(&self.end_offsets));
        self.request(move |fetcher| {
            let known = end_offsets.partitions() as u32;
            if wants.iter().any(|want| want.partition.get() >= known) {
                fetcher.check_partitions(&*refresh()?, &wants)?;
            }
            fetcher.read(&end_offsets, &wants, max)
        })
        .await
    }

    /// The offset at `at` in every partition. `refresh` runs on the pool and may block.
    pub(crate) async fn ends(
        &self,
        refresh: impl FnOnce() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let end_offsets = Arc::clone(&self.end_offsets);
        self.query(move |client| {
            let partitions: Vec<_> = (0..refresh()?.partitions.get()).map(Partition::new).collect();
            client.note_ends(&partitions, at, &end_offsets)
        })
        .await
    }

    /// The offset at `at` in each of these partitions, which must exist.
    pub(crate) async fn ends_of(
        &self,
        partitions: &[Partition],
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let (partitions, end_offsets) = (partitions.to_vec(), Arc::clone(&self.end_offsets));
        self.query(move |client| client.note_ends(&partitions, at, &end_offsets)).await
    }

    /// The offset at `at` in one partition, if it exists. The caller may know the partition from a
    /// broker with newer metadata, so `refresh` is retried until the deadline.
    pub(crate) async fn end(
        &self,
        refresh: impl Fn() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        partition: Partition,
        at: Position,
    ) -> Result<Option<Offset>, Error> {
        let known = self.end_offsets.partitions() as u32;
        let end_offsets = Arc::clone(&self.end_offsets);
        self.query(move |client| {
            let deadline = Instant::now() + client.timeout;
            // Metadata grows with the topic, so it is requested only for a partition that is not known yet.
            while partition.get() >= known && partition.get() >= refresh()?.partitions.get() {
                if !sleep_before_retry(deadline) {
                    return Ok(None);
                }
            }
            Ok(client.note_ends(&[partition], at, &end_offsets)?.pop())
        })
        .await
    }

    pub(crate) async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let mut changed = pin!(self.end_offsets.changed(seen));
        poll_fn(|cx| {
            let polled = changed.as_mut().poll(cx);
            // Registered first, so a stopping watch thread either sees this waiter or is replaced
            // here.
            if polled.is_pending() && self.end_offsets.start_watching() {
                let watch = Watch {
                    clients: Arc::downgrade(&self.clients),
                    isolation: self.isolation,
                    topic: self.options.topic.clone(),
                    timeout: self.options.connect_within,
                    end_offsets: Arc::clone(&self.end_offsets),
                };
                watch.start();
            }
            polled
        })
        .await
    }

    /// Runs `query` on the shared pool and client, after this reader's earlier ones.
    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(SharedClient<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        const OPERATION: &str = "list the offsets of a log";
        let (clients, isolation) = (Arc::clone(&self.clients), self.isolation);
        let (topic, timeout) = (self.options.topic.clone(), self.options.connect_within);
        let shown_by = self.options.shown_by;
        let job = move |is_awaited: bool| {
            if !is_awaited {
                return Err(Error::new(ErrorKind::Closed, OPERATION));
            }
            query(SharedClient { clients: &clients, isolation, topic: &topic, timeout, shown_by })
        };
        self.clients.pool().run(self.lane, OPERATION, job).await
    }

    /// Runs `request` on the reader thread, starting that if necessary.
    async fn request<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Fetcher) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        let job = move |fetcher: Result<&mut Fetcher, Error>| {
            let answer = fetcher.and_then(request);
            let answered = is_answered(&answer);
            // The future may have been dropped.
            drop(reply.send(answer));
            answered
        };
        self.thread.send(Box::new(job)).map_err(|cause| spawn_failed(self.operation(), &cause))?;
        let panicked = |_| {
            let error = Error::new(ErrorKind::Unavailable, self.operation());
            Err(error.with_hint("the reader thread panicked; see stderr"))
        };
        answer.await.unwrap_or_else(panicked)
    }

    fn operation(&self) -> String {
        format!("read log \"{}\"", self.options.topic)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.end_offsets.close();
    }
}

/// Queries the offsets of one topic on the client that all topics share. Its methods block.
struct SharedClient<'a> {
    clients: &'a Clients,
    isolation: Isolation,
    topic: &'a str,
    timeout: Duration,
    shown_by: Option<Instant>,
}

impl SharedClient<'_> {
    /// Like [`ends`](Self::ends), and tells `known` of the end offsets.
    fn note_ends(
        &self,
        partitions: &[Partition],
        at: Position,
        known: &EndOffsets,
    ) -> Result<Vec<Offset>, Error> {
        let ends = self.ends(partitions, at)?;
        if at == Position::End {
            partitions.iter().zip(&ends).for_each(|(it, end)| known.advance(*it, *end));
        }
        Ok(ends)
    }

    /// The first attempt has half of the time, because its client may have lost all brokers. The second has a new
    /// client and the whole time, because the broker may only be slow.
    fn ends(&self, partitions: &[Partition], at: Position) -> Result<Vec<Offset>, Error> {
        match (Self { timeout: self.timeout / 2, ..*self }).ends_once(partitions, at) {
            Err(error) if error.is_retryable() => self.ends_once(partitions, at),
            answer => answer,
        }
    }

    fn ends_once(&self, partitions: &[Partition], at: Position) -> Result<Vec<Offset>, Error> {
        let Self { clients, isolation, topic, timeout, shown_by } = *self;
        let failed = |cause| error(format!("read log \"{topic}\""), cause);
        let consumer = clients.queries(isolation).map_err(failed)?;
        let answer = Offsets { consumer: &consumer, topic, timeout, shown_by }.ends(partitions, at);
        if !is_answered(&answer) {
            clients.retire(&consumer);
        }
        answer
    }
}

/// A client that got no response may never reconnect (see `native::Rebootstrap`).
fn is_answered<T>(answer: &Result<T, Error>) -> bool {
    let no_response = [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Denied];
    !answer.as_ref().is_err_and(|error| no_response.contains(&error.kind()))
}
