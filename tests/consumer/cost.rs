//! Work per record does not grow with the backlog or with the number of waiting groups.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use procession::executor::Chains;
use procession::{Budget, ConsumerBuilder, Failure, Letters, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::common::{builder, long_back_off, ms, run_during};
use crate::custom_executor::CountsLookups;
use crate::support::metered::{Metered, padded};
use crate::support::{Effects, Virtual, fill, round_robin};

/// One partition's share of the default budget, on a log with the default 8 partitions.
const SHARE: Budget = Budget::new(12_500, 8 << 20);

fn consumer_of(world: &Virtual, log: &Metered) -> ConsumerBuilder {
    ConsumerBuilder::new("test", log.clone(), MemoryStore::new())
        .count_attempts()
        .runtime(world.clone())
        .budget(SHARE)
}

/// Handles a backlog and checks what that cost. `outcome` gives each turn's duration in milliseconds.
fn assert_read_in_batches(
    (groups, count, bytes): (usize, usize, usize),
    outcome: impl Fn(&Turn) -> Result<u64, Failure>,
) {
    let (world, log, effects) = (Virtual::new(), Metered::new(1), Effects::default());
    world.block_on(fill(log.clone(), padded(groups, count, bytes)));
    let consumer = consumer_of(&world, &log).until_end().build().unwrap();
    let handle = consumer.handle();
    let run = consumer.run_local(async |turn: Turn| {
        world.sleep(ms(outcome(&turn)?)).await;
        assert!(handle.load().held.bytes <= SHARE.bytes * 7 / 4);
        effects.add(&turn);
        Ok::<_, Failure>(())
    });
    assert_eq!(world.block_on(run).unwrap().turns_panicked, 0);
    assert_eq!(effects.assert_ordered_and_complete(count), 0);
    let (reads, records) = (log.reads() as usize, log.records() as usize);
    let cost = format!("{groups} groups: {reads} reads of {records} records to handle {count}");
    println!("{cost}");
    assert!(reads <= count / 50 && records <= 4 * count, "{cost}");
}

#[test]
fn a_backlog_behind_a_slow_handler_is_read_in_batches() {
    assert_read_in_batches((12, 30_000, 100), |_| Ok(10));
}

#[test]
fn long_groups_are_reloaded_in_batches() {
    for groups in [1, 2, 5, 100] {
        // Each group pauses once, and then runs at its own speed.
        assert_read_in_batches((groups, 15_000, 1_000), |turn| {
            let (offset, groups) = (turn.offset().get(), groups as u64);
            Ok(if offset < groups { 1_000 } else { 1 + offset % groups })
        });
    }
}

#[test]
fn groups_that_resume_together_share_their_reloads() {
    assert_read_in_batches((20, 15_000, 1_000), |turn| {
        if turn.offset().get() < 20 && turn.attempt() == 1 { Err(long_back_off()) } else { Ok(1) }
    });
}

#[test]
fn stalled_groups_leave_the_byte_budget_to_the_others() {
    for failure in [long_back_off, || Failure::permanent("closed")] {
        let (world, log) = (Virtual::new(), Metered::new(1));
        let healthy = ("healthy".to_owned(), String::new());
        world.block_on(fill(log.clone(), padded(5, 3_000, 10_000).chain([healthy])));
        let builder = consumer_of(&world, &log).on_exhausted(Policy::Block);
        let handler =
            async |turn: Turn| turn.payload().is_empty().then_some(()).ok_or_else(failure);
        let summary = run_during(&world, builder, handler, async |_| world.sleep(ms(100)).await);
        assert_eq!(summary.records_done, 1);
    }
}

#[test]
fn the_last_free_part_of_the_budget_is_still_used() {
    let (world, log) = (Virtual::new(), Metered::new(1));
    let healthy = (0..20).map(|n| (format!("healthy{n}"), String::new()));
    world.block_on(fill(log.clone(), round_robin(1, 12_495).chain(healthy)));
    let handler = async |turn: Turn| {
        world.sleep(ms(if turn.payload().is_empty() { 0 } else { 600_000 })).await;
        Ok(())
    };
    let script = async |_: &_| world.sleep(ms(1_000)).await;
    assert_eq!(run_during(&world, consumer_of(&world, &log), handler, script).records_done, 20);
}

#[test]
fn waiting_groups_are_not_rescanned_for_healthy_records() {
    for failure in [long_back_off, || Failure::permanent("closed")] {
        let (world, log, lookups) = (Virtual::new(), MemoryLog::new(8), Arc::default());
        world.block_on(fill(log.clone(), round_robin(2_000, 2_000)));
        let builder = builder(&world, &log, &MemoryStore::new())
            .on_exhausted(Policy::Block)
            .executor(CountsLookups(Chains::default(), Arc::clone(&lookups)));
        let handler =
            async |turn: Turn| turn.payload().is_empty().then_some(()).ok_or_else(failure);
        let summary = run_during(&world, builder, handler, async |_| {
            world.sleep(ms(1_000)).await;
            lookups.store(0, Ordering::SeqCst);
            for n in 0..100 {
                fill(log.clone(), [(format!("healthy{n}"), String::new())]).await;
                world.sleep(ms(20)).await;
            }
        });
        assert_eq!(summary.records_done, 100);
        assert!(lookups.load(Ordering::SeqCst) <= 100, "{lookups:?} lookups");
    }
}

#[test]
fn blocked_groups_are_not_rescanned_to_find_the_end() {
    let (world, log, lookups) = (Virtual::new(), MemoryLog::new(8), Arc::default());
    let builder = builder(&world, &log, &MemoryStore::new())
        .on_exhausted(Policy::Block)
        .executor(CountsLookups(Chains::default(), Arc::clone(&lookups)));
    world.block_on(async {
        fill(log.clone(), round_robin(1_000, 1_000)).await;
        let mut deliveries = builder.until_end().stream().unwrap();
        while let Some(delivery) = deliveries.next().await {
            delivery.unwrap().reject("closed").unwrap();
        }
    });
    assert!(lookups.load(Ordering::SeqCst) <= 10_000, "{lookups:?} lookups");
}

#[test]
fn a_redrive_that_waits_for_a_running_turn_lets_the_task_sleep() {
    let (world, log, dead) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    world.block_on(fill(log.clone(), round_robin(1, 2)));
    let builder = builder(&world, &log, &MemoryStore::new());
    let handler = async |turn: Turn| match (turn.offset().get(), turn.is_redriven()) {
        (0, false) => Err(Failure::permanent("closed")),
        _ => {
            world.sleep(ms(10_000)).await;
            Ok(())
        }
    };
    // The virtual clock advances only while every task sleeps.
    let summary = run_during(
        &world,
        builder.on_exhausted(Policy::dead_letter(dead.clone())),
        handler,
        async |_| {
            world.sleep(ms(1_000)).await;
            Letters::new(dead).redrive("g0").await.unwrap();
            world.sleep(ms(30_000)).await;
        },
    );
    assert_eq!(summary.records_redriven, 1);
}
