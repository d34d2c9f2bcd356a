//! Workers, deliveries, drains and commits on threads of their own, at every moment.

use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use shuttle::future::block_on;
use shuttle::thread;

use super::Delivery;
use super::config::Options;
use super::driver::{EngineInlet, commit};
use super::engine::Engine;
use super::state::Accepted;
use super::state::fixtures::{CLAIM, LiveSeat, PARTITION, chunk};
use super::worker::Worker;
use crate::executor::{Chains, ChainsOptions, Turn};
use crate::failure::BoxError;
use crate::interleavings::{Quiet, Still, explore};
use crate::membership::{Drain, Drained, Event, Inlet};
use crate::observe::Asked;
use crate::signal::{Seen, Signal};
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::types::{Epoch, LogUuid, Offset, Progress};
use crate::{Error, ErrorKind};

/// A store that takes its time over a commit, and refuses to be asked for two at once.
#[derive(Default)]
struct SlowStore {
    busy: AtomicBool,
    next: AtomicU64,
}

#[async_trait]
impl OffsetStore for SlowStore {
    async fn claim(
        &self,
        _: &Key,
        _: Epoch,
        _: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        unreachable!("claimed already")
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        assert!(!self.busy.swap(true, Ordering::SeqCst), "a commit overtakes another");
        shuttle::future::yield_now().await;
        for commit in batch {
            let before = self.next.swap(commit.progress.next.get(), Ordering::SeqCst);
            assert!(before <= commit.progress.next.get(), "an older snapshot lands last");
        }
        self.busy.store(false, Ordering::SeqCst);
        Ok(batch.iter().map(|_| Committed::Done).collect())
    }

    async fn read(&self, _: &Key) -> Result<Option<Progress>, Error> {
        Ok(None)
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        Ok(Vec::new())
    }

    async fn forget(&self, _: &Key) -> Result<(), Error> {
        Ok(())
    }
}

/// An engine that has claimed one partition, and has nothing of it yet.
fn engine(workers: usize, concurrency: usize, store: Arc<SlowStore>) -> Arc<Engine> {
    let options = Options { concurrency, seed: Some(1), ..Options::default() };
    let chains = Chains::new(ChainsOptions::new().seed((1, 2)));
    let subscription: Arc<str> = "s".into();
    let engine = Engine::new(
        super::state::Executor::Default(Box::new(chains)),
        vec![Quiet::new()],
        store,
        Arc::clone(&subscription),
        Still::new(),
        options,
    );
    let engine = Arc::new(engine);
    engine.set_workers(workers);
    engine.update(|state, effects| state.joined(Arc::new(LiveSeat), effects));
    EngineInlet(Arc::clone(&engine)).event(Event::Assigned(vec![PARTITION]));
    let (log, partition) = (LogUuid::from_u128(1), PARTITION.partition);
    let key = Arc::new(Key { subscription, log, partition });
    let (progress, asked) = (Progress::at(Offset::ZERO), Asked::default());
    let accepted = Accepted {
        claim: CLAIM,
        key,
        progress,
        end: None,
        keys: None,
        asked,
        had_pointer: false,
        growth: None,
    };
    let start = |_| ready(Ok(accepted.clone())).boxed().shared();
    for (_, claim) in engine.locked(|state| state.assignment().start_claims(start)) {
        assert!(claim.now_or_never().is_some());
    }
    engine.finish_claims(&[PARTITION]);
    engine
}

/// Records of these groups arrive, from this offset on.
fn arrive(engine: &Arc<Engine>, from: u64, groups: &[&'static str]) {
    EngineInlet(Arc::clone(engine)).event(Event::Records(CLAIM, chunk(from, groups)));
}

/// Opened step by step, by another thread than the one that waits for it.
#[derive(Default)]
struct Gate(Mutex<(u32, Option<Waker>)>);

impl Gate {
    async fn passed(&self, steps: u32) {
        poll_fn(|cx| {
            let mut gate = self.0.lock().unwrap();
            if gate.0 >= steps {
                return Poll::Ready(());
            }
            gate.1 = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn open(&self) {
        let waker = {
            let mut gate = self.0.lock().unwrap();
            gate.0 += 1;
            gate.1.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// What the handlers of a test have seen.
#[derive(Default)]
struct Scene {
    gate: Gate,
    running: [AtomicBool; 2],
    last: [AtomicU64; 2],
    done: AtomicUsize,
}

/// Goal: whatever comes while workers go to sleep is run, once, in the order of its group. Method:
/// two workers with one place each, records that arrive in three chunks, and a turn that waits for
/// another thread; the run is closed by the last turn. A wake-up that is lost is a deadlock.
#[test]
fn workers_that_go_to_sleep_miss_no_record_no_wake_up_and_no_end() {
    explore(5_000, || workers_run_four_records(2));
}

/// The same for one worker, which no other one can stand in for.
#[test]
fn a_worker_on_its_own_misses_no_record_no_wake_up_and_no_end() {
    explore(5_000, || workers_run_four_records(1));
}

fn workers_run_four_records(count: usize) {
    let engine = engine(count, 2, Arc::default());
    let scene = Arc::new(Scene::default());
    let workers: Vec<_> = (0..count)
        .map(|index| {
            let (engine, scene) = (Arc::clone(&engine), Arc::clone(&scene));
            let places = 2 / count;
            thread::spawn(move || {
                let closes = Arc::clone(&engine);
                let handler = move |turn: Turn| {
                    let (engine, scene) = (Arc::clone(&closes), Arc::clone(&scene));
                    async move {
                        let group = usize::from(turn.group().unwrap().as_str() == Some("b"));
                        let overlap = scene.running[group].swap(true, Ordering::SeqCst);
                        assert!(!overlap, "two turns of a group");
                        let offset = turn.offset().get() + 1;
                        let before = scene.last[group].swap(offset, Ordering::SeqCst);
                        assert!(before < offset, "out of order");
                        if turn.offset() == Offset::ZERO {
                            scene.gate.passed(1).await;
                            // The wake-up for this may come while that for the first is served.
                            scene.gate.passed(2).await;
                        }
                        scene.running[group].store(false, Ordering::SeqCst);
                        if scene.done.fetch_add(1, Ordering::SeqCst) == 3 {
                            engine.close(Ok(())).unwrap();
                        }
                        Ok::<(), BoxError>(())
                    }
                };
                block_on(Worker::new(engine, index, handler, places));
            })
        })
        .collect();
    arrive(&engine, 0, &["a"]);
    arrive(&engine, 1, &["b", "a"]);
    scene.gate.open();
    scene.gate.open();
    arrive(&engine, 3, &["b"]);
    workers.into_iter().for_each(|worker| worker.join().unwrap());
    assert_eq!(scene.done.load(Ordering::SeqCst), 4);
}

/// The next delivery, as a stream waits for it.
async fn next_delivery(engine: &Arc<Engine>) -> Delivery {
    let mut next = Vec::new();
    let turn = poll_fn(|cx| {
        if !engine.deliver(&mut next, engine.runtime.now()) {
            engine.set_waker(0, cx.waker());
            engine.deliver(&mut next, engine.runtime.now());
        }
        next.pop().map_or(Poll::Pending, Poll::Ready)
    });
    Delivery::new(turn.await, Arc::clone(engine), 0)
}

/// Goal: a verdict from another thread makes room and frees its group, and the stream hears of it.
/// Method: at most one delivery at a time; a second thread ends each, a third brings the records.
#[test]
fn a_verdict_on_another_thread_wakes_the_stream_that_waits_for_room() {
    explore(5_000, || {
        let engine = engine(1, 1, Arc::default());
        let handed = Arc::new((Mutex::new(Vec::new()), Signal::default()));
        let judge = {
            let handed = Arc::clone(&handed);
            thread::spawn(move || {
                let mut seen = Seen::default();
                for _ in 0..3 {
                    let delivery: Delivery = block_on(async {
                        loop {
                            if let Some(delivery) = handed.0.lock().unwrap().pop() {
                                break delivery;
                            }
                            handed.1.changed(&mut seen).await;
                        }
                    });
                    delivery.ack().unwrap();
                }
            })
        };
        let brings = {
            let engine = Arc::clone(&engine);
            thread::spawn(move || {
                arrive(&engine, 0, &["a"]);
                arrive(&engine, 1, &["a", "b"]);
            })
        };
        let mut offsets = Vec::new();
        for _ in 0..3 {
            let delivery = block_on(next_delivery(&engine));
            offsets.push(delivery.offset().get());
            handed.0.lock().unwrap().push(delivery);
            handed.1.notify();
        }
        let a = offsets.iter().position(|offset| *offset == 0);
        assert!(a < offsets.iter().position(|offset| *offset == 1), "{offsets:?}");
        brings.join().unwrap();
        judge.join().unwrap();
    });
}

/// Goal: a drain ends when its last turn does, says all that was acknowledged, and nothing begins
/// behind it. Method: one delivery is acknowledged on one thread, another asks for the next record,
/// a third drains.
#[test]
fn a_drain_hears_of_the_last_verdict_and_nothing_begins_behind_it() {
    explore(5_000, || drained_beside_a_verdict(|drain| block_on(drain.until_ended())));
}

/// The same for a callback that blocks its thread.
#[test]
fn a_drain_that_blocks_its_thread_hears_of_the_last_verdict() {
    explore(5_000, || drained_beside_a_verdict(Drain::wait));
}

fn drained_beside_a_verdict(wait: fn(Drain) -> Vec<Drained>) {
    let engine = engine(1, 2, Arc::default());
    arrive(&engine, 0, &["a", "a"]);
    let delivery = block_on(next_delivery(&engine));
    let acknowledges = thread::spawn(move || delivery.ack().unwrap());
    let asks = {
        let engine = Arc::clone(&engine);
        thread::spawn(move || {
            let mut next = Vec::new();
            engine.deliver(&mut next, engine.runtime.now());
            // The group's next, unless the drain came first.
            if let Some(turn) = next.pop() {
                assert_eq!(turn.offset().get(), 1);
                Delivery::new(turn, Arc::clone(&engine), 0).ack().unwrap();
            }
        })
    };
    let drained = wait(engine.drain(&[PARTITION], Duration::MAX));
    let [Drained { claim: Some(CLAIM), progress: Some(progress), open: 0, .. }] = &drained[..]
    else {
        panic!("{drained:?}")
    };
    assert!(progress.next.get() >= 1, "what was acknowledged is finished: {drained:?}");
    assert_eq!(engine.locked(|state| state.open_turns()), 0);
    assert!(
        !engine.deliver(&mut Vec::new(), engine.runtime.now()),
        "something begins behind the drain"
    );
    EngineInlet(Arc::clone(&engine)).event(Event::Lost(vec![PARTITION]));
    acknowledges.join().unwrap();
    asks.join().unwrap();
}

/// Goal: the verdict on a turn of a lost partition is told that it came too late. Method: the
/// partition is lost on one thread while its turn is acknowledged on another; once the loss was told
/// nothing counts any more.
#[test]
fn a_verdict_beside_a_loss_counts_or_is_told_that_it_came_too_late() {
    explore(5_000, || {
        let engine = engine(1, 1, Arc::default());
        arrive(&engine, 0, &["a"]);
        let delivery = block_on(next_delivery(&engine));
        let told = Arc::new(AtomicBool::new(false));
        let lost = {
            let (engine, told) = (Arc::clone(&engine), Arc::clone(&told));
            thread::spawn(move || {
                EngineInlet(engine).event(Event::Lost(vec![PARTITION]));
                told.store(true, Ordering::SeqCst);
            })
        };
        let late = told.load(Ordering::SeqCst);
        match delivery.ack() {
            Ok(()) => assert!(!late, "it counts although the partition was lost"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Fenced),
        }
        lost.join().unwrap();
        assert_eq!(engine.locked(|state| state.open_turns()), 0);
        assert!(engine.partitions().is_empty());
    });
}

/// Goal: commits of several threads go to the store one after another, and each thread's own work
/// is durable when its commit answers. Method: two threads acknowledge and commit; the store
/// refuses two at once and an older snapshot behind a newer one.
#[test]
fn commits_of_two_threads_neither_overlap_nor_leave_anything_out() {
    explore(5_000, || {
        let store = Arc::new(SlowStore::default());
        let engine = engine(1, 2, Arc::clone(&store));
        arrive(&engine, 0, &["a", "b"]);
        let first = block_on(next_delivery(&engine));
        let second = block_on(next_delivery(&engine));
        let other = {
            let engine = Arc::clone(&engine);
            thread::spawn(move || {
                first.ack().unwrap();
                block_on(commit(&engine)).unwrap();
            })
        };
        second.ack().unwrap();
        block_on(commit(&engine)).unwrap();
        other.join().unwrap();
        assert_eq!(store.next.load(Ordering::SeqCst), 2);
    });
}
