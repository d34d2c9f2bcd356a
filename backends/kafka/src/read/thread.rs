//! The thread that runs the reads of one log. It ends with its client.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use procession_core::Error;

use super::fetcher::Fetcher;
use crate::cluster::Clients;
use crate::config::KafkaOptions;
use crate::support::{lock, spawn, time_left};

/// How long an idle client is kept. It is not polled meanwhile, so connection errors would
/// accumulate.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// How long a read waits for the client that it displaces. That one may be busy with a failing topic.
const CLOSE_WITHIN: Duration = Duration::from_millis(250);

/// Returns whether the client is still usable.
type Job = Box<dyn FnOnce(Result<&mut Fetcher, Error>) -> bool + Send>;

pub(super) struct ReaderThread(Arc<Shared>);

struct Shared {
    options: KafkaOptions,
    clients: Weak<Clients>,
    /// The thread's queue while it runs.
    queue: Mutex<Option<Sender<Message>>>,
    /// When its client was last closed to make room for another log's.
    displaced_at: Mutex<Option<Instant>>,
}

enum Message {
    Run(Job),
    /// Closes the client, and then drops the sender.
    Close(Sender<()>),
}

impl ReaderThread {
    pub(super) fn new(options: KafkaOptions, clients: Weak<Clients>) -> Self {
        let (queue, displaced_at) = Default::default();
        Self(Arc::new(Shared { options, clients, queue, displaced_at }))
    }

    /// Runs `job` after the earlier ones.
    pub(super) fn send(&self, job: Job) -> std::io::Result<()> {
        let mut queue = lock(&self.0.queue);
        let message = match &*queue {
            Some(sender) => match sender.send(Message::Run(job)) {
                Ok(()) => return Ok(()),
                Err(mpsc::SendError(message)) => message,
            },
            None => Message::Run(job),
        };
        let ((sender, receiver), shared) = (mpsc::channel(), Arc::clone(&self.0));
        spawn("read", move || shared.serve(&receiver))?;
        // The receiver is alive: the thread needs the lock to end.
        let _ = sender.send(message);
        *queue = Some(sender);
        Ok(())
    }

    /// Closes the client after the earlier jobs, without waiting for that.
    pub(super) fn close_client(&self) {
        drop(self.0.close_client());
    }
}

impl Drop for ReaderThread {
    fn drop(&mut self) {
        lock(&self.0.queue).take();
    }
}

impl Shared {
    fn serve(self: &Arc<Self>, messages: &Receiver<Message>) {
        let (mut fetcher, mut is_listed) = (None::<Fetcher>, false);
        loop {
            let stops_at = fetcher.as_ref().and_then(Fetcher::stops_at);
            let next = match &fetcher {
                Some(_) => messages.recv_timeout(stops_at.map_or(IDLE_MAX, time_left)),
                None => self.next_or_end(messages).ok_or(RecvTimeoutError::Disconnected),
            };
            let is_kept = match (next, &mut fetcher) {
                (Ok(Message::Run(job)), Some(fetcher)) => job(Ok(fetcher)),
                (Ok(Message::Run(job)), None) => {
                    if !std::mem::replace(&mut is_listed, true) {
                        self.make_room();
                    }
                    match Fetcher::new(&self.options) {
                        Ok(made) => job(Ok(fetcher.insert(made))),
                        Err(error) => job(Err(error)),
                    }
                }
                (Ok(Message::Close(closed)), _) => {
                    *lock(&self.displaced_at) = Some(Instant::now());
                    drop((fetcher.take(), closed));
                    false
                }
                (Err(RecvTimeoutError::Timeout), _) => stops_at.is_some(),
                (Err(RecvTimeoutError::Disconnected), _) => return,
            };
            fetcher.take_if(|fetcher| !is_kept || fetcher.expire(Instant::now()).is_err());
        }
    }

    /// Under the lock, so that a job is either received here or starts a new thread.
    fn next_or_end(&self, messages: &Receiver<Message>) -> Option<Message> {
        let mut queue = lock(&self.queue);
        let next = messages.try_recv().ok();
        queue.take_if(|_| next.is_none());
        next
    }

    /// A search through many topics reads each once, and must not leave a client for each. A log that is read again
    /// soon after it was displaced keeps its client.
    fn make_room(self: &Arc<Self>) {
        let is_regular = lock(&self.displaced_at).is_some_and(|at| at.elapsed() < IDLE_MAX);
        let Some(clients) = self.clients.upgrade().filter(|_| !is_regular) else { return };
        let this = Arc::downgrade(self);
        clients.add_occasional_reader(Box::new(move || {
            if let Some(closed) = this.upgrade().map(|this| this.close_client()) {
                let _ = closed.recv_timeout(CLOSE_WITHIN);
            }
        }));
    }

    /// The result disconnects when the client is closed.
    fn close_client(&self) -> Receiver<()> {
        let (closing, closed) = mpsc::channel();
        // Without a thread there is no client.
        drop(lock(&self.queue).as_ref().map(|queue| queue.send(Message::Close(closing))));
        closed
    }
}
