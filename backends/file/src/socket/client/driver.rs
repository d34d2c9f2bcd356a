//! The thread that sends a client's requests, matches their responses, and repeats them on the next primary.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind};

use super::appends::{Appends, Next};
use super::connection::{Call, Connection, Queue};
use super::link::{Hooks, Link, Linker};
use super::primary::OPERATION;
use crate::errors::spawn_failed;
use crate::segment::checkpoint::Extent;
use crate::socket::presence::Presence;
use crate::socket::protocol::{AppendRequest, AppendResult, Frame, Request, Response};

const RESPONSE_BYTES_MAX: usize = 1 << 31;
/// The pause after the log could be neither reached nor opened.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Starts the thread, which runs until the connection is closed.
pub(crate) fn start(
    linker: Linker,
    link: Link,
    presence: Presence,
    hooks: Arc<dyn Hooks>,
) -> Result<(Connection, JoinHandle<()>), Error> {
    let folder = linker.folder.clone();
    let connection = Connection::new(presence.id(), folder.clone(), Arc::clone(&linker.wakeup));
    let mut driver = Driver {
        connection: connection.clone(),
        linker,
        producer: presence.id().to_string(),
        hooks: Arc::clone(&hooks),
        incoming: Queue::default(),
        appends: Appends::default(),
        calls: VecDeque::new(),
        sent: BTreeMap::new(),
        last_id: 1,
        is_reading: false,
    };
    let thread = thread::Builder::new().name("procession-client".to_owned()).spawn(move || {
        let link = driver.run(link);
        // The lock file first, so that the primary finds it gone when the connection ends.
        drop((presence, link, driver));
        hooks.ended();
    });
    Ok((connection, thread.map_err(|e| spawn_failed(OPERATION, &folder, e))?))
}

struct Driver {
    connection: Connection,
    linker: Linker,
    /// The name of the own producer.
    producer: String,
    hooks: Arc<dyn Hooks>,
    /// Swapped with the connection's queue, to reuse the buffers.
    incoming: Queue,
    appends: Appends,
    calls: VecDeque<Call>,
    /// The requests without a response, by id.
    sent: BTreeMap<u64, Sent>,
    last_id: u64,
    /// Whether each primary must be asked to announce its syncs.
    is_reading: bool,
}

enum Sent {
    Call(Call),
    Append,
    /// Of the own producer.
    Enlist,
}

/// Why a connection has ended.
enum Lost {
    /// The primary has closed the log or exited. The requests are repeated.
    Gone,
    /// The requests fail with this error.
    Failed(Error),
}

impl Driver {
    fn run(&mut self, mut link: Link) -> Option<Link> {
        loop {
            let Err(lost) = self.exchange(&mut link) else { return Some(link) };
            // Disconnect first, so that a primary that resumes does not start the requests in its buffer.
            drop(link.wire);
            self.appends.disconnected(&link.primary.lost(ErrorKind::Unknown));
            while let Some((_, sent)) = self.sent.pop_last() {
                if let Sent::Call(call) = sent {
                    self.calls.push_front(call);
                }
            }
            if let Lost::Failed(error) = lost {
                tracing::warn!("{error}");
                self.fail(&error);
            }
            link = self.reconnect()?;
            self.connection.request_renewals();
            if self.is_reading {
                self.calls.push_back(Call { request: Request::Synced, done: Box::new(drop) });
            }
        }
    }

    /// Returns `None` if the handle is closed first.
    fn reconnect(&mut self) -> Option<Link> {
        let mut is_reported = false;
        loop {
            let (is_idle, timeout) = (self.is_idle(), self.linker.timeout);
            let is_wanted = || !(is_idle && self.connection.is_finished());
            if !is_wanted() {
                return None;
            }
            let error = match self.linker.connect(&*self.hooks, timeout, is_wanted) {
                Ok(link) => return Some(link),
                Err(_) if !is_wanted() => return None,
                Err(error) => error,
            };
            if !std::mem::replace(&mut is_reported, true) {
                tracing::warn!("{error}; requests fail until the log has a primary again");
            }
            self.fail(&error);
            self.linker.wakeup.wait([], Some(Instant::now() + RETRY_AFTER));
        }
    }

    /// Runs until the handle is closed and every request is answered.
    fn exchange(&mut self, link: &mut Link) -> Result<(), Lost> {
        let (timeout, mut silence, mut checked_at) =
            (self.linker.timeout, Duration::ZERO, Instant::now());
        let step = timeout / 8;
        loop {
            // Silence is counted in steps, because it may be this process that was stopped.
            let waited = std::mem::replace(&mut checked_at, Instant::now()).elapsed();
            silence = silence.saturating_add(waited.min(step));
            if self.receive(link)? || self.sent.is_empty() {
                silence = Duration::ZERO;
            } else if silence >= timeout {
                return Err(Lost::Failed(link.primary.silent(timeout)));
            }
            if self.take_queue() && self.is_idle() {
                return Ok(());
            }
            self.send(link);
            // If the primary has closed its end, the next reads return its last responses and then the error.
            let _ = link.wire.flush();
            let deadline = checked_at.checked_add(step).filter(|_| !self.sent.is_empty());
            self.linker.wakeup.wait([link.wire.interest(true)], deadline);
        }
    }

    fn send(&mut self, link: &mut Link) {
        while let Some(call) = self.calls.pop_front() {
            self.last_id += 1;
            link.wire.send(self.last_id, &call.request);
            self.sent.insert(self.last_id, Sent::Call(call));
        }
        while let Some(next) = self.appends.next() {
            self.last_id += 1;
            match next {
                Next::Append(append) => {
                    link.wire.send(self.last_id, &AppendRequest(append));
                    self.sent.insert(self.last_id, Sent::Append);
                }
                Next::Enlist if self.sent.values().any(|sent| matches!(sent, Sent::Enlist)) => {
                    break;
                }
                Next::Enlist => {
                    link.wire.send(self.last_id, &Request::Enlist { name: self.producer.clone() });
                    self.sent.insert(self.last_id, Sent::Enlist);
                }
            }
        }
    }

    /// Handles the responses that have arrived. Returns whether anything did.
    fn receive(&mut self, Link { wire, primary, .. }: &mut Link) -> Result<bool, Lost> {
        let invalid = || Lost::Failed(primary.invalid());
        let heard = wire.read().map_err(|_| Lost::Gone)?;
        while let Some(Frame { id, message, .. }) =
            wire.next(RESPONSE_BYTES_MAX).map_err(|_| invalid())?
        {
            match &message {
                response if is_closing(response) => return Err(Lost::Gone),
                Response::Goodbye { error } => return Err(Lost::Failed(error.clone())),
                Response::Reassigned => self.connection.request_renewals(),
                Response::Synced { segment, byte } if id == 0 => {
                    self.hooks.synced(Extent { file: *segment, bytes: *byte });
                }
                _ => {}
            }
            if id == 0 {
                continue;
            }
            match (self.sent.remove(&id).ok_or_else(invalid)?, message) {
                (Sent::Append, Response::Appended { base, results }) => {
                    self.appends.answer(base, results);
                }
                (Sent::Append, Response::Failed { error }) => self.appends.refuse(&error),
                (Sent::Enlist, Response::Enlisted { enlisted }) => {
                    self.appends.enlisted(enlisted, true);
                }
                (Sent::Enlist, Response::Failed { error }) => self.appends.fail_queued(&error),
                (Sent::Append | Sent::Enlist, _) => return Err(invalid()),
                (Sent::Call(call), Response::Failed { error }) => (call.done)(Err(error)),
                (Sent::Call(call), response) => {
                    if let Response::Enlisted { enlisted } = response {
                        self.appends.enlisted(enlisted, false);
                    }
                    (call.done)(Ok(response));
                }
            }
        }
        Ok(heard)
    }

    /// Returns whether the handle is closed.
    fn take_queue(&mut self) -> bool {
        let is_closed = self.connection.take(&mut self.incoming);
        self.is_reading |=
            self.incoming.calls.iter().any(|call| matches!(call.request, Request::Synced));
        self.calls.extend(self.incoming.calls.drain(..));
        self.appends.extend(self.incoming.entries.drain(..));
        is_closed
    }

    fn is_idle(&self) -> bool {
        self.sent.is_empty() && self.calls.is_empty() && self.appends.is_empty()
    }

    /// Fails every request while there is no connection.
    fn fail(&mut self, error: &Error) {
        self.take_queue();
        self.appends.fail_queued(error);
        self.calls.drain(..).for_each(|call| (call.done)(Err(error.clone())));
    }
}

/// Whether the primary has refused a request only because it is closing the log.
fn is_closing(response: &Response) -> bool {
    let is_closed = |error: &Error| error.kind() == ErrorKind::Closed;
    match response {
        Response::Goodbye { error } | Response::Failed { error } => is_closed(error),
        Response::Appended { results, .. } => results
            .iter()
            .any(|it| matches!(it, AppendResult::Refused { error } if is_closed(error))),
        _ => false,
    }
}
