//! Reading at any offset without a consumer group.
//!
//! ```text
//!  read, ends ──> Reader ──> Fetcher ──> brokers  one thread, which runs jobs in order
//!  changed ──> EndOffsets <── watch <── Client    one thread while there are waiters
//!  leader_epochs ──> a temporary client           detects truncation after an outage
//! ```

mod batch;
mod client;
mod end_offsets;
mod fetcher;
mod leader_epochs;
mod read_ahead;
mod watch;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{
    Budget, Chunk, Error, ErrorKind, LogInfo, Offset, Partition, Position, Version, Want,
};

use crate::cluster::sleep_before_retry;
use crate::config::KafkaOptions;
use crate::support::errors::spawn_failed;
use crate::support::{lock, spawn, time_left};
use end_offsets::EndOffsets;
use fetcher::Fetcher;
pub(crate) use leader_epochs::{TopicPartition, leader_epochs};

/// Serves the reads and offset queries of one log.
pub(crate) struct Reader {
    options: KafkaOptions,
    end_offsets: Arc<EndOffsets>,
    /// The reader thread's queue, once it has started.
    jobs: Mutex<Option<Sender<Job>>>,
}

/// Returns whether the client is still usable.
type Job = Box<dyn FnOnce(Result<&mut Fetcher, Error>) -> bool + Send>;

/// How long an idle client is kept. It is not polled meanwhile, so connection errors would
/// accumulate.
const IDLE_MAX: Duration = Duration::from_secs(10);

impl Reader {
    pub(crate) fn new(options: KafkaOptions, partitions: usize) -> Self {
        let end_offsets = Arc::new(EndOffsets::new(partitions));
        Self { options, end_offsets, jobs: Mutex::default() }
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

    /// The offset at `at` in every partition. `refresh` runs on the reader thread and may block.
    pub(crate) async fn ends(
        &self,
        refresh: impl FnOnce() -> Result<Arc<LogInfo>, Error> + Send + 'static,
        at: Position,
    ) -> Result<Vec<Offset>, Error> {
        let end_offsets = Arc::clone(&self.end_offsets);
        self.request(move |fetcher| {
            let partitions: Vec<_> = (0..refresh()?.partitions.get()).map(Partition::new).collect();
            let ends = fetcher.client().ends(&partitions, at)?;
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
        self.request(move |fetcher| {
            let client = fetcher.client();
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
        request: impl FnOnce(&mut Fetcher) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        let job = move |fetcher: Result<&mut Fetcher, Error>| {
            let answer = fetcher.and_then(request);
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
        spawn("read", move || serve(&options, &receiver))
            .map_err(|cause| spawn_failed(self.operation(), &cause))?;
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

/// The reader thread. Jobs run in order, so an offset query waits only for those before it.
fn serve(options: &KafkaOptions, jobs: &Receiver<Job>) {
    let mut fetcher: Option<Fetcher> = None;
    loop {
        let stops_at = fetcher.as_ref().and_then(Fetcher::stops_at);
        let next = match &fetcher {
            Some(_) => jobs.recv_timeout(stops_at.map_or(IDLE_MAX, time_left)),
            None => jobs.recv().map_err(RecvTimeoutError::from),
        };
        let is_kept = match (next, &mut fetcher) {
            (Ok(job), Some(fetcher)) => job(Ok(fetcher)),
            (Ok(job), None) => match Fetcher::new(options) {
                Ok(made) => job(Ok(fetcher.insert(made))),
                Err(error) => job(Err(error)),
            },
            (Err(RecvTimeoutError::Timeout), _) => stops_at.is_some(),
            (Err(RecvTimeoutError::Disconnected), _) => return,
        };
        // A client that got no response may never reconnect (see `native::Rebootstrap`).
        fetcher.take_if(|fetcher| !is_kept || fetcher.expire(Instant::now()).is_err());
    }
}
