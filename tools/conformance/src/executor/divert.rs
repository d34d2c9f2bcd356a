//! Diverting records: moving them to another log instead of running them again.

use std::time::Duration;

use procession_core::{Hold, Offset, Progress, Rest, Revoke, Verdict};

use super::driver::*;
use super::{ExecutorSetup, Factory, Knob};

const DIVERT: Verdict = Verdict { terminal: 0, rest: Rest::Divert };
const WAIT: Duration = Duration::from_secs(10);

fn setup() -> ExecutorSetup {
    ExecutorSetup { turn_records_max: 4, ..ExecutorSetup::default() }
}

/// A permanently failed record is returned alone as a divert, and again each time diverting fails.
/// Its group runs nothing until it is terminal, and then continues.
///
/// # Panics
/// If the executor breaks the contract.
pub fn a_record_that_is_to_be_moved_comes_once_as_a_divert_and_its_group_goes_on(
    factory: Factory<'_>,
) {
    let check = "a_record_that_is_to_be_moved_comes_once_as_a_divert_and_its_group_goes_on";
    let mut driver = Driver::new(check, factory, setup());
    let place = partition(0, 0);
    let (claim, a) = (driver.assign(place, 1), scope(place, "a"));
    driver.admit(claim, (0..12).map(|n| (n, "a")));
    let turn = driver.run("the group has records");
    let completed = driver.complete(&turn, DIVERT);
    assert!(!completed.progressed, "a record that is to be diverted is not terminal");
    assert!(completed.runnable, "it is to be diverted at once");

    let again = |at, counted| Rest::Again { at, counted };
    let (now, later) = (driver.now, driver.now + WAIT);
    let failures = [
        (Rest::Divert, 2),
        (again(now, false), 3),
        (again(later, true), 3),
        (Rest::Nothing, 4),
        (Rest::Hold, 4),
    ];
    for (rest, attempt) in failures {
        let turn = driver.divert("its verdict was `Divert`, and it was not diverted yet");
        assert_eq!(offsets(&turn), [0], "the record that failed, alone");
        assert_eq!(turn.attempt(), attempt, "one more than the attempts that were counted");
        driver.idle("the record is being diverted: nothing of its group runs");
        driver.complete(&turn, Verdict { terminal: 0, rest });
        if rest == again(later, true) {
            assert_eq!(driver.idle("it waits to be diverted"), Some(later), "until when");
            driver.pass(WAIT);
        }
        if rest == Rest::Hold {
            driver.idle("the verdict was `Hold`: the group is blocked");
            driver.executor().hold(&a, None);
        }
    }
    assert_eq!(driver.executor().progress(claim), None, "it was not diverted yet");
    let turn = driver.divert("it was not diverted yet");
    let completed = driver.done(&turn);
    assert!(completed.progressed && completed.runnable, "it is terminal, and its group continues");
    assert_eq!(driver.finished(claim, "one record was diverted").next.get(), 1, "only that one");

    // The last of a turn, where turns have several.
    let turn = driver.run("the record before was diverted");
    assert_eq!((offsets(&turn)[0], turn.attempt()), (1, 1), "the next record starts at attempt 1");
    let last = turn.records().len() as u64;
    let terminal = last as u32 - 1;
    driver.complete(&turn, Verdict { terminal, rest: Rest::Divert });
    let turn = driver.divert("the last of the turn is to be diverted");
    assert_eq!(offsets(&turn), [last], "those before it became terminal");
    assert_eq!(turn.attempt(), 2, "it was in one turn before");

    driver.admit(claim, [(12, "b")]);
    if driver.has(Knob::LaneOfItsOwn) {
        let other = driver.run("another group is not affected");
        assert_eq!(offsets(&other), [12], "the other group");
        driver.done(&other);
    }
    driver.done(&turn);
    let mut ran = driver.finish_all();
    ran.retain(|offset| *offset < 12);
    assert_eq!(ran, Vec::from_iter(last + 1..12), "the others run, in order");
    assert_eq!(
        driver.finished(claim, "every record is finished"),
        Progress::at(Offset::new(13)),
        "progress covers every record"
    );
}

/// No hold makes a record run again once it is to be diverted. A blocked group keeps it; a
/// cascading group diverts it and then its successors. A new claim starts without this state.
///
/// # Panics
/// If the executor breaks the contract.
pub fn a_record_that_is_to_be_moved_runs_again_only_under_another_claim(factory: Factory<'_>) {
    let check = "a_record_that_is_to_be_moved_runs_again_only_under_another_claim";
    let mut driver = Driver::new(check, factory, setup());
    let place = partition(0, 0);
    let a = scope(place, "a");
    let mut claim = driver.assign(place, 1);
    driver.admit(claim, (0..9).map(|n| (n, "a")));
    let turn = driver.run("the group has records");
    driver.executor().hold(&a, Some(Hold::Blocked));
    driver.complete(&turn, DIVERT);
    driver.idle("the group was blocked before its record was to be diverted");
    for hold in [Hold::Parked, Hold::Cascading] {
        driver.executor().hold(&a, None);
        driver.executor().hold(&a, Some(hold));
        let turn = driver.divert("the group is not blocked any more");
        assert_eq!(
            offsets(&turn),
            [0],
            "the record that failed, alone, even if the whole group is diverted"
        );
        driver.executor().hold(&a, Some(Hold::Blocked));
        driver.complete(&turn, DIVERT);
        driver.idle("the group is blocked");
    }
    driver.executor().hold(&a, Some(Hold::Cascading));
    let turn = driver.divert("the group is cascading");
    assert_eq!(
        offsets(&turn),
        [0],
        "the record that failed, alone, even if the whole group is diverted"
    );
    driver.done(&turn);
    let turn = driver.divert("the others follow");
    assert_eq!(offsets(&turn)[0], 1, "in order");
    // Where several follow at once, only the first of them is diverted.
    let rest = Rest::Again { at: driver.now, counted: false };
    driver.complete(&turn, Verdict { terminal: 1, rest });
    driver.executor().hold(&a, None);

    // Waiting to be diverted, and being diverted.
    for (epoch, open) in [(2, false), (3, true)] {
        let turn = driver.run("the group was released");
        driver.complete(&turn, DIVERT);
        let turn = open.then(|| driver.divert("the record is to be diverted"));
        let done = driver.finished(claim, "two records are finished, or more");
        if epoch == 2 {
            driver.executor().revoke(claim, Revoke::Fence);
        }
        claim = driver.assign_from(place, epoch, &done);
        let first = done.next.get();
        driver.admit(claim, (first..9).map(|n| (n, "a")));
        if let Some(turn) = turn {
            driver.idle("a turn of the old claim is open");
            driver.done(&turn);
        }
        let turn = driver.run("a new claim runs a record that the old one was to divert");
        assert_eq!(
            (offsets(&turn)[0], turn.attempt()),
            (first, 1),
            "a new claim starts at attempt 1"
        );
        driver.complete(&turn, Verdict { terminal: 1, rest: Rest::Nothing });
    }
    driver.finish_all();
    assert_eq!(
        driver.finished(claim, "every record is finished"),
        Progress::at(Offset::new(9)),
        "progress covers every record"
    );
}
