//! The state that a worker's slots, handles and thread share.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::task::Waker;

use futures::channel::oneshot;
use futures::task::AtomicWaker;
use procession_core::Turn;

use crate::leases::protocol::Outcome;
use crate::sync::IgnorePoison;

/// The counters of a [`LeaseWorker`](crate::leases::LeaseWorker).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerSummary {
    /// How often it has connected to a server.
    pub connections: u64,
    /// The turns that it has received.
    pub turns: u64,
    /// The leases that it lost while it held them, by expiry, cancellation or a closed connection.
    pub leases_lost: u64,
    /// The results that came too late to count.
    pub results_refused: u64,
}

/// A turn for a slot.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) lease: LeaseId,
    pub(super) turn: Turn,
    /// Resolves when the lease is lost.
    pub(super) lost: oneshot::Receiver<()>,
}

/// Each server numbers its leases from 1, so the number alone could name a lease of a later connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseId {
    pub(super) connection: u64,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Running,
    /// Running turns finish, and no others start.
    Leaving,
    /// The connection must be closed at once.
    Disconnecting,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    state: Mutex<State>,
    thread: AtomicWaker,
}

/// Each slot has at most one entry in `idle` and one in `finished`.
#[derive(Debug, Default)]
struct State {
    phase: Phase,
    idle: VecDeque<oneshot::Sender<Job>>,
    finished: Vec<(LeaseId, Outcome)>,
    summary: WorkerSummary,
}

impl Link {
    /// Reports a slot's last turn, and returns its next. The receiver fails when the worker stops.
    pub(super) fn next_job(&self, last: Option<(LeaseId, Outcome)>) -> oneshot::Receiver<Job> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        state.finished.extend(last);
        if state.phase == Phase::Running {
            state.idle.push_back(sender);
        }
        drop(state);
        self.thread.wake();
        receiver
    }

    pub(super) fn leave(&self) {
        self.enter(Phase::Leaving);
    }

    pub(super) fn disconnect(&self) {
        self.enter(Phase::Disconnecting);
    }

    pub(super) fn summary(&self) -> WorkerSummary {
        self.state().summary
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut WorkerSummary)) {
        change(&mut self.state().summary);
    }

    /// The phase. `waker` is woken by the next change from a slot or a handle.
    pub(super) fn watch(&self, waker: &Waker) -> Phase {
        self.thread.register(waker);
        self.state().phase
    }

    /// The results since the last call, and the number of idle slots.
    pub(super) fn take_finished(&self) -> (Vec<(LeaseId, Outcome)>, usize) {
        let mut state = self.state();
        (std::mem::take(&mut state.finished), state.idle.len())
    }

    /// Returns false if no slot is idle, because the worker is stopping.
    pub(super) fn start(&self, job: Job) -> bool {
        let slot = self.state().idle.pop_front();
        slot.is_some_and(|slot| slot.send(job).is_ok())
    }

    fn enter(&self, phase: Phase) {
        let mut state = self.state();
        state.phase = state.phase.max(phase);
        let idle = std::mem::take(&mut state.idle);
        drop(state);
        drop(idle);
        self.thread.wake();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}
