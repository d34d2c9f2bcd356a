//! The server's thread. It never blocks on a worker, and sleeps while there is nothing to do.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Delivery, Error, ErrorKind, WorkerRegistry};
use rustix::event::PollFlags;

use super::exchange::Exchange;
use super::folder::{Folder, OPERATION};
use super::session::Session;
use super::suspects::Suspects;
use crate::socket::acceptor::Acceptor;
use crate::socket::wire::Wire;

/// Further workers are refused, and keep trying.
const WORKERS_MAX: usize = 512;

pub(super) struct Dispatcher {
    sessions: Vec<Session>,
    suspects: Suspects,
    /// The turns that wait for a worker without leases.
    alone: VecDeque<Delivery>,
    folder: Folder,
    registry: WorkerRegistry,
    exchange: Arc<Exchange>,
    lease: Duration,
    /// The number of the latest lease.
    granted: u64,
    acceptor: Acceptor,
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
            suspects: Suspects::default(),
            alone: VecDeque::new(),
            folder,
            registry,
            exchange,
            lease,
            granted: 0,
            acceptor: Acceptor::default(),
            absence,
        }
    }

    pub(super) fn run(mut self) {
        loop {
            let (events, now) = (self.wait(), Instant::now());
            let (offered, goodbye) = self.exchange.take();
            if let Some(error) = goodbye {
                offered
                    .into_iter()
                    .chain(self.alone.drain(..))
                    .for_each(|delivery| self.registry.release(delivery));
                self.sessions.iter_mut().for_each(|session| session.dismiss(error.clone()));
                return;
            }
            let mut events = events.into_iter();
            for (session, events) in self.sessions.iter_mut().zip(&mut events) {
                session.advance(&self.registry, events, now);
            }
            self.grant_all(offered, now);
            self.sessions.retain_mut(|session| {
                let is_open = session.flush();
                session.take_lost().into_iter().for_each(|it| self.suspects.lost(it));
                is_open
            });
            let reserved = self.reserved();
            let others = self.sessions.iter().enumerate().filter(|(at, _)| Some(*at) != reserved);
            self.exchange.set_wanted(others.map(|(_, session)| session.wanted()).sum());
            if let Some(wire) = self.acceptor.accept(self.folder.listener(), events.next(), now) {
                self.admit(wire, now);
            }
            self.report_absence(now);
        }
    }

    /// Returns the events of each session, and then those of the listener.
    fn wait(&self) -> Vec<PollFlags> {
        let listening = self.acceptor.interest(self.folder.listener());
        let report_at = if let Absence::ReportAt(at) = self.absence { Some(at) } else { None };
        let deadlines = self.sessions.iter().map(Session::deadline);
        let deadline = deadlines.chain(self.acceptor.deadline()).chain(report_at).min();
        let fds = self.sessions.iter().map(Session::interest).chain(listening);
        self.exchange.wakeup().wait(fds, deadline)
    }

    fn grant_all(&mut self, offered: Vec<Delivery>, now: Instant) {
        let (alone, others): (Vec<_>, Vec<_>) =
            offered.into_iter().partition(|it| self.suspects.runs_alone(it));
        self.alone.extend(alone);
        for delivery in std::mem::take(&mut self.alone) {
            if !self.sessions.iter().any(Session::is_connected)
                || self.registry.is_cancelled(&delivery)
            {
                self.registry.release(delivery);
            } else if let Some(at) =
                self.sessions.iter().position(|it| it.is_idle() && it.wanted() > 0)
            {
                self.grant(Some(at), delivery, now);
            } else {
                self.alone.push_back(delivery);
            }
        }
        let reserved = self.reserved();
        for delivery in others {
            let asking = |at: &usize| self.sessions[*at].wanted() > 0 && Some(*at) != reserved;
            let at =
                (0..self.sessions.len()).filter(asking).min_by_key(|at| self.sessions[*at].load());
            self.grant(at, delivery, now);
        }
    }

    /// The worker that gets no turns, so that it becomes idle for one that must run alone. A worker that is running
    /// such a turn will be idle anyway.
    fn reserved(&self) -> Option<usize> {
        if self.alone.is_empty() || self.sessions.iter().any(Session::runs_alone) {
            return None;
        }
        let available = self.sessions.iter().enumerate().filter(|(_, it)| it.is_available());
        available.min_by_key(|(_, session)| session.load()).map(|(at, _)| at)
    }

    fn grant(&mut self, session: Option<usize>, delivery: Delivery, now: Instant) {
        self.granted += 1;
        let timeout_at = self.registry.turn_timeout().and_then(|limit| now.checked_add(limit));
        let refused = match session {
            Some(at) => {
                let losses = self.suspects.take(&delivery);
                self.sessions[at].grant(self.granted, delivery, losses, timeout_at)
            }
            // The worker that asked has left since.
            None => Some(delivery),
        };
        refused.into_iter().for_each(|delivery| self.registry.release(delivery));
    }

    fn admit(&mut self, wire: Wire, now: Instant) {
        let mut session = Session::new(wire, self.lease, now);
        if self.sessions.len() < WORKERS_MAX {
            return self.sessions.push(session);
        }
        let hint = format!("the consumer has {WORKERS_MAX} workers, which is the limit");
        session.dismiss(Error::new(ErrorKind::Unavailable, OPERATION).with_hint(hint));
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
