//! Seeks and skips beside dead letters and parked groups.

use std::future::pending;
use std::pin::pin;

use futures::executor::block_on;
use futures::future::select;
use procession::backend::OneOrMany;
use procession::consumer::OutOfRange;
use procession::dead_letter::LETTER_HEADER;
use procession::offsets::SubscriptionOffsets;
use procession::{
    Appending, Budget, Class, ConsumerBuilder, Error, ErrorKind, Letters, Log, Offset, Outcome,
    Partition, Policy, SeekTo,
};
use procession_memory::MemoryLog;

use crate::shop::{Shop, beside, ms};
use crate::support::Virtual;
use crate::support::hooked::{Call, Hooked};

/// One partition in which group "a" has its records 0, 1 and 2 at offsets 0, 3 and 6.
fn shop(bad: &[&str]) -> (Shop, MemoryLog) {
    let shop = Shop { log: MemoryLog::new(1), ..Shop::new(bad) };
    shop.send(0..3);
    (shop, MemoryLog::new(2))
}

fn offsets(shop: &Shop) -> SubscriptionOffsets {
    SubscriptionOffsets::new("test", shop.log.clone(), shop.store.clone())
}

fn seek(shop: &Shop, to: u64) {
    let seek = offsets(shop).seek(SeekTo::Offset(Offset::new(to))).drop_unfinished();
    block_on(seek.execute()).unwrap();
    shop.fix_handler();
    shop.done.lock().unwrap().clear();
}

/// Parks records, and drops the consumer before it commits them.
fn crash_after_parking(shop: &mut Shop, log: &MemoryLog) {
    let (own, builder) = (shop.clone(), shop.builder(Policy::park(log.clone())));
    let run = builder.commit_every(ms(1_000_000)).run(move |turn| own.clone().handle(turn));
    let crash = shop.world.sleep(ms(1_000));
    shop.world.block_on(async { drop(select(pin!(run), pin!(crash)).await) });
    shop.world = Virtual::new();
}

#[test]
fn dead_letters_at_or_above_the_new_position_run_again_and_are_retired() {
    for policy in [Policy::park as fn(MemoryLog) -> Policy, Policy::cascade, Policy::dead_letter] {
        for (to, done) in [(0, &["0", "1", "2"][..]), (3, &["1", "2"])] {
            let (shop, log) = shop(&["a:1"]);
            shop.run(policy(log.clone())).unwrap();
            seek(&shop, to);
            shop.run(policy(log.clone())).unwrap();
            assert_eq!(shop.done_of("a"), done);
            assert_eq!(shop.letters(&log), [""; 0]);
            assert_eq!(shop.warnings_with("delivered again"), 1);
        }
    }
}

#[test]
fn a_seek_after_a_crash_skips_no_record_that_has_a_dead_letter() {
    let (mut shop, log) = shop(&["a:1"]);
    crash_after_parking(&mut shop, &log);
    seek(&shop, 1);
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(shop.done_of("a"), ["1", "2"]);
    assert_eq!(shop.letters(&log), [""; 0]);
}

#[test]
fn a_group_that_is_parked_below_the_new_position_is_never_overtaken() {
    for seeks in [&[1][..], &[4], &[9], &[0, 9]] {
        let (shop, log) = shop(&["a:0"]);
        shop.run(Policy::park(log.clone())).unwrap();
        seeks.iter().for_each(|to| seek(&shop, *to));
        shop.send(3..4);
        assert_eq!(shop.run(Policy::Stop).unwrap_err().kind(), ErrorKind::Config);
        shop.run(Policy::park(log.clone())).unwrap();
        assert_eq!(shop.done_of("a"), [""; 0]);
        assert_eq!(shop.letters(&log), ["4 parked"]);
        block_on(Letters::new(log.clone()).redrive("a")).unwrap();
        shop.run(Policy::park(log)).unwrap();
        assert_eq!(shop.done_of("a"), ["0", "1", "2", "3"]);
    }
}

#[test]
fn lost_parked_records_are_still_reported_after_a_seek_and_can_be_replayed() {
    let (shop, log) = shop(&["a:0"]);
    shop.run(Policy::park(log.clone())).unwrap();
    let (partition, first) = block_on(Letters::new(log.clone()).show("a")).unwrap()[0].0;
    log.trim(partition, first.after()).unwrap();
    seek(&shop, 9);
    assert_eq!(shop.run(Policy::park(log.clone())).unwrap_err().kind(), ErrorKind::Trimmed);
    seek(&shop, 0);
    shop.run_with(shop.builder(Policy::park(log)).abandon_letters()).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
}

#[test]
fn a_skip_after_a_crash_keeps_parked_groups_parked() {
    let (mut shop, log) = shop(&["a:0"]);
    crash_after_parking(&mut shop, &log);
    shop.fix_handler();
    shop.done.lock().unwrap().clear();
    let skip = offsets(&shop).skip(Partition::new(0), Offset::new(4));
    assert!(!block_on(skip.execute()).unwrap().was_finished);
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(shop.done_of("a"), [""; 0]);
    assert_eq!(shop.done_of("b"), ["0", "2"]);
    assert_eq!(shop.letters(&log), ["3 parked"]);
}

#[test]
fn a_group_continues_after_a_skip_of_the_record_that_parked_it_before_a_crash() {
    for (offset, done, left) in [(0, &["1", "2"][..], &[][..]), (3, &[], &["2 parked"])] {
        let (mut shop, log) = shop(&["a:0"]);
        crash_after_parking(&mut shop, &log);
        let skip = offsets(&shop).skip(Partition::new(0), Offset::new(offset));
        assert!(!block_on(skip.execute()).unwrap().was_finished);
        shop.run(Policy::park(log.clone())).unwrap();
        assert_eq!(shop.done_of("a"), done);
        assert_eq!(shop.letters(&log), left);
    }
}

#[test]
fn dead_letters_come_back_when_a_seek_abandons_their_replay() {
    for policy in [Policy::park as fn(MemoryLog) -> Policy, Policy::dead_letter] {
        for (replayed, to, left) in [(0, 9, "0 1 2"), (1, 9, "1 2"), (0, 4, "0 1 2"), (3, 9, "")] {
            let (shop, log) = shop(&["a:0", "a:1", "a:2"]);
            shop.run(policy(log.clone())).unwrap();
            seek(&shop, 0);
            // The replay stops at a record of the group.
            shop.break_at(&[&format!("a:{replayed}")]);
            let stops =
                shop.builder(Policy::Stop).on_exhausted_of(Class::Corrupt, policy(log.clone()));
            assert_eq!(shop.run_with(stops).is_ok(), replayed == 3);
            assert_eq!(shop.letters(&log), [""; 0]);

            seek(&shop, to);
            shop.break_at(&["a:2"]);
            for _ in 0..2 {
                shop.run(policy(log.clone())).unwrap();
            }
            assert_eq!(shop.done_of("a"), [""; 0]);
            shop.fix_handler();
            block_on(Letters::new(log.clone()).redrive_all()).unwrap();
            shop.run(policy(log)).unwrap();
            assert_eq!(shop.done_of("a").join(" "), left, "{replayed} replayed, then to {to}");
        }
    }
}

/// Seeks past all records, and returns those that a redrive then runs.
fn abandon_and_redrive(shop: &Shop, log: &MemoryLog) -> Vec<String> {
    seek(shop, 9);
    shop.run(Policy::park(log.clone())).unwrap();
    block_on(Letters::new(log.clone()).redrive_all()).unwrap();
    shop.run(Policy::park(log.clone())).unwrap();
    assert_eq!(shop.letters(log), [""; 0]);
    shop.done.lock().unwrap().clone()
}

/// Runs while the records at these offsets hang, and crashes after a commit.
fn replay_without(shop: &mut Shop, policy: Policy, hanging: &'static [u64]) {
    let own = shop.clone();
    let run = shop.builder(policy).run(move |turn| {
        let (own, hangs) = (own.clone(), hanging.contains(&turn.offset().get()));
        async move { if hangs { pending().await } else { own.handle(turn).await } }
    });
    let crash = shop.world.sleep(ms(10_000));
    shop.world.block_on(async { drop(select(pin!(run), pin!(crash)).await) });
    shop.world = Virtual::new();
}

/// Parks the groups a and b, and finishes the replay of b only.
fn replay_only_b() -> (Shop, MemoryLog) {
    let (mut shop, log) = shop(&["a:0", "b:0"]);
    shop.run(Policy::park(log.clone())).unwrap();
    seek(&shop, 0);
    replay_without(&mut shop, Policy::park(log.clone()), &[0]);
    assert_eq!(shop.done_of("b"), ["0", "1", "2"]);
    (shop, log)
}

#[test]
fn a_letter_whose_record_succeeded_in_a_replay_does_not_come_back_after_a_second_one() {
    let (mut shop, log) = replay_only_b();
    seek(&shop, 0);
    replay_without(&mut shop, Policy::park(log.clone()), &[0, 1]);
    assert_eq!(abandon_and_redrive(&shop, &log), ["a:0", "a:1", "a:2"]);
}

#[test]
fn a_letter_whose_record_succeeded_in_a_replay_does_not_come_back_after_a_skip() {
    let (shop, log) = replay_only_b();
    for offset in [0, 3] {
        block_on(offsets(&shop).skip(Partition::new(0), Offset::new(offset)).execute()).unwrap();
    }
    assert_eq!(abandon_and_redrive(&shop, &log), ["a:2"]);
}

#[test]
fn the_letters_of_a_finished_replay_do_not_come_back_with_older_ones() {
    let (mut shop, log) = shop(&["a:0", "b:1"]);
    shop.run(Policy::dead_letter(log.clone())).unwrap();
    seek(&shop, 4);
    shop.break_at(&["c:2"]);
    shop.run(Policy::dead_letter(log.clone())).unwrap();
    seek(&shop, 0);
    replay_without(&mut shop, Policy::dead_letter(log.clone()), &[0, 1, 2]);
    assert_eq!(abandon_and_redrive(&shop, &log), ["a:0", "c:2"]);
}

#[test]
fn letters_from_several_replays_come_back_once_and_in_order() {
    // The claim after the seek to 1 both restores a letter and retires one.
    for to in [0, 1] {
        let (mut shop, log) = shop(&["a:0", "b:1", "b:2"]);
        let policy = || Policy::dead_letter(log.clone());
        shop.run(policy()).unwrap();
        seek(&shop, 0);
        shop.break_at(&["b:0", "b:1"]);
        replay_without(&mut shop, policy(), &[0, 7]);
        seek(&shop, to);
        replay_without(&mut shop, policy(), &[0, 1]);
        assert_eq!(abandon_and_redrive(&shop, &log).len(), 4, "to {to}");
        assert_eq!(shop.done_of("b"), ["0", "1", "2"], "to {to}");
    }
}

/// Parks group a, and starts a replay that ends before any of its records has run.
fn interrupted_replay(commits: bool) -> (Shop, MemoryLog) {
    let (mut shop, log) = shop(&["a:0"]);
    shop.run(Policy::park(log.clone())).unwrap();
    seek(&shop, 0);
    if commits {
        replay_without(&mut shop, Policy::park(log.clone()), &[0, 1, 2]);
    }
    for _ in 0..2 {
        let store = Hooked::new(shop.store.clone()).before(Call::Commit, pending);
        let builder = ConsumerBuilder::new("test", shop.log.clone(), store);
        let builder = builder.runtime(shop.world.clone()).on_exhausted(Policy::park(log.clone()));
        let run = builder.run_local(|turn| shop.clone().handle(turn));
        drop(shop.world.block_on(select(Box::pin(run), Box::pin(shop.world.sleep(ms(1_000))))));
    }
    assert_eq!(shop.letters(&log), [""; 0]);
    (shop, log)
}

fn trim(shop: &Shop, to: u64) {
    shop.log.trim(Partition::new(0), Offset::new(to)).unwrap();
}

fn redrive(shop: &Shop, log: &MemoryLog) -> Vec<String> {
    block_on(Letters::new(log.clone()).redrive("a")).unwrap();
    shop.run(Policy::park(log.clone())).unwrap();
    shop.done_of("a")
}

#[test]
fn letters_come_back_after_a_seek_although_the_claim_that_retired_them_committed_nothing() {
    let (shop, log) = interrupted_replay(false);
    assert_eq!(abandon_and_redrive(&shop, &log), ["a:0", "a:1", "a:2"]);
}

#[test]
fn discarded_letters_do_not_come_back_although_a_crashed_claim_has_listed_them() {
    let (mut shop, log) = shop(&["a:0"]);
    shop.run(Policy::park(log.clone())).unwrap();
    seek(&shop, 0);
    let finishes_nothing = Hooked::new(log.clone()).on_append(|log, batch| {
        let record = batch.records.as_slice()[0].1.clone();
        if !record.headers().get(LETTER_HEADER).unwrap().starts_with(b"finished") {
            return log.append(batch);
        }
        let error = Error::new(ErrorKind::Unavailable, "append");
        Appending::ready(OneOrMany::One(Outcome::Refused(record, error)))
    });
    replay_without(&mut shop, Policy::park(finishes_nothing), &[]);
    assert_eq!(shop.letters(&log), ["3 parked"]);
    block_on(Letters::new(log.clone()).discard("a")).unwrap();
    replay_without(&mut shop, Policy::park(log.clone()), &[0]);
    assert_eq!(abandon_and_redrive(&shop, &log), [""; 0]);
}

#[test]
fn letters_come_back_when_retention_passes_an_interrupted_replay() {
    for (commits, to) in [(false, 1), (false, 9), (true, 4), (true, 9)] {
        let (shop, log) = interrupted_replay(commits);
        trim(&shop, to);
        let builder = shop.builder(Policy::park(log.clone()));
        shop.run_with(builder.out_of_range(OutOfRange::Earliest)).unwrap();
        assert_eq!(shop.done_of("a"), [""; 0]);
        assert_eq!(shop.letters(&log), ["3 parked"], "{commits}, {to}");
        assert_eq!(shop.warnings_with("back in log"), 1);
        assert_eq!(redrive(&shop, &log), ["0", "1", "2"]);
    }
}

#[test]
fn other_policies_stop_when_retention_passes_a_replay_and_a_seek_restores_its_letters() {
    for policy in [OutOfRange::Fail, OutOfRange::Latest] {
        let (shop, log) = interrupted_replay(true);
        trim(&shop, 2);
        let result = shop.run_with(shop.builder(Policy::park(log.clone())).out_of_range(policy));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Trimmed);
        assert_eq!(abandon_and_redrive(&shop, &log), ["a:0", "a:1", "a:2"]);
    }
}

#[test]
fn letters_come_back_when_retention_passes_a_running_replay() {
    // Without isolation the main reader finds the gap, and with it the reader of the backlog.
    for isolated_groups_max in [0, 8] {
        let (shop, log) = shop(&["a:0"]);
        shop.send(3..200);
        shop.run(Policy::park(log.clone())).unwrap();
        seek(&shop, 0);
        let builder = shop.builder(Policy::park(log.clone())).out_of_range(OutOfRange::Earliest);
        let builder =
            builder.budget(Budget::new(32, 1 << 20)).isolated_groups_max(isolated_groups_max);
        beside(&shop, builder, async |shop, handle| {
            shop.world.sleep(ms(20)).await;
            handle.pause_group("a");
            shop.world.sleep(ms(10_000)).await;
            assert_eq!(shop.done_of("b").len() == 200, isolated_groups_max > 0);
            trim(&shop, 450);
            handle.resume_group("a");
            shop.world.sleep(ms(10_000)).await;
            handle.request_shutdown();
        });
        assert_eq!(shop.done_of("b").last().unwrap(), "199");
        assert_eq!(redrive(&shop, &log), (0..200).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

#[test]
fn a_record_before_a_parked_one_is_not_repeated_after_its_redrive() {
    let (mut shop, log) = shop(&["a:1"]);
    crash_after_parking(&mut shop, &log);
    shop.fix_handler();
    block_on(Letters::new(log.clone()).redrive("a")).unwrap();
    shop.run(Policy::park(log)).unwrap();
    assert_eq!(shop.done_of("a"), ["0", "1", "2"]);
    assert_eq!(shop.done_of("b"), ["0", "1", "2", "0", "1", "2"]);
}
