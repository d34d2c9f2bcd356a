//! Records that are larger than a partition's share of the byte budget.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use procession::executor::{Chains, ChainsOptions};
use procession::{
    Batch, Budget, Claim, Epoch, Error, Failure, GroupExecutor, Log, LogId, Offset, Partition,
    PartitionId, Policy, Progress, Record, Turn, Want,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms};
use crate::support::Virtual;

const BUDGET: Budget = Budget::new(100_000, 12 << 20);

/// Three records of 1 MB in each of 64 partitions.
async fn backlog() -> MemoryLog {
    let (log, record) = (MemoryLog::new(64), Record::new("key", vec![0; 1_000_000]));
    for n in 0..192 {
        log.append(Batch::one(Partition::new(n % 64), record.clone())).await;
    }
    log
}

#[test]
fn partitions_take_turns_within_the_byte_budget() {
    let world = Virtual::new();
    world.block_on(async {
        let builder = builder(&world, &backlog().await, &MemoryStore::new());
        let consumer = builder.budget(BUDGET).until_end().build().unwrap();
        let turns = Arc::new(Mutex::new(Vec::new()));
        let (handle, clock, seen) = (consumer.handle(), world.clone(), Arc::clone(&turns));
        let run = consumer.run(move |turn: Turn| {
            seen.lock().unwrap().push((turn.offset().get(), handle.load().held.bytes));
            let clock = clock.clone();
            async move {
                clock.sleep(ms(1000)).await;
                Ok::<_, Error>(())
            }
        });
        assert_eq!(run.await.unwrap().records_done, 192);
        let turns = turns.lock().unwrap();
        let peak = turns.iter().map(|(_, held)| held >> 20).max().unwrap();
        assert!((11..14).contains(&peak), "{peak} MiB were held");
        assert!(turns[..64].iter().all(|(offset, _)| *offset == 0), "a partition was passed over");
    });
}

#[test]
fn blocked_records_that_fill_the_budget_do_not_stop_other_partitions() {
    let world = Virtual::new();
    world.block_on(async {
        let builder = builder(&world, &backlog().await, &MemoryStore::new());
        let consumer = builder.budget(BUDGET).on_exhausted(Policy::Block).build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run(|turn: Turn| async move {
            match turn.partition().partition.get() {
                ..20 => Err(Failure::permanent("on purpose")),
                _ => Ok(()),
            }
        });
        let watch = async {
            world.sleep(ms(1000)).await;
            handle.shutdown().await
        };
        assert_eq!(futures::join!(run, watch).0.unwrap().records_done, 44 * 3);
    });
}

#[test]
fn paused_partitions_that_fill_the_budget_do_not_stop_the_others() {
    let world = Virtual::new();
    world.block_on(async {
        let builder = builder(&world, &backlog().await, &MemoryStore::new());
        let consumer = builder.budget(BUDGET).build().unwrap();
        let handle = consumer.handle();
        for partition in (0..20).map(Partition::new) {
            handle.pause_partition(PartitionId::new(LogId::new(0), partition));
        }
        let run = consumer.run(async |_: Turn| Ok::<_, Error>(()));
        let watch = async {
            world.sleep(ms(1000)).await;
            handle.shutdown().await
        };
        assert_eq!(futures::join!(run, watch).0.unwrap().records_done, 44 * 3);
    });
}

#[test]
fn large_records_that_are_retried_stay_within_the_byte_budget() {
    let world = Virtual::new();
    world.block_on(async {
        let builder = builder(&world, &backlog().await, &MemoryStore::new());
        let consumer =
            builder.budget(BUDGET).on_exhausted(Policy::Skip).until_end().build().unwrap();
        let (handle, peak) = (consumer.handle(), Arc::new(AtomicU64::new(0)));
        let seen = Arc::clone(&peak);
        let run = consumer.run(move |_: Turn| {
            seen.fetch_max(handle.load().held.bytes >> 20, Ordering::SeqCst);
            async { Err::<(), _>(Failure::transient("on purpose")) }
        });
        assert_eq!(run.await.unwrap().records_skipped, 192);
        assert!(peak.load(Ordering::SeqCst) < 14, "{peak:?} MiB were held");
    });
}

/// Each partition fills its share before the next one makes the shares smaller.
#[test]
fn partitions_that_are_claimed_one_by_one_do_not_multiply_the_budget() {
    Virtual::new().block_on(async {
        let (log, now) = (backlog().await, Instant::now());
        let mut chains = Chains::new(ChainsOptions::new().budget(BUDGET));
        for partition in (0..64).map(Partition::new) {
            let id = PartitionId::new(LogId::new(0), partition);
            let claim = Claim { partition: id, epoch: Epoch::FIRST };
            chains.assign(claim, &Progress::default(), now);
            let (_, max) = chains.credit().unwrap();
            if !chains.is_over_budget() {
                let chunks = log.read(&[Want { partition, from: Offset::ZERO, max }], max).await;
                chains.admit(claim, chunks.unwrap().remove(0), now);
            }
        }
        let held = chains.load().held.bytes >> 20;
        assert!((18..20).contains(&held), "{held} MiB are held");
    });
}
