//! Runs that are ended, dropped, or blocked, and what the next one gets.

mod release;

use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use procession::executor::GroupState;
use procession::{ConsumerBuilder, Error, ErrorKind, Failure, Log, Offset, Position, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::common::{builder, ms, progress_of};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Effects, Virtual, fill, poll_once, round_robin};

#[test]
fn redelivers_what_was_not_committed_and_nothing_else() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(2), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(fill(log.clone(), round_robin(20, 400)));
    // The run is dropped after a number of turns: a crash as far as the library can tell.
    for stop_after in [57, 101, 333, 10_000] {
        let handled = Arc::new(AtomicUsize::new(0));
        world.block_on(async {
            let (seen, clock, count) = (effects.clone(), world.clone(), Arc::clone(&handled));
            let run = builder(&world, &log, &store)
                .concurrency(4)
                .commit_every(ms(10))
                .until_end()
                .run(move |turn: Turn| {
                    let (seen, clock, count) = (seen.clone(), clock.clone(), Arc::clone(&count));
                    async move {
                        clock.sleep(ms(1)).await;
                        seen.add(&turn);
                        count.fetch_add(1, Ordering::SeqCst);
                        Ok::<_, Error>(())
                    }
                });
            let mut run = Box::pin(run);
            poll_fn(|cx| {
                if handled.load(Ordering::SeqCst) >= stop_after {
                    return Poll::Ready(());
                }
                run.as_mut().poll_unpin(cx).map(|result| assert_eq!(result.unwrap().turns_open, 0))
            })
            .await;
        });
    }
    let repeats = effects.assert_ordered_and_complete(400);
    // Three crashes, each repeats at most one interval's turns (4 wide, 10 of 1 ms) and what ran.
    assert!(repeats <= 3 * (4 * 11 + 4), "{repeats} repeats");
}

#[test]
fn dropping_a_run_at_any_poll_loses_nothing() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(3), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(fill(log.clone(), round_robin(5, 60)));
    let run = |polls: Option<usize>| {
        let (seen, clock) = (effects.clone(), world.clone());
        let run =
            builder(&world, &log, &store).commit_every(ms(2)).until_end().run(move |turn: Turn| {
                let (seen, clock) = (seen.clone(), clock.clone());
                async move {
                    clock.sleep(ms(1)).await;
                    seen.add(&turn);
                    Ok::<_, Error>(())
                }
            });
        let mut run = Box::pin(run);
        let mut left = polls.unwrap_or(usize::MAX);
        world.block_on(poll_fn(|cx| {
            if left == 0 {
                return Poll::Ready(());
            }
            left -= 1;
            run.as_mut().poll_unpin(cx).map(|result| assert_eq!(result.unwrap().turns_open, 0))
        }));
    };
    for polls in 0..12 {
        run(Some(polls));
    }
    run(None);
    effects.assert_ordered_and_complete(60);
}

#[test]
fn shutdown_lets_running_turns_end_and_commits_them() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(async {
        fill(log.clone(), round_robin(8, 80)).await;
        let (seen, clock) = (effects.clone(), world.clone());
        let consumer = builder(&world, &log, &store)
            .concurrency(8)
            .commit_every(Duration::from_secs(3600))
            .build()
            .unwrap();
        let handle = consumer.handle();
        let run = consumer.run(move |turn: Turn| {
            let (seen, clock) = (seen.clone(), clock.clone());
            async move {
                clock.sleep(ms(50)).await;
                seen.add(&turn);
                Ok::<_, Error>(())
            }
        });
        let stop = async {
            world.sleep(ms(125)).await;
            assert_eq!(handle.counts().turns_done, 16);
            let open = handle.shutdown().await;
            assert_eq!(open, 0);
        };
        let (summary, ()) = futures::join!(run, stop);
        assert_eq!(summary.unwrap().turns_done, 24);
        assert_eq!(handle.shutdown().await, 0, "a second shutdown is answered at once");
    });
    assert_eq!(effects.len(), 24);
    assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::new(24));
}

#[test]
fn a_turn_that_never_ends_is_dropped_at_the_drain_deadline_and_runs_again() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    world.block_on(async {
        fill(log.clone(), round_robin(3, 3)).await;
        let consumer = builder(&world, &log, &store).drain_within(ms(500)).build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run(|turn: Turn| async move {
            if turn.record().offset == Offset::ZERO {
                pending::<()>().await;
            }
            Ok::<_, Error>(())
        });
        let stop = async {
            world.sleep(ms(10)).await;
            let state = handle.explain("g0").expect("it runs").state;
            assert_eq!(state, GroupState::Running);
            handle.shutdown().await
        };
        let (summary, open) = futures::join!(run, stop);
        let summary = summary.unwrap();
        assert_eq!((open, summary.turns_cancelled, summary.turns_done), (0, 1, 2));
        assert_eq!(world.elapsed(), ms(510));
        // A cancelled turn is no attempt, and not finished.
        let again = builder(&world, &log, &store)
            .until_end()
            .run(|turn: Turn| async move {
                assert_eq!((turn.record().offset, turn.attempt()), (Offset::ZERO, 1));
                Ok::<_, Error>(())
            })
            .await
            .unwrap();
        assert_eq!(again.turns_done, 1);
    });
}

#[test]
fn a_turn_blocked_inside_a_poll_is_counted_as_open() {
    let (log, store) = (MemoryLog::new(1), MemoryStore::new());
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (entered, inside) = futures::channel::oneshot::channel::<()>();
    let entered = Arc::new(Mutex::new(Some(entered)));
    futures::executor::block_on(async {
        fill(log.clone(), round_robin(1, 1)).await;
        let consumer = ConsumerBuilder::new("test", log.clone(), store.clone())
            .runtime(procession::backend::Bare)
            .workers(1)
            .drain_within(ms(1))
            .build()
            .unwrap();
        let handle = consumer.handle();
        let run = consumer.run(move |_| {
            let (blocked, entered) = (Arc::clone(&blocked), Arc::clone(&entered));
            async move {
                if let Some(entered) = entered.lock().unwrap().take() {
                    entered.send(()).unwrap();
                }
                // The sender's drop ends it, when the test is over.
                let _ = blocked.lock().unwrap().recv();
                Ok::<_, Error>(())
            }
        });
        let stop = async {
            inside.await.unwrap();
            handle.shutdown().await
        };
        let (summary, open) = futures::join!(run, stop);
        assert_eq!((summary.unwrap().turns_open, open), (1, 1));
    });
    drop(release);
}

/// Goal: a turn that outlives its run keeps the next run out, so that two turns of one group never
/// overlap. Method: the run is dropped while its handler blocks a worker's thread.
#[test]
fn a_turn_that_outlives_a_dropped_run_keeps_the_next_member_out_until_it_ends() {
    let (log, store) = (MemoryLog::new(1), MemoryStore::new());
    let membership = procession::membership::LocalMembership::new();
    let make = || {
        ConsumerBuilder::new("test", log.clone(), store.clone())
            .membership(membership.clone())
            .runtime(procession::backend::Bare)
            .workers(2)
            .until_end()
            .build()
            .unwrap()
    };
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = Arc::new(Mutex::new(blocked));
    let (entered, inside) = futures::channel::oneshot::channel::<()>();
    let entered = Arc::new(Mutex::new(Some(entered)));
    let running = Arc::new(AtomicUsize::new(0));
    futures::executor::block_on(async {
        fill(log.clone(), round_robin(1, 1)).await;
        let first = Arc::clone(&running);
        let run = make().run(move |_| {
            let (blocked, entered) = (Arc::clone(&blocked), Arc::clone(&entered));
            let running = Arc::clone(&first);
            async move {
                running.fetch_add(1, Ordering::SeqCst);
                entered.lock().unwrap().take().unwrap().send(()).unwrap();
                blocked.lock().unwrap().recv().unwrap();
                running.fetch_sub(1, Ordering::SeqCst);
                Ok::<_, Error>(())
            }
        });
        futures::future::select(Box::pin(run), inside).await;
        // The run is dropped here, its turn is not.
        let second = || {
            let running = Arc::clone(&running);
            make().run(move |_| {
                assert_eq!(running.load(Ordering::SeqCst), 0, "two turns of one group overlap");
                async { Ok::<_, Error>(()) }
            })
        };
        let mut second = Box::pin(second());
        for _ in 0..100 {
            assert!(poll_once(second.as_mut()).is_pending(), "let in beside a running turn");
        }
        release.send(()).unwrap();
        second.await.unwrap();
    });
}

/// Goal: commits and a shutdown come through between the turns of a handler that blocks. Method: the
/// handler moves the clock itself, and looks at what was committed meanwhile.
#[test]
fn a_handler_that_blocks_its_thread_lets_commits_and_a_shutdown_through() {
    for in_place in [true, false] {
        let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
        let begun = Arc::new(AtomicUsize::new(0));
        let summary = world.block_on(async {
            fill(log.clone(), round_robin(100, 1000)).await;
            let consumer = match in_place {
                false => builder(&world, &log, &store),
                // Real time decides what blocking is: a busy loop below.
                true => ConsumerBuilder::new("test", log.clone(), store.clone()),
            };
            let consumer = consumer.commit_every(ms(20)).build().unwrap();
            let handle = consumer.handle();
            let (clock, begun) = (world.clone(), Arc::clone(&begun));
            consumer
                .run(move |_| {
                    let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
                    if in_place {
                        let end = std::time::Instant::now() + ms(5);
                        while std::time::Instant::now() < end {
                            std::hint::spin_loop();
                        }
                    } else {
                        clock.block(ms(50));
                    }
                    if number == 60 {
                        assert!(handle.counts().commits >= 3, "{:?}", handle.counts());
                        handle.request_shutdown();
                    }
                    async { Ok::<_, Error>(()) }
                })
                .await
                .unwrap()
        });
        assert_eq!(begun.load(Ordering::SeqCst), 60, "turns begun after the shutdown");
        assert_eq!((summary.turns_done, summary.turns_open), (60, 0));
        assert_eq!(world.block_on(progress_of(&log, &store, 0)).next, Offset::new(60));
    }
}

#[test]
fn a_handle_that_outlives_its_run_keeps_no_log_open() {
    let (world, store) = (Virtual::new(), MemoryStore::new());
    let log: Arc<dyn Log> = Arc::new(MemoryLog::new(1));
    world.block_on(fill(Arc::clone(&log), round_robin(2, 10)));
    let builder = ConsumerBuilder::new("test", Arc::clone(&log), store).runtime(world.clone());
    let consumer = builder.until_end().build().unwrap();
    let handle = consumer.handle();
    let summary = world.block_on(consumer.run_local(|_| async { Ok::<_, Error>(()) })).unwrap();
    assert_eq!(Arc::strong_count(&log), 1, "somebody still has the log");
    // It tells what the run came to, and nothing that is asked of it waits for ever.
    assert_eq!(handle.counts(), summary);
    assert_eq!(world.block_on(handle.shutdown()), 0);
    assert_eq!(handle.partitions(), []);
}

#[test]
fn the_drain_and_an_unanswered_commit_share_drain_within() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let result = world.block_on(async {
        fill(log.clone(), round_robin(2, 2)).await;
        let silent = Hooked::new(store.clone()).before(Call::Commit, pending);
        let consumer = builder(&world, &log, &store).store(silent).build().unwrap();
        let (handle, clock) = (consumer.handle(), world.clone());
        let run = consumer.run(move |turn: Turn| {
            let clock = clock.clone();
            async move {
                clock.sleep(Duration::from_secs(20 * turn.offset().get())).await;
                Ok::<_, Error>(())
            }
        });
        let stop = async {
            world.sleep(ms(500)).await;
            handle.request_shutdown();
        };
        futures::join!(run, stop).0
    });
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(world.elapsed(), ms(30_500));
}

#[test]
fn until_end_leaves_later_records_to_the_next_run_if_the_handler_postpones_them() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(3), MemoryStore::new());
    let effects = Effects::default();
    world.block_on(fill(log.clone(), round_robin(33, 33)));
    for round in 1..=3 {
        let ends = log.ends(Position::End).shared();
        let handler = async |turn: Turn| {
            let ends = ends.clone().await.map_err(Failure::permanent)?;
            let end = ends.get(turn.partition().number() as usize);
            if end.is_none_or(|end| turn.offset() >= *end) {
                return Err(Failure::postpone(Duration::from_secs(3_600)));
            }
            // Long enough for the follow-ups of other keys to be read.
            world.sleep(ms(10 * turn.offset().get())).await;
            fill(log.clone(), [(turn.group().unwrap().to_string(), round.to_string())]).await;
            effects.add(&turn);
            Ok(())
        };
        let run = builder(&world, &log, &store).until_end().run_local(handler);
        let summary = world.block_on(run).unwrap();
        assert!(summary.turns_done == 33 && summary.turns_postponed > 0, "{summary:?}");
    }
    assert_eq!(effects.assert_ordered_and_complete(99), 0);
    assert!(world.elapsed() < ms(10_000), "{:?}", world.elapsed());
}
