//! Turns that run for too long.

use std::collections::BTreeMap;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures::StreamExt;
use futures::executor::block_on;
use procession::{ConsumerBuilder, Error, ErrorKind, Offset, Retry, Turn, Warning};
use procession_memory::{MemoryLog, MemoryStore};
use procession_ordercheck::Recorder;
use procession_testkit::CountAttempts;

use crate::support::{Ledger, Virtual, fill, round_robin};

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(60);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn filled(groups: usize, count: usize) -> MemoryLog {
    let log = MemoryLog::new(1);
    block_on(fill(log.clone(), round_robin(groups, count)));
    log
}

fn builder(world: &Virtual, log: MemoryLog) -> ConsumerBuilder {
    ConsumerBuilder::new("test", log, MemoryStore::new())
        .count_attempts()
        .runtime(world.clone())
        .workers(1)
        .retry(Retry::exponential().without_jitter())
        .until_end()
}

/// The stuck turns that a consumer has told of: offset, and for how long.
type Told = Arc<Mutex<Vec<(u64, Duration)>>>;

fn stuck(builder: ConsumerBuilder) -> (ConsumerBuilder, Told) {
    let told = Told::default();
    let seen = Arc::clone(&told);
    let builder = builder.on_warning(move |warning| {
        if let Warning::TurnStuck { offset, group, for_how_long, .. } = warning {
            assert!(group.is_some(), "{warning}");
            seen.lock().unwrap().push((offset.get(), *for_how_long));
        }
    });
    (builder, told)
}

#[test]
fn a_turn_that_waits_for_too_long_is_dropped_and_runs_again_after_its_back_off() {
    let world = Virtual::new();
    let (ledger, begun) = (Ledger::default(), Arc::new(Mutex::new(Vec::new())));
    let summary = world.block_on(async {
        let (ledger, begun, clock) = (ledger.clone(), Arc::clone(&begun), world.clone());
        let run = builder(&world, filled(3, 9)).turn_timeout(ms(500)).run(move |turn: Turn| {
            // Panics if the turn that was dropped still ran.
            let running = ledger.begin(&turn);
            if turn.offset() == Offset::ZERO {
                begun.lock().unwrap().push((clock.elapsed(), turn.attempt()));
            }
            async move {
                if turn.offset() == Offset::ZERO && turn.attempt() < 3 {
                    pending::<()>().await;
                }
                running.done(&turn);
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap()
    });
    assert_eq!(*begun.lock().unwrap(), [(ms(0), 1), (ms(600), 2), (ms(1300), 3)]);
    assert_eq!((ledger.done(), ledger.repeats()), (9, 0));
    assert_eq!((summary.turns_done, summary.turns_failed, summary.turns_timed_out), (9, 2, 2));
}

#[test]
fn each_turn_has_its_own_time_from_its_own_start() {
    const LIMIT: u64 = 1000;
    let world = Virtual::new();
    let begun = Arc::new(Mutex::new(BTreeMap::new()));
    let summary = world.block_on(async {
        let (clock, begun) = (world.clone(), Arc::clone(&begun));
        let mut random = fastrand::Rng::with_seed(5);
        let lengths: Vec<u64> = (0..2_000).map(|_| random.u64(1..LIMIT * 11 / 10)).collect();
        let builder = builder(&world, filled(400, 2_000)).concurrency(100);
        let run = builder.turn_timeout(ms(LIMIT)).run(move |turn: Turn| {
            let (clock, begun, at) = (clock.clone(), Arc::clone(&begun), clock.elapsed());
            let length = lengths[turn.offset().get() as usize];
            if turn.attempt() == 2 {
                let first: Duration = begun.lock().unwrap()[&turn.offset()];
                // Dropped to the millisecond, then 100 ms of back-off, then a free place.
                assert!(length >= LIMIT && at - first >= ms(LIMIT + 100), "{turn:?}");
            }
            begun.lock().unwrap().insert(turn.offset(), at);
            async move {
                clock.sleep(ms(if turn.attempt() == 1 { length } else { 1 })).await;
                assert!(turn.attempt() == 2 || length < LIMIT, "ran for {length} ms");
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap()
    });
    assert_eq!(summary.turns_done, 2_000);
    assert!(summary.turns_timed_out > 100, "{summary:?}");
}

#[test]
fn a_turn_that_never_ends_uses_up_its_attempts_like_any_other_failure() {
    let world = Virtual::new();
    let error = world.block_on(async {
        let builder = builder(&world, filled(1, 2)).retry(Retry::exponential().attempts(3));
        let run = builder.turn_timeout(ms(50)).run(|_| pending::<Result<(), Error>>());
        run.await.unwrap_err()
    });
    assert_eq!((error.kind(), error.offset()), (ErrorKind::Exhausted, Some(Offset::ZERO)));
    assert!(error.to_string().contains("after 3 attempts"), "{error}");
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains("longer than 50ms") && cause.contains("`turn_timeout`"), "{cause}");
}

#[test]
fn a_turn_that_can_go_on_is_not_dropped_because_another_one_blocked_the_thread() {
    let world = Virtual::new();
    let (builder, told) = stuck(builder(&world, filled(2, 2)));
    let summary = world.block_on(async {
        let clock = world.clone();
        let run = builder.turn_timeout(ms(100)).run(move |turn: Turn| {
            let clock = clock.clone();
            async move {
                if turn.offset() == Offset::ZERO {
                    // Its answer comes in time, and nobody can look at it.
                    clock.sleep(ms(50)).await;
                } else {
                    clock.sleep(ms(10)).await;
                    clock.block(ms(1000));
                }
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap()
    });
    assert_eq!((summary.turns_done, summary.turns_failed), (2, 0));
    assert_eq!(*told.lock().unwrap(), [(1, ms(1000))], "the one that blocked, and no other");
}

/// Goal: a blocked turn is told of while it blocks. Method: it blocks until it was told of.
#[test]
fn a_turn_that_blocks_its_thread_is_told_of_once_by_somebody_else_and_ends_as_it_ends() {
    let (tell, told) = mpsc::channel();
    let told = Mutex::new(told);
    let tell = Mutex::new(tell);
    let builder =
        ConsumerBuilder::new("test", filled(2, 4), MemoryStore::new()).count_attempts().until_end();
    let run = builder
        .turn_timeout(ms(20))
        .on_warning(move |warning| {
            if let Warning::TurnStuck { offset, .. } = warning {
                tell.lock().unwrap().send(*offset).unwrap();
            }
        })
        .run_blocking(1, move |turn: Turn| {
            if turn.offset() == Offset::ZERO {
                let told = told.lock().unwrap();
                assert_eq!(told.recv_timeout(PATIENCE).unwrap(), Offset::ZERO);
                let again = told.recv_timeout(ms(100));
                assert!(again.is_err(), "told twice: {again:?}");
            }
            Ok::<_, Error>(())
        });
    let summary = block_on(run).unwrap();
    assert_eq!((summary.turns_done, summary.turns_failed), (4, 0));
}

#[test]
fn a_turn_that_blocks_the_only_thread_is_told_of_when_its_poll_returns_and_then_dropped() {
    let world = Virtual::new();
    let (builder, told) = stuck(builder(&world, filled(1, 2)));
    let summary = world.block_on(async {
        let clock = world.clone();
        let run = builder.turn_timeout(ms(100)).run_local(move |turn: Turn| {
            let clock = clock.clone();
            async move {
                if turn.offset() == Offset::ZERO && turn.attempt() == 1 {
                    clock.block(ms(300));
                    pending::<()>().await;
                }
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap()
    });
    assert_eq!(*told.lock().unwrap(), [(0, ms(300))]);
    assert_eq!((summary.turns_done, summary.turns_timed_out), (2, 1));
}

#[test]
fn a_delivery_that_is_held_for_too_long_is_told_of_once_and_never_taken_away() {
    let world = Virtual::new();
    let (builder, told) = stuck(builder(&world, filled(2, 4)));
    world.block_on(async {
        let mut deliveries = builder.turn_timeout(ms(100)).stream().unwrap();
        let first = deliveries.next().await.unwrap().unwrap();
        world.sleep(ms(60)).await;
        let second = deliveries.next().await.unwrap().unwrap();
        world.sleep(ms(30)).await;
        second.ack().unwrap();
        world.sleep(ms(1000)).await;
        assert_eq!(*told.lock().unwrap(), [(0, ms(100))]);
        first.ack().unwrap();
        while let Some(delivery) = deliveries.next().await {
            let delivery = delivery.unwrap();
            assert_eq!(delivery.attempt(), 1);
            delivery.ack().unwrap();
        }
    });
    assert_eq!(told.lock().unwrap().len(), 1);
}

#[test]
fn nothing_is_waited_for_while_nothing_runs() {
    let world = Virtual::new();
    let log = filled(2, 4);
    let builder = ConsumerBuilder::new("test", log, MemoryStore::new())
        .count_attempts()
        .runtime(world.clone());
    let run = builder.turn_timeout(ms(700)).run(|_| async { Ok::<_, Error>(()) });
    // It has nothing to do, and nobody ends it: a clock that finds no timer to jump to says so.
    let asleep = catch_unwind(AssertUnwindSafe(|| world.block_on(run))).unwrap_err();
    assert!(asleep.downcast_ref::<String>().is_some_and(|said| said.contains("asleep for ever")));
    // One look behind the last turn, and no more.
    assert!(world.elapsed() <= ms(1400), "{:?}", world.elapsed());
}

#[test]
fn a_turn_that_was_dropped_in_a_shutdown_is_no_attempt() {
    let world = Virtual::new();
    let summary = world.block_on(async {
        let builder = builder(&world, filled(1, 1)).drain_within(ms(50)).turn_timeout(ms(100));
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run(|_| pending::<Result<(), Error>>());
        let end = async {
            world.sleep(ms(10)).await;
            handle.shutdown().await;
        };
        futures::join!(run, end).0.unwrap()
    });
    assert_eq!((summary.turns_cancelled, summary.turns_failed), (1, 0));
}

#[test]
fn a_history_says_that_a_turn_ran_out_of_time() {
    let world = Virtual::new();
    let recorder = Recorder::in_memory();
    let first = AtomicBool::new(true);
    world.block_on(async {
        let builder = builder(&world, filled(1, 1)).turn_timeout(ms(100));
        let run = builder.observer(recorder.member("m1")).run(move |_| {
            let first = first.swap(false, Ordering::SeqCst);
            async move {
                if first {
                    pending::<()>().await;
                }
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap();
    });
    let history = recorder.lines();
    let ends: Vec<_> = history.lines().filter(|line| line.contains(r#""e":"end""#)).collect();
    assert_eq!(ends.len(), 2, "{history}");
    assert!(ends[0].contains(r#""v":"timeout""#) && ends[1].contains(r#""v":"ok""#), "{history}");
}
