//! Holds the driver of a stream, so that any future that waits for the consumer can poll it: the stream, a delivery
//! that runs its handler, or a shutdown. With a runtime, its first poll spawns a task, and no more are needed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::{Blocking, CloseOnDrop, Engine};
use crate::ErrorKind;
use crate::consumer::attempt::Panic;
use crate::consumer::report::{Health, HealthProblem, Warning};
use crate::executor::TurnId;
use crate::failure::panic_message;
use crate::runtime::{BoxFuture, Runtime, later, yield_now};
use crate::signal::{Seen, Signal};
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Mutex, lock};

/// The most polls of the driver in a row, so that deliveries come in between.
const POLLS_MAX: usize = 16;
/// A driver that waits this long for a poll is reported.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// How long a shutdown on another thread leaves the driver to the stream.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(2);
/// Only the first polls of handlers are checked for blocking, because that costs two clock reads and a lock.
const TIMED_POLLS_MAX: u32 = 4096;

pub(crate) struct StreamDriver {
    /// `None` during a poll, and after the end. It refers to the engine, so the stream must clear it.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    is_woken: AtomicBool,
    is_reported: AtomicBool,
    /// Shared by the stream and the deliveries that run their handlers.
    guard: Weak<CloseOnDrop>,
    is_stream_dropped: AtomicBool,
    times_polls: AtomicBool,
    /// With the number of polls that it has seen.
    blocking: Mutex<(Blocking, u32)>,
    pollers: Mutex<Pollers>,
    shutdowns: Signal,
    clock: Arc<dyn Runtime>,
}

struct Pollers {
    /// The task and the thread that last polled the stream.
    stream: Option<Waker>,
    thread: ThreadId,
    /// The deliveries whose handlers are pending.
    turns: BTreeMap<TurnId, Waker>,
    /// `None` if the driver needs no poll, or has not started.
    woken_at: Option<Instant>,
}

impl Engine {
    pub(crate) fn set_stream_driver(
        &self,
        future: BoxFuture<'static, ()>,
        guard: Weak<CloseOnDrop>,
    ) -> Arc<StreamDriver> {
        let thread = thread::current().id();
        let pollers = Pollers { stream: None, thread, turns: BTreeMap::new(), woken_at: None };
        let driver = StreamDriver {
            future: Mutex::new(Some(future)),
            is_woken: AtomicBool::new(true),
            is_reported: AtomicBool::new(false),
            guard,
            is_stream_dropped: AtomicBool::new(false),
            times_polls: AtomicBool::new(true),
            blocking: Mutex::default(),
            pollers: Mutex::new(pollers),
            shutdowns: Signal::default(),
            clock: Arc::clone(&self.runtime),
        };
        Arc::clone(self.stream_driver.get_or_init(|| Arc::new(driver)))
    }

    pub(crate) fn stream_driver(&self) -> Option<&Arc<StreamDriver>> {
        self.stream_driver.get()
    }

    /// Polls the handler of a delivery, and reports one that keeps blocking its thread.
    #[inline]
    pub(crate) fn poll_handler<T>(&self, poll: impl FnOnce() -> T) -> T {
        let driver = self.stream_driver().filter(|it| it.times_polls.load(Ordering::Relaxed));
        let Some(driver) = driver else { return poll() };
        let (began, polled) = (self.runtime.now(), poll());
        let took = self.runtime.now().saturating_duration_since(began);
        let keeps_blocking = {
            let (blocking, polls) = &mut *lock(&driver.blocking);
            *polls += 1;
            driver.times_polls.store(*polls < TIMED_POLLS_MAX, Ordering::Relaxed);
            blocking.keeps_blocking(took, 1)
        };
        if keeps_blocking {
            self.report_blocking(took);
        }
        polled
    }

    /// Polls the stream's driver if it was woken. A panic closes the engine, and is returned.
    pub(crate) fn drive_stream(&self) -> Option<Panic> {
        let driver = self.stream_driver()?;
        for _ in 0..POLLS_MAX {
            if !driver.is_woken() {
                return None;
            }
            // If another thread has it, that one sees the wake-up after its poll.
            let mut future = lock(&driver.future).take()?;
            let waited = driver.begin_poll();
            if waited >= REPORT_AFTER && !driver.is_reported.swap(true, Ordering::SeqCst) {
                self.warn(&Warning::StreamNotPolled { for_how_long: waited });
            }
            let waker = Waker::from(Arc::clone(driver));
            let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
            match catch_unwind(AssertUnwindSafe(poll)) {
                Ok(Poll::Pending) => *lock(&driver.future) = Some(future),
                Ok(Poll::Ready(())) => return None,
                Err(panic) => {
                    let hint = format!("the consumer panicked: {}", panic_message(&*panic));
                    // The error is logged, and the stream yields it.
                    let _ = self.close(Err(self.config.error(ErrorKind::Unknown).with_hint(hint)));
                    return Some(panic);
                }
            }
            if self.is_closed() {
                driver.clear();
            }
        }
        driver.wake_pollers();
        None
    }

    /// Polls the driver during a shutdown, because its caller may be the task that polls the stream. Returns if the
    /// consumer has no stream, or is gone.
    pub(crate) async fn drive_shutdown(engine: Weak<Self>) -> Option<()> {
        let driver = Arc::clone(engine.upgrade()?.stream_driver()?);
        let mut may_drive = !engine.upgrade()?.options().is_inline();
        may_drive |= poll_fn(|cx| Poll::Ready(driver.is_polled_here(cx.waker()))).await;
        // Another thread may lack the runtime that the user's store needs, so it waits while the loop is at work.
        let (began, mut timer) = (driver.clock.now(), driver.clock.timer());
        while !may_drive {
            let (was_woken, since) = (driver.is_woken(), driver.woken_at());
            let at = later(driver.clock.now(), TAKE_OVER_AFTER);
            poll_fn(|cx| timer.poll_at(at, cx)).await;
            let engine = engine.upgrade()?;
            let is_unpolled = was_woken && driver.is_woken() && driver.woken_at() == since;
            let is_drain_over = at >= later(began, engine.options().drain_within);
            may_drive = is_unpolled && (engine.deliveries() == 0 || is_drain_over);
        }
        let mut seen = Seen::default();
        loop {
            engine.upgrade()?.drive_stream();
            driver.shutdowns.changed(&mut seen).await;
            yield_now().await;
        }
    }

    /// A loop that works on its deliveries is live, although it does not poll its driver meanwhile.
    pub(super) fn excuse_busy_stream(&self, health: Health, now: Instant) -> Health {
        let Some(driver) = self.stream_driver() else { return health };
        if !self.options().is_inline() || !self.locked(|state| state.is_stream_busy(now)) {
            return health;
        }
        let mut problems = health.problems;
        problems.retain(|it| *it != HealthProblem::NotPolled);
        let waited = now.saturating_duration_since(driver.woken_at().unwrap_or(now));
        if waited >= REPORT_AFTER {
            // The store's answer may be what waits for the poll.
            problems.retain(|it| *it != HealthProblem::CommitsFailing);
            let cause = Warning::StreamNotPolled { for_how_long: waited }.to_string();
            problems.push(HealthProblem::Stalled { cause });
        }
        Health::of(problems)
    }
}

impl StreamDriver {
    #[inline]
    pub(crate) fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::SeqCst)
    }

    /// Keeps the consumer open while it exists, even if the stream is dropped.
    #[inline]
    pub(crate) fn guard(&self) -> Option<Arc<CloseOnDrop>> {
        self.guard.upgrade()
    }

    pub(crate) fn note_stream_dropped(&self) {
        self.is_stream_dropped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_stream_dropped(&self) -> bool {
        self.is_stream_dropped.load(Ordering::SeqCst)
    }

    pub(crate) fn register_stream(&self, waker: &Waker) {
        let mut pollers = lock(&self.pollers);
        pollers.thread = thread::current().id();
        pollers.stream = Some(waker.clone());
    }

    pub(crate) fn register_turn(&self, turn: TurnId, waker: &Waker) {
        lock(&self.pollers).turns.insert(turn, waker.clone());
    }

    pub(crate) fn remove_turn(&self, turn: TurnId) {
        lock(&self.pollers).turns.remove(&turn);
        // It may have been woken to poll the driver.
        self.wake_pollers();
    }

    /// Lets the running deliveries check whether they are cancelled.
    pub(super) fn wake_turns(&self) {
        let turns: Vec<_> = lock(&self.pollers).turns.values().cloned().collect();
        turns.into_iter().for_each(Waker::wake);
    }

    pub(super) fn wake_turn(&self, turn: TurnId) {
        let waker = lock(&self.pollers).turns.get(&turn).cloned();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Drops the driver. Call it after the engine is closed.
    pub(crate) fn clear(&self) {
        let future = lock(&self.future).take();
        drop(future);
    }

    fn is_polled_here(&self, task: &Waker) -> bool {
        let pollers = lock(&self.pollers);
        pollers.thread == thread::current().id()
            || pollers.stream.as_ref().is_some_and(|stream| stream.will_wake(task))
    }

    fn woken_at(&self) -> Option<Instant> {
        lock(&self.pollers).woken_at
    }

    /// Returns how long the driver has waited for this poll.
    fn begin_poll(&self) -> Duration {
        let (now, mut pollers) = (self.clock.now(), lock(&self.pollers));
        self.is_woken.store(false, Ordering::SeqCst);
        now.saturating_duration_since(pollers.woken_at.take().unwrap_or(now))
    }

    /// One delivery is enough, and waking all would poll every handler.
    fn wake_pollers(&self) {
        if !self.is_woken() {
            return;
        }
        let wakers = {
            let pollers = lock(&self.pollers);
            [pollers.stream.clone(), pollers.turns.values().next().cloned()]
        };
        wakers.into_iter().flatten().for_each(Waker::wake);
        self.shutdowns.notify();
    }
}

impl Wake for StreamDriver {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken() {
            return;
        }
        let (now, mut pollers) = (self.clock.now(), lock(&self.pollers));
        self.is_woken.store(true, Ordering::SeqCst);
        pollers.woken_at = Some(now);
        drop(pollers);
        self.wake_pollers();
    }
}
