//! What kills and crashes cost the keys that did not cause them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures::channel::mpsc;
use futures::executor::block_on;
use futures::future::select;
use futures::{FutureExt, StreamExt};
use procession::executor::GroupState;
use procession::status::HealthProblem;
use procession::{ConsumerBuilder, Failure, Handle, Letters, Policy, Retry, Turn};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;

use crate::common::ms;
use crate::support::{Virtual, fill};

/// What fits into the commit metadata of Kafka.
const KAFKA_BYTES: usize = 3_000;
const SECOND: Duration = Duration::from_secs(1);

/// The name of a key says what its handler does.
struct Site {
    log: MemoryLog,
    parked: MemoryLog,
    progress_bytes_max: Option<usize>,
    retry: Retry,
    /// The process exits at every record.
    is_down: Cell<bool>,
    /// The keys whose handler has returned.
    done: RefCell<BTreeSet<String>>,
}

impl Site {
    fn new(partitions: u32, progress_bytes_max: Option<usize>) -> Self {
        let (log, parked) = (MemoryLog::new(partitions), MemoryLog::new(partitions));
        Self {
            log,
            parked,
            progress_bytes_max,
            retry: Retry::exponential(),
            is_down: Cell::new(false),
            done: RefCell::default(),
        }
    }

    fn send(&self, kind: &str, keys: usize) {
        let records = (0..keys).map(|n| (format!("{kind}-{n}"), String::new()));
        block_on(fill(self.log.clone(), records));
    }

    fn done(&self, kind: &str) -> usize {
        self.done.borrow().iter().filter(|key| key.starts_with(kind)).count()
    }

    fn parked_keys(&self) -> Vec<String> {
        let letters = block_on(Letters::new(self.parked.clone()).list()).unwrap();
        letters.iter().map(|it| it.group.as_ref().unwrap().to_string()).collect()
    }

    fn builder(&self, world: &Virtual) -> ConsumerBuilder {
        let builder = self.log.subscribe("test").count_attempts().runtime(world.clone()).workers(1);
        let builder =
            builder.on_exhausted(Policy::park(self.parked.clone())).retry(self.retry.clone());
        match self.progress_bytes_max {
            Some(bytes) => builder.progress_bytes_max(bytes),
            None => builder,
        }
    }

    /// Runs a process, and kills it when `script` ends. Returns `None` if a record crashes it first.
    fn run<T>(&self, script: impl AsyncFnOnce(&Virtual, &Handle) -> T) -> Option<T> {
        let (world, (crash, mut crashed)) = (Virtual::new(), mpsc::unbounded());
        let consumer = self.builder(&world).build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run_local(async |turn: Turn| {
            let key = turn.group().unwrap().to_string();
            let kind = key.split_once('-').unwrap().0;
            match kind {
                "hung" => pending().await,
                "slow" => world.sleep(20 * SECOND).await,
                "late_crash" => world.sleep(30 * SECOND).await,
                _ => world.sleep(ms(1)).await,
            }
            if kind.ends_with("crash") || self.is_down.get() {
                crash.unbounded_send(()).unwrap();
                pending::<()>().await;
            }
            self.done.borrow_mut().insert(key);
            Ok::<_, Failure>(())
        });
        let run = pin!(run.map(|result| panic!("the consumer has stopped: {result:?}")));
        let script = pin!(script(&world, &handle).map(Some));
        let ends = select(script, crashed.next().map(|_| None)).map(|it| it.factor_first().0);
        world.block_on(select(ends, run)).factor_first().0
    }

    fn kill_after(&self, time: Duration) {
        self.run(async |world, _| world.sleep(time).await).unwrap();
    }

    /// Restarts it until it survives ten minutes, and returns the number of crashes.
    fn crashes(&self) -> usize {
        let survives = |_: &usize| self.run(async |it, _| it.sleep(600 * SECOND).await).is_some();
        (0..40).find(survives).expect("it crashes for ever")
    }

    fn commits_until_done(&self, kind: &str, keys: usize) -> u64 {
        let commits = self.run(async |world, handle| {
            while self.done(kind) < keys {
                assert!(world.elapsed() < 600 * SECOND, "{} of {keys} have run", self.done(kind));
                world.sleep(ms(20)).await;
            }
            handle.counts().commits
        });
        commits.unwrap()
    }
}

#[test]
fn healthy_keys_run_beside_hung_ones_after_any_number_of_kills() {
    for (bytes_max, hung) in [(Some(KAFKA_BYTES), 20), (Some(KAFKA_BYTES), 200), (None, 200)] {
        for partitions in [1, 4] {
            let site = Site::new(partitions, bytes_max);
            site.send("hung", hung);
            site.kill_after(30 * SECOND);
            for kills in 1..=6 {
                let kind = format!("after{kills}");
                site.send(&kind, 10);
                site.kill_after(if kills == 1 { ms(200) } else { 6 * SECOND });
                assert_eq!(site.done(&kind), 10, "{hung} hung, {kills} kills, {bytes_max:?}");
            }
        }
    }
}

#[test]
fn keys_that_were_running_at_three_kills_do_not_wait_a_second_for_each_hung_one() {
    for hung in [20, 150] {
        let site = Site::new(1, None);
        site.send("hung", hung);
        site.send("slow", 10);
        (0..3).for_each(|_| site.kill_after(10 * SECOND));
        // Their handlers take 20 s.
        site.kill_after(30 * SECOND);
        assert_eq!(site.done("slow"), 10, "{hung} hung");
        assert_eq!(site.parked_keys(), [""; 0]);
    }
}

#[test]
fn healthy_keys_do_not_wait_for_each_hung_suspect_whatever_the_attempts() {
    for attempts in [1, 2, 3, 4, 8] {
        let site = Site { retry: Retry::exponential().attempts(attempts), ..Site::new(1, None) };
        site.send("hung", 20);
        site.send("slow", 5);
        site.send("before", 20);
        site.send("crash", 1);
        site.send("after", 10_000);
        let survives = |_: &usize| site.run(async |it, _| it.sleep(40 * SECOND).await).is_some();
        (0..12).find(survives).expect("it crashes for ever");
        let done = ["slow", "before", "after"].map(|kind| site.done(kind));
        assert_eq!(done, [5, 20, 10_000], "{attempts} attempts");
        assert_eq!(site.parked_keys(), ["crash-0"], "{attempts} attempts");
    }
}

#[test]
fn a_process_that_exits_during_an_outage_parks_nothing_while_other_keys_can_run() {
    let site = Site::new(2, None);
    site.send("good", 20);
    site.is_down.set(true);
    for _ in 0..100 {
        assert!(site.run(async |it, _| it.sleep(600 * SECOND).await).is_none());
    }
    site.is_down.set(false);
    site.kill_after(10 * SECOND);
    assert_eq!((site.done("good"), site.parked_keys()), (20, vec![]));
}

#[test]
fn one_kill_does_not_slow_a_backlog() {
    let commits = |is_killed| {
        let site = Site::new(4, Some(KAFKA_BYTES));
        if is_killed {
            site.kill_after(SECOND);
        }
        site.send("quick", 10_000);
        site.commits_until_done("quick", 10_000)
    };
    assert_eq!(commits(true), commits(false));
}

#[test]
fn records_that_were_sent_after_two_kills_are_not_marked() {
    for hung in [0, 20] {
        let site = Site::new(4, Some(KAFKA_BYTES));
        site.send("hung", hung);
        site.kill_after(SECOND);
        site.kill_after(SECOND);
        site.send("quick", 10_000);
        let commits = site.commits_until_done("quick", 10_000);
        assert!(commits < 10, "{commits} commits beside {hung} hung keys");
    }
}

#[test]
fn kills_that_are_hours_apart_are_not_counted_against_a_hung_key() {
    let site = Site::new(1, None);
    site.send("hung", 1);
    for _ in 0..12 {
        site.kill_after(7200 * SECOND);
    }
    assert_eq!(site.parked_keys(), [""; 0]);
}

#[test]
fn only_the_record_that_crashes_the_process_is_parked() {
    for bytes_max in [Some(KAFKA_BYTES), None] {
        for (beside, culprit) in
            [("quick", "crash"), ("hung", "crash"), ("slow", "crash"), ("slow", "late_crash")]
        {
            let site = Site::new(4, bytes_max);
            site.send(beside, 20);
            let healthy = if beside == "quick" && bytes_max.is_some() { 10_000 } else { 400 };
            site.send("before", healthy / 2);
            site.send(culprit, 1);
            site.send("after", healthy / 2);
            let crashes = site.crashes();
            let case = format!("{culprit} beside {beside}, {bytes_max:?}: {crashes} crashes");
            assert_eq!(site.parked_keys(), [format!("{culprit}-0")], "{case}");
            assert_eq!(site.done("before") + site.done("after"), healthy, "{case}");
            assert!(crashes <= 11, "{case}");
        }
    }
}

#[test]
fn slow_keys_are_not_parked_with_a_crashing_record_under_few_attempts() {
    for attempts in 1..=3 {
        let site = Site { retry: Retry::exponential().attempts(attempts), ..Site::new(1, None) };
        site.send("slow", 4);
        site.send("crash", 1);
        site.crashes();
        assert_eq!((site.parked_keys(), site.done("slow")), (vec!["crash-0".to_owned()], 4));
    }
}

#[test]
fn a_hung_key_that_has_more_crashes_is_not_parked_before_the_records_that_cause_them() {
    let site = Site::new(1, None);
    site.send("hung", 1);
    (0..4).for_each(|_| site.kill_after(30 * SECOND));
    site.send("crash", 2);
    site.crashes();
    let mut parked = site.parked_keys();
    parked.sort();
    assert_eq!(parked, ["crash-0", "crash-1"]);
}

#[test]
fn a_drain_that_times_out_is_not_counted_as_a_crash() {
    let site = Site::new(1, None);
    site.send("held", 1);
    for _ in 0..12 {
        let world = Virtual::new();
        let mut stream = site.builder(&world).stream().unwrap();
        let handle = stream.handle();
        world.block_on(async {
            let held = stream.next().await.unwrap().unwrap();
            assert_eq!(handle.health().problems, []);
            handle.request_shutdown();
            while stream.next().await.is_some() {}
            drop(held);
        });
    }
    assert_eq!(site.parked_keys(), [""; 0]);
}

#[test]
fn the_status_and_explain_name_the_guard_while_it_is_active() {
    let site = Site::new(1, None);
    site.send("slow", 100);
    site.kill_after(SECOND);
    site.run(async |world, handle| {
        world.sleep(SECOND).await;
        assert_eq!(handle.health().problems, [], "after one kill");
    });
    site.run(async |world, handle| {
        world.sleep(ms(500)).await;
        let health = handle.health();
        assert!(matches!(health.problems[..], [HealthProblem::CrashGuard { partitions: 1, .. }]));
        assert!(health.ready);
        assert_eq!(handle.explain("slow-99").unwrap().state, GroupState::CrashGuard);
        world.sleep(30 * SECOND).await;
        assert_eq!((site.done("slow"), handle.health().problems), (100, vec![]));
    });
}
