//! Members that keep running while they cannot reach their coordinator.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use procession_core::{Error, ErrorKind};

use crate::clock::Clock;
use crate::coordinator::LEASE;
use crate::scheduler::Life;

/// One member's loss of its connections.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    pub(crate) during: Range<Duration>,
    /// Requests arrive when the cut ends. Otherwise they fail at once.
    pub(crate) hangs: bool,
    /// The offset store is out of reach too.
    pub(crate) store: bool,
}

/// What a member sends requests to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Coordinator,
    Store,
}

/// The cuts of a run, including those that have not begun.
pub(crate) struct Cuts {
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest cut of each member.
    cuts: BTreeMap<Life, Cut>,
    /// When each member's lease ends at its coordinator.
    leases: BTreeMap<Life, Duration>,
}

impl Cuts {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default() }
    }

    pub(crate) fn add(&self, life: Life, cut: Cut) {
        self.state().cuts.insert(life, cut);
    }

    /// Call this before a member's tasks are dropped, so that its turns do not count as cancelled.
    pub(crate) fn forget(&self, life: Life) {
        self.state().cuts.remove(&life);
    }

    pub(crate) fn note_renewal(&self, life: Life, ends_at: Duration) {
        self.state().leases.insert(life, ends_at);
    }

    pub(crate) fn are_over(&self) -> bool {
        let now = self.clock.elapsed();
        self.state().cuts.values().all(|cut| cut.during.end <= now)
    }

    /// Resolves when a member's request arrives at the server, or is lost.
    pub(crate) async fn reach(&self, life: Life, server: Server) -> Result<(), Error> {
        let Some(cut) = self.current(life) else { return Ok(()) };
        if server == Server::Store && !cut.store {
            return Ok(());
        }
        if !cut.hangs {
            let error = Error::new(ErrorKind::Unavailable, "reach the server");
            return Err(error.with_hint("simulated: the member is cut off"));
        }
        self.clock.sleep(cut.during.end - self.clock.elapsed()).await;
        Ok(())
    }

    /// The longest time until a cut costs the member its lease, unless there is none or it already has.
    pub(crate) fn lease_left(&self, life: Life) -> Option<Duration> {
        let start = self.state().cuts.get(&life)?.during.start;
        (start + LEASE).checked_sub(self.clock.elapsed())
    }

    /// Whether the member is cut off and in the last fifth of its lease, when it must cancel its turns.
    pub(crate) fn is_expiring(&self, life: Life) -> bool {
        let now = self.clock.elapsed();
        let ends_at = self.state().leases.get(&life).copied();
        self.current(life).is_some()
            && ends_at.is_some_and(|end| now < end && end <= now + LEASE / 5)
    }

    fn current(&self, life: Life) -> Option<Cut> {
        let now = self.clock.elapsed();
        self.state().cuts.get(&life).filter(|cut| cut.during.contains(&now)).cloned()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
