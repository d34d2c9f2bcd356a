//! A log without threads: its workers, stepped by whoever holds them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use super::log::{FileLog, WorkerGuard};
use super::parts::Parts;
use crate::disk::Clock;
use crate::worker::{StepOutcome, Worker};

/// The workers of a log that was opened with
/// [`open_stepped`](crate::OpenOptions::open_stepped). For simulations.
///
/// Each does one unit of work a [`step`](Self::step): a round is written and synced, a read is
/// answered, what came in for the progress store is made durable. The order of the steps is the
/// caller's choice; in a log with threads it is nobody's.
///
/// Dropping this is what a kill is to a log with threads: what was not written is not written, the
/// lock of the folder is free, and whoever waits for the log waits for ever.
pub struct Steps {
    clock: Arc<dyn Clock>,
    slots: Vec<Slot>,
    /// Until every worker has stopped.
    guard: Option<WorkerGuard>,
}

/// One worker of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Crew {
    /// Writes rounds, syncs them, gives receipts.
    Writer,
    /// Answers reads.
    Reader,
    /// Answers claims and commits.
    Desk,
    /// Does chores: indexes, the spare segment, retention.
    Keeper,
}

struct Slot {
    name: Crew,
    worker: Box<dyn Worker>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Awake,
    /// Until its bell rings or this time of the log's clock has come.
    Idle(Option<Duration>),
    Stopped,
}

impl Steps {
    pub(crate) fn of(parts: Parts) -> (FileLog, Self) {
        let Parts { handles, report, lock, writer, progress_writer } = parts;
        let slot = |name, worker| Slot { name, worker, state: State::Awake };
        let reader = handles.reader();
        let keeper = handles.maintenance_worker();
        let slots = vec![
            slot(Crew::Writer, Box::new(writer)),
            slot(Crew::Reader, Box::new(reader)),
            slot(Crew::Desk, Box::new(progress_writer)),
            slot(Crew::Keeper, Box::new(keeper)),
        ];
        let (on_stop, stopped) = oneshot::channel();
        let clock = Arc::clone(&handles.clock);
        let log = FileLog::new(handles, report, Vec::new(), stopped);
        (log, Self { clock, slots, guard: Some((lock, on_stop)) })
    }

    /// Which workers have something to do now, by the log's clock.
    #[must_use]
    pub fn ready(&self) -> Vec<Crew> {
        self.slots.iter().filter(|slot| self.is_ready(slot)).map(|slot| slot.name).collect()
    }

    /// When the next worker has something to do though nobody rings, on the log's clock; `None` if
    /// only that could wake one.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        let due = |slot: &Slot| match slot.state {
            State::Idle(until) => until,
            State::Awake => Some(Duration::ZERO),
            State::Stopped => None,
        };
        self.slots.iter().filter_map(due).min()
    }

    /// Has one worker do one unit of work, whether it has any or not. After a
    /// [`close`](FileLog::close) a worker that has nothing left stops.
    pub fn step(&mut self, name: Crew) {
        let Some(at) = self.slots.iter().position(|slot| slot.name == name) else { return };
        if self.slots[at].state == State::Stopped {
            return;
        }
        // Before the work: who rings meanwhile may have come too late for it.
        self.slots[at].worker.parker().take_token();
        let state = match self.slots[at].worker.step() {
            StepOutcome::More => State::Awake,
            StepOutcome::Idle(limit) => State::Idle(limit.map(|limit| self.clock.now() + limit)),
            StepOutcome::Stop => State::Stopped,
        };
        self.slots[at].state = state;
        if self.is_over() {
            self.guard = None;
        }
    }

    /// Whether every worker has stopped: the log is closed, and its folder free.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.slots.iter().all(|slot| slot.state == State::Stopped)
    }

    fn is_ready(&self, slot: &Slot) -> bool {
        match slot.state {
            State::Awake => true,
            State::Idle(until) => {
                slot.worker.parker().has_token()
                    || until.is_some_and(|until| until <= self.clock.now())
            }
            State::Stopped => false,
        }
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").field("ready", &self.ready()).finish_non_exhaustive()
    }
}
