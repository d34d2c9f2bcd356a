//! What a consumer promises when slots are its executor, and what else they promise.

mod defaults;

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use procession::membership::LocalMembership;
use procession::{ConsumerBuilder, Error, ErrorKind, FileLog, Offset, OffsetStore, Turn};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::support::hooked::{Call, Hooked};
use crate::support::{Effects, Ledger, Virtual, fill, round_robin};

const HOUR: Duration = Duration::from_secs(3_600);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn fixed(batch: u32) -> Slots {
    Slots::new(SlotsOptions::new().slots(8).batch(batch, batch))
}

fn builder(
    world: &Virtual,
    log: &MemoryLog,
    store: &(impl OffsetStore + Clone + 'static),
) -> ConsumerBuilder {
    ConsumerBuilder::new("test", log.clone(), store.clone())
        .count_attempts()
        .runtime(world.clone())
        .workers(1)
        .commit_every(HOUR)
        .until_end()
}

/// Goal: the acknowledgement is synchronous. Method: commits that come by themselves are an hour
/// apart, and every turn looks at what is durable when it begins.
#[test]
fn a_batch_begins_when_the_one_before_is_durable_and_there_is_one_commit_a_batch() {
    let (world, log, durable) = (Virtual::new(), MemoryLog::new(1), Arc::new(AtomicU64::new(0)));
    let next = Arc::clone(&durable);
    let store = Hooked::new(MemoryStore::new()).on_commit(move |store, batch| {
        Box::pin(async move {
            let answers = store.commit(batch).await?;
            batch
                .iter()
                .for_each(|it| _ = next.fetch_max(it.progress.next.get(), Ordering::SeqCst));
            Ok(answers)
        })
    });
    let effects = Effects::default();
    let summary = world.block_on(async {
        fill(log.clone(), round_robin(7, 100)).await;
        let (clock, seen) = (world.clone(), effects.clone());
        builder(&world, &log, &store)
            .executor(fixed(5))
            .run(move |turn: Turn| {
                let (offset, durable) = (turn.offset().get(), durable.load(Ordering::SeqCst));
                assert!(offset < durable + 5, "{offset} runs, only {durable} are durable");
                let (clock, seen) = (clock.clone(), seen.clone());
                async move {
                    clock.sleep(ms(1 + offset % 7)).await;
                    seen.add(&turn);
                    Ok::<_, Error>(())
                }
            })
            .await
            .unwrap()
    });
    assert_eq!(effects.assert_ordered_and_complete(100), 0, "nothing ran twice");
    // The first turn that ends is committed at once, whatever the interval.
    assert!((20..=21).contains(&summary.commits), "{summary:?}");
    assert!(world.elapsed() < Duration::from_secs(2), "it waited for {:?}", world.elapsed());
}

#[test]
fn a_commit_that_a_batch_waits_for_and_that_failed_is_tried_again_soon() {
    let (world, log, refusals) = (Virtual::new(), MemoryLog::new(1), Arc::new(AtomicUsize::new(0)));
    let left = Arc::clone(&refusals);
    let store = Hooked::new(MemoryStore::new()).fail_if(Call::Commit, ErrorKind::Full, move || {
        left.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok()
    });
    let summary = world.block_on(async {
        fill(log.clone(), round_robin(7, 40)).await;
        builder(&world, &log, &store)
            .executor(fixed(10))
            .run(move |turn: Turn| {
                if turn.offset() == Offset::new(15) {
                    refusals.store(3, Ordering::SeqCst);
                }
                async { Ok::<_, Error>(()) }
            })
            .await
            .unwrap()
    });
    assert_eq!((summary.turns_done, summary.commits_failed), (40, 3));
    assert!(world.elapsed() < Duration::from_secs(2), "it waited for {:?}", world.elapsed());
}

/// Goal: a failing record holds back its group, and neither its slot nor the batch. Method: one slot,
/// so that all groups share it, and one record that fails for ten seconds.
#[test]
fn a_failing_record_holds_back_its_group_and_neither_its_slot_nor_the_batch() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let effects = Effects::default();
    let retry = procession::Retry::exponential().initial(Duration::from_secs(5)).without_jitter();
    world.block_on(async {
        fill(log.clone(), round_robin(5, 20)).await;
        let (clock, seen, others) = (world.clone(), effects.clone(), Mutex::new(0));
        let one = SlotsOptions::new().slots(1).batch(20, 20);
        builder(&world, &log, &store)
            .executor(Slots::new(one))
            .retry(retry)
            .run(move |turn: Turn| {
                let bad = turn.offset() == Offset::new(0);
                assert!(bad || turn.attempt() == 1, "a failure counts for its own record alone");
                let fails = bad && turn.attempt() < 3;
                if turn.group().unwrap().as_bytes() != "g0" {
                    *others.lock().unwrap() += 1;
                    assert!(clock.elapsed() < Duration::from_secs(1), "others wait for g0");
                } else if turn.attempt() == 3 {
                    assert_eq!(*others.lock().unwrap(), 16, "the others are done meanwhile");
                }
                if !fails {
                    seen.add(&turn);
                }
                async move { if fails { Err("not yet") } else { Ok(()) } }
            })
            .await
            .unwrap()
    });
    assert_eq!(effects.assert_ordered_and_complete(20), 0, "nothing ran twice");
}

#[test]
fn a_shutdown_in_the_middle_of_a_batch_repeats_nothing() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(2), MemoryStore::new());
    let ledger = Ledger::default();
    world.block_on(async {
        fill(log.clone(), round_robin(40, 400)).await;
        for stop_after in [50, 170, usize::MAX] {
            let consumer = ConsumerBuilder::new("test", log.clone(), store.clone())
                .runtime(world.clone())
                .commit_every(HOUR)
                .executor(fixed(64))
                .until_end()
                .build()
                .unwrap();
            let (handle, clock, ledger) = (consumer.handle(), world.clone(), ledger.clone());
            let work = move |turn: Turn| {
                let (handle, clock, ledger) = (handle.clone(), clock.clone(), ledger.clone());
                async move {
                    let running = ledger.begin(&turn);
                    // Unlike, so that the batch has holes when it is cut off.
                    clock.sleep(ms(1 + turn.offset().get() % 13)).await;
                    running.done(&turn);
                    if ledger.done() >= stop_after {
                        handle.request_shutdown();
                    }
                    Ok::<_, Error>(())
                }
            };
            consumer.run(work).await.unwrap();
        }
    });
    assert_eq!((ledger.done(), ledger.repeats()), (400, 0));
}

#[test]
fn members_with_slots_join_and_leave_and_nothing_repeats() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(8), MemoryStore::new());
    let (membership, ledger) = (LocalMembership::new(), Ledger::default());
    world.block_on(async {
        fill(log.clone(), round_robin(60, 3_000)).await;
        let members = (0..3).map(|member| {
            let consumer = ConsumerBuilder::new("test", log.clone(), store.clone())
                .membership(membership.clone())
                .runtime(world.clone())
                .workers(2)
                .commit_every(HOUR)
                .executor(Slots::new(SlotsOptions::new().slots(4).shared(member == 1)))
                .build()
                .unwrap();
            let (handle, clock, ledger) = (consumer.handle(), world.clone(), ledger.clone());
            async move {
                clock.sleep(ms(100 * member)).await;
                let (time, seen) = (clock.clone(), ledger.clone());
                let run = consumer.run(move |turn: Turn| {
                    let (time, seen) = (time.clone(), seen.clone());
                    async move {
                        let running = seen.begin(&turn);
                        time.sleep(ms(5)).await;
                        running.done(&turn);
                        Ok::<_, Error>(())
                    }
                });
                let leave = async {
                    // The second one leaves early, the others when everything is done.
                    clock.sleep(ms(150)).await;
                    while member != 1 && ledger.done() < 3_000 {
                        clock.sleep(ms(50)).await;
                    }
                    handle.shutdown().await;
                };
                futures::join!(run, leave).0.unwrap().turns_done
            }
        });
        let done = join_all(members).await;
        assert!(done.iter().all(|turns| *turns > 50), "everybody worked: {done:?}");
    });
    assert_eq!((ledger.done(), ledger.repeats()), (3_000, 0));
}

#[test]
fn a_loop_over_deliveries_is_ordered_and_complete() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(2), MemoryStore::new());
    let ledger = Ledger::default();
    world.block_on(async {
        fill(log.clone(), round_robin(9, 200)).await;
        let deliveries = builder(&world, &log, &store).executor(fixed(16)).stream().unwrap();
        let handle = |delivery: Result<procession::Delivery, Error>| async {
            let delivery = delivery.unwrap();
            let running = ledger.begin(&delivery);
            world.sleep(ms(1 + delivery.offset().get() % 5)).await;
            running.done(&delivery);
            delivery.ack().unwrap();
        };
        deliveries.for_each_concurrent(8, handle).await;
    });
    assert_eq!((ledger.done(), ledger.repeats()), (200, 0));
    assert!(world.elapsed() < Duration::from_secs(5), "it waited for {:?}", world.elapsed());
}

/// Over the disk, on threads of their own: every record once, and each group in order, also when the
/// log is opened again in between.
#[test]
fn a_file_log_is_handled_once_and_in_order_across_a_reopen() {
    let folder = tempfile::tempdir().unwrap();
    let (effects, offsets) = (Effects::default(), Arc::new(Mutex::new(HashSet::new())));
    futures::executor::block_on(async {
        for part in 0..2 {
            let log = FileLog::open(folder.path()).partitions(4).await.unwrap();
            let records = round_robin(50, 1_000).skip(part * 500).take(500);
            fill(log.clone(), records).await;
            let (seen, offsets) = (effects.clone(), Arc::clone(&offsets));
            let summary = log
                .subscribe("test")
                .executor(Slots::new(SlotsOptions::new().batch(1, 64)))
                .until_end()
                .run(move |turn: Turn| {
                    seen.add(&turn);
                    let new = offsets.lock().unwrap().insert((turn.partition(), turn.offset()));
                    assert!(new, "{} runs again", turn.offset());
                    async { Ok::<_, Error>(()) }
                })
                .await
                .unwrap();
            assert_eq!(summary.turns_done, 500);
            log.close().await.unwrap();
        }
    });
    assert_eq!(effects.assert_ordered_and_complete(1_000), 0);
}
