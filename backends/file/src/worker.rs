//! Runs workers on threads, and parks them without losing a wake-up.

use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::thread::{self as parking, Thread};

/// How long an idle worker spins before it parks: less than an unpark costs the caller.
const SPIN: Duration = Duration::from_micros(30);

/// A state machine that works in steps. A thread calls `step` in a loop; a simulation calls it
/// directly.
pub(crate) trait Worker: Send {
    /// One unit of work.
    fn step(&mut self) -> StepOutcome;

    /// The parker that other threads use to wake this worker.
    fn parker(&self) -> &Arc<Parker>;
}

/// What to do after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepOutcome {
    /// There may be more work.
    More,
    /// No work until the worker is unparked or this much time has passed.
    Idle(Option<Duration>),
    /// The worker has finished.
    Stop,
}

/// Wakes one worker.
#[derive(Debug, Default)]
pub(crate) struct Parker {
    token: AtomicBool,
    parked: AtomicBool,
    thread: OnceLock<Thread>,
}

impl Parker {
    /// Signals new work. Cheap while the worker is running.
    pub(crate) fn unpark(&self) {
        self.token.store(true, Ordering::SeqCst);
        if self.parked.load(Ordering::SeqCst)
            && self.parked.swap(false, Ordering::SeqCst)
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Consumes a pending wake-up. For workers without a thread.
    pub(crate) fn take_token(&self) -> bool {
        self.token.swap(false, Ordering::SeqCst)
    }

    /// Whether a wake-up is pending.
    pub(crate) fn has_token(&self) -> bool {
        self.token.load(Ordering::SeqCst)
    }

    /// Waits for a wake-up. Spins first: a producer that awaits each receipt sends its next record
    /// within microseconds, and unparking a thread takes longer.
    fn wait(&self, limit: Option<Duration>, spin: Duration) {
        let begin = Instant::now();
        while begin.elapsed() < spin {
            if self.token.swap(false, Ordering::SeqCst) {
                return;
            }
            parking::yield_now();
        }
        self.parked.store(true, Ordering::SeqCst);
        if !self.token.swap(false, Ordering::SeqCst) {
            match limit {
                Some(limit) => parking::park_timeout(limit),
                None => parking::park(),
            }
        }
        self.parked.store(false, Ordering::SeqCst);
    }
}

/// Steps until the worker stops.
pub(crate) fn run(mut worker: impl Worker, spin: Duration) {
    let parker = Arc::clone(worker.parker());
    // Only this thread sets it, once.
    let _ = parker.thread.set(parking::current());
    loop {
        match worker.step() {
            StepOutcome::More => {}
            StepOutcome::Idle(limit) => parker.wait(limit, spin),
            StepOutcome::Stop => return,
        }
    }
}

/// Runs a worker on its own thread, which drops `guard` after the worker.
pub(crate) fn spawn(
    name: &str,
    worker: impl Worker + 'static,
    guard: impl Send + 'static,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(format!("procession-{name}")).spawn(move || {
        run(worker, SPIN);
        drop(guard);
    })
}

/// Joins all threads but the current one: a waker or permit dropped on a worker thread may hold the
/// last handle of the log.
pub(crate) fn join_others(threads: Vec<JoinHandle<()>>) {
    let this = thread::current();
    for thread in threads.into_iter().filter(|thread| thread.thread().id() != this.id()) {
        // The panic hook has already reported a panic.
        let _ = thread.join();
    }
}
