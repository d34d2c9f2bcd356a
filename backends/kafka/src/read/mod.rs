//! Reading at any offset without a consumer group. Each read assigns, fetches and unassigns.
//!
//! ```text
//!  read, ends ──> Reader ──> Client ──> brokers   one thread, which runs jobs in order
//!  changed ──> EndOffsets <── watch <── Client    one thread while there are waiters
//!  leader_epochs ──> a temporary client           detects truncation after an outage
//! ```

mod client;
mod harvest;
mod horizon;
mod watch;
mod writers;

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

use crate::cluster::may_ask_again;
use crate::config::KafkaOptions;
use crate::native::{Kind, Message};
use crate::support::buffers::join;
use crate::support::errors::{error, kind_of, spawn_failed};
use crate::support::{lock, partition_id, spawn, time_left};
use client::Client;
use harvest::Harvest;
use horizon::Horizon;
pub(crate) use writers::{Place, writers};

/// Serves the reads and offset queries of one log.
pub(crate) struct Reader {
    options: KafkaOptions,
    horizon: Arc<Horizon>,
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
        let horizon = Arc::new(Horizon::new(partitions));
        Self { options, horizon, jobs: Mutex::default() }
    }

    /// Partitions were added.
    pub(crate) fn widen(&self, partitions: usize) {
        self.horizon.widen(partitions);
    }

    pub(crate) async fn read(
        &self,
        info: Arc<LogInfo>,
        wants: &[Want],
        max: Budget,
    ) -> Result<Vec<Chunk>, Error> {
        let (wants, horizon) = (wants.to_vec(), Arc::clone(&self.horizon));
        self.ask(move |client| read(client, &horizon, &info, &wants, max)).await
    }

    /// The offset at `at` in every partition. `refresh` runs on the reader thread and may block.
    pub(crate) async fn ends(
        &self,
        look: impl FnOnce() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let horizon = Arc::clone(&self.horizon);
        self.ask(move |client| {
            let partitions: Vec<_> = (0..look()?.partitions.get()).map(Partition::new).collect();
            let ends = client.ends(&partitions, at)?;
            if at == Position::End {
                partitions.into_iter().zip(&ends).for_each(|(p, end)| horizon.raise(p, *end));
            }
            Ok(ends)
        })
        .await
    }

    /// The offset at `at` in one partition, if it exists. The caller may know the partition from a
    /// broker with newer metadata, so `refresh` is retried until the deadline.
    pub(crate) async fn end(
        &self,
        look: impl Fn() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        partition: Partition,
        at: Position,
    ) -> Result<Option<Offset>, Error> {
        let known = self.horizon.partitions() as u32;
        let horizon = Arc::clone(&self.horizon);
        self.ask(move |client| {
            let deadline = client.deadline();
            // Metadata grows with the topic, so it is requested only for a partition that is not known yet.
            while partition.get() >= known && partition.get() >= look()?.partitions.get() {
                if !may_ask_again(deadline) {
                    return Ok(None);
                }
            }
            let end = client.ends(&[partition], at)?.pop();
            if let (Position::End, Some(end)) = (at, end) {
                horizon.raise(partition, end);
            }
            Ok(end)
        })
        .await
    }

    pub(crate) async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let mut changed = pin!(self.horizon.changed(seen));
        poll_fn(|cx| {
            let polled = changed.as_mut().poll(cx);
            // Registered first, so a stopping watch thread either sees this waiter or is replaced
            // here.
            if polled.is_pending() && self.horizon.must_be_watched() {
                watch::start(&self.options, &self.horizon);
            }
            polled
        })
        .await
    }

    /// Runs `request` on the reader thread, starting that if necessary.
    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Client) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (tell, answer) = oneshot::channel();
        let job = move |client: Result<&Client, Error>| {
            let answer = client.and_then(question);
            let silence = [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Denied];
            let answered = !answer.as_ref().is_err_and(|error| silence.contains(&error.kind()));
            // The future may have been dropped.
            drop(tell.send(answer));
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
        self.horizon.close();
    }
}

fn read(
    client: &Client,
    horizon: &Horizon,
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
    let ahead = |want: &&Want| want.from >= horizon.end(want.partition);
    let unsure: Vec<_> = wants.iter().filter(ahead).map(|want| want.partition).collect();
    if !unsure.is_empty() {
        let ends = client.ends(&unsure, Position::End)?;
        unsure.into_iter().zip(ends).for_each(|(partition, end)| horizon.raise(partition, end));
    }
    if let Some(want) = wants.iter().find(|want| want.from > horizon.end(want.partition)) {
        return Err(refused(want, ErrorKind::NotYetWritten));
    }
    let wants = wants.iter().map(|want| (*want, horizon.end(want.partition)));
    let wants: Vec<_> = wants.filter(|(want, end)| want.from < *end).collect();
    if wants.is_empty() {
        return Ok(Vec::new());
    }
    let harvest = gather(client, info, &wants, max).map_err(|lost| match lost {
        Lost::Place(partition) => judge(client, &wants, partition, refused),
        Lost::Error(error) => error,
    });
    // Nothing is fetched between reads.
    client.assign([]).map_err(|cause| error(format!("read log \"{}\"", info.name), cause))?;
    Ok(harvest?.into_chunks())
}

/// Why a fetch failed.
enum Lost {
    /// The offset is out of range in this partition.
    Place(Partition),
    Error(Error),
}

fn gather(
    client: &Client,
    info: &LogInfo,
    wants: &[(Want, Offset)],
    max: Budget,
) -> Result<Harvest, Lost> {
    let operation = || format!("read log \"{}\"", info.name);
    let places = wants.iter().map(|(want, _)| (want.partition, want.from));
    client.assign(places).map_err(|cause| Lost::Error(error(operation(), cause)))?;
    let mut harvest = Harvest::new(wants.iter().copied(), max);
    let deadline = client.deadline();
    let mut trouble = None;
    while !harvest.is_done() {
        // Once there are records, add only those that arrive promptly.
        let patience = match harvest.has_records() {
            true if wants.len() > 1 => LINGER,
            true => Duration::ZERO,
            false => time_left(deadline),
        };
        let Some(event) = client.poll(patience.min(Duration::from_secs(1))) else {
            if harvest.has_records() {
                break;
            }
            client.check_auth().map_err(Lost::Error)?;
            if Instant::now() < deadline {
                continue;
            }
            let trouble = trouble.or_else(|| client.last_failure());
            let hint =
                trouble.unwrap_or_else(|| "no broker responded within `connect_within`".to_owned());
            return Err(Lost::Error(Error::new(ErrorKind::Timeout, operation()).with_hint(hint)));
        };
        match event.kind() {
            Kind::Message(message) => {
                let partition = Partition::new(message.partition() as u32);
                if harvest.is_open(partition) {
                    harvest.offer(partition, stored(message, info));
                }
            }
            Kind::End(place) => {
                let partition = Partition::new(place.partition as u32);
                harvest.ended(partition, Offset::new(place.offset as u64));
            }
            Kind::Failed { code, reason, place: Some(place), .. } => {
                if matches!(code, Code::AutoOffsetReset | Code::OffsetOutOfRange) {
                    return Err(Lost::Place(Partition::new(place.partition as u32)));
                }
                let partition = partition_id(0, place.partition);
                let mut error = Error::new(kind_of(code), operation())
                    .in_partition(partition)
                    .with_hint(reason);
                if let Ok(offset) = u64::try_from(place.offset) {
                    error = error.at_offset(Offset::new(offset));
                }
                if !error.is_retryable() {
                    return Err(Lost::Error(error));
                }
                trouble = Some(error.to_string());
            }
            Kind::Failed { reason, .. } => trouble = Some(reason),
            _ => {}
        }
    }
    Ok(harvest)
}

/// Determines whether an out-of-range offset is below or above the log.
fn judge(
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
