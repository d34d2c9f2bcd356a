//! One worker's connection and leases.
//!
//! The leases of a connection are renewed together, and the connection is closed when they expire. A lease that is
//! revoked, by a cancellation or the turn timeout, is no longer renewed and expires alone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procession_core::{
    Delivery, Error, ErrorKind, GroupKey, Lease, LeaseEnd, RegisteredWorker, WorkerRegistry,
};
use rustix::event::{PollFd, PollFlags};

use super::folder::OPERATION;
use super::suspects::Losses;
use crate::leases::protocol::{
    FromServer, FromWorker, LeasedTurn, MAGIC, Outcome, REQUEST_BYTES_MAX, VERSION,
};
use crate::socket::wire::Wire;

/// A worker with more unsent bytes is not read, so its requests cannot add to them and its leases expire.
const UNSENT_BYTES_MAX: usize = 64 << 10;

pub(super) struct Session {
    wire: Wire,
    leases: BTreeMap<u64, Held>,
    /// Set by the handshake.
    worker: Option<RegisteredWorker>,
    duration: Duration,
    expires: Instant,
    wanted: usize,
    /// The number of its latest lease.
    latest: u64,
    /// The turns that ended with the connection.
    lost: Vec<Losses>,
    leaving: bool,
    closed: bool,
}

struct Held {
    lease: Lease,
    state: LeaseState,
    losses: Losses,
}

#[derive(Clone, Copy)]
enum LeaseState {
    Active {
        timeout_at: Option<Instant>,
    },
    /// The group stays leased until the worker has dropped the handler, or until `expires`.
    Revoked {
        timed_out: bool,
        expires: Instant,
    },
}

impl Session {
    pub(super) fn new(wire: Wire, duration: Duration, now: Instant) -> Self {
        Self {
            wire,
            leases: BTreeMap::new(),
            worker: None,
            duration,
            expires: now + duration,
            wanted: 0,
            latest: 0,
            lost: Vec::new(),
            leaving: false,
            closed: false,
        }
    }

    pub(super) const fn is_worker(&self) -> bool {
        self.worker.is_some()
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.is_worker() && !self.closed
    }

    /// The turns that it has asked for and not received, unless it must get none now.
    pub(super) fn wanted(&self) -> usize {
        if self.is_available() { self.wanted } else { 0 }
    }

    /// Whether it is a worker that stays, and has no turn that must run alone.
    pub(super) fn is_available(&self) -> bool {
        self.is_connected() && !self.leaving && !self.runs_alone()
    }

    pub(super) fn runs_alone(&self) -> bool {
        self.leases.values().next().is_some_and(|held| held.losses.runs_alone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.leases.is_empty()
    }

    pub(super) fn take_lost(&mut self) -> Vec<Losses> {
        std::mem::take(&mut self.lost)
    }

    /// Least for the worker with the fewest leases, and among those for the one that has waited longest.
    pub(super) fn load(&self) -> (usize, u64) {
        (self.leases.len(), self.latest)
    }

    pub(super) fn interest(&self) -> PollFd<'_> {
        self.wire.interest(self.wire.unsent() <= UNSENT_BYTES_MAX)
    }

    pub(super) fn deadline(&self) -> Instant {
        let deadlines = self.leases.values().filter_map(|held| match held.state {
            LeaseState::Active { timeout_at } => timeout_at,
            LeaseState::Revoked { expires, .. } => Some(expires),
        });
        deadlines.fold(self.expires, Instant::min)
    }

    /// Handles the worker's messages, and then the deadlines.
    pub(super) fn advance(&mut self, registry: &WorkerRegistry, events: PollFlags, now: Instant) {
        if events.intersects(!PollFlags::OUT)
            && let Err((kind, cause)) = self.receive(registry)
        {
            return self.close(kind, &cause);
        }
        if self.expires <= now {
            let cause = format!("the worker sent no renewal for {:?}", self.duration);
            return self.close(ErrorKind::Timeout, &cause);
        }
        self.revoke(now);
        if self.leaving && self.leases.is_empty() {
            self.close(ErrorKind::Closed, "the worker has left");
        }
    }

    /// Returns the delivery if the handshake is not complete.
    pub(super) fn grant(
        &mut self,
        number: u64,
        delivery: Delivery,
        losses: Losses,
        timeout_at: Option<Instant>,
    ) -> Option<Delivery> {
        let Some(worker) = &self.worker else { return Some(delivery) };
        let (lease, turn) = worker.lease(delivery);
        self.wire.send(number, &FromServer::Grant { turn: LeasedTurn(Box::new(turn)) });
        self.leases
            .insert(number, Held { lease, state: LeaseState::Active { timeout_at }, losses });
        (self.wanted, self.latest) = (self.wanted - 1, number);
        None
    }

    /// Returns whether the connection is still open.
    pub(super) fn flush(&mut self) -> bool {
        if self.wire.flush().is_err() {
            self.close(ErrorKind::Unavailable, DISCONNECTED);
        }
        !self.closed
    }

    /// Ends the connection without blaming the worker.
    pub(super) fn dismiss(&mut self, error: Error) {
        self.end_leases(|| LeaseEnd::Released);
        self.wire.send(0, &FromServer::Goodbye { error });
        // A worker that does not get the message sees the end of the stream.
        let _ = self.wire.flush();
    }

    fn receive(&mut self, registry: &WorkerRegistry) -> Result<(), Fault> {
        self.wire.read().map_err(|_| (ErrorKind::Unavailable, DISCONNECTED.to_owned()))?;
        while let Some(frame) = self.wire.next(REQUEST_BYTES_MAX).map_err(|_| invalid())? {
            match (frame.message, self.is_worker()) {
                (FromWorker::Hello { magic: MAGIC, version: VERSION, name }, false) => {
                    // Escapes control characters.
                    self.worker = Some(registry.register(&GroupKey::from(name).to_string()));
                    self.wire.send(0, &FromServer::Welcome { lease: self.duration });
                }
                (FromWorker::Hello { magic: MAGIC, version, .. }, false) => {
                    let cause = format!(
                        "the worker has protocol version {version}, and the consumer has version {VERSION}; \
                         build both with the same release"
                    );
                    return Err((ErrorKind::Version, cause));
                }
                (FromWorker::Hello { .. }, _) | (_, false) => return Err(invalid()),
                (FromWorker::Ask, true) => self.wanted += 1,
                (FromWorker::Renew, true) => {
                    self.expires = Instant::now() + self.duration;
                    self.wire.send(0, &FromServer::Renewed);
                }
                (FromWorker::Finish { outcome }, true) => self.finish(frame.id, outcome),
                (FromWorker::Leave, true) => self.leaving = true,
            }
        }
        Ok(())
    }

    fn finish(&mut self, number: u64, outcome: Outcome) {
        let is_result = !matches!(outcome, Outcome::Released);
        // A lease that has expired is not here, and its number is never used again.
        let held = self.leases.remove(&number);
        let is_accepted = held.is_some_and(|held| {
            let end = if is_result { outcome.into() } else { held.state.end_without_result() };
            held.lease.end(end).is_ok()
        });
        if is_result && !is_accepted {
            self.wire.send(number, &FromServer::Refused);
        }
    }

    /// Revokes the leases that are cancelled or have timed out, and ends the revoked ones that have expired.
    fn revoke(&mut self, now: Instant) {
        let mut expired = Vec::new();
        for (&number, held) in &mut self.leases {
            match held.state {
                LeaseState::Active { timeout_at } => {
                    let timed_out = timeout_at.is_some_and(|at| at <= now);
                    if timed_out || held.lease.is_cancelled() {
                        held.state =
                            LeaseState::Revoked { timed_out, expires: now + self.duration };
                        self.wire.send(number, &FromServer::Cancel);
                    }
                }
                LeaseState::Revoked { expires, .. } => {
                    if expires <= now {
                        expired.push(number);
                    }
                }
            }
        }
        expired.into_iter().for_each(|number| self.finish(number, Outcome::Released));
    }

    fn close(&mut self, kind: ErrorKind, cause: &str) {
        if std::mem::replace(&mut self.closed, true) {
            return;
        }
        if kind != ErrorKind::Closed {
            tracing::warn!(worker = ?self.worker, "closing a worker's connection: {cause}");
        }
        let end = if self.leases.len() > 1 { LeaseEnd::LostWithOthers } else { LeaseEnd::Lost };
        self.lost.extend(self.leases.values().map(|held| held.losses));
        self.end_leases(|| end(cause.to_owned()));
        let error = Error::new(kind, OPERATION).with_hint(cause.to_owned());
        self.wire.send(0, &FromServer::Goodbye { error });
    }

    fn end_leases(&mut self, end: impl Fn() -> LeaseEnd) {
        for held in std::mem::take(&mut self.leases).into_values() {
            let is_active = matches!(held.state, LeaseState::Active { .. });
            // An error means that the records run again anyway.
            let _ = held.lease.end(if is_active { end() } else { held.state.end_without_result() });
        }
    }
}

impl LeaseState {
    const fn end_without_result(self) -> LeaseEnd {
        match self {
            Self::Revoked { timed_out: true, .. } => LeaseEnd::TimedOut,
            _ => LeaseEnd::Released,
        }
    }
}

/// Why a connection must be closed.
type Fault = (ErrorKind, String);

const DISCONNECTED: &str = "the worker disconnected";

fn invalid() -> Fault {
    (ErrorKind::Mismatch, "the client is not a lease worker, or sent an invalid message".to_owned())
}
