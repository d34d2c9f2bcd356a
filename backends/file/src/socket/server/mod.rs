//! The primary's side: one thread accepts connections and drives all of them. It sleeps while they are idle.
//!
//! | Module | Job |
//! |---|---|
//! | `proxy` | Represents a member of another process in the local membership |
//! | `lease_file` | Passes the members to the next primary |
//! | `leases` | Renews and ends the leases of members |
//! | `sequencer` | Keeps the appends of one connection in order; a state machine |
//! | `service` | Executes requests on the log |
//! | `session` | One connection: its handshake, limits and end |

mod lease_file;
mod leases;
mod proxy;
mod sequencer;
mod service;
mod session;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use procession_core::ErrorKind;
use rustix::event::PollFlags;

pub(crate) use self::lease_file::living_member;
use self::leases::{Leases, SessionId};
pub(crate) use self::service::Service;
use self::session::Session;
use super::acceptor::Acceptor;
use super::address::{Listener, warn_unserved};
use super::protocol::Response;
use super::wire::{Wakeup, Wire};

/// Further clients are refused.
pub(crate) const CONNECTIONS_MAX: usize = 64;

/// Stops the socket thread.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    stopping: Arc<AtomicBool>,
    wakeup: Arc<Wakeup>,
}

impl Server {
    /// Starts the thread, which drops `guard` after its last connection and the listener. A failure is logged.
    pub(crate) fn start(
        listener: Arc<Listener>,
        service: Service,
        guard: impl Send + 'static,
    ) -> Option<(Self, JoinHandle<()>)> {
        let folder = service.folder().to_owned();
        Self::spawn(listener, service, guard).inspect_err(|e| warn_unserved(&folder, e)).ok()
    }

    fn spawn(
        listener: Arc<Listener>,
        service: Service,
        guard: impl Send + 'static,
    ) -> io::Result<(Self, JoinHandle<()>)> {
        let server = Self { stopping: Arc::default(), wakeup: Wakeup::new()? };
        let this = server.clone();
        // Before the log is returned, so that its own members find the partitions taken.
        let (folder, membership) = (service.folder().to_owned(), service.membership().clone());
        let waker = Waker::from(Arc::clone(&server.wakeup));
        let leases = Leases::restore(folder, service.info(), membership, waker, Instant::now());
        let thread =
            thread::Builder::new().name("procession-socket".to_owned()).spawn(move || {
                this.run(&listener, &service, leases);
                drop((listener, service));
                drop(guard);
            })?;
        Ok((server, thread))
    }

    /// The thread answers the requests that have started, refuses all others, and exits.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.wakeup.wake_by_ref();
    }

    fn run(&self, listener: &Listener, service: &Service, mut leases: Leases) {
        let waker = Waker::from(Arc::clone(&self.wakeup));
        let mut cx = Context::from_waker(&waker);
        let (mut sessions, mut acceptor) = (Vec::<Session>::new(), Acceptor::default());
        let (mut stopped, mut last_id) = (false, 0);
        let mut clean_ups = FuturesUnordered::from_iter([service.clean_up()]);
        while !(stopped && sessions.is_empty()) {
            let listening = acceptor.interest(listener).filter(|_| !stopped);
            let own = leases.deadline().into_iter().chain(acceptor.deadline()).filter(|_| !stopped);
            let deadline = sessions.iter().filter_map(Session::deadline).chain(own).min();
            let fds = sessions.iter().map(Session::interest).chain(listening);
            let mut events = self.wakeup.wait(fds, deadline).into_iter();
            let now = Instant::now();
            if !stopped && self.stopping.load(Ordering::SeqCst) {
                stopped = true;
                let error = service.closed();
                sessions.iter_mut().for_each(|session| session.close(error.clone()));
            }
            let before = sessions.len();
            sessions.retain_mut(|session| {
                let events = events.next().unwrap_or(PollFlags::empty());
                let is_open = session.advance(service, &mut leases, events, &mut cx, now);
                if !is_open {
                    leases.disconnected(session.id());
                }
                is_open
            });
            if !stopped {
                if sessions.len() < before {
                    clean_ups.push(service.clean_up());
                }
                while clean_ups.poll_next_unpin(&mut cx) == Poll::Ready(Some(())) {}
                announce(
                    service,
                    &leases.advance(&mut cx, Instant::now()),
                    &mut sessions,
                    &waker,
                    now,
                );
                if let Some(wire) = acceptor.accept(listener, events.next(), now) {
                    last_id += 1;
                    if sessions.len() < CONNECTIONS_MAX {
                        sessions.push(Session::new(last_id, wire, listener.folder(), now));
                    } else {
                        refuse(wire, service);
                    }
                }
            }
        }
    }
}

fn announce(
    service: &Service,
    reassigned: &[SessionId],
    sessions: &mut [Session],
    waker: &Waker,
    now: Instant,
) {
    if sessions.is_empty() {
        return;
    }
    service.watch(waker);
    let (routing, (segment, byte)) = (service.info().routing, service.synced());
    let synced = (routing, segment, byte);
    sessions.iter_mut().for_each(|it| it.announce(synced, reassigned.contains(&it.id()), now));
}

fn refuse(mut wire: Wire, service: &Service) {
    let cause = format!("already has {CONNECTIONS_MAX} clients, which is the limit; retry later");
    wire.send(0, &Response::Goodbye { error: service.error(ErrorKind::Unavailable, &cause) });
    // Fails only if the client has left.
    let _ = wire.flush();
}
