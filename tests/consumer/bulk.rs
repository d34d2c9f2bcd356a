//! `Bulk`. It also goes through the incidents.

mod batches;
mod incidents;
mod windows;

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, select};
use procession::{
    BoxError, Bulk, CircuitBreaker, Class, ConsumerBuilder, ErrorKind, Failure, GroupKey, Handle,
    Output, Policy, Retry, Summary, Turn,
};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;

use crate::common::ms;
use crate::logs::{assert_logged, capture};
use crate::support::{Ledger, Virtual, fill, round_robin, scale};

const CALL: Duration = Duration::from_millis(10);
const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn eight_full_bulks_run_at_once_unless_the_concurrency_is_set() {
    for (concurrency, size, at_once) in [(None, 300, 8), (Some(600), 300, 2), (Some(256), 256, 1)] {
        let site = Site::new(2700, 2700);
        let builder = concurrency.into_iter().fold(site.builder(), ConsumerBuilder::concurrency);
        site.to_end(Bulk::new(300), builder, |_| Ok(CALL));
        let first = site.calls().into_iter().filter(|it| it.at.is_zero());
        assert_eq!(Vec::from_iter(first.map(|it| it.keys.len())), vec![size; at_once]);
        site.assert_done(2700);
    }
}

/// The sink is much quicker than the linger, so a bare loop would need one call's time for each record of the longest key.
#[test]
fn a_backlog_of_few_or_skewed_keys_waits_for_no_linger() {
    const QUICK: Duration = Duration::from_micros(100);
    let even = |keys: usize| Vec::from_iter((0..1000).map(move |record| record % keys));
    let skewed = Vec::from_iter((1..=1024_usize).map(|record| record.trailing_zeros() as usize));
    for (keys, longest) in [(even(1), 1000), (even(20), 50), (skewed, 512)] {
        let site = Site::new(1, 0);
        let mut counts = [0; 20];
        let records = keys.iter().map(|key| {
            counts[*key] += 1;
            (format!("g{key}"), (counts[*key] - 1).to_string())
        });
        site.world.block_on(fill(site.log.clone(), Vec::from_iter(records)));
        site.to_end(Bulk::new(500), site.production(), |_| Ok(QUICK));
        let calls = site.calls();
        let last_at = calls.last().unwrap().at;
        // Only the last records, behind which nothing waits, linger.
        assert!(last_at <= longest * QUICK + ms(10), "{longest}: {last_at:?}");
        assert!(calls.len() as u32 <= longest + 5, "{longest}: {} calls", calls.len());
        site.assert_done(keys.len());
    }
}

#[test]
fn the_linger_starts_again_after_a_full_bulk() {
    let site = Site::new(6, 6);
    site.during(
        Bulk::new(10).linger(ms(100)),
        site.builder(),
        |_| Ok(CALL),
        async |_| {
            site.world.sleep(ms(60)).await;
            fill(site.log.clone(), round_robin(13, 13).skip(6)).await;
            site.world.sleep(HOUR).await;
        },
    );
    assert_eq!(site.sizes(), [(ms(60), 10), (ms(160), 3)]);
}

#[test]
fn a_shutdown_writes_the_bulk_that_is_filling() {
    let site = Site::new(7, 7);
    let script = async |_: &Handle| site.world.sleep(ms(100)).await;
    let summary =
        site.during(Bulk::new(500).linger(Duration::MAX), site.builder(), |_| Ok(CALL), script);
    assert_eq!((summary.records_done, site.sizes()), (7, vec![(ms(100), 7)]));
}

#[test]
fn a_shutdown_does_not_work_through_a_long_queue() {
    let (site, singly) = (Site::new(400, 400), Bulk::new(50).bytes_max(1, |_| 1));
    let script = async |_: &Handle| site.world.sleep(ms(100)).await;
    let summary = site.during(singly, site.builder(), |_| Ok(ms(20_000)), script);
    assert_eq!((summary.records_done, summary.turns_cancelled, site.calls().len()), (8, 0, 8));
}

#[test]
fn bytes_limit_a_bulk_and_a_larger_turn_goes_alone() {
    let site = Site::new(40, 40);
    let bulk = Bulk::new(500).bytes_max(100, |it| if key_of(it) == 20 { usize::MAX } else { 30 });
    site.to_end(bulk, site.builder(), |_| Ok(CALL));
    assert_eq!(site.calls().iter().map(|it| it.keys.len()).max(), Some(3));
    assert!(site.calls().iter().any(|it| it.keys == [20]));
    site.assert_done(40);
}

#[test]
fn one_bad_record_is_found_by_halving_and_retried_alone() {
    let site = Site::new(500, 500);
    let summary = site.to_end(Bulk::new(500), site.parking(), |it| {
        if it.has(77) { Err("bad row".into()) } else { Ok(CALL) }
    });
    assert_eq!((summary.records_parked, summary.turns_failed), (1, 8));
    assert_eq!(site.calls().iter().filter(|it| it.keys == [77]).count(), 8);
    assert!(site.calls().len() <= 8 + 45, "{:?}", site.sizes());
    assert_logged(1, &["smaller parts: bad row"]);
    site.assert_done(499);
}

#[test]
fn classify_sees_the_error_of_a_single_turn() {
    let site = Site::new(20, 20);
    let builder = site.parking().classify(|it| {
        if it.is::<std::fmt::Error>() { Class::Permanent } else { Class::Transient }
    });
    let summary = site.to_end(Bulk::new(20), builder, |it| {
        if it.has(3) { Err(std::fmt::Error.into()) } else { Ok(CALL) }
    });
    assert_eq!((summary.records_parked, summary.turns_failed), (1, 1));
}

#[test]
fn each_turn_can_have_its_own_result_also_with_batches() {
    let site = Site::new(10, 40);
    let consumer = site.parking().batch(4, CALL).until_end().build().unwrap();
    let run = Bulk::new(10).run(consumer, async |turns: Vec<Turn>| {
        let result = |turn: &Turn| {
            let bad =
                turn.records().iter().position(|it| key_of(turn) == 3 && it.payload() == b"2");
            bad.map_or(Ok(()), |at| Err(Failure::permanent("bad").after_first(at as u32)))
        };
        Ok::<_, Failure>(Vec::from_iter(turns.iter().map(result)))
    });
    let summary = site.world.block_on(run).unwrap();
    assert_eq!((summary.records_done, summary.records_parked, summary.turns_failed), (38, 2, 1));
}

#[test]
fn too_few_results_finish_nothing() {
    let site = Site::new(4, 4);
    let consumer = site.builder().build().unwrap();
    let handle = consumer.handle();
    let run = Bulk::new(4).run(consumer, async |turns: Vec<Turn>| {
        Ok::<_, Failure>(vec![Ok::<_, &str>(()); turns.len() - 1])
    });
    let error = site.world.block_on(run).unwrap_err();
    assert!(format!("{error:?}").contains("0 results instead of 1"), "{error:?}");
    assert_eq!(handle.counts().records_done, 0);
}

#[test]
fn a_wait_applies_to_all_turns_and_finishes_no_record() {
    let waits: [fn(Duration) -> Failure; 4] = [
        Failure::postpone,
        Failure::postpone_tenant,
        |delay| Failure::unavailable("down").retry_after(delay),
        |delay| Failure::transient("busy").retry_after(delay),
    ];
    for wait in waits {
        let site = Site::new(20, 40);
        let builder = site.strict().batch(2, CALL);
        site.to_end(Bulk::new(20), builder, move |it| {
            if it.at.is_zero() { Err(wait(ms(5000)).after_first(1).into()) } else { Ok(CALL) }
        });
        assert!(site.calls()[1].at >= ms(5000), "{:?}", site.sizes());
        site.assert_done(40);
    }
}

#[test]
fn a_record_that_keeps_postponing_its_call_holds_no_other() {
    let site = Site::new(50, 50);
    let sink =
        |it: &Call| if it.has(7) { Err(Failure::postpone(ms(500)).into()) } else { Ok(CALL) };
    site.during(Bulk::new(50), site.builder(), sink, async |_| site.world.sleep(ms(2000)).await);
    site.assert_done(49);
}

#[test]
fn turns_that_fail_with_their_own_results_are_retried_together() {
    let (site, calls) = (Site::new(500, 500), Arc::new(AtomicUsize::new(0)));
    let (consumer, counted) = (site.builder().until_end().build().unwrap(), Arc::clone(&calls));
    let run = Bulk::new(500).run(consumer, move |turns| {
        counted.fetch_add(1, SeqCst);
        let results = turns.iter().map(|it| if it.attempt() == 1 { Err("busy") } else { Ok(()) });
        std::future::ready(Ok::<_, Failure>(Vec::from_iter(results)))
    });
    assert_eq!(site.world.block_on(run).unwrap().records_done, 500);
    // The jitter spreads the retries over several lingers.
    assert!(calls.load(SeqCst) < 60, "{calls:?}");
}

#[test]
fn halving_pauses_during_an_outage() {
    for hangs in [false, true] {
        let site = Site::new(2000, 2000);
        let sink = move |it: &Call| match (it.at < ms(20_000), hangs) {
            (true, true) => Ok(HOUR),
            (true, false) => Err("connection refused".into()),
            (false, _) => Ok(CALL),
        };
        site.to_end(Bulk::new(500), site.strict().turn_timeout(ms(1000)), sink);
        let calls =
            |from| site.calls().iter().filter(|it| (ms(from)..ms(20_000)).contains(&it.at)).count();
        println!("{} of {} calls were in the outage", calls(0), site.calls().len());
        // Plain errors may be bad records, so each key gets a call. From then on, only the breaker's probes run.
        assert!(calls(0) < if hangs { 300 } else { 4_500 });
        assert!(calls(10_000) < 150, "{}", calls(10_000));
        assert!(site.world.elapsed() < ms(35_000), "{:?}", site.world.elapsed());
        site.assert_done(2000);
    }
}

#[test]
fn an_overloaded_sink_gets_fewer_turns() {
    // It takes 10 ms per record, one after the other, and also finishes the calls that have timed out.
    for timeout in [1000, 3000] {
        let (site, busy_until) = (Site::new(1000, 8000), Mutex::new(Duration::ZERO));
        let builder =
            site.parking().circuit_breaker(CircuitBreaker::default()).turn_timeout(ms(timeout));
        site.to_end(Bulk::new(100), builder, move |it| {
            let mut until = busy_until.lock().unwrap();
            *until = it.at.max(*until) + CALL * it.keys.len() as u32;
            Ok(*until - it.at)
        });
        println!("{:?} for 80 s of work", site.world.elapsed());
        assert!(site.world.elapsed() < ms(120_000));
        site.assert_done(8000);
    }
}

#[test]
fn waiting_for_a_call_does_not_count_towards_the_timeout() {
    let (site, bulk) = (Site::new(101, 101), Bulk::new(50).linger(ms(2000)).bytes_max(2, |_| 1));
    let summary = site.to_end(bulk, site.builder().turn_timeout(ms(1000)), |_| Ok(ms(900)));
    assert_eq!((summary.turns_failed, site.calls().len()), (0, 51));
}

#[test]
fn a_call_has_one_tenant_and_a_hanging_tenant_delays_no_other() {
    let site = Site::new(100, 300);
    let builder = site
        .builder()
        .tenant("last digit", |key| Some(GroupKey::from(key.to_string().pop()?.to_string())));
    let sink = |it: &Call| Ok(if it.keys[0] % 10 < 3 { ms(10_000) } else { CALL });
    site.during(Bulk::new(50).bytes_max(2, |_| 1), builder, sink, async |_| {
        site.world.sleep(ms(1000)).await;
        site.assert_done(210);
    });
    assert!(
        site.calls().iter().all(|call| call.keys.iter().all(|it| it % 10 == call.keys[0] % 10))
    );
}

#[test]
fn many_tenants_share_64_calls() {
    let site = Site::new(500, 500);
    site.to_end(Bulk::new(100), site.builder().tenant("key", |key| Some(key.clone())), |_| {
        Ok(CALL)
    });
    assert_eq!(site.calls().iter().filter(|it| it.at < CALL).count(), 64);
    site.assert_done(500);
}

#[test]
fn a_cancelled_or_paused_turn_leaves_its_bulk() {
    let site = Site::new(5, 5);
    site.during(
        Bulk::new(10).linger(ms(100)),
        site.builder(),
        |_| Ok(ms(100)),
        async |handle| {
            let cancel = |key: &'static str| {
                handle.pause_group(key);
                assert_eq!(handle.extension().cancel_turns(&key.into()).len(), 1);
            };
            site.world.sleep(ms(50)).await;
            cancel("g0");
            handle.pause_group("g1");
            site.world.sleep(ms(100)).await;
            cancel("g3");
            site.world.sleep(HOUR).await;
        },
    );
    assert_eq!(
        Vec::from_iter(site.calls().into_iter().map(|it| it.keys)),
        [vec![2, 3, 4], vec![2, 4]]
    );
    site.assert_done(2);
}

#[test]
fn a_record_that_crashes_the_process_is_parked_alone() {
    let site = Site::new(300, 300);
    for _ in 0..30 {
        let (crash, crashed) = futures::channel::oneshot::channel::<()>();
        let crash = Mutex::new(Some(crash));
        let sink = move |it: &Call| {
            crash.lock().unwrap().take_if(|_| it.has(150));
            Ok(CALL)
        };
        let builder = site.parking().clock(site.world.clone()).until_end();
        site.world.block_on(select(Box::pin(site.start(Bulk::new(100), builder, sink).1), crashed));
    }
    assert_eq!(site.to_end(Bulk::new(100), site.parking(), |_| Ok(CALL)).records_done, 0);
    assert_eq!(site.ledger.done(), 299);
}

#[test]
fn empty_bulks_and_outputs_are_refused() {
    let (site, output) = (Site::new(1, 1), Output::new(MemoryLog::new(1)));
    for (bulk, builder) in [
        (Bulk::new(0), site.builder()),
        (Bulk::new(1).bytes_max(0, |_| 0), site.builder()),
        (Bulk::new(1), site.builder().output(&output)),
    ] {
        let error = site.world.block_on(site.start(bulk, builder, |_| Ok(CALL)).1).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}

#[test]
fn random_failures_and_cancellations_keep_the_order() {
    for seed in 0..scale("PROCESSION_SEEDS", 10) {
        println!("seed {seed}");
        let (site, mut random) = (Site::new(60, 300), fastrand::Rng::with_seed(seed));
        let (draws, odds) = (Mutex::new(random.fork()), random.u64(6..30));
        let sink = move |_: &Call| match draws.lock().unwrap().u64(..odds) {
            0 => Ok(HOUR),
            1 => Err(Failure::unavailable("down").into()),
            2 => Err(Failure::postpone_tenant(CALL).into()),
            3 | 4 => Err("failed".into()),
            millis => Ok(ms(millis)),
        };
        let mut builder =
            site.builder().workers(3).turn_timeout(ms(100)).retry(Retry::default().attempts(1000));
        if random.bool() {
            builder =
                builder.tenant("length", |key| Some(key.to_string().len().to_string().into()));
        }
        site.during(
            Bulk::new(random.usize(1..40)).bytes_max(500, key_of),
            builder,
            sink,
            async |handle| {
                for _ in 0..100 {
                    site.world.sleep(ms(random.u64(..20))).await;
                    drop(handle.extension().cancel_turns(&format!("g{}", random.u8(..60)).into()));
                    handle.set_concurrency(random.usize(1..100)).unwrap();
                }
                site.world.sleep(HOUR).await;
            },
        );
        assert_eq!(site.ledger.done(), 300);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn turns_that_other_threads_cancel_never_overlap() {
    let (log, ledger, broken) =
        (MemoryLog::new(2), Ledger::default(), Arc::new(AtomicUsize::new(0)));
    fill(log.clone(), round_robin(100, 5000)).await;
    let runtime = procession_tokio::Tokio::from(tokio::runtime::Handle::current());
    // Without a timeout, the other turns of a cancelled call would wait for five minutes.
    let builder = log.subscribe("test").turn_timeout(Duration::MAX).runtime(runtime);
    let consumer = builder.workers(4).until_end().build().unwrap();
    let shared = (consumer.handle(), ledger.clone(), Arc::clone(&broken));
    let run = Bulk::new(10).run(consumer, move |turns: Vec<Turn>| {
        let (handle, ledger, broken) = shared.clone();
        async move {
            let running =
                checked(&broken, || Vec::from_iter(turns.iter().map(|it| ledger.begin(it))));
            drop(handle.extension().cancel_turns(&format!("g{}", fastrand::u8(..200)).into()));
            tokio::task::yield_now().await;
            checked(&broken, || {
                running.into_iter().zip(&turns).for_each(|(it, turn)| it.done(turn));
            });
            Ok::<_, Failure>(())
        }
    });
    assert_eq!((run.await.unwrap().turns_failed, ledger.done(), broken.load(SeqCst)), (0, 5000, 0));
}

/// Counts a panic of the ledger, which `Bulk` would catch.
fn checked<T>(broken: &AtomicUsize, check: impl FnOnce() -> T) -> T {
    broken.fetch_add(1, SeqCst);
    let value = check();
    broken.fetch_sub(1, SeqCst);
    value
}

fn key_of(turn: &Turn) -> usize {
    turn.group().unwrap().to_string()[1..].parse().unwrap()
}

#[derive(Clone)]
struct Call {
    at: Duration,
    keys: Vec<usize>,
    records: usize,
}

impl Call {
    fn has(&self, key: usize) -> bool {
        self.keys.contains(&key)
    }
}

struct Site {
    world: Virtual,
    log: MemoryLog,
    parked: MemoryLog,
    ledger: Ledger,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Site {
    fn new(keys: usize, records: usize) -> Self {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(keys, records)));
        capture();
        Self {
            world,
            log,
            parked: MemoryLog::new(1),
            ledger: Ledger::default(),
            calls: Arc::default(),
        }
    }

    fn builder(&self) -> ConsumerBuilder {
        self.log.subscribe("test").count_attempts().seed(1).runtime(self.world.clone()).workers(1)
    }

    fn parking(&self) -> ConsumerBuilder {
        self.builder().on_exhausted(Policy::park(self.parked.clone()))
    }

    /// The settings of `subscribe_for_production`.
    fn production(&self) -> ConsumerBuilder {
        let builder = self.log.subscribe("test").seed(1).runtime(self.world.clone()).workers(1);
        builder.with_checked_park_log(self.parked.clone())
    }

    /// The second failure that counts stops the consumer.
    fn strict(&self) -> ConsumerBuilder {
        self.builder()
            .retry(Retry::default().attempts(2))
            .circuit_breaker(CircuitBreaker::default())
    }

    /// The `sink` says how long a call takes. A failure takes [`CALL`], and has no effect.
    fn start(
        &self,
        bulk: Bulk,
        builder: ConsumerBuilder,
        sink: impl Fn(&Call) -> Result<Duration, BoxError> + Send + Sync + 'static,
    ) -> (Handle, impl Future<Output = Result<Summary, procession::Error>>) {
        let (consumer, broken) = (builder.build().unwrap(), Arc::new(AtomicUsize::new(0)));
        let shared = Arc::new((
            self.world.clone(),
            self.ledger.clone(),
            Arc::clone(&self.calls),
            Arc::clone(&broken),
            sink,
        ));
        let handler = move |turns: Vec<Turn>| {
            let shared = Arc::clone(&shared);
            async move {
                let (world, ledger, calls, broken, sink) = &*shared;
                let running =
                    checked(broken, || Vec::from_iter(turns.iter().map(|it| ledger.begin(it))));
                let records = turns.iter().map(|it| it.records().len()).sum();
                let call =
                    Call { at: world.elapsed(), keys: turns.iter().map(key_of).collect(), records };
                let result = sink(&call);
                calls.lock().unwrap().push(call);
                world.sleep(*result.as_ref().unwrap_or(&CALL)).await;
                result.map(|_| {
                    checked(broken, || {
                        running.into_iter().zip(&turns).for_each(|(it, turn)| it.done(turn));
                    });
                })
            }
        };
        (consumer.handle(), async move {
            let summary = bulk.run(consumer, handler).await?;
            assert_eq!((broken.load(SeqCst), summary.turns_panicked), (0, 0));
            Ok(summary)
        })
    }

    fn to_end(
        &self,
        bulk: Bulk,
        builder: ConsumerBuilder,
        sink: impl Fn(&Call) -> Result<Duration, BoxError> + Send + Sync + 'static,
    ) -> Summary {
        self.world.block_on(self.start(bulk, builder.until_end(), sink).1).unwrap()
    }

    fn during(
        &self,
        bulk: Bulk,
        builder: ConsumerBuilder,
        sink: impl Fn(&Call) -> Result<Duration, BoxError> + Send + Sync + 'static,
        script: impl AsyncFnOnce(&Handle),
    ) -> Summary {
        let (handle, run) = self.start(bulk, builder, sink);
        let script = async {
            script(&handle).await;
            assert_eq!(handle.shutdown().await, 0);
        };
        self.world.block_on(join(run, script)).0.unwrap()
    }

    fn calls(&self) -> Vec<Call> {
        self.calls.lock().unwrap().clone()
    }

    fn sizes(&self) -> Vec<(Duration, usize)> {
        self.calls().iter().map(|it| (it.at, it.keys.len())).collect()
    }

    #[track_caller]
    fn assert_done(&self, records: usize) {
        assert_eq!((self.ledger.done(), self.ledger.repeats()), (records, 0));
    }
}
