//! A worker: takes turns from the executor, runs the handler in its places, hands verdicts back.

mod timeout;

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use self::timeout::Timeouts;
use super::engine::{Ended, Engine};
use super::judge::Running;
use super::places::{Panic, Places};
use crate::ErrorKind;
use crate::executor::Turn;
use crate::failure::BoxError;

/// Polls in one go before the worker lets other tasks of its thread run.
const POLLS_MAX: usize = 512;
/// Turns taken under one lock at the most, so that several workers share fairly.
const TAKE_MAX: usize = 64;
/// Handlers that hold the thread for longer than this are blocking it: from then on turns are
/// taken one at a time, and other tasks of the thread (commits, a shutdown) run in between.
const BLOCKING: Duration = Duration::from_millis(1);

/// A future that runs turns until the engine is closed. It owns its handler's futures: dropping it
/// drops them at their await points, and their records run again later.
pub(crate) struct Worker<H, F> {
    engine: Arc<Engine>,
    index: usize,
    handler: H,
    places: Places<F, Running>,
    ended: Vec<Ended>,
    started: Vec<Turn>,
    random: fastrand::Rng,
    cuts_seen: u64,
    /// How many turns to take under one lock: doubles while handlers return at once.
    take: usize,
    /// It gave way without asking for turns: one had held the thread.
    overdue: bool,
    timeouts: Option<Timeouts>,
    inline: bool,
}

impl<H, F, E> Worker<H, F>
where
    H: Fn(Turn) -> F,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    pub(crate) fn new(engine: Arc<Engine>, index: usize, handler: H, places: usize) -> Self {
        let random = match engine.options.seed {
            Some(seed) => fastrand::Rng::with_seed(seed.wrapping_add(index as u64)),
            None => fastrand::Rng::new(),
        };
        engine.holder_begins();
        Self {
            timeouts: Timeouts::new(&engine),
            engine,
            index,
            handler,
            places: Places::new(places),
            ended: Vec::new(),
            started: Vec::new(),
            random,
            cuts_seen: 0,
            take: 1,
            overdue: false,
            inline: false,
        }
    }

    /// The worker lives in the consumer's own future, so being dropped with it is not a failure.
    pub(crate) const fn inline(mut self) -> Self {
        self.inline = true;
        self
    }

    /// Runs what can run. Ready when the engine is closed; everything was dropped by then.
    pub(crate) fn poll_run(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.engine.set_waker(self.index, cx.waker());
        self.places.register(cx.waker());
        let mut polls = 0;
        let mut begun = self.engine.runtime.now();
        loop {
            self.cut_off();
            if self.engine.is_closed() {
                return Poll::Ready(());
            }
            self.time_out();
            // One woken turn at a time: when it ends, its place is filled before the next is
            // polled, so that no place stands empty while others are busy.
            let mut moved = usize::from(self.poll_woken());
            let overdue = std::mem::take(&mut self.overdue);
            if moved == 0 || overdue || !self.ended.is_empty() {
                self.exchange();
                moved += self.start();
            }
            if moved == 0 {
                if self.poll_timeout(cx).is_ready() {
                    continue;
                }
                return Poll::Pending;
            }
            polls += moved;
            let held = self.held_the_thread(&mut begun);
            if held || polls >= POLLS_MAX {
                // Turns that wake themselves all the time must not keep others from starting. Where they
                // hold the thread, other tasks run before that.
                if held {
                    self.overdue = true;
                } else {
                    self.exchange();
                    self.start();
                }
                // Hand over what has ended before giving way.
                self.exchange_ended();
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Whether handlers blocked the thread since `begun`; counts from now on.
    fn held_the_thread(&mut self, begun: &mut Instant) -> bool {
        let now = self.engine.runtime.now();
        let held = now.saturating_duration_since(*begun) > BLOCKING;
        *begun = now;
        self.take = if held { 1 } else { (self.take * 2).min(TAKE_MAX) };
        held
    }

    /// Whether there was a woken turn to poll.
    fn poll_woken(&mut self) -> bool {
        let Some(place) = self.places.next_woken() else { return false };
        self.poll_place(place);
        true
    }

    fn exchange(&mut self) {
        let room = self.places.free().min(self.take);
        if room > 0 || !self.ended.is_empty() {
            self.engine.exchange(self.index, &mut self.ended, &mut self.started, room);
        }
    }

    fn start(&mut self) -> usize {
        let mut started = std::mem::take(&mut self.started);
        let count = started.len();
        for turn in started.drain(..) {
            if self.engine.is_stopping() {
                // Asked to end since it was taken: not begun.
                self.ended.push(Running::cancelled(turn.id(), &self.engine));
                continue;
            }
            let running = Running::of(&turn);
            self.engine.tell_began(&running);
            let begun = self.time_begins(&running);
            let made = catch_unwind(AssertUnwindSafe(|| (self.handler)(turn)));
            let ended = match made {
                Ok(future) => self.places.start(future, running),
                Err(panic) => Some((running, Err(panic))),
            };
            self.time_runs(begun, ended.is_none());
            if let Some((running, output)) = ended {
                self.judge(&running, output);
            }
        }
        // Kept for its allocation.
        self.started = started;
        count
    }

    fn judge(&mut self, running: &Running, output: Result<Result<(), E>, Panic>) {
        let ended = running.judge(&self.engine, output, &mut self.random);
        self.engine.tell_ended(running, &ended);
        self.ended.push(ended);
    }

    /// Drops the turns whose claim was cut off, where they stand.
    fn cut_off(&mut self) {
        let cuts = self.engine.cuts();
        if cuts == self.cuts_seen && !self.engine.is_closed() {
            return;
        }
        self.cuts_seen = cuts;
        let engine = Arc::clone(&self.engine);
        self.evict(|running| engine.is_cut(running.claim));
        self.exchange_ended();
    }
}

impl<H, F> Worker<H, F> {
    fn evict(&mut self, which: impl FnMut(&Running) -> bool) {
        let Self { engine, places, ended, .. } = self;
        places.evict(which, |running| {
            let end = Running::cancelled(running.id, engine);
            engine.tell_ended(&running, &end);
            ended.push(end);
        });
    }

    fn exchange_ended(&mut self) {
        if !self.ended.is_empty() {
            self.engine.exchange(self.index, &mut self.ended, &mut self.started, 0);
        }
    }
}

impl<H, F> Drop for Worker<H, F> {
    fn drop(&mut self) {
        // The engine lets go of its seat with the last worker, so nothing may run behind this.
        self.evict(|_| true);
        self.exchange_ended();
        if !self.inline && !self.engine.is_closed() {
            let hint = match std::thread::panicking() {
                true => "a worker task panicked outside the handler",
                false => {
                    "a worker task was dropped before the run was over: is its runtime shut down?"
                }
            };
            self.engine.fail(self.engine.error(ErrorKind::Unavailable).with_hint(hint));
        }
        self.engine.holder_ends();
    }
}

impl<H, F, E> Future for Worker<H, F>
where
    H: Fn(Turn) -> F + Unpin,
    F: Future<Output = Result<(), E>>,
    E: Into<BoxError>,
{
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.get_mut().poll_run(cx)
    }
}

impl<H, F> fmt::Debug for Worker<H, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("index", &self.index).finish_non_exhaustive()
    }
}
