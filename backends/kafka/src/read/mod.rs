//! Reading at any offset without a consumer group. Each read assigns, fetches and unassigns.
//!
//! ```text
//!  read, ends ──> Reader ──> Client ──> brokers   one thread, which runs jobs in order
//!  changed ──> EndOffsets <── watch <── Client    one thread while there are waiters
//!  leader_epochs ──> a temporary client           detects truncation after an outage
//! ```

mod batch;
mod client;
mod end_offsets;
mod leader_epochs;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{
    Budget, Chunk, Error, ErrorKind, LogId, LogInfo, Offset, Partition, PartitionId, Position,
    Stored, Timestamp, Version, Want,
};
use rdkafka::error::RDKafkaErrorCode as Code;

use crate::cluster::sleep_before_retry;
use crate::config::KafkaOptions;
use crate::native::{EventKind, Message};
use crate::support::buffers::join;
use crate::support::errors::{error, kind_of, spawn_failed};
use crate::support::{lock, partition_id, spawn, time_left};
use batch::ReadBatch;
use client::Client;
use end_offsets::EndOffsets;
pub(crate) use leader_epochs::{TopicPartition, leader_epochs};

/// Serves the reads and offset queries of one log.
pub(crate) struct Reader {
    options: KafkaOptions,
    end_offsets: Arc<EndOffsets>,
    /// The reader thread's queue, once it has started.
    jobs: Mutex<Option<Sender<Job>>>,
}

/// Returns whether the client is still usable.
type Job = Box<dyn FnOnce(Result<&Client, Error>) -> bool + Send>;

/// How long an idle client is kept. It is not polled meanwhile, so connection errors would
/// accumulate.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// How long a read of several partitions waits for the next record. Their fetches start one after another, and
/// a second read would have to assign them all again.
const LINGER: Duration = Duration::from_millis(50);

/// Small fetches: what is read ahead of one read is lost to the next.
const DEFAULTS: [(&str, &str); 4] = [
    ("fetch.wait.max.ms", "10"),
    ("queued.min.messages", "10000"),
    ("queued.max.messages.kbytes", "4096"),
    ("fetch.queue.backoff.ms", "5"),
];

impl Reader {
    pub(crate) fn new(options: KafkaOptions, partitions: usize) -> Self {
        let end_offsets = Arc::new(EndOffsets::new(partitions));
        Self { options, end_offsets, jobs: Mutex::default() }
    }

    /// Partitions were added.
    pub(crate) fn add_partitions(&self, partitions: usize) {
        self.end_offsets.add_partitions(partitions);
    }

    pub(crate) async fn read(
        &self,
        info: Arc<LogInfo>,
        wants: &[Want],
        max: Budget,
    ) -> Result<Vec<Chunk>, Error> {
        let (wants, end_offsets) = (wants.to_vec(), Arc::clone(&self.end_offsets));
        self.request(move |client| read(client, &end_offsets, &info, &wants, max)).await
    }

    /// The offset at `at` in every partition. `refresh` runs on the reader thread and may block.
    pub(crate) async fn ends(
        &self,
        refresh: impl FnOnce() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let end_offsets = Arc::clone(&self.end_offsets);
        self.request(move |client| {
            let partitions: Vec<_> = (0..refresh()?.partitions.get()).map(Partition::new).collect();
            let ends = client.ends(&partitions, at)?;
            if at == Position::End {
                partitions.into_iter().zip(&ends).for_each(|(p, end)| end_offsets.advance(p, *end));
            }
            Ok(ends)
        })
        .await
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
        self.request(move |client| {
            let deadline = client.deadline();
            // Metadata grows with the topic, so it is requested only for a partition that is not known yet.
            while partition.get() >= known && partition.get() >= refresh()?.partitions.get() {
                if !sleep_before_retry(deadline) {
                    return Ok(None);
                }
            }
            let end = client.ends(&[partition], at)?.pop();
            if let (Position::End, Some(end)) = (at, end) {
                end_offsets.advance(partition, end);
            }
            Ok(end)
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
                watch::start(&self.options, &self.end_offsets);
            }
            polled
        })
        .await
    }

    /// Runs `request` on the reader thread, starting that if necessary.
    async fn request<T: Send + 'static>(
        &self,
        request: impl FnOnce(&Client) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        let job = move |client: Result<&Client, Error>| {
            let answer = client.and_then(request);
            let no_response = [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Denied];
            let answered = !answer.as_ref().is_err_and(|error| no_response.contains(&error.kind()));
            // The future may have been dropped.
            drop(reply.send(answer));
            answered
        };
        self.send(Box::new(job))?;
        let panicked = |_| {
            let error = Error::new(ErrorKind::Unavailable, self.operation());
            Err(error.with_hint("the reader thread panicked; see stderr"))
        };
        answer.await.unwrap_or_else(panicked)
    }

    fn send(&self, job: Job) -> Result<(), Error> {
        let mut jobs = lock(&self.jobs);
        let job = match &*jobs {
            Some(sender) => match sender.send(job) {
                Ok(()) => return Ok(()),
                Err(mpsc::SendError(job)) => job,
            },
            None => job,
        };
        let (sender, receiver) = mpsc::channel::<Job>();
        let options = self.options.clone();
        let serve = move || {
            let mut client = None;
            loop {
                let next = match &client {
                    Some(_) => receiver.recv_timeout(IDLE_MAX),
                    None => receiver.recv().map_err(RecvTimeoutError::from),
                };
                let job: Job = match next {
                    Ok(job) => job,
                    Err(RecvTimeoutError::Timeout) => {
                        client = None;
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                };
                let answered = match &client {
                    Some(client) => job(Ok(client)),
                    None => match Client::new(&options, &DEFAULTS) {
                        Ok(made) => job(Ok(client.insert(made))),
                        Err(error) => job(Err(error)),
                    },
                };
                // The client may never reconnect (see `native::Rebootstrap`).
                if !answered {
                    client = None;
                }
            }
        };
        spawn("read", serve).map_err(|cause| spawn_failed(self.operation(), &cause))?;
        // The receiver is alive: the thread has just started.
        let _ = sender.send(job);
        *jobs = Some(sender);
        Ok(())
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

fn read(
    client: &Client,
    end_offsets: &EndOffsets,
    info: &LogInfo,
    wants: &[Want],
    max: Budget,
) -> Result<Vec<Chunk>, Error> {
    let refused = |want: &Want, kind| {
        let partition = PartitionId::new(LogId::new(0), want.partition);
        let error = Error::new(kind, format!("read log \"{}\"", info.name));
        error.in_partition(partition).at_offset(want.from)
    };
    if let Some(want) = wants.iter().find(|w| w.partition.get() >= info.partitions.get()) {
        return Err(refused(want, ErrorKind::NotFound));
    }
    // Query the end only for reads at or beyond the known one.
    let ahead = |want: &&Want| want.from >= end_offsets.end(want.partition);
    let unknown: Vec<_> = wants.iter().filter(ahead).map(|want| want.partition).collect();
    if !unknown.is_empty() {
        let ends = client.ends(&unknown, Position::End)?;
        unknown
            .into_iter()
            .zip(ends)
            .for_each(|(partition, end)| end_offsets.advance(partition, end));
    }
    if let Some(want) = wants.iter().find(|want| want.from > end_offsets.end(want.partition)) {
        return Err(refused(want, ErrorKind::NotYetWritten));
    }
    let wants = wants.iter().map(|want| (*want, end_offsets.end(want.partition)));
    let wants: Vec<_> = wants.filter(|(want, end)| want.from < *end).collect();
    if wants.is_empty() {
        return Ok(Vec::new());
    }
    let batch = fetch(client, info, &wants, max).map_err(|error| match error {
        FetchError::OutOfRange(partition) => out_of_range(client, &wants, partition, refused),
        FetchError::Error(error) => error,
    });
    // Nothing is fetched between reads.
    client.assign([]).map_err(|cause| error(format!("read log \"{}\"", info.name), cause))?;
    Ok(batch?.into_chunks())
}

/// Why a fetch failed.
enum FetchError {
    /// The offset is out of range in this partition.
    OutOfRange(Partition),
    Error(Error),
}

fn fetch(
    client: &Client,
    info: &LogInfo,
    wants: &[(Want, Offset)],
    max: Budget,
) -> Result<ReadBatch, FetchError> {
    let operation = || format!("read log \"{}\"", info.name);
    let locations = wants.iter().map(|(want, _)| (want.partition, want.from));
    client.assign(locations).map_err(|cause| FetchError::Error(error(operation(), cause)))?;
    let mut batch = ReadBatch::new(wants.iter().copied(), max);
    let deadline = client.deadline();
    let mut last_error = None;
    while !batch.is_done() {
        // Once there are records, add only those that arrive promptly.
        let timeout = match batch.has_records() {
            true if wants.len() > 1 => LINGER,
            true => Duration::ZERO,
            false => time_left(deadline),
        };
        let Some(event) = client.poll(timeout.min(Duration::from_secs(1))) else {
            if batch.has_records() {
                break;
            }
            client.check_auth().map_err(FetchError::Error)?;
            if Instant::now() < deadline {
                continue;
            }
            let last_error = last_error.or_else(|| client.last_failure());
            let hint = last_error
                .unwrap_or_else(|| "no broker responded within `connect_within`".to_owned());
            return Err(FetchError::Error(
                Error::new(ErrorKind::Timeout, operation()).with_hint(hint),
            ));
        };
        match event.kind() {
            EventKind::Message(message) => {
                let partition = Partition::new(message.partition() as u32);
                if batch.is_open(partition) {
                    batch.offer(partition, stored(message, info));
                }
            }
            EventKind::End(location) => {
                let partition = Partition::new(location.partition as u32);
                batch.ended(partition, Offset::new(location.offset as u64));
            }
            EventKind::Failed { code, reason, location: Some(location), .. } => {
                if matches!(code, Code::AutoOffsetReset | Code::OffsetOutOfRange) {
                    return Err(FetchError::OutOfRange(Partition::new(location.partition as u32)));
                }
                let partition = partition_id(0, location.partition);
                let mut error = Error::new(kind_of(code), operation())
                    .in_partition(partition)
                    .with_hint(reason);
                if let Ok(offset) = u64::try_from(location.offset) {
                    error = error.at_offset(Offset::new(offset));
                }
                if !error.is_retryable() {
                    return Err(FetchError::Error(error));
                }
                last_error = Some(error.to_string());
            }
            EventKind::Failed { reason, .. } => last_error = Some(reason),
            _ => {}
        }
    }
    Ok(batch)
}

/// Determines whether an out-of-range offset is below or above the log.
fn out_of_range(
    client: &Client,
    wants: &[(Want, Offset)],
    partition: Partition,
    refused: impl Fn(&Want, ErrorKind) -> Error,
) -> Error {
    let Some((want, _)) = wants.iter().find(|(want, _)| want.partition == partition) else {
        return Error::new(ErrorKind::Unavailable, "read an unassigned partition");
    };
    match client.ends(&[partition], Position::Earliest) {
        Ok(earliest) if want.from < earliest[0] => refused(want, ErrorKind::Trimmed),
        // The offset existed a moment ago: the log was truncated or the topic recreated.
        Ok(_) => refused(want, ErrorKind::NotYetWritten),
        Err(error) => error,
    }
}

/// Copies a fetched record.
fn stored(message: Message<'_>, info: &LogInfo) -> Stored {
    let record = message.copy(join);
    Stored {
        offset: Offset::new(message.offset() as u64),
        sequence: None,
        log_time: message.timestamp().0.unwrap_or(Timestamp::from_millis(0)),
        routing: info.routing,
        record,
    }
}
