//! The simulated scheduler, clock and disk without faults, for tests that bring their own workload.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use procession_core::{Error, Runtime};
use procession_file::disk::MemoryDisk;
use procession_file::{FileLog, OpenOptions, Steps};

use crate::clock::Clock;
use crate::scheduler::{Choice, Life, Scheduler, SimRuntime};

const STEPS_MAX: u32 = 2_000_000;

/// Runs tasks and file logs on one thread in virtual time. The seed determines their interleaving.
pub struct Machine {
    runtime: SimRuntime,
    disk: MemoryDisk,
    /// Each log with its speed: the chance, in eighths, that it works while tasks are ready.
    logs: Vec<(Steps, u8)>,
    random: fastrand::Rng,
}

impl Machine {
    /// Creates a machine with an empty disk, and seeds this thread's `fastrand` generator.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        // Counts down, so that it differs from the processes of simulations on other threads.
        static PROCESS: AtomicU64 = AtomicU64::new(u64::MAX);
        fastrand::seed(seed);
        let mut random = fastrand::Rng::with_seed(seed);
        let choice = [Choice::Any, Choice::Fair, Choice::Unfair, Choice::Ranks][random.usize(..4)];
        let runtime = SimRuntime {
            clock: Clock::new(),
            scheduler: Scheduler::new(random.u64(..), choice),
            life: Life(0),
            process: PROCESS.fetch_sub(1, Ordering::Relaxed),
        };
        Self { runtime, disk: MemoryDisk::new(), logs: Vec::new(), random }
    }

    /// The runtime for consumers and other tasks.
    #[must_use]
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(self.runtime.clone())
    }

    /// Opens a log on the simulated disk.
    ///
    /// # Errors
    /// As [`OpenOptions::open_stepped`].
    pub fn open(&mut self, options: OpenOptions) -> Result<FileLog, Error> {
        let (log, steps) = options
            .disk(Arc::new(self.disk.clone()))
            .clock(Arc::new(self.runtime.clock.clone()))
            .entropy(self.random.u64(..))
            .open_stepped()?;
        self.logs.push((steps, self.random.u8(1..8)));
        Ok(log)
    }

    /// Runs everything until `task` ends. Returns `None` after a deadlock or two million steps.
    pub fn run<T: Send + 'static>(
        mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (task, mut output) = task.remote_handle();
        self.runtime.spawn(Box::pin(task));
        for _ in 0..STEPS_MAX {
            if let Some(output) = (&mut output).now_or_never() {
                return Some(output);
            }
            self.step()?;
        }
        None
    }

    fn step(&mut self) -> Option<()> {
        let Self { runtime: SimRuntime { clock, scheduler, .. }, logs, random, .. } = self;
        let idle = scheduler.ready() == 0;
        let mut workers = Vec::new();
        for (index, (steps, speed)) in logs.iter().enumerate() {
            workers.extend(steps.ready().into_iter().map(|worker| (index, worker, *speed)));
        }
        match random.choice(workers) {
            Some((index, worker, speed)) if random.u8(..8) < speed => logs[index].0.step(worker),
            None if idle => {
                let due = logs.iter().filter_map(|(steps, _)| steps.next_due());
                clock.advance_to(due.chain(clock.next_timer()).min()?);
            }
            _ => _ = scheduler.poll_one(),
        }
        if random.u8(..8) == 0 {
            clock.pass(Duration::from_micros(random.u64(1..1000)));
        }
        clock.fire_due();
        Some(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Tasks hold the runtime, which holds the tasks.
        self.runtime.scheduler.kill(self.runtime.life);
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("clock", &self.runtime.clock).finish_non_exhaustive()
    }
}
