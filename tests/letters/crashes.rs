//! Letters when a process is gone, a partition moves, or records are trimmed.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures::StreamExt;
use futures::future::{Either, select};
use procession::consumer::Order;
use procession::executor::{Chains, ChainsOptions};
use procession::membership::{Event, LocalMembership};
use procession::{
    Commit, Consumer, ConsumerBuilder, Epoch, ErrorKind, Failure, Key, Letters, Log, Offset,
    OffsetStore, Partition, Policy, Position, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::InletSpy;

use crate::custom_executor::CountsLookups;
use crate::faulty_logs::silent_log;
use crate::shop::{Shop, beside, ms};
use crate::support::hooked::{Call, Hooked};
use crate::support::{Virtual, fill};

/// Goal: what a crash left to be committed is committed, also where nothing else comes. Method: the first
/// run parks the only record and is dropped before a commit; the second one finds its letter.
#[test]
fn a_letter_that_was_found_is_progress_and_is_committed() {
    let (world, log, parked) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
    let (store, committed) = (MemoryStore::new(), Arc::new(Mutex::new(Vec::new())));
    let letters = Letters::new(parked.clone());
    world.block_on(async {
        fill(log.clone(), [("a".to_owned(), "0".to_owned())]).await;
        for commit_every in [ms(1_000_000), ms(10)] {
            committed.lock().unwrap().clear();
            let noted = Arc::clone(&committed);
            let store = Hooked::new(store.clone()).on_commit(move |store, batch| {
                noted.lock().unwrap().extend(batch.iter().map(|commit| commit.progress.next));
                store.commit(batch)
            });
            let run = ConsumerBuilder::new("test", log.clone(), store)
                .runtime(world.clone())
                .workers(1)
                .commit_every(commit_every)
                .on_exhausted(Policy::park(parked.clone()))
                .run(|_: Turn| async { Err::<(), _>(Failure::permanent("no such case")) });
            let crash = world.sleep(ms(1_000));
            select(Box::pin(run), Box::pin(crash)).await;
            assert_eq!(letters.list().await.unwrap().len(), 1);
        }
    });
    assert_eq!(committed.lock().unwrap().last(), Some(&Offset::new(1)));
}

/// Goal: progress passes a record only once its letter is durable. Method: the log of letters never says
/// so, everything else is committed, and then the process is gone.
#[test]
fn a_record_whose_letter_was_never_written_runs_again_after_a_crash() {
    let (mut shop, dead) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let silent = Arc::new(AtomicBool::new(false));
    let policy = Policy::dead_letter(silent_log(dead.clone(), Arc::clone(&silent)));
    let own = shop.clone();
    let run = shop.builder(policy).run(move |turn| {
        let (own, silent) = (own.clone(), Arc::clone(&silent));
        async move {
            let result = own.handle(turn).await;
            silent.fetch_or(result.is_err(), Ordering::SeqCst);
            result
        }
    });
    let crashed = shop.world.block_on(async {
        let crash = pin!(shop.world.sleep(ms(5_000)));
        matches!(select(pin!(run), crash).await, Either::Right(_))
    });
    assert!(crashed);
    assert_eq!(shop.done_of("b").len() + shop.done_of("c").len(), 6);
    shop.world = Virtual::new();
    shop.fix_handler();
    shop.run(Policy::dead_letter(dead)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

/// Found by simulation (seed 172): nothing new came, so nothing was committed, and the log kept for ever
/// what had long been moved.
#[test]
fn what_was_moved_before_a_crash_is_committed_by_the_next_owner() {
    // That groups wait is to be written down as well; dead letters alone have nothing else to say.
    let policies =
        [(Policy::park as fn(MemoryLog) -> Policy, "3 parked"), (Policy::dead_letter, "3 dead")];
    for (policy, letters) in policies {
        let (mut shop, log) = (Shop::new(&["a:0", "b:0", "c:0"]), MemoryLog::new(1));
        let full = Arc::new(AtomicBool::new(false));
        for life in 0..2 {
            shop.world = Virtual::new();
            full.store(false, Ordering::SeqCst);
            let is_full = Arc::clone(&full);
            let store = Hooked::new(shop.store.clone()).fail_if(
                Call::Commit,
                ErrorKind::Unavailable,
                move || is_full.load(Ordering::SeqCst),
            );
            let builder = ConsumerBuilder::new("test", shop.log.clone(), store)
                .runtime(shop.world.clone())
                .on_exhausted(policy(log.clone()));
            let full = Arc::clone(&full);
            let run = builder.run(move |_: Turn| {
                full.store(true, Ordering::SeqCst);
                async { Err::<(), _>(Failure::permanent("no such case")) }
            });
            let crash = shop.world.sleep(ms(5_000));
            shop.world.block_on(async { drop(select(pin!(run), pin!(crash)).await) });
            assert_eq!(shop.letters(&log), [letters; 3], "life {life}");
        }
        let ends = shop.world.block_on(shop.log.ends(Position::End)).unwrap();
        for key in shop.world.block_on(shop.store.list()).unwrap() {
            let claimed = shop.world.block_on(shop.store.claim(&key, Epoch::FIRST, None)).unwrap();
            assert_eq!(claimed.unwrap().1.next, ends[key.partition.get() as usize]);
        }
    }
}

#[test]
fn a_letter_whose_verdict_comes_after_its_partition_was_lost_runs_again() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.send(3..5);
    shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
    let spy = InletSpy::default();
    let builder = shop.builder(Policy::park(parked)).membership(spy.clone());
    let seen = shop.world.block_on(async {
        let mut stream = builder.stream().unwrap();
        let mut first = None;
        while first.is_none() {
            let delivery = stream.next().await.unwrap().unwrap();
            match delivery.group().unwrap() == "a" {
                true => first = Some(delivery),
                false => delivery.ack().unwrap(),
            }
        }
        let first = first.unwrap();
        assert_eq!(first.payload(), b"0");
        let inlet = spy.inlet();
        // It comes straight back to the same member.
        inlet.event(Event::Lost(vec![first.partition()]));
        inlet.event(Event::Assigned(vec![first.partition()]));
        shop.world.sleep(ms(500)).await;
        assert_eq!(first.ack().unwrap_err().kind(), ErrorKind::Fenced);
        let mut seen = Vec::new();
        while seen.len() < 5 {
            let delivery = stream.next().await.unwrap().unwrap();
            if delivery.group().unwrap() == "a" {
                seen.push(String::from_utf8_lossy(delivery.payload()).into_owned());
            }
            delivery.ack().unwrap();
        }
        seen
    });
    assert_eq!(seen, ["0", "1", "2", "3", "4"]);
}

/// Its record runs elsewhere, and may well succeed there.
#[test]
fn a_failure_of_a_partition_that_was_lost_ends_no_run() {
    let shop = Shop::new(&[]);
    let spy = InletSpy::default();
    let builder = shop.builder(Policy::Stop).membership(spy.clone());
    shop.world.block_on(async {
        let mut stream = builder.stream().unwrap();
        let first = stream.next().await.unwrap().unwrap();
        let inlet = spy.inlet();
        inlet.event(Event::Lost(vec![first.partition()]));
        inlet.event(Event::Assigned(vec![first.partition()]));
        let fenced = first.reject(Failure::permanent("the sink knows a newer owner")).unwrap_err();
        assert_eq!(fenced.kind(), ErrorKind::Fenced);
        for _ in 0..9 {
            stream.next().await.unwrap().unwrap().ack().unwrap();
        }
    });
}

#[test]
fn a_crash_between_a_letter_and_the_progress_leaves_one_letter_and_runs_nothing_again() {
    let (shop, dead) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let own = shop.clone();
    let run = shop.builder(Policy::dead_letter(dead.clone())).run(move |t| own.clone().handle(t));
    // The first turns end after 5 ms, and the first commit would come after 100.
    shop.world.block_on(async {
        let crash = pin!(shop.world.sleep(ms(7)));
        assert!(matches!(select(pin!(run), crash).await, Either::Right(_)));
    });
    assert_eq!(shop.letters(&dead), ["1 dead"]);
    shop.fix_handler();
    shop.run(Policy::dead_letter(dead.clone())).unwrap();
    assert_eq!(
        (shop.done_of("a").join(" "), shop.letters(&dead)),
        ("1 2".into(), vec!["1 dead".into()])
    );
}

/// Without an order, the first record is still running when the second one fails. The next run always has an order.
/// The custom executor does not report its order.
#[test]
fn after_a_crash_a_dead_letter_covers_earlier_records_only_if_they_ran_in_order() {
    let cases = [(Order::PerGroup, 0), (Order::PerPartition, 0), (Order::Unordered, 1)];
    for ((order, repeats), is_custom) in cases.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let (world, log, dead) = (Virtual::new(), MemoryLog::new(1), MemoryLog::new(1));
        let (store, starts) = (MemoryStore::new(), Arc::new(Mutex::new(Vec::new())));
        world.block_on(async {
            fill(log.clone(), ["0", "1"].map(|it| ("a".to_owned(), it.to_owned()))).await;
            for order in [order, Order::PerGroup] {
                starts.lock().unwrap().clear();
                let starts = Arc::clone(&starts);
                let builder = ConsumerBuilder::new("test", log.clone(), store.clone());
                let chains = Chains::new(ChainsOptions::new().order(order));
                let builder = match is_custom {
                    true => builder.executor(CountsLookups(chains, Arc::default())),
                    false => builder.order(order),
                };
                let run = builder
                    .runtime(world.clone())
                    .on_exhausted(Policy::dead_letter(dead.clone()))
                    .run(move |turn: Turn| {
                        starts.lock().unwrap().push(turn.offset());
                        async move {
                            match (turn.offset().get(), order) {
                                (0, Order::Unordered) => std::future::pending().await,
                                (0, _) => Ok(()),
                                _ => Err(Failure::permanent("no such case")),
                            }
                        }
                    });
                // The first commit would come after 100 ms.
                select(Box::pin(run), Box::pin(world.sleep(ms(7)))).await;
                assert_eq!(Letters::new(dead.clone()).show("a").await.unwrap().len(), 1);
            }
        });
        assert_eq!(*starts.lock().unwrap(), vec![Offset::ZERO; repeats], "{order:?}, {is_custom}");
    }
}

#[test]
fn letters_come_back_whole_though_their_own_log_was_trimmed() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    let everything = Offset::new(u64::MAX);
    (0..2).for_each(|number| shop.log.trim(Partition::new(number), everything).unwrap());
    shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
    shop.run(Policy::park(parked)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_redrive_continues_after_a_loss_that_was_accepted() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let letters = Letters::new(parked.clone());
    let builder = shop.builder(Policy::park(parked.clone())).abandon_letters();
    beside(&shop, builder, |shop, handle| async move {
        shop.world.sleep(ms(500)).await;
        shop.fix_handler();
        let (_, second) = letters.show("a").await.unwrap()[1].0;
        parked.trim(Partition::new(0), second).unwrap();
        letters.redrive("a").await.unwrap();
        fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(500)).await;
        assert_eq!(shop.done_of("a"), ["1", "2", "3"]);
        assert_eq!(shop.warnings_with("were deleted"), 1);
        handle.shutdown().await;
    });
}

#[test]
fn a_parked_group_stays_parked_when_its_partition_moves_and_comes_back_at_the_next_owner() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    let membership = LocalMembership::new();
    let member = || shop.builder(Policy::park(parked.clone())).membership(membership.clone());
    let (first, second) = (member().build().unwrap(), member().build().unwrap());
    let (one, other) = (first.handle(), second.handle());
    let run = |consumer: Consumer| {
        let own = shop.clone();
        consumer.run(move |turn| own.clone().handle(turn))
    };
    shop.world.block_on(async {
        let person = async {
            shop.world.sleep(ms(500)).await;
            shop.fix_handler();
            one.shutdown().await;
            fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
            shop.world.sleep(ms(500)).await;
            assert_eq!((shop.done_of("a").len(), other.partitions().len()), (0, 2));
            Letters::new(parked.clone()).redrive("a").await.unwrap();
            shop.world.sleep(ms(500)).await;
            other.shutdown().await;
        };
        let late = async {
            shop.world.sleep(ms(400)).await;
            run(second).await
        };
        let (first, second, ()) = futures::join!(run(first), late, person);
        assert_eq!(first.unwrap().records_parked + second.unwrap().records_parked, 4);
    });
    assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
}

/// Goal: a redrive is not lost with its owner. Method: it is cut in the middle, in order and by a crash,
/// again and again until everything has come back.
#[test]
fn a_redrive_that_was_cut_in_the_middle_goes_on_at_the_next_owner() {
    for crash in [false, true] {
        let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
        shop.send(3..12);
        shop.run(Policy::park(parked.clone())).unwrap();
        shop.fix_handler();
        shop.world.block_on(Letters::new(parked.clone()).redrive("a")).unwrap();
        for _ in 0..3 {
            let consumer = shop.builder(Policy::park(parked.clone())).build().unwrap();
            let (handle, own) = (consumer.handle(), shop.clone());
            let run = consumer.run(move |turn| own.clone().handle(turn));
            shop.world.block_on(async {
                let until = pin!(shop.world.sleep(ms(17)));
                if let (Either::Right(((), run)), false) = (select(pin!(run), until).await, crash) {
                    futures::join!(run, handle.shutdown()).0.unwrap();
                }
            });
        }
        shop.run(Policy::park(parked.clone())).unwrap();
        let done: Vec<u32> = shop.done_of("a").iter().map(|n| n.parse().unwrap()).collect();
        let mut next = 0;
        for number in &done {
            assert!(*number <= next, "{done:?}");
            next = next.max(number + 1);
        }
        assert_eq!((next, shop.letters(&parked).len()), (12, 0));
        assert!(crash || done.len() == 12, "an end in order repeats nothing: {done:?}");
    }
}

#[test]
fn a_discard_survives_a_claim_that_commits_nothing_over_overflowed_progress() {
    let mut shop = Shop { log: MemoryLog::new(1), ..Shop::new(&["a:1"]) };
    shop.send(0..3);
    let (parked, overflow) = (MemoryLog::new(1), MemoryLog::new(1));
    shop.world.block_on(async {
        // A mark that consumers preserve makes every commit overflow.
        let (log, partition) = (shop.log.info().uuid, Partition::new(0));
        let key = Key { subscription: "test".into(), log, partition };
        let claimed = shop.store.claim(&key, Epoch::FIRST, Some(Offset::ZERO)).await;
        let (epoch, mut progress) = claimed.unwrap().unwrap();
        progress.marks = [vec![200, 250, 1], vec![0; 250]].concat().into();
        shop.store.commit(&[Commit { key: &key, epoch, progress: &progress }]).await.unwrap();
    });
    let builder = |shop: &Shop, commit_takes| {
        let store = Hooked::new(shop.store.clone()).delay(Call::Commit, &shop.world, commit_takes);
        let builder = ConsumerBuilder::new("test", shop.log.clone(), store);
        let builder = builder.runtime(shop.world.clone()).workers(1).commit_every(ms(1_000_000));
        let builder = builder.progress_bytes_max(256).progress_overflow(overflow.clone());
        builder.on_exhausted(Policy::park(parked.clone()))
    };
    let crash = |shop: &mut Shop, commit_takes| {
        let own = shop.clone();
        let run = builder(shop, commit_takes).run(move |turn| own.clone().handle(turn));
        let crash = shop.world.sleep(ms(1_000));
        shop.world.block_on(async { drop(select(pin!(run), pin!(crash)).await) });
        shop.world = Virtual::new();
    };
    crash(&mut shop, ms(1));
    assert_eq!(shop.world.block_on(Letters::new(parked.clone()).discard("a")).unwrap(), 2);
    shop.fix_handler();
    crash(&mut shop, ms(5_000));
    shop.run_with(builder(&shop, ms(1))).unwrap();
    assert_eq!(shop.done_of("a"), ["0"]);
    assert_eq!(shop.letters(&parked), [""; 0]);
}
