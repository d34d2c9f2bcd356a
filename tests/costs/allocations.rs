//! Turns do not allocate, and the budget bounds what a consumer allocates.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use procession::{Budget, ConsumerBuilder, Error, Failure, Policy, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::CountAttempts;

use crate::support::Virtual;
use crate::support::counting::{ALLOCATIONS, BYTES};
use crate::support::metered::Metered;

/// Goal: no allocation per turn in steady state. Method: count those of the thread that runs
/// everything between two turns far apart; what is left belongs to the reads, a few a chunk.
#[test]
fn turns_do_not_allocate() {
    const FROM: u64 = 10_000;
    const TO: u64 = 50_000;
    let log = MemoryLog::new(1);
    block_on(crate::support::fill(log.clone(), crate::support::round_robin(100, 60_000)));
    let (turns, at_from, at_to) = (AtomicU64::new(0), Arc::default(), Arc::default());
    let (seen_from, seen_to): (Arc<AtomicU64>, Arc<AtomicU64>) =
        (Arc::clone(&at_from), Arc::clone(&at_to));
    // Commits allocate, and their number would depend on the speed of the machine.
    let consumer = log.subscribe("test").commit_every(Duration::from_secs(3600)).until_end();
    let run = consumer.run(move |_| {
        let now = ALLOCATIONS.with(Cell::get);
        match turns.fetch_add(1, Ordering::SeqCst) {
            FROM => at_from.store(now, Ordering::SeqCst),
            TO => at_to.store(now, Ordering::SeqCst),
            _ => {}
        }
        async { Ok::<_, Error>(()) }
    });
    block_on(run).unwrap();
    let counted = seen_to.load(Ordering::SeqCst) - seen_from.load(Ordering::SeqCst);
    println!("{counted} allocations in {} turns", TO - FROM);
    assert!(counted < (TO - FROM) / 100, "{counted} allocations in {} turns", TO - FROM);
}

/// Fills a budget of 4 MiB with groups that stall at their first short record. Compares the heap with
/// the budget and with `load`.
fn assert_within_budget(records: impl Iterator<Item = (String, String)>) {
    const BUDGET: Budget = Budget::new(100_000, 4 << 20);
    let (world, log) = (Virtual::new(), Metered::new(8));
    world.block_on(crate::support::fill(log.clone(), records));
    let backs_off = || Failure::transient("busy").retry_after(Duration::from_secs(600));
    for failure in [backs_off, || Failure::permanent("closed ".repeat(500))] {
        let builder =
            ConsumerBuilder::new("test", log.clone(), MemoryStore::new()).count_attempts();
        let builder = builder.runtime(world.clone()).budget(BUDGET).on_exhausted(Policy::Block);
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        BYTES.set((0, 0));
        let run = consumer.run_local(async |turn: Turn| {
            (turn.payload().len() > 10_000).then_some(()).ok_or_else(failure)
        });
        let check = async {
            world.sleep(Duration::from_secs(60)).await;
            let ((now, peak), load) = (BYTES.get(), handle.load());
            let figures = format!("{now} bytes, at most {peak}, {load:?}");
            println!("{figures}");
            assert!(peak as u64 <= 2 * BUDGET.bytes, "{figures}");
            assert!(now as u64 <= load.held.bytes * 3 / 2 + (512 << 10), "{figures}");
            handle.request_shutdown();
        };
        world.block_on(futures::future::join(run, check)).0.unwrap();
    }
}

#[test]
fn the_byte_budget_bounds_the_overhead_of_small_records() {
    for (groups, bytes) in [(40_000, 8), (100, 8), (40_000, 600)] {
        assert_within_budget(crate::support::metered::padded(groups, 40_000, bytes));
    }
}

#[test]
fn a_key_does_not_keep_a_finished_record_in_memory() {
    let group = |n| [100_000, 1].map(|bytes| (format!("{n:036}"), "x".repeat(bytes)));
    assert_within_budget((0..300).flat_map(group));
}
