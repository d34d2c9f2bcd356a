//! Accepts connections for a thread that polls, and pauses after a failure.

use std::io;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags};

use super::address::Listener;
use super::wire::Wire;

/// The pause after `accept` failed, usually because the process has no free file descriptors.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    paused_until: Option<Instant>,
}

impl Acceptor {
    /// What to wait for, unless it is paused.
    pub(crate) fn interest<'a>(&self, listener: &'a Listener) -> Option<PollFd<'a>> {
        self.paused_until.is_none().then(|| PollFd::new(listener.socket(), PollFlags::IN))
    }

    /// When to call [`accept`](Self::accept) even without an event.
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }

    /// The next connection, if `events`, those of its interest, announce one. A failure is logged.
    pub(crate) fn accept(
        &mut self,
        listener: &Listener,
        events: Option<PollFlags>,
        now: Instant,
    ) -> Option<Wire> {
        self.paused_until.take_if(|until| *until <= now);
        events.filter(|events| !events.is_empty())?;
        match listener.socket().accept().and_then(|(stream, _)| Wire::new(stream)) {
            Ok(wire) => return Some(wire),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => {
                let socket = listener.path();
                tracing::warn!(?socket, "cannot accept a connection: {e}; retrying in {PAUSE:?}");
                self.paused_until = Some(now + PAUSE);
            }
        }
        None
    }
}
