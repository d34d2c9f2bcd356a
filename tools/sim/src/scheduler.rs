//! Tasks, and whose turn it is: the seed says which woken task is polled next.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Instant, SystemTime};

use procession_core::{BoxFuture, Runtime, Timer, Timestamp};
use procession_file::disk::Clock as _;

use crate::clock::Clock;

/// What a task belongs to: it ends, and stands still, with all tasks of its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Life(pub(crate) u32);

/// How the next task is chosen among those that were woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Any of them.
    Any,
    /// Mostly who was woken first.
    Fair,
    /// Mostly who was woken last: others starve for a while.
    Unfair,
    /// Each task has a rank for a while: the highest runs as long as it can.
    Ranks,
}

/// All tasks of a run. Clones are the same.
#[derive(Clone)]
pub(crate) struct Scheduler(Arc<Mutex<Tasks>>);

struct Tasks {
    random: fastrand::Rng,
    choice: Choice,
    slots: Vec<Slot>,
    free: Vec<usize>,
    woken: Arc<Woken>,
    paused: Vec<Life>,
}

struct Slot {
    life: Life,
    rank: u32,
    generation: u32,
    flag: Option<Arc<Flag>>,
    /// Out while it is polled.
    future: Option<BoxFuture<'static, ()>>,
}

/// Who was woken and not polled since, in that order.
#[derive(Default)]
struct Woken(Mutex<Vec<(usize, u32)>>);

struct Flag {
    id: usize,
    generation: u32,
    queued: AtomicBool,
    woken: Arc<Woken>,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::SeqCst) {
            self.woken.lock().push((self.id, self.generation));
        }
    }
}

impl Woken {
    fn lock(&self) -> MutexGuard<'_, Vec<(usize, u32)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Scheduler {
    pub(crate) fn new(seed: u64, choice: Choice) -> Self {
        Self(Arc::new(Mutex::new(Tasks {
            random: fastrand::Rng::with_seed(seed),
            choice,
            slots: Vec::new(),
            free: Vec::new(),
            woken: Arc::default(),
            paused: Vec::new(),
        })))
    }

    pub(crate) fn spawn(&self, life: Life, future: BoxFuture<'static, ()>) {
        let mut tasks = self.lock();
        let rank = tasks.random.u32(..);
        let id = tasks.free.pop().unwrap_or_else(|| {
            tasks.slots.push(Slot { life, rank, generation: 0, flag: None, future: None });
            tasks.slots.len() - 1
        });
        let woken = Arc::clone(&tasks.woken);
        let slot = &mut tasks.slots[id];
        slot.generation += 1;
        let (generation, queued) = (slot.generation, AtomicBool::new(false));
        let flag = Arc::new(Flag { id, generation, queued, woken });
        (slot.life, slot.rank, slot.future) = (life, rank, Some(future));
        slot.flag = Some(Arc::clone(&flag));
        drop(tasks);
        flag.wake();
    }

    /// How many tasks could be polled now.
    pub(crate) fn ready(&self) -> usize {
        let tasks = self.lock();
        let woken = tasks.woken.lock();
        woken.iter().filter(|(id, generation)| tasks.can_run(*id, *generation)).count()
    }

    /// Polls one task, if any was woken.
    pub(crate) fn poll_one(&self) -> bool {
        let Some((id, generation, mut future, waker)) = self.take() else { return false };
        let ready = future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let mut tasks = self.lock();
        let slot = &mut tasks.slots[id];
        debug_assert_eq!(slot.generation, generation, "nobody ends a task while it is polled");
        if ready {
            slot.flag = None;
            tasks.free.push(id);
            drop(tasks);
            // What it held may wake or spawn others.
            drop(future);
        } else {
            slot.future = Some(future);
        }
        true
    }

    /// Ends every task of this life where it stands.
    pub(crate) fn kill(&self, life: Life) {
        let dead: Vec<_> = {
            let mut tasks = self.lock();
            tasks.paused.retain(|paused| *paused != life);
            let Tasks { slots, free, .. } = &mut *tasks;
            let of = |(id, slot): (usize, &mut Slot)| {
                let future = (slot.life == life).then(|| slot.future.take())??;
                (slot.generation, slot.flag) = (slot.generation + 1, None);
                free.push(id);
                Some(future)
            };
            slots.iter_mut().enumerate().filter_map(of).collect()
        };
        drop(dead);
    }

    /// Has the tasks of a life stand still, though they are woken, or go on.
    pub(crate) fn pause(&self, life: Life, stands: bool) {
        let mut tasks = self.lock();
        tasks.paused.retain(|paused| *paused != life);
        if stands {
            tasks.paused.push(life);
        }
    }

    pub(crate) fn is_paused(&self, life: Life) -> bool {
        self.lock().paused.contains(&life)
    }

    /// How many tasks there are.
    pub(crate) fn alive(&self) -> usize {
        let tasks = self.lock();
        tasks.slots.len() - tasks.free.len()
    }

    fn take(&self) -> Option<(usize, u32, BoxFuture<'static, ()>, Waker)> {
        let mut tasks = self.lock();
        let woken = Arc::clone(&tasks.woken);
        let mut woken = woken.lock();
        woken.retain(|(id, generation)| tasks.slots[*id].generation == *generation);
        let can: Vec<usize> =
            (0..woken.len()).filter(|at| tasks.can_run(woken[*at].0, woken[*at].1)).collect();
        if can.is_empty() {
            return None;
        }
        let at = can[tasks.choose(&can, &woken)];
        let (id, generation) = woken.remove(at);
        let slot = &mut tasks.slots[id];
        let (future, flag) = (slot.future.take()?, Arc::clone(slot.flag.as_ref()?));
        flag.queued.store(false, Ordering::SeqCst);
        Some((id, generation, future, Waker::from(flag)))
    }

    fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tasks {
    fn can_run(&self, id: usize, generation: u32) -> bool {
        let slot = &self.slots[id];
        slot.generation == generation && !self.paused.contains(&slot.life)
    }

    fn choose(&mut self, can: &[usize], woken: &[(usize, u32)]) -> usize {
        let any = self.random.usize(..can.len());
        match self.choice {
            Choice::Any => any,
            Choice::Fair if self.random.u8(..8) > 0 => 0,
            Choice::Unfair if self.random.u8(..8) > 0 => can.len() - 1,
            Choice::Fair | Choice::Unfair => any,
            Choice::Ranks => {
                if self.random.u8(..32) == 0 {
                    let rank = self.random.u32(..);
                    self.slots[woken[can[any]].0].rank = rank;
                }
                let rank = |at: &usize| self.slots[woken[can[*at]].0].rank;
                (0..can.len()).max_by_key(rank).unwrap_or(any)
            }
        }
    }
}

/// The scheduler and the clock, as the library sees them from one life.
#[derive(Clone)]
pub(crate) struct SimRuntime {
    pub(crate) clock: Clock,
    pub(crate) scheduler: Scheduler,
    pub(crate) life: Life,
    pub(crate) process: u64,
}

impl Runtime for SimRuntime {
    fn now(&self) -> Instant {
        self.clock.instant()
    }

    fn wall(&self) -> SystemTime {
        let at: Timestamp = self.clock.wall();
        SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(at.as_millis().unsigned_abs())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.scheduler.spawn(self.life, task);
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.clock.timer()
    }

    fn process(&self) -> u64 {
        self.process
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimRuntime").field("life", &self.life).finish_non_exhaustive()
    }
}

/// Gives way once.
pub(crate) async fn give_way() {
    let mut gave = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut gave, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
