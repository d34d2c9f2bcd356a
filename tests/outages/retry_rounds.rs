//! Healthy keys with many records beside thousands of retries, at a service that answers one call at a time.

use std::sync::Mutex;
use std::time::Duration;

use procession::{Failure, Turn};
use procession_memory::MemoryLog;

use crate::common::run_during;
use crate::support::{Virtual, fill};

const HEALTHY_KEYS: usize = 10;
const BAD_PER_HEALTHY: usize = 83;

struct Site {
    world: Virtual,
    log: MemoryLog,
    call_time: Duration,
    service: Mutex<Service>,
}

#[derive(Default)]
struct Service {
    busy_until: Duration,
    calls: usize,
    healthy: usize,
    /// The time of the last success.
    done_at: Duration,
}

/// It takes 2.5 s to try each record once. A key that has succeeded must wait neither for that, nor for the retries.
#[test]
fn healthy_keys_in_a_backlog_wait_for_no_round_of_bad_records() {
    const BAD: usize = 50_000;
    let bound = Duration::from_secs(5);
    let late = [64, 1].map(|concurrency| {
        let site = Site::new(Duration::from_micros(50));
        let healthy = site.world.block_on(site.send_flood(BAD));
        site.run(concurrency, async || {
            // Some keys have their first record behind many bad ones.
            site.wait_for(healthy / 2, bound).await;
            assert!(site.world.elapsed() < bound / 5, "{:?}", site.world.elapsed());
            site.wait_for(healthy, bound - site.world.elapsed()).await;
        });
        let service = site.service.lock().unwrap();
        let Service { calls, done_at, .. } = *service;
        println!(
            "concurrency {concurrency}: {} done at {done_at:?}; {calls} calls",
            service.healthy
        );
        // One at a time, the first key succeeds before any has failed.
        assert!(concurrency > 1 || calls < BAD / 2, "a healthy key has waited for a round");
        healthy - service.healthy
    });
    assert_eq!(late, [0, 0], "healthy records that took over {bound:?}");
}

/// A reader's first chunks are short, so a key can finish its records before the rest of a backlog is read.
#[test]
fn keys_that_have_just_finished_pass_a_backlog_too() {
    const BAD: usize = 50_000;
    let (site, bound) = (Site::new(Duration::from_micros(50)), Duration::from_secs(5));
    site.run(64, async || {
        let first = site.send_flood(HEALTHY_KEYS * BAD_PER_HEALTHY).await;
        site.wait_for(first, bound).await;
        let healthy = first + site.send_flood(BAD).await;
        site.wait_for(healthy, bound).await;
        let service = site.service.lock().unwrap();
        assert_eq!(service.healthy, healthy);
        assert!(service.calls < BAD / 10, "{} calls", service.calls);
    });
}

/// The service is too slow for the retries, so thousands are always due.
#[test]
fn each_record_of_a_healthy_key_passes_the_due_retries() {
    let delays = [64, 1].map(|concurrency| {
        let site = Site::new(Duration::from_millis(1));
        let mut delay = Duration::ZERO;
        site.run(concurrency, async || {
            let earlier = site.send_flood(5_000).await;
            site.wait_for(earlier, Duration::from_secs(600)).await;
            let sent_at = site.world.elapsed();
            fill(site.log.clone(), vec![("busy".to_owned(), "good".to_owned()); 20]).await;
            site.wait_for(earlier + 20, Duration::from_secs(30)).await;
            delay = site.world.elapsed() - sent_at;
        });
        delay
    });
    println!("{delays:?}");
    assert!(delays.iter().all(|delay| *delay < Duration::from_secs(5)), "{delays:?}");
}

impl Site {
    fn new(call_time: Duration) -> Self {
        Self { world: Virtual::new(), log: MemoryLog::new(6), call_time, service: Mutex::default() }
    }

    /// Sends bad records on new keys, and returns the number of healthy records among them.
    async fn send_flood(&self, bad: usize) -> usize {
        let mut records = Vec::new();
        for number in 0..bad {
            if number % BAD_PER_HEALTHY == 0 {
                let key = number / BAD_PER_HEALTHY % HEALTHY_KEYS;
                records.push((format!("healthy-{key}"), "good".to_owned()));
            }
            records.push((format!("bad-{number}"), String::new()));
        }
        fill(self.log.clone(), records).await;
        bad.div_ceil(BAD_PER_HEALTHY)
    }

    fn run(&self, concurrency: usize, script: impl AsyncFnOnce()) {
        let builder = self.log.subscribe("test").with_checked_park_log(MemoryLog::new(1));
        let builder = builder.runtime(self.world.clone()).workers(1).seed(1);
        // One at a time, the circuit breaker's probes would decide the delay.
        let builder = if concurrency == 1 { builder.circuit_breaker(None) } else { builder };
        let handler = |turn| self.call(turn);
        run_during(&self.world, builder.concurrency(concurrency), handler, async |_| {
            script().await;
        });
    }

    async fn call(&self, turn: Turn) -> Result<(), Failure> {
        let now = self.world.elapsed();
        let until = {
            let mut service = self.service.lock().unwrap();
            service.calls += 1;
            service.busy_until = service.busy_until.max(now) + self.call_time;
            service.busy_until
        };
        self.world.sleep(until - now).await;
        if turn.payload().is_empty() {
            return Err(Failure::transient("the order has no total"));
        }
        let mut service = self.service.lock().unwrap();
        service.healthy += 1;
        service.done_at = until;
        Ok(())
    }

    /// Waits at most `limit` until so many healthy records are done.
    async fn wait_for(&self, healthy: usize, limit: Duration) {
        let deadline = self.world.elapsed() + limit;
        while self.service.lock().unwrap().healthy < healthy && self.world.elapsed() < deadline {
            self.world.sleep(Duration::from_millis(50)).await;
        }
    }
}
