//! One connection of the primary, from its handshake to its `Goodbye`.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Key, Receipts, RoutingEpoch};
use rustix::event::{PollFd, PollFlags};

use super::leases::{Leases, SessionId};
use super::sequencer::{Sequencer, Step};
use super::service::{Call, Service};
use crate::socket::protocol::{Author, BadFrame, FolderId, Frame, MAGIC, Request, Response};
use crate::socket::wire::Wire;

/// The limit for the first frame.
const HELLO_BYTES_MAX: usize = 1 << 10;
/// The connection is not read while this many requests other than appends are running.
const CALLS_MAX: usize = 32;
/// The connection is not read while this many bytes of responses are unsent.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// A client is disconnected if it sends no `Hello`, or reads none of its responses, for this long.
const STALL_MAX: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 10 });
/// How long a client gets to read its last responses. This bounds the delay of closing the log.
const LINGER: Duration = Duration::from_millis(500);
/// Heartbeats are sent at a quarter of the client's timeout, within these limits.
const HEARTBEAT: [Duration; 2] = [Duration::from_millis(10), Duration::from_secs(10)];

pub(super) struct Session {
    id: SessionId,
    wire: Wire,
    folder: FolderId,
    phase: Phase,
    request_bytes_max: usize,
    /// The wire holds no complete request.
    needs_input: bool,
    sequencer: Sequencer,
    run: Option<Arc<dyn Receipts>>,
    calls: Vec<(u64, Call)>,
    heartbeat: Duration,
    /// The client reads records, so it is notified of every sync, not only of new segments and resizes.
    is_reading: bool,
    announced: Option<(RoutingEpoch, u64, u64)>,
    /// The client's members should renew.
    is_reassigned: bool,
    /// When the client last took bytes, or the session last had nothing to do.
    active_at: Instant,
}

enum Phase {
    /// Waits for `Hello` until this time.
    Greeting(Instant),
    Open,
    /// Waits for the requests that have started.
    Closing(Error),
    /// Waits until this time for the client to take `Goodbye`.
    Lingering(Instant),
}

impl Session {
    pub(super) fn new(id: SessionId, wire: Wire, folder: FolderId, now: Instant) -> Self {
        Self {
            id,
            wire,
            folder,
            phase: Phase::Greeting(now + STALL_MAX),
            request_bytes_max: HELLO_BYTES_MAX,
            needs_input: true,
            sequencer: Sequencer::default(),
            run: None,
            calls: Vec::new(),
            heartbeat: HEARTBEAT[1],
            is_reading: false,
            announced: None,
            is_reassigned: false,
            active_at: now,
        }
    }

    pub(super) const fn id(&self) -> SessionId {
        self.id
    }

    /// Tells the client how far the log is `synced`, and whether its members were reassigned. Nothing is queued behind
    /// unsent bytes, so a client that does not read costs no memory.
    pub(super) fn announce(
        &mut self,
        synced: (RoutingEpoch, u64, u64),
        is_reassigned: bool,
        now: Instant,
    ) {
        self.is_reassigned |= is_reassigned;
        if !matches!(self.phase, Phase::Open) || self.wire.unsent() > 0 {
            return;
        }
        if std::mem::take(&mut self.is_reassigned) {
            self.wire.send(0, &Response::Reassigned);
        }
        if self.announced.is_none_or(|it| {
            (it.0, it.1) != (synced.0, synced.1) || self.is_reading && it != synced
        }) {
            self.announced = Some(synced);
            self.wire.send(0, &Response::Synced { segment: synced.1, byte: synced.2 });
        }
        if self.wire.unsent() > 0 {
            self.active_at = now;
            // An error is reported by the next `poll`.
            let _ = self.wire.flush();
        }
    }

    pub(super) fn interest(&self) -> PollFd<'_> {
        self.wire.interest(self.takes_requests())
    }

    /// When to call [`advance`](Self::advance) even without an event.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Greeting(until) | Phase::Lingering(until) => Some(until),
            _ if self.wire.unsent() > 0 => Some(self.active_at + STALL_MAX),
            _ => self.is_working().then(|| self.active_at + self.heartbeat),
        }
    }

    /// Starts no further requests. The client gets `error` after the responses to the running ones.
    pub(super) fn close(&mut self, error: Error) {
        if matches!(self.phase, Phase::Greeting(_) | Phase::Open) {
            self.sequencer.clear();
            self.phase = Phase::Closing(error);
        }
    }

    /// Does all work that is possible without blocking. Returns whether the connection stays open.
    pub(super) fn advance(
        &mut self,
        service: &Service,
        leases: &mut Leases,
        events: PollFlags,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> bool {
        // The requests of a client that has left are not started: it repeats them, or has reported them as failed.
        if events.intersects(PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL)
            || self.exchange(service, leases, events, cx, now).is_err()
        {
            return false;
        }
        let is_due = self.deadline().is_some_and(|deadline| now >= deadline);
        let stall = match self.phase {
            Phase::Lingering(_) => return !is_due && self.wire.unsent() > 0,
            _ if !is_due => return true,
            Phase::Greeting(_) => "sent no handshake",
            _ if self.wire.unsent() > 0 => "read no response",
            _ => {
                self.wire.send(0, &Response::Working);
                self.active_at = now;
                return true;
            }
        };
        let log = service.log_name();
        tracing::warn!(log, "disconnected a client that {stall} for {STALL_MAX:?}");
        false
    }

    fn exchange(
        &mut self,
        service: &Service,
        leases: &mut Leases,
        events: PollFlags,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> io::Result<()> {
        if !self.is_working() && self.wire.unsent() == 0 {
            self.active_at = now;
        }
        if events.contains(PollFlags::IN) && self.needs_input {
            self.needs_input = !self.wire.read()?;
        }
        loop {
            while !self.needs_input && self.takes_requests() {
                match self.wire.next(self.request_bytes_max) {
                    Ok(Some(frame)) => self.start(service, leases, frame),
                    Ok(None) => self.needs_input = true,
                    Err(bad) => self.reject(service, bad),
                }
            }
            self.poll_appends(service, cx);
            self.poll_calls(cx);
            if let Phase::Closing(error) = &self.phase
                && !self.is_working()
            {
                self.wire.send(0, &Response::Goodbye { error: error.clone() });
                self.phase = Phase::Lingering(now + LINGER);
            }
            if self.wire.flush()? {
                self.active_at = now;
            }
            // Otherwise there is room again for requests that were read earlier, and no event will announce them.
            if self.needs_input || !self.takes_requests() {
                return Ok(());
            }
        }
    }

    fn start(&mut self, service: &Service, leases: &mut Leases, frame: Frame<Request>) {
        let Frame { id, message, .. } = frame;
        let call = match (&self.phase, message) {
            (Phase::Greeting(_), Request::Hello { magic: MAGIC, version, folder, timeout }) => {
                return match service.greet(version, folder, self.folder) {
                    Ok(welcome) => {
                        self.phase = Phase::Open;
                        self.request_bytes_max = welcome.request_bytes_max();
                        self.heartbeat = (timeout / 4).clamp(HEARTBEAT[0], HEARTBEAT[1]);
                        self.wire.send(id, &Response::Welcome { welcome });
                    }
                    Err(error) => self.close(error),
                };
            }
            (Phase::Greeting(_), _) | (_, Request::Hello { .. }) => {
                return self.reject(service, BadFrame::Malformed);
            }
            (_, Request::Append { append }) => return self.sequencer.push(id, append),
            (_, Request::Synced) => {
                let (segment, byte) = service.synced();
                // A client also sends this after it has stored a control.
                service.controls_may_have_changed();
                self.is_reading = true;
                return self.wire.send(id, &Response::Synced { segment, byte });
            }
            (_, Request::Renew { holder, has_resigned }) => {
                // The time after the request was read, so that the lease ends later here than in the member.
                return self
                    .wire
                    .send(id, &leases.renew(holder, has_resigned, self.id, Instant::now()));
            }
            (_, Request::Leave { member }) => {
                leases.leave(member);
                return self.wire.send(id, &Response::Done);
            }
            (_, Request::Members) => {
                let leased = leases.list(Instant::now());
                let response = Response::Members { leased, local: leases.local_members() };
                return self.wire.send(id, &response);
            }
            (_, Request::Producers) => {
                return self
                    .wire
                    .send(id, &Response::Producers { names: service.producer_names() });
            }
            (_, Request::Claim { key, floor, start, by }) => match check(leases, &by, [&key]) {
                Ok(()) => service.claim(key, floor, start, &by),
                Err(error) => return self.wire.send(id, &Response::Failed { error }),
            },
            (_, Request::Commit { commits, by }) => {
                match check(leases, &by, commits.iter().map(|(key, ..)| key)) {
                    Ok(()) => service.commit(commits, &by),
                    Err(error) => return self.wire.send(id, &Response::Failed { error }),
                }
            }
            (_, Request::Enlist { name }) => service.enlist(name),
            (_, Request::ForgetProducer { name }) => service.forget_producer(name),
            (_, Request::Progress { key }) => service.progress(key),
            (_, Request::Keys) => service.keys(),
            (_, Request::Forget { key }) => service.forget(key),
            (_, Request::Subscriptions) => service.subscriptions(),
            (_, Request::Remove { name, force }) => service.remove(name, force),
            (_, Request::Trim) => service.trim(),
            (_, Request::Resize { partitions }) => service.resize(partitions),
        };
        self.calls.push((id, call));
    }

    fn reject(&mut self, service: &Service, bad: BadFrame) {
        tracing::warn!(log = service.log_name(), "disconnected a client: {bad}");
        let kind =
            if bad == BadFrame::Malformed { ErrorKind::Corrupt } else { ErrorKind::TooLarge };
        self.close(service.error(kind, &format!("ended the connection: {bad}")));
    }

    fn poll_appends(&mut self, service: &Service, cx: &mut Context<'_>) {
        loop {
            if let Some(run) = &self.run {
                // A run has a single range of outcomes.
                let Poll::Ready(outcomes) = run.poll(0, 0, cx) else { return };
                for (id, response) in self.sequencer.finish(outcomes, run.base()) {
                    self.wire.send(id, &response);
                }
                self.run = None;
            }
            match self.sequencer.next() {
                Some(Step::Append(batch, starts)) => self.run = Some(service.append(batch, starts)),
                Some(Step::Refuse(id)) => self.wire.send(id, &service.refuse_append()),
                None => return,
            }
        }
    }

    fn poll_calls(&mut self, cx: &mut Context<'_>) {
        self.calls.retain_mut(|(id, call)| {
            let Poll::Ready(result) = call.as_mut().poll(cx) else { return true };
            self.wire.send(*id, &result.unwrap_or_else(|error| Response::Failed { error }));
            false
        });
    }

    const fn takes_requests(&self) -> bool {
        matches!(self.phase, Phase::Greeting(_) | Phase::Open)
            && !self.sequencer.is_full()
            && self.calls.len() < CALLS_MAX
            && self.wire.unsent() < UNSENT_BYTES_MAX
    }

    const fn is_working(&self) -> bool {
        self.run.is_some() || !self.calls.is_empty()
    }
}

/// Refuses a member whose lease has ended. Its claim would fence the new owner.
fn check<'a>(
    leases: &Leases,
    by: &Author,
    keys: impl IntoIterator<Item = &'a Key>,
) -> Result<(), Error> {
    let Author::Member { client } = by else { return Ok(()) };
    keys.into_iter().try_for_each(|key| leases.check(*client, key))
}
