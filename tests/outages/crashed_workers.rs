//! Services that break connections and keep their port open, with HTTP push's search for the cause in front of them.

#![allow(clippy::future_not_send, reason = "the simulation runs on one thread")]

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::join;
use procession::backend::Runtime;
use procession::{Failure, GroupCondition, Handle, Summary, Turn};
use procession_memory::MemoryLog;

use crate::common::{ms, run_during};
use crate::support::{Virtual, fill};
use crate::suspects::Crashes;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const WORK: Duration = Duration::from_millis(200);
/// The parent process takes this long to replace a worker.
const RESTART: Duration = Duration::from_secs(1);

struct Site {
    world: Virtual,
    log: MemoryLog,
    crashes: RefCell<Crashes>,
    /// When each of two workers accepts requests. A crash changes that.
    up_at: [Cell<Duration>; 2],
    requests: Cell<usize>,
    worker_crashes: Cell<usize>,
    /// The share of connections that the network breaks.
    loss: Cell<f64>,
    random: RefCell<fastrand::Rng>,
    /// How long records have waited as suspects, in all.
    waited: Cell<Duration>,
}

#[test]
fn a_record_that_ends_a_worker_is_named_and_parked_after_few_crashes() {
    for every in [2 * SECOND, ms(250)] {
        let site = Site::new();
        let (summary, sent) = site.run(every, 13 * MINUTE, async |handle| {
            fill(site.log.clone(), [("crash".to_owned(), String::new())]).await;
            site.world.sleep(2 * MINUTE).await;
            let status = handle.status().await;
            let oldest = &status.oldest[0];
            assert_eq!(oldest.key, Some("crash".into()));
            assert_eq!(oldest.state, GroupCondition::Postponed, "{oldest:?}");
            assert!(oldest.last_error.as_ref().unwrap().contains("lost a worker"), "{oldest:?}");
            println!("{} crashes in two minutes", site.worker_crashes.get());
        });
        let crashes = site.worker_crashes.get();
        println!("a record every {every:?}: {crashes} crashes");
        assert!(crashes <= 14, "{crashes}");
        assert_eq!((summary.records_done, summary.records_parked), (sent, 1));
    }
}

#[test]
fn a_network_or_proxy_that_breaks_connections_parks_nothing() {
    for (loss, every) in [(1.0, SECOND), (1.0, 2 * MINUTE), (0.5, ms(250)), (0.5, 2 * SECOND)] {
        let site = Site::new();
        let (summary, sent) = site.run(every, 5 * MINUTE, async |_| {
            site.world.sleep(MINUTE).await;
            site.loss.set(loss);
            site.world.sleep(3 * MINUTE).await;
            site.loss.set(0.0);
        });
        let waited = site.waited.get() / sent as u32;
        println!("{loss}, a record every {every:?}: suspects waited {waited:?} per record");
        assert_eq!((summary.records_done, summary.records_parked), (sent, 0), "{loss}, {every:?}");
        assert!(waited < 5 * SECOND, "{loss}, {every:?}: {waited:?}");
    }
}

impl Site {
    fn new() -> Self {
        Self {
            world: Virtual::new(),
            log: MemoryLog::new(2),
            crashes: RefCell::default(),
            up_at: Default::default(),
            requests: Cell::new(0),
            worker_crashes: Cell::new(0),
            loss: Cell::new(0.0),
            random: RefCell::new(fastrand::Rng::with_seed(1)),
            waited: Cell::default(),
        }
    }

    /// Sends good records for `time`, and returns their number.
    fn run(
        &self,
        every: Duration,
        time: Duration,
        script: impl AsyncFnOnce(&Handle),
    ) -> (Summary, u64) {
        let builder = self.log.subscribe("test").with_checked_park_log(MemoryLog::new(1));
        let builder = builder.runtime(self.world.clone()).concurrency(64).seed(1);
        let mut sent = 0;
        let traffic = async {
            while self.world.elapsed() < time {
                fill(self.log.clone(), [(format!("good{}", sent % 100), String::new())]).await;
                sent += 1;
                self.world.sleep(every).await;
            }
            sent
        };
        let handler = |turn| self.post(turn);
        let summary = run_during(&self.world, builder, handler, async |handle| {
            let (sent, ()) = join(traffic, script(handle)).await;
            while handle.counts().records_done < sent && self.world.elapsed() < 2 * time {
                self.world.sleep(SECOND).await;
            }
        });
        (summary, sent)
    }

    /// Uses [`Crashes`] as the CLI's `Endpoint` does.
    async fn post(&self, turn: Turn) -> Result<(), Failure> {
        let (record, started) = ((turn.partition(), turn.offset()), self.world.now());
        let admitted = self.crashes.borrow_mut().check_wait(record, started);
        let admitted =
            admitted.and_then(|()| self.crashes.borrow_mut().start(record, true, started));
        if let Err(failure) = admitted {
            self.waited.update(|waited| waited + failure.delay().unwrap_or_default());
            return Err(failure);
        }
        let is_answered = self.serve(turn.group().unwrap().as_str() == Some("crash")).await;
        let mut crashes = self.crashes.borrow_mut();
        crashes.ended(record, is_answered);
        if is_answered {
            return Ok(());
        }
        crashes.broke(record, String::new(), started, self.world.now());
        Err(Failure::transient("the connection broke").unanswered())
    }

    /// Returns whether the service has answered.
    async fn serve(&self, ends_worker: bool) -> bool {
        if self.random.borrow_mut().f64() < self.loss.get() {
            self.world.sleep(ms(1)).await;
            return false;
        }
        self.requests.update(|requests| requests + 1);
        // Workers that are up take turns. Otherwise the connection waits for the first.
        let workers = [0, 1].map(|index| &self.up_at[(self.requests.get() + index) % 2]);
        let now = self.world.elapsed();
        let worker = workers.into_iter().min_by_key(|up_at| up_at.get().max(now)).unwrap();
        let up_at = worker.get();
        self.world.sleep(up_at.saturating_sub(now)).await;
        for _ in 0..4 {
            self.world.sleep(WORK / 4).await;
            if worker.get() != up_at {
                return false;
            }
            if ends_worker {
                worker.set(self.world.elapsed() + RESTART);
                self.worker_crashes.update(|crashes| crashes + 1);
                return false;
            }
        }
        true
    }
}
