//! Time that passes only when the simulation says so.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use procession_core::{Timer, Timestamp};

/// The clocks of a simulated machine: one that only grows, and one on the wall, which may jump.
/// Clones are the same clocks.
#[derive(Clone)]
pub(crate) struct Clock(Arc<Mutex<Time>>);

struct Time {
    start: Instant,
    now: Duration,
    /// The wall clock is this many ms ahead of the other one.
    wall_ms: i64,
    timers: BTreeMap<(Duration, u64), Waker>,
    timers_made: u64,
}

impl Clock {
    pub(crate) fn new() -> Self {
        // What it is does not matter: only differences are ever looked at.
        let start = Instant::now();
        let (now, wall_ms) = (Duration::ZERO, 1_700_000_000_000);
        let timers = BTreeMap::new();
        Self(Arc::new(Mutex::new(Time { start, now, wall_ms, timers, timers_made: 0 })))
    }

    /// Since the run began.
    #[must_use]
    pub(crate) fn elapsed(&self) -> Duration {
        self.lock().now
    }

    pub(crate) fn instant(&self) -> Instant {
        let time = self.lock();
        time.start + time.now
    }

    /// Lets time pass, for whoever keeps others from running meanwhile.
    pub(crate) fn pass(&self, by: Duration) {
        self.lock().now += by;
    }

    /// Sets the wall clock forwards or backwards.
    pub(crate) fn jump_wall(&self, by_ms: i64) {
        self.lock().wall_ms += by_ms;
    }

    /// When the next timer is due.
    pub(crate) fn next_timer(&self) -> Option<Duration> {
        self.lock().timers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Moves on to this moment, unless it is past.
    pub(crate) fn advance_to(&self, at: Duration) {
        let mut time = self.lock();
        time.now = time.now.max(at);
    }

    /// Wakes whoever waited for a moment that has come.
    pub(crate) fn fire_due(&self) {
        loop {
            let waker = {
                let mut time = self.lock();
                let now = time.now;
                match time.timers.first_entry() {
                    Some(first) if first.key().0 <= now => first.remove(),
                    _ => return,
                }
            };
            waker.wake();
        }
    }

    pub(crate) fn timer(&self) -> Box<dyn Timer> {
        Box::new(SimTimer { clock: self.clone(), armed: None })
    }

    /// Waits.
    pub(crate) async fn sleep(&self, duration: Duration) {
        let mut timer = self.timer();
        let at = self.instant() + duration;
        std::future::poll_fn(|cx| timer.poll_at(at, cx)).await;
    }

    fn lock(&self) -> MutexGuard<'_, Time> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl procession_file::disk::Clock for Clock {
    fn now(&self) -> Duration {
        self.elapsed()
    }

    fn wall(&self) -> Timestamp {
        let time = self.lock();
        Timestamp::from_millis(time.wall_ms + time.now.as_millis() as i64)
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Clock").field(&self.elapsed()).finish()
    }
}

struct SimTimer {
    clock: Clock,
    armed: Option<(Duration, u64)>,
}

impl SimTimer {
    fn disarm(&mut self, time: &mut Time) -> Option<Waker> {
        time.timers.remove(&self.armed.take()?)
    }
}

impl Timer for SimTimer {
    fn poll_at(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let clock = self.clock.clone();
        let mut time = clock.lock();
        let old = self.disarm(&mut time);
        let at = at.saturating_duration_since(time.start);
        let due = at <= time.now;
        if !due {
            time.timers_made += 1;
            let id = (at, time.timers_made);
            time.timers.insert(id, cx.waker().clone());
            self.armed = Some(id);
        }
        drop(time);
        drop(old);
        if due { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for SimTimer {
    fn drop(&mut self) {
        let clock = self.clock.clone();
        let waker = self.disarm(&mut clock.lock());
        drop(waker);
    }
}
