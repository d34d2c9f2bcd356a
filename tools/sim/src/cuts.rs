//! Members that keep running while their coordinator is out of reach, cannot write, or answers slowly.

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
    pub(crate) loss: Loss,
    /// The offset store is out of reach too.
    pub(crate) store: bool,
}

/// What becomes of the requests of a member that is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// They fail at once.
    Fails,
    /// They arrive when the cut ends.
    Hangs,
    /// Its server has lost the other replicas. It answers reads from memory, and refuses writes after a timeout.
    Unwritten,
}

/// A time in which the servers are slow for all members, and turns outlast a lease.
#[derive(Clone, Debug)]
pub(crate) struct Slowdown {
    pub(crate) during: Range<Duration>,
    /// How long each request takes.
    pub(crate) delay: Duration,
    /// A member has this many connections. Each long turn takes one, and a request waits for a free one.
    pub(crate) pool: Option<u32>,
}

/// How often a request looks for a free connection.
const POOL_POLL: Duration = Duration::from_millis(10);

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
    slowdown: Option<Slowdown>,
    /// How many long turns each member runs.
    long_turns: BTreeMap<Life, u32>,
}

impl Cuts {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default() }
    }

    pub(crate) fn add(&self, life: Life, cut: Cut) {
        self.state().cuts.insert(life, cut);
    }

    pub(crate) fn slow_down(&self, slowdown: Slowdown) {
        self.state().slowdown = Some(slowdown);
    }

    pub(crate) fn slowdown(&self) -> Option<Slowdown> {
        let now = self.clock.elapsed();
        self.state().slowdown.clone().filter(|slowdown| slowdown.during.contains(&now))
    }

    /// A long turn has begun (1) or stopped (-1).
    pub(crate) fn count_long_turn(&self, life: Life, change: i32) {
        let mut state = self.state();
        let turns = state.long_turns.entry(life).or_default();
        *turns = turns.saturating_add_signed(change);
    }

    /// Whether the member's coordinator answers, but cannot write.
    pub(crate) fn is_unwritten(&self, life: Life) -> bool {
        self.current(life).is_some_and(|cut| cut.loss == Loss::Unwritten)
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
        self.slowdown().is_none() && self.state().cuts.values().all(|cut| cut.during.end <= now)
    }

    /// Resolves when a member's request arrives at the server, or is lost.
    pub(crate) async fn reach(&self, life: Life, server: Server) -> Result<(), Error> {
        while self.is_pool_full(life) {
            self.clock.sleep(POOL_POLL).await;
        }
        if let Some(slowdown) = self.slowdown() {
            self.clock.sleep(slowdown.delay).await;
        }
        let Some(cut) = self.current(life) else { return Ok(()) };
        if server == Server::Store && !cut.store {
            return Ok(());
        }
        match cut.loss {
            Loss::Fails => {}
            Loss::Unwritten => self.clock.sleep(LEASE / 2).await,
            Loss::Hangs => {
                self.clock.sleep(cut.during.end - self.clock.elapsed()).await;
                return Ok(());
            }
        }
        let error = Error::new(ErrorKind::Unavailable, "reach the server");
        Err(error.with_hint("simulated: the member is cut off"))
    }

    fn is_pool_full(&self, life: Life) -> bool {
        let pool = self.slowdown().and_then(|slowdown| slowdown.pool);
        pool.is_some_and(|pool| self.state().long_turns.get(&life).is_some_and(|it| *it >= pool))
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
