//! Thousands of bad records beside a few healthy keys, and outages that look like them, under the production settings.
//!
//! `table.rs` has the plain floods. With `--nocapture`, these tests print the longest delays.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join;
use procession::{
    Budget, CircuitBreaker, ConsumerBuilder, Failure, Handle, Letters, Policy, Retry, Turn,
};
use procession_memory::MemoryLog;

use crate::common::{ms, run_during};
use crate::logs::{capture, count_logged};
use crate::support::{Virtual, fill};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// How long a healthy key may wait.
const PROMPT: Duration = Duration::from_secs(5);

/// Six partitions. Each record has a new key, of one of three tenants.
#[derive(Clone)]
struct Shop {
    world: Virtual,
    log: MemoryLog,
    parked: MemoryLog,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    keys: usize,
    /// When each good record was sent, and how long it took until it succeeded.
    good: Vec<(Duration, Option<Duration>)>,
    padding_bytes: usize,
    fails_after: Duration,
    is_fixed: bool,
    calls: usize,
}

impl Shop {
    fn new() -> Self {
        let (log, parked) = (MemoryLog::new(6), MemoryLog::new(1));
        Self { world: Virtual::new(), log, parked, state: Arc::default() }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn builder(&self) -> ConsumerBuilder {
        let builder = self.log.subscribe("test").with_checked_park_log(self.parked.clone());
        builder.runtime(self.world.clone()).workers(1).seed(1)
    }

    /// A good record's payload has its number, and a bad one's has none.
    async fn send(&self, bad: usize, good: usize) {
        let records = Vec::from_iter((0..bad + good).map(|index| {
            let mut state = self.state();
            state.keys += 1;
            let mut payload = String::new();
            if index >= bad {
                payload = state.good.len().to_string();
                state.good.push((self.world.elapsed(), None));
            }
            (
                format!("t{}/{}", state.keys % 3, state.keys),
                payload + &" ".repeat(state.padding_bytes),
            )
        }));
        fill(self.log.clone(), records).await;
    }

    /// Sends 83 bad records and a good one each second, and waits until the good ones should be done.
    async fn flood(&self, seconds: u32) {
        for _ in 0..seconds {
            self.send(83, 1).await;
            self.world.sleep(SECOND).await;
        }
        self.world.sleep(PROMPT).await;
    }

    async fn handle(self, turn: Turn) -> Result<(), Failure> {
        self.write(vec![turn]).await
    }

    async fn write(self, turns: Vec<Turn>) -> Result<(), Failure> {
        let (fails_after, is_fixed) = {
            let mut state = self.state();
            state.calls += 1;
            (state.fails_after, state.is_fixed)
        };
        let number = |turn: &Turn| str::from_utf8(turn.payload()).unwrap().trim().parse::<usize>();
        if let Some(bad) = turns.iter().find(|turn| number(turn).is_err() && !is_fixed) {
            self.world.sleep(fails_after).await;
            return Err(Failure::transient(format!("order {} has no total", bad.offset())));
        }
        self.world.sleep(ms(50)).await;
        for number in turns.iter().filter_map(|turn| number(turn).ok()) {
            let (sent_at, delay) = &mut self.state().good[number];
            delay.get_or_insert(self.world.elapsed() - *sent_at);
        }
        Ok(())
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) {
        run_during(&self.world, builder, |turn| self.clone().handle(turn), script);
    }

    /// That of a record that is not done counts until now.
    fn longest_delay(&self, case: &str) -> Duration {
        let (now, state) = (self.world.elapsed(), self.state());
        let delays = state.good.iter().map(|(sent_at, delay)| delay.unwrap_or(now - *sent_at));
        let longest = delays.max().unwrap();
        println!("{case}: {longest:.1?}, in {} calls", state.calls);
        longest
    }
}

#[test]
fn a_flood_delays_no_healthy_key_of_a_stream() {
    let shop = Shop::new();
    let deliveries = shop.builder().stream().unwrap();
    let handle = deliveries.handle();
    let run = deliveries.for_each_concurrent(None, async |delivery| {
        delivery.unwrap().run(|turn| shop.clone().handle(turn)).await;
    });
    shop.world.block_on(join(run, async {
        shop.flood(120).await;
        handle.request_shutdown();
    }));
    assert!(shop.longest_delay("stream") < PROMPT);
}

#[test]
fn a_chosen_probe_interval_limits_the_calls_in_a_flood() {
    let shop = Shop::new();
    let breaker = CircuitBreaker::default().probe_every(SECOND);
    shop.run(shop.builder().circuit_breaker(breaker), async |_| {
        shop.send(5_000, 0).await;
        shop.world.sleep(MINUTE).await;
    });
    // A thousand calls show the outage, and up to 256 run by then.
    assert!(shop.state().calls < 1_400, "{}", shop.state().calls);
}

#[test]
fn after_a_restart_healthy_keys_pass_the_records_that_were_failing_slowly() {
    let shop = Shop::new();
    shop.state().fails_after = 5 * SECOND;
    let traffic = async |seconds: u32| {
        for _ in 0..seconds {
            for _ in 0..4 {
                shop.send(1, 3).await;
                shop.world.sleep(SECOND / 4).await;
            }
        }
    };
    shop.run(shop.builder().concurrency(64), async |_| traffic(180).await);
    shop.run(shop.builder().concurrency(64), async |_| {
        traffic(120).await;
        shop.world.sleep(2 * PROMPT).await;
    });
    assert!(shop.longest_delay("restart") < 2 * PROMPT);
}

#[test]
fn a_second_outage_soon_after_the_first_parks_nothing() {
    let shop = Shop::new();
    let handler = async |_| {
        shop.world.sleep(ms(50)).await;
        let is_up = (500..502).contains(&shop.world.elapsed().as_secs());
        if is_up { Ok(()) } else { Err(Failure::transient("connection reset")) }
    };
    let summary = run_during(&shop.world, shop.builder().concurrency(8), handler, async |handle| {
        shop.send(0, 2_000).await;
        shop.world.sleep(502 * SECOND + 30 * MINUTE).await;
        assert!(!handle.health().ready);
    });
    assert!((1..2_000).contains(&summary.records_done), "{summary:?}");
    assert_eq!(summary.records_parked, 0);
}

#[test]
fn a_real_outage_gets_one_more_call_for_each_waiting_key_ten_at_a_time() {
    let shop = Shop::new();
    shop.state().fails_after = ms(100);
    shop.run(shop.builder().concurrency(64), async |handle| {
        shop.send(3_000, 0).await;
        shop.world.sleep(2 * SECOND).await;
        let calls = shop.state().calls;
        shop.world.sleep(10 * SECOND).await;
        // Ten places for calls of 100 ms, and the timed probes.
        assert!(
            shop.state().calls - calls <= 10 * (100 + 5) + 10,
            "{}",
            shop.state().calls - calls
        );
        shop.world.sleep(30 * MINUTE).await;
        assert!(shop.state().calls <= 3_000 + 5 * 1_812 + 64, "{}", shop.state().calls);
        assert_eq!(handle.counts().records_parked, 0);
    });
}

/// Like a panic, but without the hook, which would print it.
fn panic_quietly(message: &'static str) -> Result<(), Failure> {
    std::panic::resume_unwind(Box::new(message))
}

#[test]
fn a_handler_that_panics_for_every_record_is_an_outage() {
    let shop = Shop::new();
    let handler = async |_| panic_quietly("the lock is poisoned");
    let summary = run_during(&shop.world, shop.builder(), handler, async |handle| {
        shop.send(0, 200).await;
        shop.world.sleep(30 * MINUTE).await;
        let status = handle.status().await;
        assert!(!status.health.ready);
        assert!(status.circuit_error.unwrap().contains("the lock is poisoned"));
    });
    assert_eq!(summary.records_parked, 0);
}

#[test]
fn one_record_that_panics_among_healthy_ones_is_parked() {
    let shop = Shop::new();
    let handler = async |turn: Turn| match turn.payload() {
        b"" => panic_quietly("no total"),
        _ => Ok(()),
    };
    let summary = run_during(&shop.world, shop.builder(), handler, async |_| {
        shop.send(1, 0).await;
        for _ in 0..700 {
            shop.send(0, 1).await;
            shop.world.sleep(SECOND).await;
        }
    });
    assert_eq!((summary.records_parked, summary.records_done), (1, 700));
}

#[test]
fn panicking_records_end_a_run_that_is_meant_to_end() {
    let run = |change: fn(ConsumerBuilder) -> ConsumerBuilder| {
        let shop = Shop::new();
        shop.world.block_on(shop.send(20, 0));
        let builder = change(shop.builder().retry(Retry::exponential()));
        let run = builder.run_local(async |_| panic_quietly("no total"));
        let late = std::pin::pin!(shop.world.sleep(60 * MINUTE));
        match shop.world.block_on(futures::future::select(Box::pin(run), late)) {
            futures::future::Either::Left((result, _)) => result,
            futures::future::Either::Right(_) => panic!("it did not end"),
        }
    };
    assert_eq!(run(ConsumerBuilder::until_end).unwrap().records_parked, 20);
    assert!(run(|builder| builder.on_exhausted(Policy::Stop)).is_err());
}

#[test]
fn an_operator_sees_a_flood_as_one_and_recovers_it_with_one_redrive() {
    capture();
    let shop = Shop::new();
    shop.run(shop.builder(), async |handle| {
        shop.flood(60).await;
        let slowdowns = handle.status().await.slowdowns.concat();
        assert!(slowdowns.contains("other keys still finish"), "{slowdowns}");
        assert!(slowdowns.contains("most frequent error: transient failure: order"), "{slowdowns}");

        while handle.counts().records_parked < 60 * 83 {
            assert!(shop.world.elapsed() < 30 * MINUTE, "{:?}", handle.counts());
            shop.send(0, 1).await;
            shop.world.sleep(SECOND).await;
        }
        let minutes = shop.world.elapsed().as_secs() as usize / 60 + 1;
        assert_eq!(count_logged(&["breaker opened"]), 0);
        for line in ["being parked", "will be retried"] {
            assert!((1..=5 * minutes).contains(&count_logged(&[line])), "{line}");
        }
        println!("{} lines in {minutes} minutes", count_logged(&[]));
        assert!(count_logged(&[]) <= 15 * minutes);

        shop.state().is_fixed = true;
        let letters = Letters::new(shop.parked.clone()).with_error("has no total");
        assert_eq!(letters.redrive_all().await.unwrap(), 60 * 83);
        shop.world.sleep(MINUTE).await;
        assert_eq!(handle.status().await.groups.parked, 0);
        assert_eq!(handle.counts().records_redriven, 60 * 83);
    });
    assert!(shop.longest_delay("operator") < PROMPT);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow without optimisation; see scripts/soak sick_services"]
    fn batches_and_tenants_delay_no_healthy_key_in_a_flood() {
        type Change = fn(ConsumerBuilder) -> ConsumerBuilder;
        let by_prefix: Change =
            |builder| builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
        for (case, change) in
            [("tenants", by_prefix), ("batches", |builder| builder.batch(10, ms(10)))]
        {
            let shop = Shop::new();
            shop.run(change(shop.builder()), async |_| shop.flood(120).await);
            assert!(shop.longest_delay(case) < PROMPT, "{case}");
        }
    }

    #[test]
    #[ignore = "slow without optimisation; see scripts/soak sick_services"]
    fn a_flood_whose_payloads_are_evicted_delays_no_healthy_key() {
        let shop = Shop::new();
        shop.state().padding_bytes = 4096;
        // The flood has 40 MB.
        shop.run(shop.builder().budget(Budget::new(100_000, 8 << 20)), async |handle| {
            shop.flood(120).await;
            assert!(handle.status().await.usage.bytes <= 8 << 20);
        });
        assert!(shop.longest_delay("evicted") < PROMPT);
    }

    #[test]
    #[ignore = "slow without optimisation; see scripts/soak sick_services"]
    fn a_new_subscription_finds_the_healthy_keys_in_the_backlog_of_a_flood() {
        let shop = Shop::new();
        shop.world.block_on(async {
            for _ in 0..600 {
                shop.send(83, 1).await;
            }
        });
        shop.run(shop.builder(), async |_| shop.world.sleep(PROMPT).await);
        assert!(shop.longest_delay("backlog") < PROMPT);
    }
}
