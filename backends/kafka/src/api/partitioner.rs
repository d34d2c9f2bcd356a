//! Adopts the partitioner of a topic's other producers, and holds the first sends until it is known.
//!
//! ```text
//!  append ──> held ──> thread: sample ──> fit ──> `LogInfo::router` ──> route again ──> Sender
//! ```
//!
//! A `Producer` routes at its call, so possibly before the router is known. Its batches are the ones with a permit, and
//! only they start a sample, are routed again, or are refused. Other callers, such as the writer of dead letters,
//! choose partitions themselves or have awaited `Router::settle`.

mod fit;
mod sample;

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::future::{Either, select};
use procession_core::{
    Appending, Batch, BoxFuture, Error, ErrorKind, LogInfo, OneOrMany, Outcome, Partition, Record,
    Remedy, Router, RouterId,
};

use self::fit::Known;
use super::topic_state::TopicState;
use crate::append::Sender;
use crate::cluster::Clients;
use crate::support::errors::spawn_failed;
use crate::support::{lock, sleep_until, spawn};

/// How long dropping the log waits for a sample, if it holds records.
const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// The pause after a failed sample, and how often held records are checked for their timeout.
const TICK: Duration = Duration::from_millis(250);
/// The default of `delivery.timeout.ms`.
const DELIVERY_TIMEOUT_MS: u64 = 300_000;

/// The way of every append to the [`Sender`].
pub(super) struct Partitioner {
    gate: Arc<Gate>,
    sender: Arc<Sender>,
}

/// Shared with the thread, which must not keep the sender from being dropped with the log.
struct Gate {
    state: Arc<TopicState>,
    clients: Arc<Clients>,
    sender: Weak<Sender>,
    /// Once the router is settled: whether it differs from the one that the log connected with.
    has_changed: OnceLock<bool>,
    /// The router is settled and nothing is held, so appends need no lock.
    is_open: AtomicBool,
    queue: Mutex<Queue>,
    thread_ended: Condvar,
}

#[derive(Default)]
struct Queue {
    /// In call order. Their permits bound them.
    held: VecDeque<Held>,
    /// Calls of `settle`, which get the result of the next sample.
    waiters: Vec<oneshot::Sender<Result<(), Error>>>,
    /// While it runs, every append is held, so that none overtakes.
    thread: Option<ThreadId>,
}

struct Held {
    batch: Batch,
    since: Instant,
    reply: oneshot::Sender<Appending>,
}

/// The log's router until a sample has chosen one.
struct Provisional {
    router: Arc<dyn Router>,
    /// Weak, because the gate has the log's state.
    gate: Weak<Gate>,
}

impl Router for Provisional {
    fn id(&self) -> RouterId {
        self.router.id()
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        self.router.route(key, partitions)
    }

    fn settle(&self) -> BoxFuture<'static, Result<(), Error>> {
        let closed = || Error::new(ErrorKind::Closed, "find the partitioner of a topic");
        let gate = self.gate.upgrade().ok_or_else(closed);
        Box::pin(async move { gate?.settle().await })
    }
}

impl Partitioner {
    pub(super) fn new(state: &Arc<TopicState>, clients: &Arc<Clients>, sender: Sender) -> Self {
        let sender = Arc::new(sender);
        // With one partition, all partitioners agree.
        let is_settled = state.options.names_router || state.info().partitions == NonZeroU32::MIN;
        let gate = Gate {
            state: Arc::clone(state),
            clients: Arc::clone(clients),
            sender: Arc::downgrade(&sender),
            has_changed: if is_settled { OnceLock::from(false) } else { OnceLock::new() },
            is_open: AtomicBool::new(is_settled),
            queue: Mutex::default(),
            thread_ended: Condvar::new(),
        };
        let gate = Arc::new(gate);
        if !is_settled {
            let router = Arc::clone(&state.options.router);
            let provisional = Provisional { router, gate: Arc::downgrade(&gate) };
            Arc::make_mut(&mut lock(&state.info)).router = Arc::new(provisional);
        }
        Self { gate, sender }
    }

    pub(super) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Never blocks on the brokers.
    pub(super) fn append(&self, batch: Batch) -> Appending {
        let gate = &self.gate;
        if gate.is_open.load(Ordering::Acquire) {
            return gate.pass(&self.sender, batch);
        }
        let mut queue = lock(&gate.queue);
        if queue.thread.is_none() && gate.may_pass(&batch) {
            drop(queue);
            return gate.pass(&self.sender, batch);
        }
        if let Err(error) = gate.start(&mut queue) {
            drop(queue);
            return refuse(batch, &error);
        }
        let (count, (reply, released)) = (batch.records.len(), oneshot::channel());
        queue.held.push_back(Held { batch, since: Instant::now(), reply });
        drop(queue);
        Appending::from_future(async move {
            let Ok(appending) = released.await else {
                let error = Error::new(ErrorKind::Unknown, "append to a topic");
                return (0..count).map(|_| Outcome::Unknown(error.clone())).collect();
            };
            appending.await
        })
    }
}

impl Drop for Partitioner {
    /// Waits, up to a deadline, until the held records have reached the sender.
    fn drop(&mut self) {
        let queue = lock(&self.gate.queue);
        // A waker or a permit may drop the last handle on that thread, which then finishes its release.
        if queue.thread == Some(thread::current().id()) {
            return;
        }
        let is_releasing = || Arc::strong_count(&self.sender) > 1;
        let is_busy = |queue: &mut Queue| {
            queue.thread.is_some() && (!queue.held.is_empty() || is_releasing())
        };
        let waited = self.gate.thread_ended.wait_timeout_while(queue, CLOSE_WITHIN, is_busy);
        let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let held = std::mem::take(&mut queue.held);
        drop(queue);
        let error = self.gate.error(ErrorKind::Closed).with_hint("the log was dropped first");
        for Held { batch, reply, .. } in held {
            drop(reply.send(refuse(batch, &error)));
        }
    }
}

impl Gate {
    /// Resolves when the router is final, or one sample has failed.
    async fn settle(self: Arc<Self>) -> Result<(), Error> {
        if self.has_changed.get().is_some() {
            return Ok(());
        }
        let (reply, result) = oneshot::channel();
        {
            let mut queue = lock(&self.queue);
            self.start(&mut queue)?;
            queue.waiters.push(reply);
        }
        result.await.unwrap_or_else(|_| Err(self.error(ErrorKind::Closed)))
    }

    fn may_pass(&self, batch: &Batch) -> bool {
        self.has_changed.get().is_some() || !is_from_producer(batch)
    }

    fn pass(&self, sender: &Sender, mut batch: Batch) -> Appending {
        let info = self.state.info();
        // Not only held batches: one may have waited in its producer since before the sample.
        if self.has_changed.get() == Some(&true) && is_from_producer(&batch) {
            route_again(&info, &mut batch.records);
        }
        sender.append(&info, batch)
    }

    /// Starts the thread, unless it runs.
    fn start(self: &Arc<Self>, queue: &mut Queue) -> Result<(), Error> {
        if queue.thread.is_none() {
            let gate = Arc::clone(self);
            let started = spawn("sample", move || gate.run());
            let started = started.map_err(|cause| spawn_failed(self.operation(), &cause))?;
            queue.thread = Some(started.thread().id());
        }
        Ok(())
    }

    /// Takes samples until nothing waits. A failure is not remembered, because a permission may be granted later.
    fn run(&self) {
        let mut is_reported = false;
        loop {
            let result = self.adopt();
            let transient = result.as_ref().err().filter(|error| error.is_retryable());
            if let Some(error) = transient
                && !std::mem::replace(&mut is_reported, true)
            {
                tracing::warn!(target: "procession::kafka", "sends wait: {error}");
            }
            self.release(&result);
            let waiters = std::mem::take(&mut lock(&self.queue).waiters);
            for waiter in waiters {
                drop(waiter.send(result.clone()));
            }
            let mut queue = lock(&self.queue);
            if queue.held.is_empty() && queue.waiters.is_empty() {
                queue.thread = None;
                self.is_open.store(result.is_ok(), Ordering::Release);
                self.thread_ended.notify_all();
                return;
            }
            drop(queue);
            if transient.is_some() {
                thread::sleep(TICK);
            }
        }
    }

    /// Reads a sample and publishes the router that fits it. Blocks.
    fn adopt(&self) -> Result<(), Error> {
        if self.has_changed.get().is_some() {
            return Ok(());
        }
        let mut reading = pin!(sample::read(&self.state, &self.clients));
        let slow = self.error(ErrorKind::Timeout).with_hint("the brokers did not respond in time");
        let slow = Err(slow);
        let sample = loop {
            let tick = pin!(sleep_until(Instant::now() + TICK));
            match block_on(select(reading.as_mut(), tick)) {
                Either::Left((sample, _)) => break sample.map_err(|it| self.unreadable(it))?,
                Either::Right(_) => self.release(&slow),
            }
        };
        let Some(Known { name, router }) = sample.partitioner() else {
            let hint = "its records fit none of the partitioners of Java, librdkafka and Sarama, or several wrote \
                        them, so new records could overtake them; name the one to use with";
            return Err(self
                .error(ErrorKind::Mismatch)
                .with_hint(hint)
                .with_remedy(Remedy::Router));
        };
        let mut info = lock(&self.state.info);
        let has_changed = router.id() != info.router.id();
        Arc::make_mut(&mut info).router = router;
        drop(info);
        self.has_changed.get_or_init(|| has_changed);
        tracing::debug!(target: "procession::kafka",
            "topic {:?} gets the partitioner {name}", self.state.options.topic);
        Ok(())
    }

    /// Sends or refuses held batches in order. After a transient failure, a batch waits until its delivery timeout.
    fn release(&self, result: &Result<(), Error>) {
        let sender = self.sender.upgrade();
        let timeout = self.delivery_timeout();
        let is_final = result.as_ref().is_err_and(|error| !error.is_retryable());
        let is_due = |held: &mut Held| {
            is_final || self.may_pass(&held.batch) || held.since.elapsed() >= timeout
        };
        loop {
            // Unlocked afterwards, because a released permit may call `append` again.
            let next = lock(&self.queue).held.pop_front_if(is_due);
            let Some(Held { batch, reply, .. }) = next else { break };
            let appending = match (&sender, result) {
                (Some(sender), _) if self.may_pass(&batch) => self.pass(sender, batch),
                (_, Err(error)) => refuse(batch, error),
                (_, Ok(())) => refuse(batch, &self.error(ErrorKind::Closed)),
            };
            drop(reply.send(appending));
        }
    }

    fn delivery_timeout(&self) -> Duration {
        let settings = &self.state.options.settings;
        let names = ["delivery.timeout.ms", "message.timeout.ms"];
        let name = names.into_iter().find(|name| settings.get(name).is_some()).unwrap_or(names[0]);
        let timeout = settings.millis(name, DELIVERY_TIMEOUT_MS);
        if timeout.is_zero() { Duration::MAX } else { timeout }
    }

    /// Gives a failed read a kind that blames no record of the sender.
    fn unreadable(&self, cause: Error) -> Error {
        let (kind, advice) = match cause.kind() {
            kind @ (ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::NotFound) => {
                (kind, None)
            }
            // Retention or a new leader has moved the offsets meanwhile.
            ErrorKind::Trimmed | ErrorKind::NotYetWritten => (ErrorKind::Unavailable, None),
            ErrorKind::Denied => (ErrorKind::Denied, Some("grant Read on the topic, or name")),
            _ => (ErrorKind::Mismatch, Some("name")),
        };
        match advice {
            Some(advice) => (self.error(kind))
                .with_hint(format!("{cause}; {advice} the partitioner of its producers with"))
                .with_remedy(Remedy::Router),
            None => self.error(kind).with_hint(cause.to_string()),
        }
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, self.operation())
    }

    fn operation(&self) -> String {
        format!("find the partitioner of topic {:?}", self.state.options.topic)
    }
}

const fn is_from_producer(batch: &Batch) -> bool {
    batch.permit.is_some()
}

fn route_again(info: &LogInfo, records: &mut OneOrMany<(Partition, Record)>) {
    let records = match records {
        OneOrMany::One(one) => std::slice::from_mut(one),
        OneOrMany::Many(many) => many,
    };
    for (partition, record) in records {
        // Other records without a key are spread.
        if record.key().is_some() || record.is_serial() {
            let key = record.key().map_or(&[][..], AsRef::as_ref);
            *partition = Partition::new(info.router.route(key, info.partitions));
        }
    }
}

fn refuse(batch: Batch, error: &Error) -> Appending {
    let refused = |(_, record)| Outcome::Refused(record, error.clone());
    Appending::ready(batch.records.into_iter().map(refused).collect::<OneOrMany<_>>())
}
