//! Pausing a running consumer and changing its limits.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{join, join3};
use futures::{FutureExt, StreamExt};
use procession::consumer::Order;
use procession::executor::GroupState;
use procession::{
    Budget, ConsumerBuilder, ErrorKind, Failure, Handle, Letters, PartitionId, Policy, Retry, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::common::{builder, ms, run_during};
use crate::logs::{assert_logged, capture};
use crate::support::{Effects, Virtual, fill, round_robin};

fn setup(partitions: u32, groups: usize, count: usize) -> (Virtual, ConsumerBuilder) {
    let (world, log) = (Virtual::new(), MemoryLog::new(partitions));
    world.block_on(fill(log.clone(), round_robin(groups, count)));
    let builder = builder(&world, &log, &MemoryStore::new());
    (world, builder)
}

/// Each way to pause or resume group `g0` in a log of one partition.
const WAYS: [fn(&Handle, bool) -> bool; 3] = [
    |it, pause| if pause { it.pause() } else { it.resume() },
    |it, pause| match pause {
        true => it.pause_partition(PartitionId::default()),
        false => it.resume_partition(PartitionId::default()),
    },
    |it, pause| if pause { it.pause_group("g0") } else { it.resume_group("g0") },
];

#[test]
fn a_pause_stops_only_its_target_and_a_resume_continues_in_order() {
    for (set_paused, done_while_paused) in WAYS.into_iter().zip([8, 8, 32]) {
        let ((world, builder), effects) = (setup(1, 4, 40), Effects::default());
        let handler = async |turn: Turn| {
            world.sleep(ms(10)).await;
            effects.add(&turn);
            Ok(())
        };
        run_during(&world, builder, handler, async |handle| {
            world.sleep(ms(15)).await;
            assert!(set_paused(handle, true) && !set_paused(handle, true));
            world.sleep(ms(60_000)).await;
            let explain = handle.explain("g0").unwrap();
            assert_eq!((explain.state, explain.attempts), (GroupState::Paused, 0));
            assert_eq!((effects.len(), handle.counts().turns_open), (done_while_paused, 0));
            assert!(set_paused(handle, false) && !set_paused(handle, false));
            world.sleep(ms(100)).await;
        });
        assert_eq!(effects.assert_ordered_and_complete(40), 0);
    }
}

#[test]
fn a_paused_partition_waits_under_every_order_and_executor() {
    let variants: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |it| it.order(Order::PerPartition),
        |it| it.order(Order::Unordered),
        |it| it.executor(Slots::new(SlotsOptions::new())),
    ];
    for variant in variants {
        let (world, builder) = setup(2, 10, 100);
        let consumer = variant(builder).until_end().build().unwrap();
        let (handle, paused) = (consumer.handle(), PartitionId::default());
        handle.pause_partition(paused);
        let run = consumer.run_local(async |turn| {
            assert_eq!(turn.partition() == paused, world.elapsed() >= ms(1_000));
            Ok::<_, Failure>(())
        });
        let resume = world.sleep(ms(1_000)).map(|()| handle.resume_partition(paused));
        let summary = world.block_on(join(run, resume)).0.unwrap();
        assert_eq!((summary.records_done, summary.turns_failed), (100, 0));
    }
}

#[test]
fn a_pause_spends_neither_attempts_nor_retry_time() {
    for set_paused in WAYS {
        let (world, builder) = setup(1, 1, 1);
        let handler = async |turn: Turn| match turn.attempt() {
            1 | 2 => Err(Failure::transient("not yet")),
            _ => Ok(()),
        };
        let builder = builder.retry(Retry::for_up_to(ms(1_000)));
        let summary = run_during(&world, builder, handler, async |handle| {
            world.sleep(ms(10)).await;
            set_paused(handle, true);
            world.sleep(ms(60_000)).await;
            set_paused(handle, false);
            world.sleep(ms(1_000)).await;
        });
        assert_eq!((summary.turns_failed, summary.records_done), (2, 1));
    }
}

#[test]
fn a_paused_member_hands_over_and_shuts_down_at_once() {
    for set_paused in WAYS {
        let (world, log, effects) = (Virtual::new(), MemoryLog::new(1), Effects::default());
        world.block_on(fill(log.clone(), round_robin(4, 40)));
        let member = || log.subscribe("test").runtime(world.clone()).on_exhausted(Policy::Block);
        let handler = async |turn: Turn| {
            effects.add(&turn);
            Ok::<_, Failure>(())
        };
        let first = member().build().unwrap();
        let handle = first.handle();
        set_paused(&handle, true);
        let second = async {
            world.sleep(ms(500)).await;
            member().until_end().run_local(handler).await.unwrap();
        };
        let stop = world.sleep(ms(1_000)).then(|()| handle.shutdown());
        world.block_on(join3(first.run_local(handler), second, stop)).0.unwrap();
        assert!(world.elapsed() <= ms(1_200), "{:?}", world.elapsed());
        assert_eq!(effects.assert_ordered_and_complete(40), 0);
    }
}

#[test]
fn a_redrive_waits_for_its_paused_group() {
    let ((world, builder), parked) = (setup(1, 1, 5), MemoryLog::new(1));
    let effects = Effects::default();
    let handler = async |turn: Turn| {
        if !turn.is_redriven() {
            return Err(Failure::permanent("not yet"));
        }
        effects.add(&turn);
        Ok(())
    };
    run_during(
        &world,
        builder.on_exhausted(Policy::park(parked.clone())),
        handler,
        async |handle| {
            world.sleep(ms(1_000)).await;
            handle.pause_group("g0");
            Letters::new(parked).redrive_all().await.unwrap();
            world.sleep(ms(1_000)).await;
            assert_eq!((handle.counts().records_parked, effects.len()), (5, 0));
            handle.resume_group("g0");
            world.sleep(ms(1_000)).await;
        },
    );
    assert_eq!(effects.assert_ordered_and_complete(5), 0);
}

#[test]
fn a_paused_group_does_not_delay_the_redrive_of_others() {
    let (world, log, dead) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(2, 2)));
    let builder =
        builder(&world, &log, &MemoryStore::new()).on_exhausted(Policy::dead_letter(dead.clone()));
    let handler =
        async |turn: Turn| if turn.is_redriven() { Ok(()) } else { Err(Failure::permanent("no")) };
    run_during(&world, builder, handler, async |handle| {
        world.sleep(ms(1_000)).await;
        handle.pause_group("g0");
        fill(log.clone(), round_robin(1, 1)).await;
        world.sleep(ms(1_000)).await;
        Letters::new(dead).redrive_all().await.unwrap();
        world.sleep(ms(1_000)).await;
        assert_eq!((handle.counts().records_redriven, handle.counts().turns_open), (1, 0));
    });
}

#[test]
fn a_paused_group_that_fills_its_partition_is_reported_and_not_parked() {
    let (world, builder) = setup(1, 1, 1_000);
    let builder = builder.budget(Budget::new(300, 1 << 20)).park_when_full(MemoryLog::new(1));
    capture();
    let handler = async |_| {
        world.sleep(ms(1)).await;
        Ok(())
    };
    let summary = run_during(&world, builder, handler, async |handle| {
        handle.pause_group("g0");
        world.sleep(ms(5_000)).await;
        assert_logged(1, &["WARN", "partition 0", "over half of its share"]);
        assert_logged(1, &["WARN", "partition 0", "is isolated"]);
        handle.resume_group("g0");
        world.sleep(ms(5_000)).await;
    });
    assert_eq!((summary.records_done, summary.records_parked), (1_000, 0));
}

#[test]
fn the_concurrency_can_be_raised_and_lowered_on_several_workers() {
    let (world, builder) = setup(2, 50, 5_000);
    let consumer = builder.workers(3).concurrency(4).until_end().build().unwrap();
    let (handle, running, effects) =
        (consumer.handle(), Arc::new(AtomicUsize::new(0)), Effects::default());
    let (clock, count, seen) = (world.clone(), Arc::clone(&running), effects.clone());
    let run = consumer.run(move |turn| {
        let (clock, count, seen) = (clock.clone(), Arc::clone(&count), seen.clone());
        async move {
            count.fetch_add(1, Ordering::SeqCst);
            clock.sleep(ms(10)).await;
            count.fetch_sub(1, Ordering::SeqCst);
            seen.add(&turn);
            Ok::<_, Failure>(())
        }
    });
    let script = async {
        world.sleep(ms(5)).await;
        for turns in [4, 32, 1, 2, 1] {
            handle.set_concurrency(turns).unwrap();
            world.sleep(ms(31)).await;
            assert_eq!(running.load(Ordering::SeqCst), turns);
        }
        assert_eq!(handle.set_concurrency(0).unwrap_err().kind(), ErrorKind::Config);
    };
    world.block_on(join(run, script)).0.unwrap();
    assert_eq!(effects.assert_ordered_and_complete(5_000), 0);
}

#[test]
fn a_stream_follows_pauses_and_the_concurrency() {
    let (world, builder) = setup(1, 10, 10);
    let mut stream = builder.concurrency(1).stream().unwrap();
    let handle = stream.handle();
    world.block_on(async {
        let first = stream.next().await;
        assert!(stream.next().now_or_never().is_none());
        handle.pause();
        handle.set_concurrency(2).unwrap();
        assert!(handle.is_paused() && stream.next().now_or_never().is_none());
        let (second, _) = join(stream.next(), world.sleep(ms(10)).map(|()| handle.resume())).await;
        assert!(first.is_some() && second.is_some() && stream.next().now_or_never().is_none());
    });
}

#[test]
fn the_rate_limit_can_be_changed_and_removed() {
    let ((world, builder), done) = (setup(1, 10, 1_000), Cell::new(0));
    let handler = async |_| {
        done.set(done.get() + 1);
        Ok(())
    };
    run_during(&world, builder.turns_per_second(1), handler, async |handle| {
        world.sleep(ms(500)).await;
        assert_eq!(done.take(), 1);
        for _ in 0..100 {
            handle.set_turns_per_second(Some(100)).unwrap();
            world.sleep(ms(10)).await;
        }
        assert!((100..=110).contains(&done.get()), "{done:?}");
        assert_eq!(handle.set_turns_per_second(Some(0)).unwrap_err().kind(), ErrorKind::Config);
        handle.set_turns_per_second(None).unwrap();
        world.sleep(ms(1)).await;
        assert_eq!(done.get(), 999);
    });
}

#[test]
fn a_turn_that_a_worker_has_taken_does_not_start_after_a_pause() {
    for set_paused in WAYS {
        // Quick turns make the worker take many at once, so it already holds the turn of `g0`.
        let (world, log) = (Virtual::new(), MemoryLog::new(1));
        let others = (0..500).map(|n| (format!("other{n}"), "0".to_owned()));
        world.block_on(fill(log.clone(), others.chain(round_robin(1, 1))));
        let consumer = builder(&world, &log, &MemoryStore::new()).build().unwrap();
        let (handle, last) = (consumer.handle(), Cell::new(0));
        let run = consumer.run_local(async |turn: Turn| {
            if last.replace(turn.offset().get()) == 497 {
                assert!(set_paused(&handle, true));
            }
            Ok::<_, Failure>(())
        });
        let script = async {
            world.sleep(ms(1_000)).await;
            assert!(last.get() < 500);
            set_paused(&handle, false);
            world.sleep(ms(1_000)).await;
            handle.request_shutdown();
        };
        assert_eq!(world.block_on(join(run, script)).0.unwrap().records_done, 501);
    }
}
