//! A log of letters that is full, silent, or not sure: no letter is lost, and only those who must wait do.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::select;
use procession::dead_letter::Letter;
use procession::{
    Budget, ErrorKind, Letters, Log, Offset, Partition, Policy, Position, Router, Want,
};
use procession_memory::MemoryLog;

use crate::faulty_logs::{FaultyLog, log_that_refuses_once, silent_log, size_limited_log};
use crate::shop::{Shop, beside, ms, refusals};
use crate::support::{Virtual, fill};

/// The groups whose letters go where nobody answers, and the others.
fn silent_and_others(shop: &Shop) -> (Vec<&'static str>, Vec<&'static str>) {
    let info = shop.log.info();
    let is_silent = |group: &&str| info.router.route(group.as_bytes(), info.partitions) == 0;
    let groups: (Vec<_>, Vec<_>) = ["a", "b", "c"].into_iter().partition(is_silent);
    assert!(!groups.0.is_empty() && !groups.1.is_empty());
    groups
}

/// Goal: a record that fails where nobody answers keeps no others waiting than those of its partition.
/// Method: one of each partition fails at the same moment.
#[test]
fn a_partition_that_does_not_answer_keeps_no_letter_of_another_waiting() {
    let (shop, dead) = (Shop::new(&["a:0", "b:0", "c:0"]), MemoryLog::new(2));
    let silent = Arc::new(AtomicBool::new(false));
    let policy = Policy::dead_letter(silent_log(dead, Arc::clone(&silent)));
    beside(&shop, shop.builder(policy), |shop, handle| async move {
        // The claims are there by then.
        shop.world.sleep(ms(1)).await;
        silent.store(true, Ordering::SeqCst);
        shop.world.sleep(ms(5_000)).await;
        let (silent, others) = silent_and_others(&shop);
        assert!(silent.into_iter().all(|group| shop.done_of(group).is_empty()));
        assert!(others.into_iter().all(|group| shop.done_of(group) == ["1", "2"]));
        handle.shutdown().await;
    });
}

/// As above, for groups on their way back: what is newer waits until it is durable that they are home.
#[test]
fn a_partition_that_does_not_answer_keeps_no_group_of_another_from_coming_home() {
    let (shop, parked) = (Shop::new(&["a:0", "b:0", "c:0"]), MemoryLog::new(2));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    shop.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    shop.send(3..4);
    let silent = Arc::new(AtomicBool::new(false));
    let policy = Policy::park(silent_log(parked, Arc::clone(&silent)));
    let own = shop.clone();
    let run = shop.builder(policy).run(move |turn| own.clone().handle(turn));
    shop.world.block_on(async {
        let crash = async {
            // The letters are being read by then.
            shop.world.sleep(ms(1)).await;
            silent.store(true, Ordering::SeqCst);
            shop.world.sleep(ms(5_000)).await;
        };
        drop(select(pin!(run), pin!(crash)).await);
    });
    let (silent, others) = silent_and_others(&shop);
    assert!(silent.into_iter().all(|group| shop.done_of(group) == ["0", "1", "2"]));
    assert!(others.into_iter().all(|group| shop.done_of(group) == ["0", "1", "2", "3"]));
}

#[test]
fn a_run_ends_though_the_log_of_letters_does_not_answer() {
    let (shop, parked) = (Shop::new(&["a:0"]), MemoryLog::new(1));
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    shop.world.block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
    let silent = Arc::new(AtomicBool::new(false));
    let policy = Policy::park(silent_log(parked.clone(), Arc::clone(&silent)));
    beside(&shop, shop.builder(policy), |shop, handle| async move {
        // The letters are being read by then, and the first of them ends during the shutdown.
        shop.world.sleep(ms(1)).await;
        silent.store(true, Ordering::SeqCst);
        handle.shutdown().await;
    });
    shop.run(Policy::park(parked)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "0", "1", "2"]);
}

#[test]
fn a_full_log_of_letters_keeps_one_group_waiting_and_takes_its_record_when_there_is_room() {
    let (shop, dead) = (Shop::new(&["a:1"]), FaultyLog::new());
    beside(&shop, shop.builder(Policy::dead_letter(dead.clone())), |shop, handle| async move {
        // The claims are there by then.
        shop.world.sleep(ms(1)).await;
        dead.set(Some(ErrorKind::Full));
        shop.world.sleep(ms(5_000)).await;
        assert_eq!((shop.done_of("a"), refusals(&shop)), (vec!["0".to_owned()], 1));
        assert_eq!(shop.done_of("b").len() + shop.done_of("c").len(), 6);
        dead.set(None);
        shop.world.sleep(ms(2_000)).await;
        assert_eq!(shop.done_of("a"), ["0", "2"]);
        assert_eq!(Letters::new(dead.log.clone()).list().await.unwrap().len(), 1);
        handle.shutdown().await;
    });
}

/// Records in a log of letters that are letters, also those that count for nothing.
fn written(shop: &Shop, log: &MemoryLog) -> usize {
    shop.world.block_on(async {
        let end = log.ends(Position::End).await.unwrap()[0];
        let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
        let chunk = log.read(&[want], Budget::MAX).await.unwrap().remove(0);
        assert_eq!(chunk.next, end);
        chunk.records.iter().filter(|stored| Letter::read(stored).is_some()).count()
    })
}

/// Goal: a letter is written once, whatever the log says. Method: the log takes it and says that it does not
/// know, or that it has had it for long.
#[test]
fn a_letter_is_looked_for_before_it_is_written_again() {
    for trouble in [ErrorKind::Unknown, ErrorKind::Repeated] {
        let (shop, parked) = (Shop::new(&["a:0"]), FaultyLog::new());
        let log = parked.log.clone();
        beside(&shop, shop.builder(Policy::park(parked.clone())), |shop, handle| async move {
            // The claims are there by then.
            shop.world.sleep(ms(1)).await;
            parked.set(Some(trouble));
            shop.world.sleep(ms(10_000)).await;
            parked.set(None);
            shop.world.sleep(ms(2_000)).await;
            handle.shutdown().await;
        });
        assert_eq!((written(&shop, &log), shop.letters(&log)), (3, vec!["3 parked".to_owned()]));
        shop.fix_handler();
        shop.world.block_on(Letters::new(log.clone()).redrive_all()).unwrap();
        for _ in 0..2 {
            shop.run(Policy::park(log.clone())).unwrap();
            assert_eq!(
                (shop.done_of("a").join(" "), shop.letters(&log).len()),
                ("0 1 2".into(), 0)
            );
        }
    }
}

/// A group stays parked until all its dead letters are redriven. The redrive is requested while the outcome of one
/// more append to the park log is unknown.
#[test]
fn a_group_does_not_come_back_without_a_letter_that_may_be_there() {
    let (shop, parked) = (Shop::new(&["a:0"]), FaultyLog::new());
    shop.run(Policy::park(parked.clone())).unwrap();
    let log = parked.log.clone();
    beside(&shop, shop.builder(Policy::park(parked.clone())), |shop, handle| async move {
        shop.world.sleep(ms(1)).await;
        parked.set(Some(ErrorKind::Unknown));
        fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(10)).await;
        shop.fix_handler();
        Letters::new(parked.log.clone()).redrive("a").await.unwrap();
        shop.world.sleep(ms(10)).await;
        parked.set(None);
        shop.world.sleep(ms(5_000)).await;
        handle.shutdown().await;
    });
    for _ in 0..2 {
        assert_eq!((shop.done_of("a").join(" "), shop.letters(&log).len()), ("0 1 2 3".into(), 0));
        shop.run(Policy::park(log.clone())).unwrap();
    }
}

/// As above, and it is redriven before the log has found out that it does not know.
#[test]
fn an_order_that_comes_while_a_letter_is_under_way_is_obeyed_whatever_becomes_of_it() {
    let (shop, mut parked) = (Shop::new(&["a:0"]), FaultyLog::new());
    shop.run(Policy::park(parked.clone())).unwrap();
    let log = parked.log.clone();
    parked.slow = Some(shop.world.clone());
    beside(&shop, shop.builder(Policy::park(parked.clone())), |shop, handle| async move {
        shop.world.sleep(ms(1)).await;
        parked.set(Some(ErrorKind::Unknown));
        fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(50)).await;
        shop.fix_handler();
        Letters::new(parked.log.clone()).redrive("a").await.unwrap();
        shop.world.sleep(ms(10)).await;
        parked.set(None);
        shop.world.sleep(ms(5_000)).await;
        handle.shutdown().await;
    });
    assert_eq!((shop.done_of("a").join(" "), shop.letters(&log).len()), ("0 1 2 3".into(), 0));
}

/// Goal: what no log takes is not lost. Method: a record that is too large for the park log is in the middle
/// of a group that waits there, and those behind it are not.
#[test]
fn a_record_that_is_too_large_for_a_letter_stays_and_so_does_what_is_behind_it() {
    let shop = Shop::new(&["a:0"]);
    let big = "9".repeat(2_000);
    let records = [big.clone(), "4".to_owned()].map(|payload| ("a".to_owned(), payload));
    shop.world.block_on(fill(shop.log.clone(), records));
    let parked = size_limited_log(Arc::new(1_000.into()));
    let run = || shop.run(Policy::park(parked.clone())).unwrap();
    run();
    run();
    assert_eq!(shop.letters(&parked.inner), ["3 parked"]);
    shop.fix_handler();
    shop.world.block_on(Letters::new(parked.inner.clone()).redrive("a")).unwrap();
    run();
    assert_eq!(shop.done_of("a"), ["0", "1", "2", &big, "4"]);
}

#[test]
fn a_group_with_a_record_that_was_too_large_is_tried_again_when_it_is_released() {
    let shop = Shop::new(&["a:0"]);
    let limit = Arc::new(AtomicUsize::new(1_000));
    let parked = size_limited_log(Arc::clone(&limit));
    shop.world.block_on(fill(shop.log.clone(), [("a".to_owned(), "9".repeat(2_000))]));
    let log = parked.inner.clone();
    beside(&shop, shop.builder(Policy::park(parked)), |shop, handle| async move {
        shop.world.sleep(ms(5_000)).await;
        assert_eq!(refusals(&shop), 1);
        limit.store(10_000, Ordering::SeqCst);
        assert!(handle.retry_blocked("a") && !handle.retry_blocked("b"));
        shop.world.sleep(ms(5_000)).await;
        assert!(!handle.retry_blocked("a"), "it waits no more");
        handle.shutdown().await;
    });
    assert_eq!(shop.letters(&log), ["4 parked"]);
}

/// Goal: a record of a parked group is not lost though the log took only the one behind it. Method: the
/// process ends before both are written again, or after that.
#[test]
fn a_letter_counts_for_nothing_without_the_one_before_it() {
    for end in [500, 5_000] {
        let mut shop = Shop::new(&["a:0"]);
        let has_refused = Arc::new(AtomicBool::new(false));
        let parked = Arc::new(log_that_refuses_once(Arc::clone(&has_refused)));
        let (own, log) = (shop.clone(), parked.inner.clone());
        let policy = Policy::park(Arc::clone(&parked));
        let run = shop.builder(policy).run(move |turn| own.clone().handle(turn));
        let end = shop.world.sleep(ms(end));
        shop.world.block_on(async { drop(select(pin!(run), pin!(end)).await) });
        assert!(has_refused.load(Ordering::SeqCst), "it took everything");
        shop.world = Virtual::new();
        shop.fix_handler();
        shop.world.block_on(Letters::new(log.clone()).redrive_all()).unwrap();
        for _ in 0..2 {
            shop.run(Policy::park(log.clone())).unwrap();
            let left = shop.letters(&log).len();
            assert_eq!((shop.done_of("a").join(" "), left), ("0 1 2".into(), 0));
        }
    }
}

#[test]
fn what_fails_again_is_remembered_though_the_log_was_full_just_then() {
    let (shop, parked) = (Shop::new(&["a:0"]), FaultyLog::new());
    shop.run(Policy::park(parked.clone())).unwrap();
    let log = parked.log.clone();
    beside(&shop, shop.builder(Policy::park(parked.clone())), |shop, handle| async move {
        // It runs for 5 ms, and the log is full when it fails.
        Letters::new(parked.log.clone()).redrive("a").await.unwrap();
        shop.world.sleep(ms(2)).await;
        parked.set(Some(ErrorKind::Full));
        shop.world.sleep(ms(2_000)).await;
        parked.set(None);
        shop.world.sleep(ms(2_000)).await;
        handle.shutdown().await;
    });
    let found = shop.world.block_on(Letters::new(log.clone()).show("a")).unwrap();
    assert_eq!(found.iter().map(|(_, letter)| letter.attempts).collect::<Vec<_>>(), [2, 0, 0]);
    // The order was obeyed, and is not in force any more.
    shop.fix_handler();
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), [""; 0]);
}

#[test]
fn nothing_of_a_partition_runs_before_its_log_of_letters_has_answered() {
    let (shop, parked) = (Shop::new(&["a:1"]), FaultyLog::new());
    shop.run(Policy::park(parked.clone())).unwrap();
    shop.fix_handler();
    shop.send(3..4);
    parked.set(Some(ErrorKind::Unavailable));
    beside(&shop, shop.builder(Policy::park(parked.clone())), |shop, handle| async move {
        shop.world.sleep(ms(5_000)).await;
        assert_eq!((shop.done_of("b").len(), refusals(&shop)), (3, 2), "one for each partition");
        parked.set(None);
        shop.world.sleep(ms(2_000)).await;
        // Which group waits there is known again.
        assert_eq!((shop.done_of("a").len(), shop.done_of("b").len()), (1, 4));
        handle.shutdown().await;
    });
}

#[test]
fn a_group_whose_record_is_too_large_to_dead_letter_counts_as_blocked() {
    let big = "9".repeat(900);
    let shop = Shop::new(&[&format!("a:{big}")]);
    shop.world.block_on(fill(shop.log.clone(), [("a".to_owned(), big)]));
    let dead = size_limited_log(Arc::new(1_000.into()));
    let summary = shop.run(Policy::dead_letter(dead)).unwrap();
    assert_eq!((summary.records_dead, summary.groups_blocked), (0, 1));
}

#[test]
fn pending_dead_letter_writes_delay_new_turns_for_at_most_a_second() {
    let (shop, silent) = (Shop::new(&[]), Arc::new(AtomicBool::new(false)));
    let failing = || (0..5_000).map(|n| (format!("bad-{n}"), "0".to_owned()));
    shop.bad.lock().unwrap().extend(failing().map(|(group, _)| format!("{group}:0")));
    let policy = Policy::dead_letter(silent_log(MemoryLog::new(1), Arc::clone(&silent)));
    beside(&shop, shop.builder(policy), |shop, handle| async move {
        shop.world.sleep(ms(100)).await;
        silent.store(true, Ordering::SeqCst);
        fill(shop.log.clone(), failing()).await;
        shop.world.sleep(ms(500)).await;
        assert_eq!(handle.load().open, 2048);
        fill(shop.log.clone(), [("a".to_owned(), "3".to_owned())]).await;
        shop.world.sleep(ms(1_000)).await;
        assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
        handle.shutdown().await;
    });
}
