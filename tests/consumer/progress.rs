//! Claims, fences and commits: also where the store is slow, full, or another member's.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession::consumer::Start;
use procession::{
    Commit, Committed, ConsumerBuilder, Epoch, Error, ErrorKind, Fence, Key, Offset, OffsetStore,
    Progress, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms, progress_of};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Effects, Virtual, fill, round_robin};

#[test]
fn a_member_whose_epoch_was_superseded_stops_and_changes_nothing() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(async {
        fill(log.clone(), round_robin(4, 40)).await;
        let run = |effects: Effects| {
            let clock = world.clone();
            builder(&world, &log, &store).concurrency(2).until_end().run(move |turn: Turn| {
                let (seen, clock) = (effects.clone(), clock.clone());
                async move {
                    clock.sleep(ms(30)).await;
                    seen.add(&turn);
                    Ok::<_, Error>(())
                }
            })
        };
        let first = run(effects.clone());
        let second = async {
            world.sleep(ms(45)).await;
            run(Effects::default()).await
        };
        let (first, second) = futures::join!(first, second);
        assert_eq!(first.unwrap_err().kind(), ErrorKind::Fenced);
        second.unwrap();
    });
    assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::new(40));
}

#[test]
fn a_run_to_the_end_of_a_log_that_ends_below_what_was_handled_is_no_success() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let run = || builder(&world, &log, &store).until_end().run(|_| async { Ok::<_, Error>(()) });
    world.block_on(async {
        fill(log.clone(), round_robin(4, 40)).await;
        run().await.unwrap();
        let key = store.list().await.unwrap().remove(0);
        let (epoch, _) = store.claim(&key, Epoch::FIRST, None).await.unwrap().unwrap();
        let progress = Progress::at(Offset::new(500));
        store.commit(&[Commit { key: &key, epoch, progress: &progress }]).await.unwrap();
        let error = run().await.unwrap_err();
        assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(progress.next)));
    });
}

/// A sink that refuses what is older than this epoch.
struct Sink(AtomicU64);

#[async_trait::async_trait]
impl Fence for Sink {
    async fn raise(&self, _: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let before = self.0.fetch_max(epoch.get(), Ordering::SeqCst);
        Ok(Epoch::new(before).map_or(epoch, |before| before.max(epoch)))
    }
}

#[test]
fn every_fence_is_raised_to_the_claimed_epoch_before_the_first_turn() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    // One knows nothing yet; the other has seen epochs that this store never gave.
    let sinks = [0, 7].map(|known| Arc::new(Sink(AtomicU64::new(known))));
    let seen = Arc::new(Mutex::new(Vec::new()));
    world.block_on(async {
        fill(log.clone(), round_robin(2, 4)).await;
        let (known, turns) = (sinks.clone(), Arc::clone(&seen));
        builder(&world, &log, &store)
            .fence(Arc::clone(&sinks[0]))
            .fence(Arc::clone(&sinks[1]))
            .until_end()
            .run(move |turn: Turn| {
                let raised = known.each_ref().map(|sink| sink.0.load(Ordering::SeqCst));
                turns.lock().unwrap().push((turn.epoch().get(), raised));
                async { Ok::<_, Error>(()) }
            })
            .await
            .unwrap();
    });
    assert_eq!(*seen.lock().unwrap(), [(8, [8, 8]); 4], "of the turn, and what each sink knew");
}

/// A membership that takes its time.
struct Slow(Virtual, procession::membership::LocalMembership);

#[async_trait::async_trait]
impl procession::membership::Membership for Slow {
    async fn join(
        &self,
        subscription: &procession::membership::Subscription,
        inlet: Arc<dyn procession::membership::Inlet>,
    ) -> Result<Box<dyn procession::membership::Seat>, Error> {
        self.0.sleep(Duration::from_secs(1)).await;
        self.1.join(subscription, inlet).await
    }
}

#[test]
fn a_worker_that_starts_before_the_member_has_joined_is_woken() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    world.block_on(async {
        fill(log.clone(), round_robin(3, 9)).await;
        let membership = Slow(world.clone(), procession::membership::LocalMembership::new());
        let consumer = builder(&world, &log, &store).membership(membership).workers(2);
        let summary =
            consumer.until_end().run(|_: Turn| async { Ok::<_, Error>(()) }).await.unwrap();
        assert_eq!(summary.turns_done, 9);
    });
}

/// Refuses the next `refusals` calls, like a full disk. With `one_by_one`, a commit call succeeds, but
/// the outcome of each of its commits is unknown.
fn refusing(
    store: &MemoryStore,
    refusals: &Arc<AtomicUsize>,
    one_by_one: bool,
) -> Hooked<MemoryStore> {
    let left = Arc::clone(refusals);
    let refuses =
        move || left.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok();
    let store =
        Hooked::new(store.clone()).fail_if(Call::List, ErrorKind::Unavailable, refuses.clone());
    store.on_commit(move |store, batch| {
        if !refuses() {
            return store.commit(batch);
        }
        let error = Error::new(ErrorKind::Full, "commit");
        let unknown = batch.iter().map(|_| Committed::Unknown(error.clone())).collect();
        Box::pin(std::future::ready(if one_by_one { Ok(unknown) } else { Err(error) }))
    })
}

#[test]
fn a_commit_that_finds_no_room_is_tried_again_and_the_work_goes_on() {
    for one_by_one in [false, true] {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let refusals = Arc::new(AtomicUsize::new(3));
        let refusing = refusing(&store, &refusals, one_by_one);
        world.block_on(async {
            fill(log.clone(), round_robin(10, 100)).await;
            let clock = world.clone();
            ConsumerBuilder::new("test", log.clone(), refusing)
                .runtime(world.clone())
                .workers(1)
                .concurrency(1)
                .until_end()
                .run(move |_| {
                    let clock = clock.clone();
                    async move {
                        clock.sleep(ms(20)).await;
                        Ok::<_, Error>(())
                    }
                })
                .await
                .map(|summary| assert_eq!(summary.commits_failed, 3))
                .unwrap();
        });
        assert_eq!(refusals.load(Ordering::SeqCst), 0);
        assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::new(100));
    }
}

/// A store that is away when a member begins, and one that stays away until the member is asked to end.
#[test]
fn a_member_waits_until_it_is_known_whether_its_subscription_is_new() {
    for (refusals, waits_s) in [(3, 3), (usize::MAX, 60)] {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let refusals = Arc::new(AtomicUsize::new(refusals));
        let refusing = refusing(&store, &refusals, false);
        let told = Arc::new(AtomicUsize::new(0));
        world.block_on(async {
            fill(log.clone(), round_robin(1, 5)).await;
            let counts = Arc::clone(&told);
            let consumer = builder(&world, &log, &store)
                .store(refusing)
                .start(Start::Latest)
                .on_warning(move |warning| {
                    if let Warning::BacklogSkipped { from, to, .. } = warning {
                        return assert_eq!((from.get(), to.get()), (0, 5));
                    }
                    assert!(matches!(warning, Warning::StartWaits { .. }), "{warning}");
                    counts.fetch_add(1, Ordering::SeqCst);
                })
                .until_end()
                .build()
                .unwrap();
            let handle = consumer.handle();
            let stop = async {
                world.sleep(Duration::from_secs(60)).await;
                handle.request_shutdown();
            };
            let run = async {
                let summary = consumer.run(|_| async { Ok::<_, Error>(()) }).await.unwrap();
                (summary.records_done, world.elapsed().as_secs())
            };
            assert_eq!(futures::join!(run, stop).0, (0, waits_s));
        });
        assert_eq!(told.load(Ordering::SeqCst), 1);
    }
}

/// A store that is busy at the very end, and one that stays so.
#[test]
fn the_last_commit_is_tried_again_for_as_long_as_turns_may_take_to_end() {
    for (refusals, done) in [(5, true), (usize::MAX, false)] {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let refusals_left = Arc::new(AtomicUsize::new(0));
        let refusing = refusing(&store, &refusals_left, false);
        let result = world.block_on(async {
            fill(log.clone(), round_robin(10, 20)).await;
            let consumer = ConsumerBuilder::new("test", log.clone(), store.clone())
                .store(refusing)
                .runtime(world.clone())
                .drain_within(Duration::from_secs(3))
                .commit_every(Duration::from_secs(60))
                .build()
                .unwrap();
            let handle = consumer.handle();
            let stop = async {
                // The first commit is at once, the next one at the end.
                world.sleep(ms(100)).await;
                refusals_left.store(refusals, Ordering::SeqCst);
                fill(log.clone(), [("g0".to_owned(), "2".to_owned())]).await;
                world.sleep(ms(100)).await;
                handle.shutdown().await;
            };
            futures::join!(consumer.run(|_| async { Ok::<_, Error>(()) }), stop).0
        });
        if done {
            assert_eq!(result.unwrap().commits_failed, 5);
            assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::new(21));
        } else {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Full);
            assert!(world.elapsed() < Duration::from_secs(4), "{:?}", world.elapsed());
        }
    }
}

#[test]
fn a_memory_store_or_the_own_store_given_to_new_leaves_no_copy_for_retention() {
    let disk = Arc::new(procession_file::disk::MemoryDisk::new());
    let log = procession::FileLog::open("/log").disk(disk).retain_bytes(0).open_blocking().unwrap();
    let consume = |store: Box<dyn OffsetStore>| {
        let builder = ConsumerBuilder::new("s", log.clone(), store).until_end();
        builder.run(|_| async { Ok::<_, Error>(()) })
    };
    futures::executor::block_on(async {
        log.producer().send(procession::Record::new("key", "1")).await.unwrap();
        assert_eq!(consume(Box::new(MemoryStore::new())).await.unwrap().records_done, 1);
        assert_eq!(consume(Box::new(log.store())).await.unwrap().records_done, 1);
        let found = log.subscriptions().await.unwrap();
        assert_eq!(found.iter().map(|it| &*it.name).collect::<Vec<_>>(), ["s"]);
        log.offsets("s").seek(procession::SeekTo::Earliest).execute().await.unwrap();
        assert_eq!(consume(Box::new(log.store())).await.unwrap().records_done, 1);
    });
}
