//! Shares the [`State`] between workers, deliveries, the driver and the membership, behind one lock.
//!
//! No I/O, await or wake-up happens under the lock. The only foreign code called there is the executor, the
//! observer and `Seat::live`. Everything else is recorded in [`Effects`] and runs after the unlock.

mod blocking;
#[cfg(feature = "metrics")]
mod busy_time;
mod excluded_time;
mod hooks;
mod log_limiter;
mod overdue;
mod ownership;
mod shutdown;
mod sources;
mod status;
mod stream_driver;
mod turns;
mod watchdog;

pub(crate) use blocking::Blocking;
pub(crate) use shutdown::{CloseOnDrop, Completion};
pub(crate) use stream_driver::StreamDriver;

use std::sync::{Arc, OnceLock};
use std::task::Waker;

use futures::task::AtomicWaker;

use self::excluded_time::ExcludedTime;
use self::hooks::HookQueue;
use self::log_limiter::LogLimiter;
use self::sources::Sources;
use self::watchdog::Watchdog;
use super::config::{Config, Options};
use super::state::{Delay, Effects, Executor, KeySampler, Rates, RecordKeySplits, State, Survey};
use crate::dead_letter::Loader;
use crate::executor::Load;
use crate::log::Log;
use crate::runtime::Runtime;
use crate::signal::Signal;
use crate::sorted_map::SortedMap;
use crate::store::OffsetStore;
use crate::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::sync::{Mutex, MutexGuard, lock};
use crate::types::LogId;

pub(crate) struct Engine {
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) store: Arc<dyn OffsetStore>,
    /// One for each dead-letter log.
    pub(crate) loaders: Vec<Loader>,
    /// Notified when one of the driver's loops may have work.
    pub(crate) changed: Signal,
    /// Notified when claims have completed.
    pub(crate) claimed: Signal,
    /// Notified when dead letters were stored, and must be read back.
    pub(crate) letters_written: Signal,
    /// Notified when partitions begin to drain.
    pub(crate) drain_began: Signal,
    /// Notified when a source log was added or removed.
    pub(crate) logs_changed: Signal,
    /// Notified when another consumer of this process releases the suspect lease.
    pub(crate) lease_released: Arc<Signal>,
    pub(crate) completion: Arc<Completion>,
    pub(crate) excluded_time: ExcludedTime,
    #[cfg(feature = "metrics")]
    pub(crate) busy_time: busy_time::BusyTime,
    /// Counts the requests to load the stored controls.
    pub(crate) control_requests: AtomicU64,
    /// Held during a load. It has the number of requests that loads have served.
    pub(crate) control_loads: futures::lock::Mutex<u64>,
    /// The effects are empty between changes. Most changes have none, and need not create and drop them.
    state: Mutex<(State, Effects)>,
    sources: Mutex<Sources>,
    workers: OnceLock<Box<[WorkerWaker]>>,
    /// Wakes the membership when the byte budget allows more records.
    reader: AtomicWaker,
    /// Copies of the lifecycle, for workers to read without the lock.
    stopping: AtomicBool,
    closed: AtomicBool,
    /// Incremented when workers must check which of their turns were cancelled, and their share.
    cancellations: AtomicU64,
    /// A copy of the number of overdue turns. It falls at the next exchange.
    overdue: AtomicUsize,
    hooks: HookQueue,
    /// One for each kind of warning that can come in floods.
    log_limiters: Mutex<[LogLimiter; 12]>,
    retry_log_limiter: Mutex<LogLimiter>,
    closed_log_limiter: Mutex<LogLimiter>,
    key_sampler: Mutex<KeySampler>,
    pub(crate) record_key_splits: Mutex<RecordKeySplits>,
    /// Notified when `record_key_splits` has found one.
    pub(crate) split_found: Signal,
    /// The survey of each log in which a change of the partition count is under way, with the generation of that change.
    pub(crate) surveys: Mutex<SortedMap<LogId, (u64, Survey)>>,
    /// Notified after each round of a survey.
    pub(crate) surveyed: Signal,
    rates: Mutex<Rates>,
    watchdog: Watchdog,
    stream_driver: OnceLock<Arc<StreamDriver>>,
    is_blocking_reported: AtomicBool,
}

#[derive(Default)]
struct WorkerWaker {
    waker: AtomicWaker,
    /// The worker had room but found no turn. Set and first read under the state lock, so no wake-up is lost.
    idle: AtomicBool,
}

impl WorkerWaker {
    /// A load is much cheaper than a store, and the value rarely changes.
    #[inline]
    fn set_idle(&self, idle: bool) {
        if self.idle.load(Ordering::SeqCst) != idle {
            self.idle.store(idle, Ordering::SeqCst);
        }
    }
}

impl Engine {
    pub(crate) fn new(
        executor: Executor,
        logs: Vec<Arc<dyn Log>>,
        store: Arc<dyn OffsetStore>,
        subscription: Arc<str>,
        runtime: Arc<dyn Runtime>,
        options: Options,
    ) -> Self {
        let identities = logs.iter().map(|log| log.info()).map(|it| (it.name.clone(), it.uuid));
        let config = Arc::new(Config::new(subscription, identities, options));
        let lease_released = Arc::<Signal>::default();
        let signal = Arc::clone(&lease_released);
        let delay = config.options.delay;
        let delay = delay.map(|by| Delay::new(by, (runtime.now(), runtime.wall().into())));
        let state = State::new(Arc::clone(&config), executor, runtime.process(), signal);
        Self {
            state: Mutex::new((state.with_delay(delay), Effects::default())),
            loaders: config.dead_letter_logs.iter().cloned().map(Loader::new).collect(),
            config,
            runtime,
            sources: Mutex::new(Sources::new(logs)),
            logs_changed: Signal::default(),
            store,
            changed: Signal::default(),
            claimed: Signal::default(),
            letters_written: Signal::default(),
            drain_began: Signal::default(),
            lease_released,
            completion: Arc::default(),
            control_requests: AtomicU64::new(0),
            control_loads: futures::lock::Mutex::new(0),
            workers: OnceLock::new(),
            reader: AtomicWaker::new(),
            stopping: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            cancellations: AtomicU64::new(0),
            overdue: AtomicUsize::new(0),
            hooks: HookQueue::default(),
            log_limiters: Mutex::default(),
            retry_log_limiter: Mutex::default(),
            closed_log_limiter: Mutex::default(),
            key_sampler: Mutex::default(),
            record_key_splits: Mutex::default(),
            split_found: Signal::default(),
            surveys: Mutex::default(),
            surveyed: Signal::default(),
            rates: Mutex::new(Rates::new()),
            excluded_time: ExcludedTime::default(),
            #[cfg(feature = "metrics")]
            busy_time: busy_time::BusyTime::default(),
            watchdog: Watchdog::default(),
            stream_driver: OnceLock::new(),
            is_blocking_reported: AtomicBool::new(false),
        }
    }

    /// Reads the state, or makes a change that has no effects.
    pub(crate) fn locked<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut lock(&self.state).0)
    }

    /// Changes the state, then runs the effects outside the lock.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut State, &mut Effects) -> T) -> T {
        let mut guard = lock(&self.state);
        let (state, effects) = &mut *guard;
        let result = change(state, effects);
        self.unlock(guard);
        result
    }

    fn unlock(&self, mut guard: MutexGuard<'_, (State, Effects)>) {
        let (state, effects) = &mut *guard;
        state.after_change(effects);
        if state.lifecycle().stop_reason().is_some() {
            self.stopping.store(true, Ordering::SeqCst);
        }
        effects.wake_workers = effects.wake_workers
            && self.workers().iter().any(|worker| worker.idle.load(Ordering::SeqCst));
        if !effects.is_empty() {
            self.unlock_with_effects(guard);
        }
    }

    #[inline(never)]
    fn unlock_with_effects(&self, mut guard: MutexGuard<'_, (State, Effects)>) {
        let mut effects = std::mem::take(&mut guard.1);
        // Queued under the lock, so that hooks run in the order of the changes.
        let has_hook = effects.hook.take().map(|call| self.hooks.push(call)).is_some();
        drop(guard);
        if has_hook {
            // Before the first record arrives, and before another member gets the partition.
            self.run_hooks();
        }
        self.run_effects(effects);
    }

    fn run_effects(&self, effects: Effects) {
        if let Some(seat) = effects.seat {
            effects.starts.into_iter().for_each(|(claim, from)| seat.start(claim, from));
            effects.credits.into_iter().for_each(|(claim, window)| seat.credit(claim, window));
        }
        if effects.wake_reader {
            self.reader.wake();
        }
        effects.warnings.iter().for_each(|warning| self.warn(warning));
        effects.circuits_closed.iter().for_each(|tenant| self.log_closed(tenant.as_ref()));
        effects.drained.into_iter().for_each(|(drain, drained)| drain.report(drained));
        effects.wake_consumers.iter().for_each(|consumer| consumer.notify());
        if effects.wake_workers {
            self.wake_idle_workers();
        }
        if let Some(turn) = effects.drop_call {
            self.wake_poller_of(turn);
        }
        if effects.wake_driver {
            self.changed.notify();
        }
        if effects.drain_began {
            self.drain_began.notify();
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.config.options
    }

    /// What the executor holds, and what the membership has read ahead.
    pub(crate) fn load(&self) -> Load {
        let (mut load, seat) = self.locked(|state| state.load());
        load.held.bytes += seat.map_or(0, |seat| seat.buffered_bytes());
        load
    }

    /// Sets the number of workers, once, before the first is created.
    pub(crate) fn set_workers(&self, count: usize) {
        self.workers.get_or_init(|| (0..count).map(|_| WorkerWaker::default()).collect());
    }

    /// A stream has none.
    #[cfg(feature = "metrics")]
    pub(crate) fn worker_count(&self) -> usize {
        if self.stream_driver().is_some() || self.is_closed() { 0 } else { self.workers().len() }
    }

    pub(crate) fn set_waker(&self, worker: usize, waker: &Waker) {
        self.workers()[worker].waker.register(waker);
    }

    /// The scheduled wake-up is due, or no longer needed.
    pub(crate) fn wake_up(&self) {
        self.locked(|state| state.admission().clear_wake_up());
        self.wake_idle_workers();
    }

    fn workers(&self) -> &[WorkerWaker] {
        self.workers.get().map_or(&[], |workers| workers)
    }

    fn wake_idle_workers(&self) {
        for worker in self.workers() {
            if worker.idle.swap(false, Ordering::SeqCst) {
                worker.waker.wake();
            }
        }
    }

    fn wake_workers(&self) {
        for worker in self.workers() {
            worker.idle.store(false, Ordering::SeqCst);
            worker.waker.wake();
        }
    }

    /// Also wakes the deliveries that run their handlers.
    fn wake_all_workers(&self) {
        self.wake_workers();
        if let Some(driver) = self.stream_driver() {
            driver.wake_turns();
        }
    }
}
