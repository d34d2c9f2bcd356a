//! A connection to the primary, and the thread that drives it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::task::Wake;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Error, ErrorKind};

use super::handshake::handshake;
use super::primary::{OPERATION, Primary};
use crate::errors::spawn_failed;
use crate::socket::protocol::{Frame, Request, Response, Welcome};
use crate::socket::wire::{Wakeup, Wire};
use crate::sync::IgnorePoison;
use crate::worker::join_others;

/// Further requests stay in the queue, where a lost connection refuses them instead of leaving them unknown.
const UNSENT_BYTES_MAX: usize = 256 << 10;
const RESPONSE_BYTES_MAX: usize = 1 << 31;

/// A request, and the function that gets it back with its result. The function is called outside all locks.
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) done: Box<dyn FnOnce(Request, Result<Response, Failure>) + Send>,
}

#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The primary refused the request, or never received it.
    Refused(Error),
    /// The primary may have executed the request, or may still do so.
    Unknown(Error),
}

/// Dropping it waits for the requests in flight. It never reconnects.
pub(crate) struct Connection {
    shared: Arc<Shared>,
    welcome: Welcome,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    queue: Mutex<Queue>,
    wakeup: Arc<Wakeup>,
    primary: Primary,
}

#[derive(Default)]
struct Queue {
    /// Bounded by the callers: a producer's permits are held until its appends are answered.
    calls: VecDeque<Call>,
    is_dropped: bool,
    ended: Option<Error>,
}

impl Connection {
    /// Blocks for the handshake. `timeout` limits the primary's silence, then and later.
    pub(crate) fn open(folder: &Path, timeout: Duration) -> Result<Self, Error> {
        let fail = |e| spawn_failed(OPERATION, folder, e);
        let wakeup = Wakeup::new().map_err(fail)?;
        let (wire, welcome, primary) = handshake(folder, timeout, &wakeup)?;
        let shared = Arc::new(Shared { queue: Mutex::default(), wakeup, primary });
        let driver = Driver { shared: Arc::clone(&shared), wire, sent: BTreeMap::new(), timeout };
        let thread = thread::Builder::new().name("procession-client".to_owned());
        let threads = vec![thread.spawn(move || driver.run()).map_err(fail)?];
        Ok(Self { shared, welcome, threads })
    }

    pub(crate) const fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Sends a request, and takes the result from the response with `pick`.
    pub(crate) async fn call<T>(
        &self,
        request: Request,
        pick: fn(Response) -> Option<T>,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        self.submit([Call { request, done: Box::new(move |_, result| drop(sender.send(result))) }]);
        match receiver.await {
            Ok(Ok(response)) => pick(response).ok_or_else(|| self.shared.primary.invalid()),
            Ok(Err(Failure::Refused(error) | Failure::Unknown(error))) => Err(error),
            Err(oneshot::Canceled) => Err(self.shared.primary.lost(ErrorKind::Unknown)),
        }
    }

    /// Queues requests, with none between them.
    pub(super) fn submit(&self, calls: impl IntoIterator<Item = Call>) {
        let mut queue = self.shared.queue.lock().ignore_poison();
        let Some(error) = queue.ended.clone() else {
            queue.calls.extend(calls);
            drop(queue);
            return self.shared.wakeup.wake_by_ref();
        };
        drop(queue);
        calls.into_iter().for_each(|call| call.finish(Err(Failure::Refused(error.clone()))));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.queue.lock().ignore_poison().is_dropped = true;
        self.shared.wakeup.wake_by_ref();
        join_others(std::mem::take(&mut self.threads));
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connection").field(&self.shared.primary).finish()
    }
}

impl Call {
    fn finish(self, result: Result<Response, Failure>) {
        (self.done)(self.request, result);
    }
}

struct Driver {
    shared: Arc<Shared>,
    wire: Wire,
    /// The requests without a response, by id.
    sent: BTreeMap<u64, Call>,
    timeout: Duration,
}

impl Driver {
    fn run(mut self) {
        let Err(failure) = self.exchange() else { return };
        // Disconnect first, so that a primary that resumes does not start the requests in its buffer.
        drop(self.wire);
        let error = match &failure {
            Failure::Refused(error) => error.clone(),
            Failure::Unknown(_) => self.shared.primary.lost(ErrorKind::Closed),
        };
        let mut queue = self.shared.queue.lock().ignore_poison();
        queue.ended = Some(error.clone());
        let unsent = std::mem::take(&mut queue.calls);
        drop(queue);
        self.sent.into_values().for_each(|call| call.finish(Err(failure.clone())));
        unsent.into_iter().for_each(|call| call.finish(Err(Failure::Refused(error.clone()))));
    }

    /// Runs until the handle is dropped, or returns the result for the requests without a response.
    fn exchange(&mut self) -> Result<(), Failure> {
        let (mut last_id, mut heard_at) = (1, Instant::now());
        loop {
            // Receive before sending and before checking the time: the primary may have said `Goodbye`, and it
            // may be this process that was stopped.
            if self.receive()? || self.sent.is_empty() {
                heard_at = Instant::now();
            } else if heard_at.elapsed() >= self.timeout {
                return Err(Failure::Unknown(self.shared.primary.silent(self.timeout)));
            }
            let mut queue = self.shared.queue.lock().ignore_poison();
            if queue.is_dropped && queue.calls.is_empty() && self.sent.is_empty() {
                return Ok(());
            }
            while self.wire.unsent() < UNSENT_BYTES_MAX
                && let Some(call) = queue.calls.pop_front()
            {
                last_id += 1;
                self.wire.send(last_id, &call.request);
                self.sent.insert(last_id, call);
            }
            let has_more = !queue.calls.is_empty();
            drop(queue);
            // If the primary has closed its end, the next reads return its last responses and then the error.
            if self.wire.flush().unwrap_or(false) && has_more {
                continue;
            }
            let deadline = heard_at.checked_add(self.timeout).filter(|_| !self.sent.is_empty());
            self.shared.wakeup.wait([self.wire.interest(true)], deadline);
        }
    }

    /// Finishes the calls whose responses have arrived. Returns whether anything did.
    fn receive(&mut self) -> Result<bool, Failure> {
        let primary = &self.shared.primary;
        let invalid = || Failure::Unknown(primary.invalid());
        let heard = self.wire.read();
        let heard = heard.map_err(|_| Failure::Unknown(primary.lost(ErrorKind::Unknown)))?;
        while let Some(Frame { id, message, .. }) =
            self.wire.next(RESPONSE_BYTES_MAX).map_err(|_| invalid())?
        {
            let result = match message {
                Response::Goodbye { error } => return Err(Failure::Refused(error)),
                Response::Working => continue,
                Response::Failed { error } => Err(Failure::Refused(error)),
                response => Ok(response),
            };
            self.sent.remove(&id).ok_or_else(invalid)?.finish(result);
        }
        Ok(heard)
    }
}
