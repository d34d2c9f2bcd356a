//! `Slots` with slow handlers, stuck keys and the consumer's other features.

use std::future::pending;

use procession::status::HealthProblem;
use procession::{
    AbsentKey, Budget, CircuitBreaker, ConsumerBuilder, Failure, GroupCondition, Handle, Policy,
    Turn,
};
use procession_memory::MemoryLog;
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::common::{long_back_off, ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, round_robin};

/// One partition, and commits of 5 ms.
fn setup(options: SlotsOptions, keys: usize, count: usize) -> (Virtual, ConsumerBuilder) {
    setup_with(options, round_robin(keys, count))
}

/// Each key's records follow each other.
fn adjacent(keys: usize, each: usize) -> impl Iterator<Item = (String, String)> {
    (0..keys * each).map(move |number| (format!("g{}", number / each), String::new()))
}

fn setup_with(
    options: SlotsOptions,
    records: impl IntoIterator<Item = (String, String)>,
) -> (Virtual, ConsumerBuilder) {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    world.block_on(fill(log.clone(), records));
    capture();
    let store = Hooked::new(log.store()).delay(Call::Commit, &world, ms(5));
    let builder = log.subscribe("test").count_attempts().store(store).runtime(world.clone());
    (world, builder.executor(Slots::new(options.seed((7, 11)))))
}

fn stall(handle: &Handle) -> Option<String> {
    handle.health().problems.into_iter().find_map(|problem| match problem {
        HealthProblem::Stalled { cause, .. } => Some(cause),
        _ => None,
    })
}

#[test]
fn the_slots_stay_in_use_at_any_handler_time() {
    // In the last case, one turn in a hundred is slow.
    for (usual, rare) in [(1, 1), (10, 10), (40, 40), (500, 500), (60_000, 60_000), (40, 1_000)] {
        let (world, builder) = setup(SlotsOptions::new(), 1_000, 10_000);
        let time = |offset: u64| if offset.is_multiple_of(100) { rare } else { usual };
        let run = builder.until_end().run_local(async |turn| {
            world.sleep(ms(time(turn.offset().get()))).await;
            Ok::<_, Failure>(())
        });
        assert_eq!(world.block_on(run).unwrap().records_done, 10_000);
        let speed_up = ms((0..10_000).map(time).sum()).div_duration_f64(world.elapsed());
        println!("{usual} ms: {speed_up:.1} times the serial rate");
        assert!(speed_up >= 16.0);
        assert_logged(0, &["partition_waits"]);
    }
}

#[test]
fn the_slots_stay_in_use_when_the_records_of_a_key_are_adjacent() {
    for each in [5, 16, 20] {
        let (world, builder) = setup_with(SlotsOptions::new(), adjacent(60_000 / each, each));
        let run = builder.until_end().run_local(async |_| {
            world.sleep(ms(40)).await;
            Ok::<_, Failure>(())
        });
        assert_eq!(world.block_on(run).unwrap().records_done, 60_000);
        let speed_up = ms(40 * 60_000).div_duration_f64(world.elapsed());
        assert!(speed_up >= 16.0, "{each}: {speed_up:.1}");
    }
}

#[test]
fn an_outage_that_begins_with_few_keys_left_in_a_batch_stops_nothing() {
    for (each, from) in (0..24).map(|step| (1, step * 40)).chain([(30, 0)]) {
        let (world, builder) = setup_with(SlotsOptions::new(), adjacent(1_500 / each, each));
        let builder = builder.circuit_breaker(CircuitBreaker::default()).until_end();
        let run = builder.run_local(async |_| {
            if (ms(from)..ms(180_000)).contains(&world.elapsed()) {
                return Err(Failure::transient("down"));
            }
            world.sleep(ms(40)).await;
            Ok(())
        });
        assert_eq!(world.block_on(run).unwrap().records_done, 1_500, "from {from} ms");
    }
}

#[test]
fn bad_keys_whose_backlog_fills_the_largest_batch_are_parked_when_the_breaker_gives_up() {
    let bad = (0..4_800).map(|number| (format!("bad{}", number % 12), String::new()));
    let (world, builder) = setup_with(SlotsOptions::new(), bad.chain(adjacent(500, 1)));
    let builder = builder
        .circuit_breaker(CircuitBreaker::default().give_up_after(ms(120_000)))
        .on_exhausted(Policy::park(MemoryLog::new(1)));
    let handler = async |turn: Turn| match turn.offset().get() {
        ..4_800 => Err(Failure::transient("bad")),
        _ => Ok(()),
    };
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(600_000)).await);
    assert_eq!((summary.records_done, summary.records_parked), (500, 4_800));
}

#[test]
fn bad_keys_that_open_the_breaker_are_parked_wherever_they_are_in_a_batch() {
    let (default, fixed) = (SlotsOptions::new, || SlotsOptions::new().batch(64, 64));
    for (options, bad, good) in [
        (default(), 0..12, 100),
        (default(), 0..12, 1_000),
        (default(), 52..64, 1_000),
        (default(), 0..200, 1_000),
        (default().slots(4), 100..130, 1_000),
        (fixed(), 0..12, 1_000),
        (fixed(), 40..90, 1_000),
    ] {
        let count = good + bad.len();
        let (world, builder) = setup(options, count, count);
        let builder = builder
            .circuit_breaker(CircuitBreaker::default())
            .on_exhausted(Policy::park(MemoryLog::new(1)));
        let handler = async |turn: Turn| {
            if bad.contains(&(turn.offset().get() as usize)) {
                return Err(Failure::transient("bad"));
            }
            world.sleep(ms(40)).await;
            Ok(())
        };
        let summary =
            run_during(&world, builder, handler, async |_| world.sleep(ms(180_000)).await);
        assert_eq!(
            (summary.records_done, summary.records_parked),
            (good as u64, bad.len() as u64),
            "{bad:?}"
        );
    }
}

#[test]
fn a_full_batch_that_fails_entirely_waits_and_is_named() {
    let (world, builder) = setup(SlotsOptions::new().batch(64, 100), 1_000, 1_000);
    let builder = builder.circuit_breaker(CircuitBreaker::default());
    run_during(
        &world,
        builder,
        async |_| Err(Failure::transient("down")),
        async |handle| {
            world.sleep(ms(600_000)).await;
            assert!(handle.is_circuit_open() && stall(handle).unwrap().contains("\"g0\""));
            assert_eq!(handle.load().held.records, 100);
        },
    );
}

#[test]
fn a_paused_key_frees_its_slot_and_is_named_while_it_stops_its_partition() {
    let (world, builder) = setup(SlotsOptions::new().slots(2).batch(64, 64), 500, 500);
    run_during(
        &world,
        builder,
        async |_| Ok(()),
        async |handle| {
            handle.pause_group("g70");
            world.sleep(ms(10_000)).await;
            assert_eq!(handle.counts().records_done, 127);
            assert!(stall(handle).unwrap().contains("key \"g70\" at offset 70 (paused)"));
            assert_eq!(handle.status().await.oldest[0].state, GroupCondition::Paused);
            let unread = handle.explain_group("g400").await.unwrap().remove(0);
            assert_eq!(unread.waits_for.unwrap().key, Some("g70".into()));
            handle.resume_group("g70");
            world.sleep(ms(1_000)).await;
            assert_eq!((handle.counts().records_done, stall(handle)), (500, None));
        },
    );
    assert_logged(1, &["partition_waits", "g70"]);
}

#[test]
fn every_other_kind_of_stuck_key_is_named_too() {
    for (state, seconds) in
        [("blocked", 5), ("backing off", 60), ("postponed", 60), ("running", 120)]
    {
        let (world, builder) = setup(SlotsOptions::new(), 500, 500);
        let handler = async |turn: Turn| match state {
            _ if turn.offset().get() != 7 => Ok(()),
            "blocked" => Err(Failure::permanent("bad")),
            "backing off" => Err(long_back_off()),
            "postponed" => Err(Failure::postpone(ms(600_000))),
            _ => pending().await,
        };
        run_during(&world, builder.on_exhausted(Policy::Block), handler, async |handle| {
            world.sleep(ms(seconds * 1_000 - 1)).await;
            assert_eq!(stall(handle), None);
            world.sleep(ms(3_000)).await;
            assert!(stall(handle).unwrap().contains("\"g7\""));
        });
        assert_logged(1, &["partition_waits", "g7", state]);
    }
}

#[test]
fn park_when_full_parks_the_keys_that_hold_up_a_batch() {
    let (world, builder) = setup(SlotsOptions::new(), 500, 1_000);
    let handler =
        async |turn: Turn| if turn.offset().get() < 3 { Err(long_back_off()) } else { Ok(()) };
    let builder = builder.park_when_full(MemoryLog::new(1));
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(70_000)).await);
    assert_eq!((summary.records_done, summary.records_parked), (994, 6));
}

#[test]
fn settings_that_do_not_reach_the_executor_are_refused() {
    let builder = || setup(SlotsOptions::new(), 1, 1).1;
    drop(builder().absent_key(AbsentKey::Serial).build().unwrap());
    for (builder, setting) in [
        (builder().budget(Budget::new(100, 1 << 20)), "`budget`"),
        (builder().isolated_groups_max(10), "`isolated_groups_max`"),
        (builder().absent_key(AbsentKey::Spread), "`absent_key`"),
    ] {
        let error = builder.build().unwrap_err();
        assert_eq!(error.kind(), procession::ErrorKind::Config);
        assert!(error.to_string().contains(setting), "{error}");
    }
}
