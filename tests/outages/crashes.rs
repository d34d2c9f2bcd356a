//! Services that crash, with HTTP push's search for the cause in front of them. Times are in seconds.

#![allow(clippy::future_not_send, reason = "the simulation runs on one thread")]

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use futures::future::{join, select};
use procession::backend::Runtime;
use procession::{CircuitBreaker, Failure, GroupCondition, Handle, Policy, Retry, Summary, Turn};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;

use crate::common::run_during;
use crate::support::{Virtual, fill};
use crate::suspects::Crashes;

/// How often the CLI connects to a service that is down.
const STEP: f64 = 0.2;
/// The time from the start of a container until it accepts connections.
const START_UP: f64 = 1.0;
const TEN_MINUTES: Option<u64> = Some(600);

#[derive(Clone, Copy)]
struct Case {
    /// Keys whose record crashes the service.
    crashing: usize,
    /// Keys whose record gets a 502, although the service keeps running.
    refused: usize,
    has_gateway: bool,
    /// The time of a restart. `None` is the backoff of Kubernetes.
    restart: Option<f64>,
    /// Until `loop_ends`, the service crashes by itself after running for `loop_after`.
    loop_ends: f64,
    loop_after: f64,
    work: f64,
    /// A healthy record is sent this often, to one of 20 keys.
    every: f64,
    seconds: f64,
    retry_for: Option<u64>,
}

const HEALTHY: Case = Case {
    crashing: 0,
    refused: 0,
    has_gateway: false,
    restart: None,
    loop_ends: 0.0,
    loop_after: 0.0,
    work: 0.04,
    every: 1.0,
    seconds: 3_600.0,
    retry_for: None,
};

#[derive(Default)]
struct Service {
    /// The start and the end of each time that it was down.
    downs: Vec<(f64, f64)>,
    back_off: f64,
    /// The keys that have crashed it, in order.
    causes: Vec<String>,
    /// The time of each key's last success.
    done_at: HashMap<String, f64>,
}

struct Site {
    case: Case,
    world: Virtual,
    service: RefCell<Service>,
    crashes: RefCell<Crashes>,
}

#[test]
fn a_record_that_crashes_the_service_leaves_it_running_under_the_backoff_of_kubernetes() {
    for retry_for in [None, TEN_MINUTES] {
        expect_other_keys_to_run(Case { crashing: 1, retry_for, ..HEALTHY });
    }
}

#[test]
fn three_such_records_leave_it_running_with_or_without_a_gateway() {
    for (retry_for, has_gateway) in [(None, true), (TEN_MINUTES, true), (TEN_MINUTES, false)] {
        let restart = Some(5.0);
        expect_other_keys_to_run(Case { crashing: 3, has_gateway, restart, retry_for, ..HEALTHY });
    }
}

#[test]
fn two_records_that_get_502_are_retried_for_their_whole_time() {
    for every in [1.0, 20.0, 120.0] {
        let case = Case { refused: 2, has_gateway: true, every, retry_for: Some(3_600), ..HEALTHY };
        let site = Site::new(Case { seconds: 3.0 * 3_600.0, ..case });
        let summary = site.run(async |handle| {
            site.sleep(3_590.0).await;
            assert_eq!(handle.counts().records_skipped, 0, "a record every {every} s");
        });
        assert_eq!(summary.records_skipped, 2, "a record every {every} s");
    }
}

#[test]
fn a_crash_loop_that_no_record_causes_loses_nothing_and_delays_few_keys_afterwards() {
    for (has_gateway, restart, work) in [
        (false, None, 0.04),
        (false, None, 5.0),
        (false, Some(5.0), 1.0),
        (false, Some(5.0), 5.0),
        (true, None, 5.0),
        (true, Some(5.0), 1.0),
    ] {
        for retry_for in [None, TEN_MINUTES] {
            let case = Case { has_gateway, restart, work, retry_for, ..HEALTHY };
            let site = Site::new(Case { loop_ends: 1_800.0, loop_after: 3.0, every: 2.0, ..case });
            let name = format!("{has_gateway}, {restart:?}, {work}, {retry_for:?}");
            let summary = site.run(async |_| {
                site.sleep(1_800.0).await;
                let up_at = site.service.borrow().up_at().max(site.now());
                site.sleep(up_at + 240.0 - site.now()).await;
                let service = site.service.borrow();
                let running = service.done_at.values().filter(|at| **at > up_at).count();
                println!("{name}: {running} of 20 keys run four minutes after the repair");
                assert!(running >= 17, "{name}: {running}");
            });
            assert_eq!((summary.records_done, summary.records_skipped), (1_800, 0), "{name}");
        }
    }
}

#[test]
fn the_status_names_a_suspect_and_an_operator_can_end_its_wait() {
    let site = Site::new(Case { crashing: 1, restart: Some(20.0), seconds: 300.0, ..HEALTHY });
    site.run(async |handle| {
        site.sleep(200.0).await;
        assert_eq!(site.service.borrow().causes.len(), 3);
        let status = handle.status().await;
        let suspect = &status.oldest[0];
        assert_eq!(
            (suspect.key.clone(), suspect.state),
            (Some("crash0".into()), GroupCondition::Postponed)
        );
        assert!(
            suspect.last_error.as_ref().unwrap().contains("has gone down 3 times"),
            "{suspect:?}"
        );
        assert!(!handle.retry_blocked("healthy0"));
        assert!(handle.retry_blocked("crash0"));
        site.sleep(1.0).await;
        assert_eq!(site.service.borrow().causes.len(), 4);
    });
}

/// After three crashes per record, the service must run for four fifths of the time until all have reached the policy.
fn expect_other_keys_to_run(case: Case) {
    let site = Site::new(case);
    let summary = site.run(async |_| {});
    let service = site.service.borrow();
    let from = service.downs[3 * case.crashing - 1].1;
    let later = service.downs.iter().filter(|(at, _)| *at >= from);
    let down: f64 = later.map(|(at, until)| until - at).sum();
    let share = 1.0 - down / (service.up_at() - from);
    println!(
        "{} crashes in {:.0} s; up for {share:.2} from {from:.0} s",
        service.downs.len(),
        service.up_at()
    );
    assert!(share >= 0.8, "{share}");
    assert_eq!((summary.records_done, summary.records_skipped), (3_600, case.crashing as u64));
}

impl Site {
    fn new(case: Case) -> Self {
        Self {
            case,
            world: Virtual::new(),
            service: RefCell::default(),
            crashes: RefCell::default(),
        }
    }

    fn run(&self, script: impl AsyncFnOnce(&Handle)) -> Summary {
        let (case, log) = (self.case, MemoryLog::new(2));
        let mut builder =
            (log.subscribe("test").count_attempts().runtime(self.world.clone()).seed(1))
                .concurrency(64)
                .circuit_breaker(CircuitBreaker::default())
                .on_exhausted(Policy::Skip);
        if let Some(seconds) = case.retry_for {
            builder = builder.retry(Retry::for_up_to(Duration::from_secs(seconds)));
        }
        let traffic = async {
            let crashing = (0..case.crashing).map(|n| format!("crash{n}"));
            let bad = crashing.chain((0..case.refused).map(|n| format!("refused{n}")));
            fill(log.clone(), Vec::from_iter(bad.map(|key| (key, String::new())))).await;
            for n in 0..(case.seconds / case.every) as usize {
                fill(log.clone(), vec![(format!("healthy{}", n % 20), String::new())]).await;
                self.sleep(case.every).await;
            }
            self.sleep(60.0).await;
        };
        let handler = |turn| self.post(turn);
        run_during(&self.world, builder, handler, async |handle| {
            select(Box::pin(join(traffic, script(handle))), Box::pin(self.watch())).await;
        })
    }

    /// Crashes the service in its loop, and connects to it as the CLI does.
    async fn watch(&self) {
        loop {
            self.sleep(STEP).await;
            let (now, mut service) = (self.now(), self.service.borrow_mut());
            if now < self.case.loop_ends && now >= service.up_at() + self.case.loop_after {
                service.crash("", self.case.restart, now);
            }
            if self.case.has_gateway {
                continue;
            }
            if now < service.up_at() {
                self.crashes.borrow_mut().refused(self.world.now());
            } else {
                self.crashes.borrow_mut().restarted();
            }
        }
    }

    /// Uses [`Crashes`] as the CLI's `Endpoint` does.
    async fn post(&self, turn: Turn) -> Result<(), Failure> {
        let (record, started) = ((turn.partition(), turn.offset()), self.world.now());
        self.crashes.borrow_mut().check_wait(record, started)?;
        self.crashes.borrow_mut().start(record, true, started)?;
        let was_up = self.now() >= self.service.borrow().up_at();
        let is_answered = was_up && self.serve(turn.group().unwrap().as_str().unwrap()).await;
        let (mut crashes, now) = (self.crashes.borrow_mut(), self.world.now());
        crashes.ended(record, is_answered);
        if is_answered {
            Ok(())
        } else if self.case.has_gateway {
            if crashes.bad_gateway(record, String::new(), started, now) {
                crashes.refused(now);
            }
            Err(Failure::transient("502").unanswered())
        } else if was_up {
            crashes.broke(record, String::new(), started, now);
            Err(Failure::transient("the connection broke").unanswered())
        } else {
            crashes.refused(now);
            Err(Failure::unavailable("connection refused"))
        }
    }

    /// Returns whether the service has answered.
    async fn serve(&self, key: &str) -> bool {
        let (until, crashes) = (self.now() + self.case.work, self.service.borrow().downs.len());
        while self.now() < until - 1e-6 {
            self.sleep((until - self.now()).min(STEP / 4.0)).await;
            if self.service.borrow().downs.len() > crashes {
                return false;
            }
        }
        let mut service = self.service.borrow_mut();
        if key.starts_with("crash") {
            service.crash(key, self.case.restart, self.now());
        } else if key.starts_with("healthy") {
            service.done_at.insert(key.to_owned(), self.now());
        }
        key.starts_with("healthy")
    }

    fn now(&self) -> f64 {
        self.world.elapsed().as_secs_f64()
    }

    async fn sleep(&self, seconds: f64) {
        self.world.sleep(Duration::from_secs_f64(seconds)).await;
    }
}

impl Service {
    fn up_at(&self) -> f64 {
        self.downs.last().map_or(0.0, |(_, until)| *until)
    }

    /// Kubernetes waits 0, 10, 20 ... 300 s, and starts again at 0 when a container has run for ten minutes.
    fn crash(&mut self, cause: &str, restart: Option<f64>, now: f64) {
        if now - self.up_at() + START_UP >= 600.0 {
            self.back_off = 0.0;
        }
        self.downs.push((now, now + restart.unwrap_or(self.back_off + START_UP)));
        self.causes.push(cause.to_owned());
        self.back_off = (2.0 * self.back_off).clamp(10.0, 300.0);
    }
}
