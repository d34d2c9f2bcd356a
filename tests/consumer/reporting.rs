//! Every stop, skip, stall and park is reported.

use futures::StreamExt;
use futures::executor::block_on;
use procession::backend::Runtime;
use procession::consumer::{Order, Start};
use procession::executor::{GroupState, Hold};
use procession::{Budget, ConsumerBuilder, Error, ErrorKind, Failure, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::common::{builder, long_back_off, ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::growing::Growing;
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill, round_robin};

/// A consumer of one partition. Starts capturing events.
fn filled(world: &Virtual, groups: usize, count: usize) -> ConsumerBuilder {
    let log = MemoryLog::new(1);
    world.block_on(fill(log.clone(), round_robin(groups, count)));
    capture();
    builder(world, &log, &MemoryStore::new())
}

fn permanent(_: Turn) -> Result<(), Failure> {
    Err(Failure::permanent("no such account"))
}

#[test]
fn a_stop_on_failure_is_logged_once_with_its_cause() {
    let world = Virtual::new();
    let expected = ["ERROR", "test", "g0", "no such account"];

    let run = filled(&world, 1, 1).run(async |turn| permanent(turn));
    world.spawn(Box::pin(async { drop(run.await) }));
    world.block_on(world.sleep(ms(1_000)));
    assert_logged(1, &expected);

    let mut deliveries = filled(&world, 1, 1).stream().unwrap();
    world.block_on(async move {
        while let Some(Ok(delivery)) = deliveries.next().await {
            delivery.reject("no such account").unwrap();
        }
    });
    assert_logged(1, &expected);

    let log = MemoryLog::new(1);
    block_on(fill(log.clone(), round_robin(1, 1)));
    for (threads, cause) in [(1, "no such account"), (0, "0 threads")] {
        capture();
        let builder = ConsumerBuilder::new("test", log.clone(), MemoryStore::new());
        block_on(builder.run_blocking(threads, permanent)).unwrap_err();
        assert_logged(1, &["ERROR", cause]);
    }
}

#[test]
fn a_stop_that_leaves_work_behind_is_a_warning() {
    let world = Virtual::new();
    let run = filled(&world, 1, 1).until_end().run_local(async |_| Ok::<_, Error>(()));
    world.block_on(run).unwrap();
    assert_logged(0, &["WARN"]);

    let builder = filled(&world, 1, 1).on_exhausted(Policy::Block).until_end();
    world.block_on(builder.run_local(async |turn| permanent(turn))).unwrap();
    assert_logged(1, &["WARN", "groups_blocked=1"]);

    let mut deliveries = filled(&world, 1, 1).stream().unwrap();
    world.block_on(async move { deliveries.next().await.unwrap().unwrap().ack().unwrap() });
    assert_logged(1, &["WARN", "dropped without a shutdown"]);

    let hangs = |_| std::future::pending();
    run_during(&world, filled(&world, 1, 1), hangs, async |_| world.sleep(ms(10)).await);
    assert_logged(1, &["WARN", "drain_within"]);
}

#[test]
fn a_start_without_committed_offsets_is_logged_with_its_position() {
    let (world, log) = (Virtual::new(), Growing::new(1, 2));
    world.block_on(fill(log.clone(), round_robin(1, 7)));
    let run = |store: &MemoryStore, start| {
        capture();
        let builder = ConsumerBuilder::new("test", log.clone(), store.clone());
        let builder = builder.runtime(world.clone()).start(start).until_end();
        world.block_on(builder.run_local(async |_| Ok::<_, Error>(()))).unwrap();
    };
    run(&MemoryStore::new(), Start::Earliest);
    assert_logged(1, &["INFO", "no committed offset", "starting at offset 0"]);
    let store = MemoryStore::new();
    run(&store, Start::Latest);
    assert_logged(1, &["WARN", "no committed offset", "starting at offset 7"]);
    log.show(2);
    run(&store, Start::Latest);
    assert_logged(1, &["no committed offset"]);
    assert_logged(1, &["partition 1", "no committed offset", "starting at offset 0"]);
}

#[test]
fn a_group_that_fills_its_partition_is_parked_during_its_back_off() {
    let (world, log) = (Virtual::new(), MemoryLog::new(8));
    world.block_on(fill(log.clone(), round_robin(1, 20_000)));
    capture();
    let builder = builder(&world, &log, &MemoryStore::new()).park_when_full(MemoryLog::new(1));
    let handler = async |_| Err(long_back_off());
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(1_000)).await);
    assert_eq!(summary.records_parked, 20_000);
    assert_logged(1, &["WARN", "g0", "is parked"]);
}

#[test]
fn slots_parks_a_group_during_its_back_off() {
    let world = Virtual::new();
    let builder = filled(&world, 1, 200)
        .executor(Slots::new(SlotsOptions::new().batch(100, 100)))
        .park_when_full(MemoryLog::new(1));
    let handler = async |_| Err(long_back_off());
    // It first holds up its batch for a minute.
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(70_000)).await);
    assert_eq!(summary.records_parked, 200);
}

#[test]
fn many_small_groups_that_fill_a_partition_are_parked_together() {
    let world = Virtual::new();
    let builder = filled(&world, 1_501, 1_501).budget(Budget::new(1_000, 1 << 20));
    let builder = builder.park_when_full(MemoryLog::new(1));
    let handler =
        async |turn: Turn| (turn.offset().get() == 1_500).then_some(()).ok_or_else(long_back_off);
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(1_000)).await);
    assert_eq!(summary.records_done, 1);
}

/// The first attempt fails. The backlog arrives while the second one runs, or after it.
#[test]
fn a_backlog_is_parked_only_while_its_group_still_fails() {
    for (recovers, parked) in [(true, 0), (false, 202)] {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(1, 2)));
        let builder = builder(&world, &log, &MemoryStore::new()).budget(Budget::new(100, 1 << 20));
        let handler = async |turn: Turn| match (turn.offset().get(), turn.attempt()) {
            (0, 1) => Err(Failure::transient("busy")),
            (0, _) if recovers => Ok(()),
            _ => {
                world.sleep(ms(2_000)).await;
                recovers.then_some(()).ok_or_else(long_back_off)
            }
        };
        let summary =
            run_during(&world, builder.park_when_full(MemoryLog::new(1)), handler, async |_| {
                world.sleep(ms(1_000)).await;
                fill(log.clone(), round_robin(1, 200)).await;
                world.sleep(ms(2_000)).await;
            });
        assert_eq!(summary.records_parked, parked);
    }
}

/// The backlog arrives while the second attempt runs.
#[test]
fn a_group_that_is_chosen_during_a_retry_is_parked_only_if_that_fails() {
    for (recovers, parked) in [(true, 0), (false, 201)] {
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        world.block_on(fill(log.clone(), round_robin(1, 1)));
        capture();
        let builder = builder(&world, &log, &MemoryStore::new()).budget(Budget::new(100, 1 << 20));
        let handler = async |turn: Turn| match (turn.offset().get(), turn.attempt()) {
            (0, 1) => Err(Failure::transient("busy")),
            (0, _) => {
                world.sleep(ms(2_000)).await;
                recovers.then_some(()).ok_or_else(long_back_off)
            }
            _ => Ok(()),
        };
        let summary =
            run_during(&world, builder.park_when_full(MemoryLog::new(1)), handler, async |_| {
                world.sleep(ms(1_000)).await;
                fill(log.clone(), round_robin(1, 200)).await;
                world.sleep(ms(3_000)).await;
            });
        assert_logged(1, &["WARN", "g0", "is parked"]);
        assert_eq!((summary.records_done, summary.records_parked), (201 - parked, parked));
    }
}

#[test]
fn a_partition_with_too_many_holes_is_reported() {
    let world = Virtual::new();
    let handler =
        async |turn: Turn| (turn.offset().get() % 2 == 1).then_some(()).ok_or_else(long_back_off);
    let builder = filled(&world, 34_000, 34_000).isolated_groups_max(0);
    run_during(&world, builder, handler, async |_| world.sleep(ms(1_000)).await);
    assert_logged(1, &["WARN", "reading is paused"]);
}

#[test]
fn failing_groups_of_one_record_are_isolated_before_their_holes_stop_a_partition() {
    let world = Virtual::new();
    let handler =
        async |turn: Turn| (turn.offset().get() % 2 == 1).then_some(()).ok_or_else(long_back_off);
    let builder = filled(&world, 40_000, 40_000);
    let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(1_000)).await);
    assert_eq!(summary.records_done, 20_000);
}

#[test]
fn explain_finds_groups_that_the_router_would_put_elsewhere() {
    let (world, log) = (Virtual::new(), Growing::new(1, 10));
    world.block_on(fill(log.clone(), round_robin(100, 100)));
    log.show(10);
    let builder =
        || ConsumerBuilder::new("test", log.clone(), MemoryStore::new()).runtime(world.clone());
    let slots = Slots::new(SlotsOptions::new().batch(100, 100));
    for (builder, groups) in [
        (builder(), 100),
        (builder().executor(slots), 100),
        (builder().order(Order::PerPartition), 1),
    ] {
        run_during(
            &world,
            builder.on_exhausted(Policy::Block),
            async |turn| permanent(turn),
            async |handle| {
                world.sleep(ms(1_000)).await;
                let found = (0..groups).filter_map(|n| handle.explain(format!("g{n}")));
                assert_eq!(
                    found.filter(|it| it.state == GroupState::Held(Hold::Blocked)).count(),
                    groups
                );
                assert!((0..groups).all(|n| handle.retry_blocked(format!("g{n}"))));
            },
        );
    }
    run_during(
        &world,
        builder(),
        |_| std::future::pending(),
        async |handle| {
            world.sleep(ms(1_000)).await;
            assert!((0..100).all(|n| handle.explain(format!("g{n}")).is_some()));
            assert_eq!(handle.explain("unknown"), None);
        },
    );
}

#[test]
fn failing_commits_are_reported_once() {
    let (world, log) = (Virtual::new(), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(1, 1)));
    capture();
    let clock = world.clone();
    let store = Hooked::new(MemoryStore::new()).before(Call::Commit, async move || {
        let full = Error::new(ErrorKind::Full, "write").caused_by("disk is full");
        if clock.elapsed() < ms(5_000) { Err(full) } else { Ok(()) }
    });
    let builder = ConsumerBuilder::new("test", log, store);
    run_during(
        &world,
        builder.runtime(world.clone()),
        async |_| Ok(()),
        async |_| world.sleep(ms(9_000)).await,
    );
    assert_logged(1, &["WARN", "cannot commit", "disk is full"]);
    assert_logged(1, &["INFO", "commits succeed again"]);
}

#[test]
fn a_handler_that_keeps_blocking_its_thread_is_reported_once() {
    for (millis, every, concurrency, warnings) in
        [(100, 1, 256, 1), (40, 3, 256, 1), (100, 100, 256, 0), (100, 1, 1, 0)]
    {
        let world = Virtual::new();
        let builder = filled(&world, 50, 500).concurrency(concurrency).until_end();
        let run = builder.run_local(async |turn| {
            world.sleep(ms(1)).await;
            if turn.offset().get().is_multiple_of(every) {
                world.block(ms(millis));
            }
            Ok::<_, Error>(())
        });
        world.block_on(run).unwrap();
        assert_logged(warnings, &["handler_blocks", "run_blocking"]);
    }
}

#[test]
fn a_new_store_is_refused_until_the_progress_is_copied_or_a_seek_starts_again() {
    let (world, log, parked) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(5, 500)));
    let run = |builder: ConsumerBuilder| {
        capture();
        let builder = builder.runtime(world.clone()).on_exhausted(Policy::park(parked.clone()));
        let run = builder.until_end().run_local(async |turn| {
            if turn.offset().get() == 0 { permanent(turn) } else { Ok(()) }
        });
        let summary = world.block_on(run).unwrap();
        (summary.records_done, summary.records_parked)
    };
    assert_eq!(run(log.subscribe("test")), (400, 100));

    let store = MemoryStore::new();
    assert_eq!(world.block_on(log.offsets("test").copy_to(store.clone())).unwrap(), 1);
    world.block_on(fill(log.clone(), round_robin(5, 5)));
    assert_eq!(run(log.subscribe("test").store(store.clone())), (4, 1), "the key is still parked");
    assert_logged(0, &["WARN"]);
    assert_eq!(world.block_on(log.offsets("test").copy_to(store.clone())).unwrap(), 0);
    assert_eq!(run(log.subscribe("test").store(store)), (0, 0));

    let wiped = MemoryStore::new();
    for start in [Start::Earliest, Start::Latest] {
        let builder = log.subscribe("test").store(wiped.clone()).start(start).until_end();
        let refused =
            builder.runtime(world.clone()).run_local(async |turn| -> Result<(), Failure> {
                panic!("offset {} ran again", turn.offset())
            });
        assert_eq!(world.block_on(refused).unwrap_err().kind(), ErrorKind::Mismatch);
    }
    let offsets = procession::offsets::SubscriptionOffsets::new("test", log.clone(), wiped.clone());
    world.block_on(offsets.seek(procession::SeekTo::Earliest).execute()).unwrap();
    assert_eq!(run(log.subscribe("test").store(wiped)).0, 404);
}
