//! Progress that is reset or restored from outside: records with old dead letters are delivered again.

use std::pin::pin;

use futures::executor::block_on;
use futures::future::select;
use procession::{Commit, Epoch, Key, Letters, Offset, OffsetStore, Partition, Policy, Progress};
use procession_memory::{MemoryLog, MemoryStore};

use crate::shop::{Shop, ms};
use crate::support::Virtual;

const POLICIES: [fn(MemoryLog) -> Policy; 3] = [Policy::park, Policy::cascade, Policy::dead_letter];

/// One partition in which group "a" has its records 0, 1 and 2 at offsets 0, 3 and 6.
fn shop(bad: &[&str]) -> (Shop, MemoryLog) {
    let shop = Shop { log: MemoryLog::new(1), ..Shop::new(bad) };
    shop.send(0..3);
    (shop, MemoryLog::new(2))
}

fn claim(shop: &Shop) -> (Key, Epoch, Progress) {
    let key = block_on(shop.store.list()).unwrap().remove(0);
    let (epoch, progress) = block_on(shop.store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap();
    (key, epoch, progress)
}

fn overwrite(shop: &Shop, progress: &Progress) {
    let (key, epoch, _) = claim(shop);
    block_on(shop.store.commit(&[Commit { key: &key, epoch, progress }])).unwrap();
    shop.done.lock().unwrap().clear();
}

fn reset(shop: &Shop, to: u64) {
    overwrite(shop, &Progress::at(Offset::new(to)));
}

fn redrive(shop: &Shop, log: &MemoryLog, group: &str) {
    shop.fix_handler();
    block_on(Letters::new(log.clone()).redrive(group)).unwrap();
    shop.run(Policy::park(log.clone())).unwrap();
}

/// Starts a consumer and drops it during its first turns.
fn crash(shop: &mut Shop, policy: Policy) {
    let own = shop.clone();
    let run = shop.builder(policy).run(move |turn| own.clone().handle(turn));
    let crash = shop.world.sleep(ms(2));
    shop.world.block_on(async { drop(select(pin!(run), pin!(crash)).await) });
    shop.world = Virtual::new();
    shop.running.lock().unwrap().clear();
}

#[test]
fn a_reset_retires_waiting_dead_letters_and_reports_them() {
    for policy in POLICIES {
        let (shop, log) = shop(&["a:1"]);
        shop.run(policy(log.clone())).unwrap();
        shop.fix_handler();
        reset(&shop, 0);
        shop.run(policy(log.clone())).unwrap();
        assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
        assert_eq!(shop.letters(&log), [""; 0]);
        assert_eq!(shop.warnings_with("delivered again"), 1);
    }
}

#[test]
fn a_record_that_fails_again_after_a_reset_is_parked_once() {
    let (shop, log) = shop(&["a:1"]);
    shop.run(Policy::park(log.clone())).unwrap();
    for _ in 0..2 {
        reset(&shop, 0);
        assert_eq!(shop.run(Policy::park(log.clone())).unwrap().records_parked, 2);
        assert_eq!(shop.letters(&log), ["2 parked"]);
    }
    redrive(&shop, &log, "a");
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_group_with_a_dead_letter_below_the_new_position_stays_parked() {
    for position in [1, 4, 9] {
        let (shop, log) = shop(&["a:0"]);
        shop.run(Policy::park(log.clone())).unwrap();
        shop.fix_handler();
        reset(&shop, position);
        shop.run(Policy::park(log.clone())).unwrap();
        assert_eq!(shop.done_of("a"), [""; 0]);
        assert_eq!(shop.letters(&log), ["3 parked"]);
        redrive(&shop, &log, "a");
        assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
    }
}

#[test]
fn a_dead_letter_whose_source_record_is_gone_survives_a_reset() {
    let (shop, log) = shop(&["a:0"]);
    shop.run(Policy::park(log.clone())).unwrap();
    shop.fix_handler();
    shop.log.trim(Partition::new(0), Offset::new(2)).unwrap();
    reset(&shop, 0);
    let builder = shop.builder(Policy::park(log.clone()));
    shop.run_with(builder.out_of_range(procession::consumer::OutOfRange::Earliest)).unwrap();
    assert_eq!(shop.letters(&log), ["3 parked"]);
    redrive(&shop, &log, "a");
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_crash_during_a_replay_skips_nothing() {
    for with_park_log in [true, false] {
        // The dead letters of "b" stay, so every claim reads those of "a" as well.
        let (mut shop, log) = shop(&["b:0", "a:2"]);
        shop.run(Policy::park(log.clone())).unwrap();
        redrive(&shop, &log, "a");
        reset(&shop, 3);
        crash(&mut shop, if with_park_log { Policy::park(log.clone()) } else { Policy::Skip });
        shop.run(Policy::park(log.clone())).unwrap();
        assert_eq!(shop.done_of("a"), ["1", "2"]);
        assert_eq!(shop.letters(&log), ["3 parked"]);
    }
}

#[test]
fn restoring_the_progress_of_a_stopped_consumer_replays_later_dead_letters() {
    let (shop, log) = shop(&["a:3"]);
    shop.run(Policy::park(log.clone())).unwrap();
    let (.., saved) = claim(&shop);
    shop.send(3..5);
    shop.run(Policy::park(log.clone())).unwrap();
    redrive(&shop, &log, "a");
    overwrite(&shop, &saved);
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), ["3", "4"]);
}

#[test]
fn a_restored_store_that_reuses_an_epoch_skips_nothing() {
    let (mut shop, log) = shop(&["b:0", "a:4"]);
    shop.run(Policy::park(log.clone())).unwrap();
    let (key, epoch, saved) = claim(&shop);
    shop.send(3..6);
    shop.run(Policy::park(log.clone())).unwrap();
    shop.fix_handler();
    shop.store = MemoryStore::new();
    block_on(shop.store.claim(&key, epoch, Some(Offset::ZERO))).unwrap();
    block_on(shop.store.commit(&[Commit { key: &key, epoch, progress: &saved }])).unwrap();
    shop.done.lock().unwrap().clear();
    crash(&mut shop, Policy::park(log.clone()));
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), ["3", "4", "5"]);
    assert_eq!(shop.done_of("b"), [""; 0], "it stays parked");
    assert_eq!(shop.warnings_with("delivered again"), 1);
}

#[test]
fn a_checkpoint_that_an_older_version_carried_along_reports_no_loss() {
    let (shop, log) = shop(&["a:1"]);
    shop.run(Policy::park(log.clone())).unwrap();
    let (.., mut saved) = claim(&shop);
    redrive(&shop, &log, "a");
    // After a redrive, 0.1.0 removes mark 3 and keeps the unknown mark 4.
    assert_eq!(saved.marks[..2], [3, 4]);
    saved.marks = saved.marks.slice(6..);
    overwrite(&shop, &saved);
    log.trim(Partition::new(0), Offset::new(u64::MAX)).unwrap();
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.warnings_with("were deleted"), 0);
}

#[test]
fn an_offset_that_another_client_commits_beyond_parked_records_is_reported_once() {
    let (shop, parked) = shop(&["b:0", "c:1"]);
    let run = || shop.run(Policy::park(parked.clone())).unwrap();
    run();
    run();
    shop.send(3..6);
    reset(&shop, 18);
    run();
    run();
    assert_eq!(shop.warnings_with("another client has committed an offset while 2 keys"), 1);
    assert_eq!(shop.warnings_with("seek the partition to offset 1 "), 1);
    let letters = Letters::new(parked.clone());
    let listed = block_on(letters.list()).unwrap();
    for result in [
        block_on(letters.redrive("b")),
        block_on(letters.redrive(&listed[0])),
        block_on(letters.redrive_newest("b")),
        block_on(letters.redrive_all()),
    ] {
        assert!(result.unwrap_err().to_string().contains("seek the partition to offset 1 "));
    }
    shop.fix_handler();
    reset(&shop, 1);
    run();
    assert_eq!(shop.done_of("b"), ["0", "1", "2", "3", "4", "5"]);
    assert_eq!(shop.warnings_with("another client"), 1);
}

#[test]
fn a_passed_key_is_redriven_once_it_is_released_or_parked_again() {
    let (shop, parked) = shop(&["b:0", "c:1", "c:6"]);
    let (run, letters) =
        (|| shop.run(Policy::park(parked.clone())).unwrap(), Letters::new(parked.clone()));
    run();
    shop.send(3..6);
    reset(&shop, 18);
    run();
    block_on(letters.bypass("b")).unwrap();
    block_on(letters.discard("c")).unwrap();
    run();
    shop.send(6..7);
    run();
    shop.fix_handler();
    block_on(letters.redrive_all()).unwrap();
    run();
    assert_eq!(shop.done_of("b"), ["6", "0", "1", "2"]);
    assert_eq!(shop.done_of("c"), ["6"]);
}
