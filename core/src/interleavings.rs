//! The runner and fixtures of the shuttle tests, which search thread interleavings.
//!
//! Only `scripts/interleavings` builds them, because `crate::sync` must use shuttle's locks and
//! atomics. Shuttle does not see inside `futures` (`AtomicWaker`, `Shared`), so each such operation
//! is one step. The tasks here sleep until they are woken, so a lost wake-up is a deadlock, which
//! shuttle reports.

use std::collections::VecDeque;
use std::future::pending;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Instant, SystemTime};

use async_trait::async_trait;
use shuttle::future::block_on;
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, Runner, thread};

use crate::signal::{Seen, Signal};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::{
    Appending, Batch, BoxFuture, Budget, Chunk, Durability, Error, Log, LogInfo, LogUuid, Offset,
    Position, RoutingEpoch, Runtime, SipRouter, Timer, Version, Want,
};

/// Runs `test` under many schedules and prints the one that fails. Half are random. Half come from
/// PCT, which finds bugs that need a few well-placed context switches.
///
/// `PROCESSION_SCHEDULES` scales their number in percent (default 100). `SHUTTLE_RANDOM_SEED`
/// repeats a printed seed.
pub(crate) fn explore(schedules: usize, test: fn()) {
    let percent = std::env::var("PROCESSION_SCHEDULES");
    let percent = percent.map_or(100, |text| text.parse().expect("a number of per cent"));
    let each = (schedules * percent / 200).max(1);
    let seed = fastrand::u64(..);
    println!("seed {seed}: {each} random schedules, {each} by PCT");
    run(RandomScheduler::new_from_seed(seed, each), test);
    run(PctScheduler::new_from_seed(seed, 3, each), test);
}

fn run(scheduler: impl Scheduler + 'static, test: fn()) {
    let mut config = Config::new();
    config.stack_size = 512 << 10;
    config.silence_warnings = true;
    // Report the first panic, not those that follow from it.
    config.ungraceful_shutdown_config.immediately_return_on_panic = true;
    Runner::new(scheduler, config).run(test);
}

/// A runtime in which no time passes and nothing is spawned.
pub(crate) struct Still(Instant);

impl Still {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Instant::now()))
    }
}

impl Runtime for Still {
    fn now(&self) -> Instant {
        self.0
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn spawn(&self, _: BoxFuture<'static, ()>) {
        unreachable!("these tests spawn their threads themselves")
    }

    fn timer(&self) -> Box<dyn Timer> {
        struct Never;
        impl Timer for Never {
            fn poll_at(&mut self, _: Instant, _: &mut Context<'_>) -> Poll<()> {
                Poll::Pending
            }
        }
        Box::new(Never)
    }
}

/// A log with two partitions and nothing to read. Appended batches collect in `taken`.
pub(crate) struct Quiet {
    info: Arc<LogInfo>,
    pub(crate) taken: Mutex<VecDeque<Batch>>,
    pub(crate) appended: Signal,
}

impl Quiet {
    pub(crate) fn new() -> Arc<Self> {
        let info = LogInfo {
            uuid: LogUuid::from_u128(1),
            name: "quiet".to_owned(),
            partitions: NonZeroU32::new(2).expect("two"),
            routing: RoutingEpoch::new(0),
            router: Arc::new(SipRouter::new(0)),
            delivers: Durability::Buffered,
            sequences: false,
            rereadable: true,
            absorbs: false,
            record_bytes_max: 1 << 20,
        };
        Arc::new(Self {
            info: Arc::new(info),
            taken: Mutex::default(),
            appended: Signal::default(),
        })
    }
}

#[async_trait]
impl Log for Quiet {
    fn info(&self) -> Arc<LogInfo> {
        Arc::clone(&self.info)
    }

    fn append(&self, batch: Batch) -> Appending {
        self.taken.lock().unwrap().push_back(batch);
        self.appended.notify();
        Appending::ready(crate::Outcome::Unknown(Error::new(crate::ErrorKind::Unknown, "taken")))
    }

    async fn read(&self, _: &[Want], _: Budget) -> Result<Vec<Chunk>, Error> {
        Ok(Vec::new())
    }

    async fn ends(&self, _: Position) -> Result<Vec<Offset>, Error> {
        Ok(vec![Offset::ZERO; 2])
    }

    async fn changed(&self, _: Version) -> Result<Version, Error> {
        pending().await
    }
}

/// Two waiters wait for a flag that a third thread sets before it notifies. A lost wake-up shows as
/// a deadlock.
#[test]
fn a_change_between_the_look_and_the_wait_wakes_every_waiter() {
    explore(5_000, || {
        let shared = Arc::new((Signal::default(), AtomicBool::new(false)));
        let waiters: Vec<_> = (0..2)
            .map(|_| {
                let shared = Arc::clone(&shared);
                thread::spawn(move || {
                    block_on(async {
                        let mut seen = Seen::default();
                        while !shared.1.load(Ordering::SeqCst) {
                            shared.0.changed(&mut seen).await;
                        }
                    });
                })
            })
            .collect();
        shared.0.notify();
        shared.1.store(true, Ordering::SeqCst);
        shared.0.notify();
        waiters.into_iter().for_each(|waiter| waiter.join().unwrap());
    });
}
