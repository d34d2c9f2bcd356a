//! One connection to the server, with the leases that it holds.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Error, ErrorKind, Turn};
use rustix::event::PollFd;

use super::link::{Job, LeaseId, Link};
use crate::leases::protocol::{FromServer, FromWorker, MAGIC, Outcome, VERSION};
use crate::socket::wire::Wire;

pub(super) const OPERATION: &str = "lease turns from a consumer";
/// A server that has not answered the handshake by then is reported. The worker keeps waiting, because each new
/// connection would take a place in the backlog of a suspended server.
const WELCOME_WITHIN: Duration = Duration::from_secs(10);

/// Dropping it cancels its handlers.
pub(super) struct Connection<'a> {
    /// A handler is cancelled by dropping its sender.
    running: HashMap<u64, oneshot::Sender<()>>,
    wire: Wire,
    link: &'a Link,
    folder: &'a Path,
    id: u64,
    stage: Stage,
    /// The asks that the server has not answered.
    asked: usize,
    left: bool,
}

enum Stage {
    Greeting { report_at: Option<Instant> },
    Joined(Renewal),
}

/// The worker counts a lease from when it sent the renewal, and the server from when it arrived. So the worker cancels
/// its handlers before the server redelivers their turns.
struct Renewal {
    duration: Duration,
    expires: Instant,
    sent: Instant,
    answered: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        mut wire: Wire,
        link: &'a Link,
        folder: &'a Path,
        name: &str,
        id: u64,
    ) -> Self {
        wire.send(0, &FromWorker::Hello { magic: MAGIC, version: VERSION, name: name.to_owned() });
        let stage = Stage::Greeting { report_at: Some(Instant::now() + WELCOME_WITHIN) };
        Self { running: HashMap::new(), wire, link, folder, id, stage, asked: 0, left: false }
    }

    pub(super) const fn has_joined(&self) -> bool {
        matches!(self.stage, Stage::Joined(_))
    }

    pub(super) fn interest(&self) -> PollFd<'_> {
        self.wire.interest(true)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Greeting { report_at } => *report_at,
            Stage::Joined(renewal) => Some(renewal.due().unwrap_or(renewal.expires)),
        }
    }

    /// Receives and sends what it can. An error ends the connection.
    pub(super) fn advance(&mut self, leaving: bool, now: Instant) -> Result<(), Error> {
        // Before reading, so that a process that was suspended starts no turn whose lease has expired.
        self.check_deadline(now)?;
        self.receive(now)?;
        let (finished, idle) = self.link.take_finished();
        finished.into_iter().for_each(|(lease, outcome)| self.finish(lease, outcome));
        if let Stage::Joined(renewal) = &mut self.stage {
            if renewal.due().is_some_and(|due| due <= now) {
                (renewal.sent, renewal.answered) = (now, false);
                self.wire.send(0, &FromWorker::Renew);
            }
            (self.asked..idle).for_each(|_| self.wire.send(0, &FromWorker::Ask));
            self.asked = self.asked.max(idle);
            if leaving && !std::mem::replace(&mut self.left, true) {
                self.wire.send(0, &FromWorker::Leave);
            }
        }
        // If the server has closed its end, the next read gets its `Goodbye` or the end of the stream.
        let _ = self.wire.flush();
        Ok(())
    }

    fn check_deadline(&mut self, now: Instant) -> Result<(), Error> {
        match &mut self.stage {
            Stage::Greeting { report_at } => {
                if report_at.take_if(|at| *at <= now).is_some() {
                    tracing::warn!(folder = ?self.folder, "the consumer does not answer; it may be suspended");
                }
            }
            Stage::Joined(Renewal { expires, duration, .. }) if *expires <= now => {
                let hint = format!(
                    "the leases were not renewed for {duration:?}; this process or the consumer was suspended or \
                     overloaded"
                );
                return Err(self.error(ErrorKind::Timeout, hint));
            }
            Stage::Joined(_) => {}
        }
        Ok(())
    }

    fn receive(&mut self, now: Instant) -> Result<(), Error> {
        if self.wire.read().is_err() {
            return Err(self.error(ErrorKind::Unavailable, "the consumer disconnected".to_owned()));
        }
        // The consumer's budget bounds a turn, and the buffer grows only with the bytes that arrive.
        while let Some(frame) = self.wire.next(usize::MAX).map_err(|_| self.invalid())? {
            match (frame.message, &mut self.stage) {
                (FromServer::Goodbye { error }, Stage::Greeting { .. })
                    if !error.is_retryable()
                        && !matches!(error.kind(), ErrorKind::Closed | ErrorKind::Version) =>
                {
                    return Err(self.invalid().caused_by(error));
                }
                (FromServer::Goodbye { error }, _) => return Err(error.at_path(self.folder)),
                (FromServer::Welcome { lease: duration }, Stage::Greeting { .. }) => {
                    let expires = now.checked_add(duration).ok_or_else(|| self.invalid())?;
                    self.wire.send(0, &FromWorker::Renew);
                    self.stage =
                        Stage::Joined(Renewal { duration, expires, sent: now, answered: false });
                    self.link.count(|summary| summary.connections += 1);
                    tracing::info!(folder = ?self.folder, "connected to the consumer");
                }
                (FromServer::Welcome { .. }, _) | (_, Stage::Greeting { .. }) => {
                    return Err(self.invalid());
                }
                (FromServer::Renewed, Stage::Joined(renewal)) => {
                    (renewal.expires, renewal.answered) = (renewal.sent + renewal.duration, true);
                }
                (FromServer::Grant { turn }, _) => self.start(frame.id, *turn.0),
                (FromServer::Cancel, _) => self.cancel(frame.id),
                (FromServer::Refused, _) => self.count_refusal(),
            }
        }
        Ok(())
    }

    fn start(&mut self, number: u64, turn: Turn) {
        self.asked = self.asked.saturating_sub(1);
        self.link.count(|summary| summary.turns += 1);
        let ((cancel, lost), lease) = (oneshot::channel(), LeaseId { connection: self.id, number });
        if self.link.start(Job { lease, turn, lost }) {
            self.running.insert(number, cancel);
        } else {
            self.finish(lease, Outcome::Released);
        }
    }

    fn cancel(&mut self, number: u64) {
        if self.running.remove(&number).is_some() {
            self.link.count(|summary| summary.leases_lost += 1);
            tracing::warn!(
                folder = ?self.folder,
                "the consumer cancelled a turn: it timed out, its partition moved, or the consumer is stopping"
            );
        }
    }

    fn finish(&mut self, lease: LeaseId, outcome: Outcome) {
        if lease.connection == self.id {
            self.running.remove(&lease.number);
            self.wire.send(lease.number, &FromWorker::Finish { outcome });
        } else if !matches!(outcome, Outcome::Released) {
            self.count_refusal();
        }
    }

    fn count_refusal(&self) {
        self.link.count(|summary| summary.results_refused += 1);
        tracing::warn!(folder = ?self.folder, "a handler finished after its lease had ended; its result is refused");
    }

    fn invalid(&self) -> Error {
        let hint =
            "the socket is not that of a lease server; pass the folder of `LeaseServer::bind`";
        self.error(ErrorKind::Mismatch, hint.to_owned())
    }

    fn error(&self, kind: ErrorKind, hint: String) -> Error {
        Error::new(kind, OPERATION).at_path(self.folder).with_hint(hint)
    }
}

impl Renewal {
    /// When to send the next renewal; `None` while one is in flight.
    fn due(&self) -> Option<Instant> {
        self.answered.then(|| self.sent + self.duration / 4)
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let turns = self.running.len() as u64;
        if turns > 0 {
            self.link.count(|summary| summary.leases_lost += turns);
            tracing::warn!(folder = ?self.folder, "cancelling {turns} turns, whose leases ended with the connection");
        }
    }
}
