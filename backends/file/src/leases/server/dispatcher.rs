//! The server's thread. It never blocks on a worker, and sleeps while there is nothing to do.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Delivery, Error, ErrorKind, WorkerRegistry};
use rustix::event::{PollFd, PollFlags};

use super::exchange::Exchange;
use super::folder::{Folder, OPERATION};
use super::session::Session;
use crate::socket::wire::Wire;

/// Further workers are refused, and keep trying.
const WORKERS_MAX: usize = 512;
/// The pause after `accept` failed, usually because the process has no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Dispatcher {
    sessions: Vec<Session>,
    folder: Folder,
    registry: WorkerRegistry,
    exchange: Arc<Exchange>,
    lease: Duration,
    /// The number of the latest lease.
    granted: u64,
    paused_until: Option<Instant>,
    absence: Absence,
}

/// Whether there are workers.
#[derive(Clone, Copy)]
enum Absence {
    None,
    ReportAt(Instant),
    Reported,
}

impl Dispatcher {
    pub(super) fn new(
        folder: Folder,
        registry: WorkerRegistry,
        exchange: Arc<Exchange>,
        lease: Duration,
    ) -> Self {
        let (sessions, absence) = (Vec::new(), Absence::ReportAt(Instant::now() + lease));
        Self {
            sessions,
            folder,
            registry,
            exchange,
            lease,
            granted: 0,
            paused_until: None,
            absence,
        }
    }

    pub(super) fn run(mut self) {
        loop {
            let (events, now) = (self.wait(), Instant::now());
            let (offered, goodbye) = self.exchange.take();
            if let Some(error) = goodbye {
                offered.into_iter().for_each(|delivery| self.registry.release(delivery));
                self.sessions.iter_mut().for_each(|session| session.dismiss(error.clone()));
                return;
            }
            let mut events = events.into_iter();
            for (session, events) in self.sessions.iter_mut().zip(&mut events) {
                session.advance(&self.registry, events, now);
            }
            for delivery in offered {
                self.grant(delivery, now);
            }
            self.sessions.retain_mut(Session::flush);
            self.exchange.set_wanted(self.sessions.iter().map(Session::wanted).sum());
            self.paused_until = self.paused_until.filter(|until| now < *until);
            if events.next().is_some_and(|events| !events.is_empty()) {
                self.accept(now);
            }
            self.report_absence(now);
        }
    }

    /// Returns the events of each session, and then those of the listener.
    fn wait(&self) -> Vec<PollFlags> {
        let listening =
            self.paused_until.is_none().then(|| PollFd::new(self.folder.socket(), PollFlags::IN));
        let report_at = if let Absence::ReportAt(at) = self.absence { Some(at) } else { None };
        let deadlines = self.sessions.iter().map(Session::deadline);
        let deadline = deadlines.chain(self.paused_until).chain(report_at).min();
        let fds = self.sessions.iter().map(Session::interest).chain(listening);
        self.exchange.wakeup().wait(fds, deadline)
    }

    fn grant(&mut self, delivery: Delivery, now: Instant) {
        let asking = self.sessions.iter_mut().filter(|session| session.wanted() > 0);
        self.granted += 1;
        let timeout_at = self.registry.turn_timeout().and_then(|limit| now.checked_add(limit));
        let refused = match asking.min_by_key(|session| session.load()) {
            Some(session) => session.grant(self.granted, delivery, timeout_at),
            // The worker that asked has left since.
            None => Some(delivery),
        };
        refused.into_iter().for_each(|delivery| self.registry.release(delivery));
    }

    fn accept(&mut self, now: Instant) {
        match self.folder.socket().accept().and_then(|(stream, _)| Wire::new(stream)) {
            Ok(wire) => {
                let mut session = Session::new(wire, self.lease, now);
                if self.sessions.len() < WORKERS_MAX {
                    return self.sessions.push(session);
                }
                let hint = format!("the consumer has {WORKERS_MAX} workers, which is the limit");
                session.dismiss(Error::new(ErrorKind::Unavailable, OPERATION).with_hint(hint));
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => {
                tracing::warn!(folder = ?self.folder.path(), "cannot accept a worker: {e}; retrying in 1 s");
                self.paused_until = Some(now + ACCEPT_PAUSE);
            }
        }
    }

    /// Workers get the duration of a lease to connect, so that a restart causes no warning.
    fn report_absence(&mut self, now: Instant) {
        self.absence = match self.absence {
            _ if self.sessions.iter().any(Session::is_worker) => Absence::None,
            Absence::None => Absence::ReportAt(now + self.lease),
            Absence::ReportAt(at) if at <= now => {
                self.registry.warn_no_workers();
                Absence::Reported
            }
            unchanged => unchanged,
        };
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.exchange.abandon();
    }
}
