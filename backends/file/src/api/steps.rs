//! Runs the workers of a log step by step, without threads.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use super::log::{FileLog, WorkerGuard};
use super::parts::Parts;
use crate::append::shared_writer::WriterHandle;
use crate::disk::Clock;
use crate::worker::{StepOutcome, Worker};

/// The workers of a log opened with [`open_stepped`](crate::OpenOptions::open_stepped), for
/// deterministic simulations.
///
/// Each [`step`](Self::step) does one unit of work, such as one write and sync, one read, or one
/// batch of commits. The caller chooses the order.
///
/// Dropping this simulates a process kill: queued records are not written, the folder lock is
/// released, and pending futures never complete.
pub struct Steps {
    clock: Arc<dyn Clock>,
    slots: Vec<Slot>,
    /// Held until every worker has stopped.
    guard: Option<WorkerGuard>,
}

/// Identifies one worker of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Crew {
    /// The writer: writes and syncs appended records, and returns receipts.
    Writer,
    /// The reader: serves reads.
    Reader,
    /// The progress writer: serves claims and commits.
    Desk,
    /// The maintenance worker: writes indexes, preallocates the spare segment and runs retention.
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
    /// Until it is unparked, or until this time on the log's clock.
    Idle(Option<Duration>),
    Stopped,
}

impl Steps {
    pub(crate) fn of(parts: Parts) -> (FileLog, Self) {
        let Parts { handles, report, lock, writer, progress_writer, .. } = parts;
        let slot = |name, worker| Slot { name, worker, state: State::Awake };
        let reader = handles.reader();
        let maintenance = handles.maintenance_worker();
        let slots = vec![
            slot(Crew::Writer, Box::new(writer)),
            slot(Crew::Reader, Box::new(reader)),
            slot(Crew::Desk, Box::new(progress_writer)),
            slot(Crew::Keeper, Box::new(maintenance)),
        ];
        let (on_stop, stopped) = oneshot::channel();
        let clock = Arc::clone(&handles.clock);
        let log = FileLog::new(handles, WriterHandle::default(), report, Vec::new(), None, stopped);
        (log, Self { clock, slots, guard: Some((None, lock, on_stop)) })
    }

    /// The workers that have work at the current time of the log's clock.
    #[must_use]
    pub fn ready(&self) -> Vec<Crew> {
        self.slots.iter().filter(|slot| self.is_ready(slot)).map(|slot| slot.name).collect()
    }

    /// The earliest time on the log's clock at which a worker must run; `None` if all of them wait
    /// for requests or have stopped.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        let due = |slot: &Slot| match slot.state {
            State::Idle(until) => until,
            State::Awake => Some(Duration::ZERO),
            State::Stopped => None,
        };
        self.slots.iter().filter_map(due).min()
    }

    /// Runs one step of a worker, even if it is not ready. After [`close`](FileLog::close), a
    /// worker with no work left stops.
    pub fn step(&mut self, name: Crew) {
        let Some(at) = self.slots.iter().position(|slot| slot.name == name) else { return };
        if self.slots[at].state == State::Stopped {
            return;
        }
        // Before the step, so that a wake-up during the step is not lost.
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

    /// Whether every worker has stopped, so that the log is closed and its folder unlocked.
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
