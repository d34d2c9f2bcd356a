//! Every record once, each group in order, until the end of the log.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::consumer::{Order, Start};
use procession::{
    AbsentKey, Budget, ConsumerBuilder, Error, ErrorKind, Failure, Log, Offset, Policy, Producer,
    Record, Retry, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};

use crate::common::{builder, ms, progress_of};
use crate::support::{Effects, Virtual, fill, round_robin};

#[test]
fn handles_every_record_once_and_every_group_in_order() {
    for workers in [1, 3] {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(4), MemoryStore::new());
        let effects = Effects::default();
        let summary = world.block_on(async {
            fill(log.clone(), round_robin(37, 1000)).await;
            let (seen, clock) = (effects.clone(), world.clone());
            builder(&world, &log, &store)
                .workers(workers)
                .until_end()
                .run(move |turn: Turn| {
                    let (seen, clock) = (seen.clone(), clock.clone());
                    async move {
                        clock.sleep(ms(1 + turn.record().offset.get() % 7)).await;
                        seen.add(&turn);
                        Ok::<_, Error>(())
                    }
                })
                .await
                .unwrap()
        });
        assert_eq!(effects.assert_ordered_and_complete(1000), 0);
        assert_eq!((summary.turns_done, summary.turns_open), (1000, 0));
    }
}

#[test]
fn groups_run_side_by_side_and_turns_of_one_group_never_overlap() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(4), MemoryStore::new());
    let running = Arc::new(Mutex::new(Vec::<String>::new()));
    let widest = Arc::new(AtomicUsize::new(0));
    world.block_on(async {
        fill(log.clone(), round_robin(50, 500)).await;
        let (running, widest, clock) = (Arc::clone(&running), Arc::clone(&widest), world.clone());
        builder(&world, &log, &store)
            .concurrency(50)
            .until_end()
            .run(move |turn: Turn| {
                let (running, widest, clock) =
                    (Arc::clone(&running), Arc::clone(&widest), clock.clone());
                async move {
                    let group = turn.group().unwrap().to_string();
                    {
                        let mut running = running.lock().unwrap();
                        assert!(!running.contains(&group), "two turns of {group} overlap");
                        running.push(group.clone());
                        widest.fetch_max(running.len(), Ordering::SeqCst);
                    }
                    clock.sleep(ms(10)).await;
                    running.lock().unwrap().retain(|g| *g != group);
                    Ok::<_, Error>(())
                }
            })
            .await
            .unwrap();
    });
    assert_eq!(widest.load(Ordering::SeqCst), 50, "every group ran at the same time");
    assert_eq!(world.elapsed(), ms(100), "ten turns of ten milliseconds each, fifty wide");
}

#[test]
fn the_start_of_a_new_subscription_is_resolved_once_and_kept() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let run = |start: Start| {
        let effects = Effects::default();
        let seen = effects.clone();
        world.block_on(async {
            builder(&world, &log, &store)
                .start(start)
                .until_end()
                .run(move |turn: Turn| {
                    seen.add(&turn);
                    async { Ok::<_, Error>(()) }
                })
                .await
                .unwrap();
        });
        effects.len()
    };
    world.block_on(fill(log.clone(), round_robin(1, 5)));
    assert_eq!(run(Start::Latest), 0);
    world.block_on(fill(log.clone(), round_robin(1, 3)));
    assert_eq!(run(Start::Earliest), 3, "goes on where the subscription stands");
}

#[test]
fn an_empty_log_ends_at_once_with_until_end() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(8), MemoryStore::new());
    let summary = world
        .block_on(builder(&world, &log, &store).until_end().run(|_| async { Ok::<_, Error>(()) }))
        .unwrap();
    assert_eq!(summary.turns_done, 0);
}

/// Each turn of the one partition sends the next record of it; the other one has none.
#[test]
fn until_end_ends_though_one_partition_is_busy_and_the_other_has_no_news() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(2), MemoryStore::new());
    world.block_on(async {
        fill(log.clone(), round_robin(1, 1)).await;
        let (clock, log) = (world.clone(), log.clone());
        let run = builder(&world, &log, &store).until_end().run(move |_| {
            let (clock, log) = (clock.clone(), log.clone());
            async move {
                if clock.elapsed() < Duration::from_secs(10) {
                    fill(log, round_robin(1, 1)).await;
                }
                clock.sleep(ms(10)).await;
                Ok::<_, Error>(())
            }
        });
        run.await.unwrap();
    });
    assert!(world.elapsed() < Duration::from_secs(1), "{:?}", world.elapsed());
}

#[test]
fn records_appended_while_idle_are_handled() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(4), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(async {
        let consumer = builder(&world, &log, &store).build().unwrap();
        let handle = consumer.handle();
        let seen = effects.clone();
        let run = consumer.run(move |turn: Turn| {
            seen.add(&turn);
            async { Ok::<_, Error>(()) }
        });
        let feed = async {
            let producer = Producer::new(log.clone());
            for number in 0..50 {
                world.sleep(Duration::from_secs(3600)).await;
                producer.send(Record::new("g", number.to_string())).await.unwrap();
            }
            world.sleep(Duration::from_secs(1)).await;
            handle.shutdown().await
        };
        futures::join!(run, feed).0.unwrap();
    });
    effects.assert_ordered_and_complete(50);
}

#[test]
fn absent_keys_follow_the_declared_policy() {
    let run = |policy: AbsentKey| {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let widest = Arc::new(AtomicUsize::new(0));
        let running = Arc::new(AtomicUsize::new(0));
        let result = world.block_on(async {
            let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
            for _ in 0..10 {
                let record = Record::from_parts(None, None, Default::default(), None);
                producer.send(record).await.unwrap();
            }
            let (widest, clock) = (Arc::clone(&widest), world.clone());
            builder(&world, &log, &store)
                .absent_key(policy)
                .until_end()
                .run(move |turn: Turn| {
                    assert!(turn.group().is_none());
                    let (widest, clock) = (Arc::clone(&widest), clock.clone());
                    let running = Arc::clone(&running);
                    async move {
                        widest.fetch_max(
                            running.fetch_add(1, Ordering::SeqCst) + 1,
                            Ordering::SeqCst,
                        );
                        clock.sleep(ms(5)).await;
                        running.fetch_sub(1, Ordering::SeqCst);
                        Ok::<_, Error>(())
                    }
                })
                .await
        });
        (result.map(|summary| summary.turns_done), widest.load(Ordering::SeqCst))
    };
    assert!(matches!(run(AbsentKey::Serial), (Ok(10), 1)));
    assert!(matches!(run(AbsentKey::Spread), (Ok(10), 10)));
    let (refused, _) = run(AbsentKey::Reject);
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
}

#[test]
fn until_end_ends_beside_blocked_records_that_are_groups_by_themselves() {
    let kinds: [fn(ConsumerBuilder) -> ConsumerBuilder; 3] = [
        |builder| builder,
        |builder| builder.order(Order::Unordered),
        |builder| builder.executor(Slots::new(SlotsOptions::new().absent_key(AbsentKey::Spread))),
    ];
    for kind in kinds {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let summary = world.block_on(async {
            let producer = Producer::builder(log.clone()).absent_key(AbsentKey::Serial).build();
            for _ in 0..3 {
                let record = Record::from_parts(None, None, Default::default(), None);
                producer.send(record).await.unwrap();
            }
            let builder = kind(builder(&world, &log, &store).absent_key(AbsentKey::Spread));
            let run = builder.on_exhausted(Policy::Block).until_end().run(|turn: Turn| {
                let fails = turn.offset() != Offset::new(1);
                async move { if fails { Err(Failure::permanent("no")) } else { Ok(()) } }
            });
            run.await.unwrap()
        });
        assert_eq!((summary.turns_done, summary.turns_failed), (1, 2));
        let next = world.block_on(progress_of(&log, &store, 0)).next;
        assert_eq!(next, Offset::ZERO, "the next run tries them again");
    }
}

/// Without an order, whoever lets one go lets all of its partition go: one is done then, one fails again.
#[test]
fn until_end_ends_though_some_of_the_blocked_records_were_let_go() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let summary = world.block_on(async {
        fill(log.clone(), round_robin(3, 3)).await;
        let builder = builder(&world, &log, &store).order(Order::Unordered);
        let consumer = builder.on_exhausted(Policy::Block).until_end().build().unwrap();
        let (handle, clock) = (consumer.handle(), world.clone());
        let run = consumer.run(move |turn: Turn| {
            let clock = clock.clone();
            async move {
                match turn.offset().get() {
                    0 if clock.elapsed() < ms(500) => Err(Failure::permanent("not yet")),
                    1 => Err(Failure::permanent("never")),
                    2 => {
                        clock.sleep(ms(1000)).await;
                        Ok(())
                    }
                    _ => Ok(()),
                }
            }
        });
        let person = async {
            world.sleep(ms(500)).await;
            assert!(handle.retry_blocked("g0"));
        };
        futures::join!(run, person).0.unwrap()
    });
    assert_eq!((summary.turns_done, summary.turns_failed), (2, 3));
}

#[test]
fn a_stuck_group_holds_back_no_more_than_the_budget_and_other_partitions_go_on() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(2), MemoryStore::new());
    world.block_on(async {
        let by_partition = |p: u32| {
            let info = log.info();
            (0..)
                .map(|n| format!("k{n}"))
                .find(move |key| info.router.route(key.as_bytes(), info.partitions) == p)
                .unwrap()
        };
        let (stuck, fine) = (by_partition(0), by_partition(1));
        let records = (0..500)
            .flat_map(|n: u32| [(stuck.clone(), n.to_string()), (fine.clone(), n.to_string())]);
        fill(log.clone(), records).await;
        let consumer =
            builder(&world, &log, &store).budget(Budget::new(40, 1 << 20)).build().unwrap();
        let handle = consumer.handle();
        let bad = stuck.clone();
        let run = consumer.run(move |turn: Turn| {
            let stuck = turn.group().unwrap().as_ref() == bad.as_bytes();
            async move {
                if stuck {
                    pending::<()>().await;
                }
                Ok::<_, Error>(())
            }
        });
        let watch = async {
            world.sleep(Duration::from_secs(5)).await;
            let load = handle.load();
            assert!(load.held.records <= 40, "{load:?}");
            assert_eq!(handle.counts().turns_done, 500, "the other partition is finished");
            handle.shutdown().await
        };
        futures::join!(run, watch).0.unwrap();
    });
}

#[test]
fn settings_that_make_no_sense_are_refused_before_anything_starts() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let make = || builder(&world, &log, &store);
    let refused = [
        make().concurrency(0).build(),
        make().workers(0).build(),
        make().turns_per_second(0).build(),
        make().retry(Retry::exponential().attempts(0)).build(),
        make().budget(Budget::ZERO).build(),
        make().progress_bytes_max(11).build(),
        ConsumerBuilder::new("", log.clone(), store.clone()).build(),
        ConsumerBuilder::new("a\0", log.clone(), store.clone()).build(),
    ];
    for result in refused {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Config);
    }
    let no_threads = make().build().unwrap().run_blocking(0, |_| Ok::<_, Error>(()));
    assert_eq!(world.block_on(no_threads).unwrap_err().kind(), ErrorKind::Config);
}
