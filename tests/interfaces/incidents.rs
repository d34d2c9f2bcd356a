//! The same incidents through every interface, with default settings.

#![expect(clippy::future_not_send, reason = "the virtual runtime has one thread")]

use std::sync::Arc;
use std::time::Duration;

use futures::future::{LocalBoxFuture, join, select};
use futures::{FutureExt, TryStreamExt};
use procession::membership::Event;
use procession::{
    Bulk, CircuitBreaker, ConsumerBuilder, Error, ErrorKind, Failure, Handle, Letters, Policy,
    Summary, Turn,
};
use procession_memory::MemoryLog;
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;
use procession_testkit::InletSpy;

use crate::common::ms;
use crate::logs::{assert_logged, capture};
use crate::support::{Ledger, SimulatedProcess, Virtual, fill, round_robin};

const KEYS: usize = 200;
const RECORDS: usize = 5 * KEYS;
const TURN: Duration = Duration::from_millis(40);
const MINUTE: Duration = Duration::from_secs(60);

/// Declares a test for each incident and interface.
macro_rules! incidents {
    ($($incident:ident),* $(,)?) => {$(
        mod $incident {
            incidents!(@test $incident run Run);
            incidents!(@test $incident run_local RunLocal);
            incidents!(@test $incident stream Stream);
            incidents!(@test $incident stream_without_runtime StreamWithoutRuntime);
            incidents!(@test $incident slots Slots);
            incidents!(@test $incident bulk Bulk);
            incidents!(@test $incident bulk_on_slots BulkOnSlots);
        }
    )*};
    (@test $incident:ident $name:ident $interface:ident) => {
        #[test]
        fn $name() {
            let site = super::Site::new(super::Interface::$interface);
            site.world.block_on(super::$incident(&site));
        }
    };
}

incidents![
    a_bad_record_stops_the_consumer_and_runs_first_after_a_restart,
    a_bad_record_is_parked_with_its_key,
    many_bad_keys_are_parked_although_they_open_the_breaker,
    a_panic_is_retried,
    an_outage_parks_nothing,
    slow_turns_are_committed_and_leave_the_consumer_ready,
    a_hung_turn_is_retried_after_its_timeout,
    a_handoff_repeats_nothing,
    a_handoff_cancels_the_turns_that_outlast_its_drain,
    a_lost_partition_cancels_its_turns_and_the_others_continue,
    a_shutdown_repeats_nothing,
    early_exits_blame_no_record,
    early_exits_do_not_end_a_redrive,
];

async fn a_bad_record_stops_the_consumer_and_runs_first_after_a_restart(site: &Site) {
    let error = site.start(site.builder(), fails_keys(1)).1.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Exhausted);
    assert!(error.to_string().contains("g0"), "{error}");
    site.finish(site.builder()).await;
    site.assert_all_ran_once();
}

async fn a_bad_record_is_parked_with_its_key(site: &Site) {
    let summary = site.start(site.parking().until_end(), fails_keys(1)).1.await.unwrap();
    assert_eq!((summary.turns_failed, summary.records_parked), (8, 5));
    site.letters().redrive("g0").await.unwrap();
    site.finish(site.parking()).await;
    site.assert_all_ran_once();
}

async fn many_bad_keys_are_parked_although_they_open_the_breaker(site: &Site) {
    let builder = site.parking().circuit_breaker(CircuitBreaker::default());
    // If the last records of a quiet log are all bad, they look like an outage until 32 others succeed.
    let light_traffic = async |_: &Handle| {
        for key in KEYS..KEYS + 40 {
            fill(site.log.clone(), [(format!("g{key}"), "0".to_owned())]).await;
            site.world.sleep(ms(3_000)).await;
        }
        // Their last attempts are repeated until two minutes after the breaker has closed.
        site.world.sleep(2 * MINUTE).await;
    };
    let summary = site.during(builder, fails_keys(60), light_traffic).await;
    assert_eq!((summary.records_parked, site.ledger.done()), (300, RECORDS + 40 - 300));
}

async fn a_panic_is_retried(site: &Site) {
    let panics = |turn: &Turn| {
        assert!(key_of(turn) > 0 || turn.attempt() > 1, "a bug in the handler");
        Ok(TURN)
    };
    let summary = site.start(site.builder().until_end(), panics).1.await.unwrap();
    assert_eq!((summary.turns_panicked, summary.turns_failed), (5, 5));
    site.assert_all_ran_once();
}

async fn an_outage_parks_nothing(site: &Site) {
    let world = site.world.clone();
    let database = move |_: &Turn| match (ms(50)..10 * MINUTE).contains(&world.elapsed()) {
        true => Err(Failure::transient("connection refused")),
        false => Ok(TURN),
    };
    let builder = site.parking().circuit_breaker(CircuitBreaker::default());
    site.during(builder, database, async |handle| {
        site.world.sleep(5 * MINUTE).await;
        assert!(handle.health().live && !handle.health().ready);
        site.world.sleep(5 * MINUTE + ms(5_000)).await;
        assert_eq!(handle.health().problems, []);
    })
    .await;
    site.assert_all_ran_once();
}

async fn slow_turns_are_committed_and_leave_the_consumer_ready(site: &Site) {
    site.during(
        site.builder(),
        |_| Ok(MINUTE),
        async |handle| {
            site.world.sleep(ms(1_000)).await;
            let mut before = handle.counts();
            while site.ledger.done() < RECORDS {
                site.world.sleep(ms(10_000)).await;
                assert_eq!(handle.health().problems, []);
                let counts = handle.counts();
                assert!(
                    counts.records_done == before.records_done || counts.commits > before.commits
                );
                before = counts;
            }
        },
    )
    .await;
    assert!(site.world.elapsed() < RECORDS as u32 * MINUTE / 16, "{:?}", site.world.elapsed());
    assert_logged(0, &["stream_not_polled"]);
    site.assert_all_ran_once();
}

async fn a_hung_turn_is_retried_after_its_timeout(site: &Site) {
    let hangs =
        |turn: &Turn| Ok(if key_of(turn) == 0 && turn.attempt() == 1 { 60 * MINUTE } else { TURN });
    let builder = site.builder().turn_timeout(ms(10_000)).until_end();
    assert_eq!(site.start(builder, hangs).1.await.unwrap().turns_timed_out, 5);
    site.assert_all_ran_once();
}

async fn a_handoff_repeats_nothing(site: &Site) {
    assert_eq!(site.hand_off(TURN).await.turns_cancelled, 0);
}

async fn a_handoff_cancels_the_turns_that_outlast_its_drain(site: &Site) {
    assert!(site.hand_off(ms(50_000)).await.turns_cancelled > 0);
}

async fn a_lost_partition_cancels_its_turns_and_the_others_continue(site: &Site) {
    let spy = InletSpy::default();
    let summary = site
        .during(
            site.builder().membership(spy.clone()),
            |_| Ok(ms(1_000)),
            async |handle| {
                site.world.sleep(ms(500)).await;
                spy.inlet().event(Event::Lost(vec![handle.partitions()[0]]));
                site.world.sleep(MINUTE).await;
                assert_eq!(handle.status().await.partitions[0].lag, Some(0));
            },
        )
        .await;
    assert!(summary.turns_cancelled > 0, "{summary:?}");
    site.finish(site.builder()).await;
    site.assert_all_ran_once();
}

async fn a_shutdown_repeats_nothing(site: &Site) {
    let summary =
        site.during(site.builder(), |_| Ok(TURN), async |_| site.world.sleep(ms(60)).await).await;
    assert!((1..RECORDS as u64).contains(&summary.records_done), "{summary:?}");
    // The slots do not fill every bulk.
    let linger = ms(if matches!(site.interface, Interface::BulkOnSlots) { 5 } else { 0 });
    assert_eq!((summary.turns_cancelled, site.world.elapsed()), (0, 2 * (TURN + linger)));
    site.finish(site.builder()).await;
    site.assert_all_ran_once();
}

async fn early_exits_blame_no_record(site: &Site) {
    site.exit_early(60).await;
    site.finish(site.parking()).await;
    assert_logged(0, &["crash_loop"]);
    site.assert_all_ran_once();
}

async fn early_exits_do_not_end_a_redrive(site: &Site) {
    site.start(site.parking().until_end(), fails_keys(1)).1.await.unwrap();
    site.letters().redrive("g0").await.unwrap();
    site.exit_early(20).await;
    site.finish(site.parking()).await;
    site.assert_all_ran_once();
}

#[derive(Clone, Copy)]
enum Interface {
    Run,
    RunLocal,
    Stream,
    StreamWithoutRuntime,
    Slots,
    Bulk,
    /// Also without a runtime.
    BulkOnSlots,
}

/// How long a turn takes, unless it fails.
trait Work: Fn(&Turn) -> Result<Duration, Failure> + Send + Sync + 'static {}

impl<F: Fn(&Turn) -> Result<Duration, Failure> + Send + Sync + 'static> Work for F {}

fn fails_keys(count: usize) -> impl Work {
    move |turn: &Turn| if key_of(turn) < count { Err(Failure::transient("bad")) } else { Ok(TURN) }
}

fn key_of(turn: &Turn) -> usize {
    turn.group().unwrap().to_string()[1..].parse().unwrap()
}

struct Site {
    interface: Interface,
    world: Virtual,
    process: SimulatedProcess,
    log: MemoryLog,
    parked: MemoryLog,
    ledger: Ledger,
}

impl Site {
    fn new(interface: Interface) -> Self {
        let (world, log, parked) = (Virtual::new(), MemoryLog::new(2), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(KEYS, RECORDS)));
        capture();
        let process = SimulatedProcess::on(world.clone());
        Self { interface, world, process, log, parked, ledger: Ledger::default() }
    }

    fn builder(&self) -> ConsumerBuilder {
        let (builder, process) =
            (self.log.subscribe("test").count_attempts().seed(1), self.process.clone());
        match self.interface {
            Interface::Run | Interface::Stream | Interface::Bulk => builder.runtime(process),
            Interface::RunLocal | Interface::StreamWithoutRuntime => builder.clock(process),
            Interface::BulkOnSlots => {
                builder.clock(process).executor(Slots::new(SlotsOptions::new().seed((7, 11))))
            }
            Interface::Slots => {
                builder.runtime(process).executor(Slots::new(SlotsOptions::new().seed((7, 11))))
            }
        }
    }

    fn parking(&self) -> ConsumerBuilder {
        self.builder().on_exhausted(Policy::park(self.parked.clone()))
    }

    fn letters(&self) -> Letters {
        Letters::new(self.parked.clone())
    }

    fn start(
        &self,
        builder: ConsumerBuilder,
        work: impl Work,
    ) -> (Handle, LocalBoxFuture<'static, Result<Summary, Error>>) {
        let shared = Arc::new((self.world.clone(), self.ledger.clone(), work));
        let for_bulks = Arc::clone(&shared);
        // Like a transaction: it takes as long as its slowest turn, and one failure undoes all.
        let bulk_handler = move |turns: Vec<Turn>| {
            let shared = Arc::clone(&for_bulks);
            async move {
                let (world, ledger, work) = &*shared;
                let running = Vec::from_iter(turns.iter().map(|it| ledger.begin(it)));
                let times: Vec<_> = turns.iter().map(work).collect::<Result<_, _>>()?;
                world.sleep(times.into_iter().max().unwrap()).await;
                running.into_iter().zip(&turns).for_each(|(running, turn)| running.done(turn));
                Ok::<_, Failure>(())
            }
        };
        let handler = move |turn: Turn| {
            let shared = Arc::clone(&shared);
            async move {
                let (world, ledger, work) = &*shared;
                let running = ledger.begin(&turn);
                world.sleep(work(&turn)?).await;
                running.done(&turn);
                Ok::<_, Failure>(())
            }
        };
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let run = match self.interface {
            Interface::Run | Interface::Slots => consumer.run(handler).boxed_local(),
            Interface::Bulk | Interface::BulkOnSlots => {
                Bulk::new(50).run(consumer, bulk_handler).boxed_local()
            }
            Interface::RunLocal => consumer.run_local(handler).boxed_local(),
            Interface::Stream | Interface::StreamWithoutRuntime => Box::pin(async move {
                let mut deliveries = consumer.stream();
                // At its limit, the combinator does not poll the stream.
                (&mut deliveries)
                    .try_for_each_concurrent(128, |it| it.run(&handler).map(Ok))
                    .await?;
                deliveries.close().await
            }),
        };
        (handle, run)
    }

    /// Runs a consumer until `script` is over, then shuts it down.
    async fn during(
        &self,
        builder: ConsumerBuilder,
        work: impl Work,
        script: impl AsyncFnOnce(&Handle),
    ) -> Summary {
        let (handle, run) = self.start(builder, work);
        let script = async {
            script(&handle).await;
            assert_eq!(handle.shutdown().await, 0);
        };
        let summary = join(run, script).await.0.unwrap();
        assert_eq!(summary.turns_panicked, 0, "turns overlapped or were out of order");
        assert_logged(0, &["smaller parts", "panicked"]);
        summary
    }

    async fn finish(&self, builder: ConsumerBuilder) {
        let summary = self.start(builder.until_end(), |_| Ok(TURN)).1.await.unwrap();
        assert_eq!(summary.turns_failed, 0);
    }

    /// A second member joins during a turn. Returns the summary of the first.
    async fn hand_off(&self, turn: Duration) -> Summary {
        let until_done = async |_: &Handle| self.world.sleep(50 * turn).await;
        let second_joins = async |_: &Handle| {
            self.world.sleep(turn / 10).await;
            assert!(
                self.during(self.builder(), move |_| Ok(turn), until_done).await.records_done > 0
            );
        };
        let summary = self.during(self.builder(), move |_| Ok(turn), second_joins).await;
        self.assert_all_ran_once();
        summary
    }

    /// Drops a consumer while its turns run, as a `?` or a `select!` does.
    async fn exit_early(&self, times: usize) {
        for _ in 0..times {
            let run = self.start(self.parking(), |_| Ok(MINUTE)).1;
            select(run, Box::pin(self.world.sleep(ms(500)))).await;
            self.world.sleep(ms(1_000)).await;
        }
    }

    #[track_caller]
    fn assert_all_ran_once(&self) {
        assert_eq!((self.ledger.done(), self.ledger.repeats()), (RECORDS, 0));
    }
}
