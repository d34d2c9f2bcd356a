//! A few threads that run the blocking requests of many topics.

use std::collections::{HashMap, HashSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use procession_core::{Error, ErrorKind};

use super::errors::spawn_failed;
use super::{lock, spawn};

/// The number of threads while no job is slow.
const WORKERS: usize = 8;
/// A job that takes this long no longer counts against [`WORKERS`], so that failing topics do not stall the others.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Until a job takes this long, there are at most twice [`WORKERS`], because more do not help a busy broker.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// How often the supervisor looks for slow jobs.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The supervisor ends this long after the last job.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// It has no threads while it is idle. Jobs still run after it is dropped.
pub(crate) struct Pool(Arc<Shared>);

/// The jobs of one lane run in order, one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lane(u64);

type Job = Box<dyn FnOnce() + Send>;

struct Shared {
    state: Mutex<State>,
    dropped: Condvar,
    on_idle: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct State {
    /// Bounded by the callers, each of which waits for its job.
    queue: VecDeque<(Lane, Job)>,
    /// When the running job of each lane began.
    running: HashMap<Lane, Instant>,
    workers: usize,
    last_job: Option<Instant>,
    is_supervised: bool,
    is_dropped: bool,
}

impl Lane {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Pool {
    /// `on_idle` is called ten seconds after the last job.
    pub(crate) fn new(on_idle: impl Fn() + Send + Sync + 'static) -> Self {
        let (state, dropped) = Default::default();
        Self(Arc::new(Shared { state, dropped, on_idle: Box::new(on_idle) }))
    }

    /// Runs `work` after the earlier jobs of its lane. It gets whether its result is still awaited.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        operation: &'static str,
        work: impl FnOnce(bool) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        let job = move || {
            let result = work(!reply.is_canceled());
            // The future may have been dropped.
            drop(reply.send(result));
        };
        self.push(lane, Box::new(job)).map_err(|cause| spawn_failed(operation, &cause))?;
        answer.await.unwrap_or_else(|_| {
            let error = Error::new(ErrorKind::Unavailable, operation);
            Err(error.with_hint("the background thread panicked; see stderr"))
        })
    }

    fn push(&self, lane: Lane, job: Job) -> std::io::Result<()> {
        let mut state = lock(&self.0.state);
        if !state.is_supervised {
            let shared = Arc::clone(&self.0);
            spawn("pool", move || shared.supervise())?;
            state.is_supervised = true;
        }
        state.queue.push_back((lane, job));
        self.0.add_workers(&mut state);
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.0.state).is_dropped = true;
        self.0.dropped.notify_all();
    }
}

impl Shared {
    /// If a thread cannot be started, the supervisor tries again.
    fn add_workers(self: &Arc<Self>, state: &mut State) {
        for _ in state.workers..state.workers_wanted(Instant::now()) {
            let shared = Arc::clone(self);
            state.workers += usize::from(spawn("ask", move || shared.work()).is_ok());
        }
    }

    fn work(&self) {
        let mut state = lock(&self.state);
        while let Some((lane, job)) = state.start_next(Instant::now()) {
            drop(state);
            // The panic has been printed, and the caller sees a closed channel.
            drop(catch_unwind(AssertUnwindSafe(job)));
            state = lock(&self.state);
            state.running.remove(&lane);
            state.last_job = Some(Instant::now());
        }
        state.workers -= 1;
    }

    fn supervise(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        while !state.is_over(Instant::now()) {
            self.add_workers(&mut state);
            let woken = self.dropped.wait_timeout(state, CHECK_EVERY);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.is_supervised = false;
        drop(state);
        (self.on_idle)();
    }
}

impl State {
    /// One for each lane that has work, up to a limit that grows with the slow jobs.
    fn workers_wanted(&self, now: Instant) -> usize {
        let older = |age| self.running.values().filter(|since| now >= **since + age).count();
        let limit = match (older(SLOW_AFTER), older(STUCK_AFTER)) {
            (slow, 0) => WORKERS + slow.min(WORKERS),
            (slow, _) => slow + slow.max(WORKERS),
        };
        if self.workers >= limit {
            return limit;
        }
        let queued = self.queue.iter().map(|(lane, _)| lane);
        queued.chain(self.running.keys()).collect::<HashSet<_>>().len().min(limit)
    }

    fn start_next(&mut self, now: Instant) -> Option<(Lane, Job)> {
        let next = self.queue.iter().position(|(lane, _)| !self.running.contains_key(lane))?;
        let (lane, job) = self.queue.remove(next)?;
        self.running.insert(lane, now);
        Some((lane, job))
    }

    fn is_over(&self, now: Instant) -> bool {
        let has_been_idle = self.last_job.is_some_and(|at| now >= at + IDLE_MAX);
        self.queue.is_empty() && self.running.is_empty() && (self.is_dropped || has_been_idle)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{RwLock, mpsc};

    use futures::executor::block_on;
    use futures::future::{join, join_all};

    use super::*;

    #[test]
    fn the_jobs_of_a_lane_run_in_order() {
        let (pool, lane, (done, order)) = (Pool::new(|| ()), Lane::new(), mpsc::channel());
        let run = |number: u32| {
            let done = done.clone();
            pool.run(lane, "test", move |_| Ok(done.send(number).is_ok()))
        };
        // `join_all` polls up to 30 futures in order.
        block_on(join_all((0..30).map(run)));
        assert!(order.try_iter().eq(0..30));
    }

    #[test]
    fn slow_jobs_double_the_threads_once_and_stuck_ones_double_them_again() {
        let (mut state, start) = (State::default(), Instant::now());
        state.queue.extend((0..100).map(|_| (Lane::new(), Box::new(|| ()) as Job)));
        let wanted = [0, 1, 2, 4, 5, 6].map(|second| {
            let now = start + Duration::from_secs(second);
            state.workers = state.workers_wanted(now);
            while state.running.len() < state.workers {
                drop(state.start_next(now).unwrap());
            }
            state.workers
        });
        assert_eq!(wanted, [8, 16, 16, 16, 32, 64]);
    }

    #[test]
    fn stuck_lanes_do_not_stall_another() {
        let (pool, gate) = (Pool::new(|| ()), Arc::new(RwLock::new(())));
        let closed = gate.write().unwrap();
        let stuck = (0..WORKERS).map(|_| {
            let gate = Arc::clone(&gate);
            pool.run(Lane::new(), "test", move |_| Ok(gate.read().is_ok()))
        });
        let other = async {
            pool.run(Lane::new(), "test", |_| Ok(())).await.unwrap();
            assert_eq!(lock(&pool.0.state).queue.len(), 0);
            drop(closed);
        };
        assert!(block_on(join(join_all(stuck), other)).0.into_iter().all(|it| it.unwrap()));
    }
}
