//! Progress that must not outgrow its store.

use super::*;

/// Offsets that take ten bytes: what the bound is exact for.
const BASE: u64 = 1 << 63;

/// A claim from `BASE` on whose progress may take so many bytes. `done`, from there, is finished.
fn limited(bytes_max: usize, done: &[(u64, u64)]) -> Bench {
    let mut bench = Bench::new(ChainsOptions::new().progress_bytes_max(bytes_max));
    let mut ranges = Ranges::default();
    for (from, to) in done {
        ranges.push(Offset::new(BASE + from), Offset::new(BASE + to));
    }
    let progress = Progress::with_done(Offset::new(BASE), ranges);
    bench.chains.assign(claim(0, 1), &progress, bench.now);
    bench
}

/// Room for so many ranges of short numbers.
const fn room_for(ranges: usize) -> usize {
    Progress::bytes_max(ranges, 0) + 9
}

impl Bench {
    /// Admits one record a group, named by its offset from `BASE`.
    fn read(&mut self, offsets: impl IntoIterator<Item = u64>) {
        let stored = |offset: u64| stored(BASE + offset, Some(&offset.to_string()), 1);
        self.admit_stored(claim(0, 1), offsets.into_iter().map(stored).collect());
    }

    fn read_to(&mut self, next: u64) {
        let (partition, next) = (claim(0, 1).partition.partition, Offset::new(BASE + next));
        self.chains.admit(claim(0, 1), Chunk { partition, records: vec![], next }, self.now);
    }

    /// All that can start now, from `BASE`.
    fn begin(&mut self) -> Vec<(u64, TurnId)> {
        let turns = std::iter::from_fn(|| self.run());
        turns.map(|turn| (turn.offset().get() - BASE, turn.id())).collect()
    }

    fn state(&self, offset: u64) -> GroupState {
        self.chains.explain(&scope(0, &offset.to_string())).unwrap().state
    }

    fn bytes(&mut self) -> usize {
        self.chains.progress(claim(0, 1)).map_or(0, |progress| progress.to_bytes().len())
    }
}

fn names(turns: &[(u64, TurnId)]) -> Vec<u64> {
    turns.iter().map(|(offset, _)| *offset).collect()
}

#[test]
fn what_might_not_fit_waits_until_there_is_room() {
    let mut bench = limited(room_for(2), &[]);
    bench.read(0..6);
    let turns = bench.begin();
    assert_eq!(names(&turns), [0, 1, 2], "the first makes no range, the next two may");
    assert_eq!(bench.state(3), GroupState::Aside);
    // One range, and one more that may come: no room. Then one that has grown.
    assert!(!bench.done(turns[1].1).runnable);
    assert!(bench.done(turns[2].1).runnable);
    assert_eq!(names(&bench.begin()), [3]);
    assert!(bench.done(turns[0].1).runnable);
    assert_eq!(names(&bench.begin()), [4, 5]);
}

/// The record that everything waits for is blocked. What lies between finished records still runs.
#[test]
fn behind_a_blocked_record_runs_only_what_makes_the_progress_no_longer() {
    let mut bench = limited(0, &[(1, 2), (3, 4), (7, 9)]);
    bench.read([0, 2, 4, 5, 6]);
    let first = bench.begin();
    assert_eq!(names(&first), [0, 2], "the first, and the only one between two ranges");
    bench.chains.complete(first[0].1, Verdict { terminal: 0, rest: Rest::Hold }, bench.now);
    let before = Progress::with_done(Offset::new(BASE), Ranges::default()).to_bytes().len() + 6;
    bench.done(first[1].1);
    assert!(bench.bytes() < before, "what was too long already only became shorter");
    assert_eq!(bench.idle(), None);
    for offset in [4, 5, 6] {
        assert_eq!(bench.state(offset), GroupState::Aside);
    }
    bench.chains.hold(&scope(0, "0"), None);
    let mut ran = Vec::new();
    while let Some(turn) = bench.run() {
        ran.push(turn.offset().get() - BASE);
        assert!(bench.run().is_none(), "one at a time, as there is no room at all");
        bench.done(turn.id());
    }
    assert_eq!(ran, [0, 4, 5, 6]);
    assert_eq!(bench.progress(claim(0, 1)), Some((BASE + 9, vec![])));
}

/// The last range grows over a gap that is found only later.
#[test]
fn a_gap_that_follows_has_its_room() {
    let mut bench = limited(room_for(1), &[]);
    bench.read([0, 1]);
    let turns = bench.begin();
    assert_eq!(names(&turns), [0, 1]);
    bench.done(turns[1].1);
    bench.read_to(1 << 62);
    assert!(bench.bytes() > room_for(1) - 9 && bench.bytes() <= room_for(1), "{}", bench.bytes());
}

/// Reading on shows that there is nothing between a record and what was finished before the claim.
#[test]
fn a_gap_that_joins_two_ranges_lets_a_record_run() {
    let mut bench = limited(0, &[(1, 2), (4, 5), (9, 10)]);
    bench.read([0, 2, 3, 5]);
    assert_eq!(names(&bench.begin()), [0]);
    bench.read_to(9);
    assert_eq!(names(&bench.begin()), [5]);
}

#[test]
fn a_hold_leaves_its_room_to_others() {
    let mut bench = limited(room_for(1), &[]);
    bench.read(0..4);
    let turns = bench.begin();
    assert_eq!(names(&turns), [0, 1]);
    assert_eq!((bench.state(2), bench.state(3)), (GroupState::Aside, GroupState::Aside));
    assert_eq!(bench.idle(), None);
    // All of it is gone: there is room for one by itself.
    assert!(bench.done(turns[0].1).runnable);
    assert_eq!((bench.state(2), bench.state(3)), (GroupState::Ready, GroupState::Aside));
    // Something of another partition starts in between.
    bench.assign(claim(1, 1), 0);
    bench.admit(claim(1, 1), &[(0, "long"), (1, "long")]);
    assert_eq!(bench.run().unwrap().claim(), claim(1, 1));
    bench.chains.hold(&scope(0, "2"), Some(Hold::Blocked));
    assert_eq!(names(&bench.begin()), [3]);
    bench.chains.hold(&scope(0, "2"), None);
    assert_eq!(bench.state(2), GroupState::Aside);
}

#[test]
fn a_claim_is_full_of_what_is_finished_and_not_of_what_runs() {
    let mut bench = limited(room_for(2), &[]);
    for blocked in ["1", "3", "5"] {
        bench.chains.hold(&scope(0, blocked), Some(Hold::Blocked));
    }
    bench.read(0..7);
    let turns = bench.begin();
    assert_eq!((names(&turns), bench.state(6)), (vec![0, 2, 4], GroupState::Aside));
    assert!(!bench.chains.is_full(claim(0, 1)), "they may end side by side, and take less");
    bench.done(turns[1].1);
    bench.done(turns[2].1);
    assert!(bench.chains.is_full(claim(0, 1)));
    assert!(!bench.chains.is_full(claim(0, 2)), "of another claim nothing is known");
    bench.chains.hold(&scope(0, "1"), Some(Hold::Parked));
    bench.done(turns[0].1);
    let moved = bench.divert();
    bench.done(moved.id());
    assert!(!bench.chains.is_full(claim(0, 1)), "the first of them is gone");
}

#[test]
fn a_turn_of_several_records_is_cut_to_what_fits() {
    let options = ChainsOptions::new().batch(8, Duration::ZERO).progress_bytes_max(room_for(3));
    let mut bench = Bench::new(options);
    bench.assign(claim(0, 1), BASE);
    let records = |n: u64| stored(BASE + n, Some(if n.is_multiple_of(2) { "a" } else { "b" }), 1);
    bench.admit_stored(claim(0, 1), (0..8).map(records).collect());
    assert_eq!(offsets(&bench.run().unwrap()), [BASE], "four would not fit");
    assert_eq!(offsets(&bench.run().unwrap()), [BASE + 1]);
}

#[test]
fn a_held_group_is_moved_away_only_as_far_as_there_is_room() {
    for (ranges, moved) in [(8, 4), (7, 2), (4, 2), (3, 1)] {
        let mut bench = limited(room_for(ranges), &[]);
        bench.chains.hold(&scope(0, "a"), Some(Hold::Parked));
        let records = (0..5).map(|n| stored(BASE + n, Some(if n == 0 { "b" } else { "a" }), 1));
        bench.admit_stored(claim(0, 1), records.collect());
        assert_eq!(offsets(&bench.divert()), Vec::from_iter(BASE + 1..BASE + 1 + moved));
    }
}

#[test]
fn nothing_is_read_while_something_waits_for_room() {
    let options =
        ChainsOptions::new().budget(Budget::new(4, 1 << 20)).progress_bytes_max(room_for(1));
    let mut bench = Bench::new(options);
    bench.assign(claim(0, 1), BASE);
    assert_eq!(bench.window().map(|window| window.records), Some(4));
    bench.read(0..4);
    let turns = bench.begin();
    assert_eq!(names(&turns), [0, 1]);
    bench.done(turns[1].1);
    assert_eq!(names(&bench.begin()), [2], "it only lengthens the range");
    assert_eq!(bench.window(), None);
    bench.done(turns[0].1);
    assert_eq!(names(&bench.begin()), [3]);
    assert_eq!(bench.window().map(|window| window.records), Some(6));
}

/// What is read far ahead also runs far ahead, and makes ranges there.
#[test]
fn reads_no_further_ahead_than_it_takes_to_find_something_to_run() {
    let mut bench = limited(room_for(1_000), &[]);
    let records = |bench: &mut Bench| bench.window().map(|window| window.records);
    assert_eq!(records(&mut bench), Some(512));
    let of_one_group = |from: u64| (from..from + 512).map(|n| stored(BASE + n, Some("a"), 1));
    bench.admit_stored(claim(0, 1), of_one_group(0).collect());
    assert_eq!(records(&mut bench), None, "there is something to run");
    let turn = bench.run().unwrap();
    assert_eq!(records(&mut bench), Some(1024), "all others wait for it");
    bench.admit_stored(claim(0, 1), of_one_group(512).collect());
    assert_eq!(records(&mut bench), Some(2048));
    bench.done(turn.id());
    while let Some(turn) = bench.run() {
        bench.done(turn.id());
    }
    assert_eq!(records(&mut bench), Some(2048), "512 are enough again: no more than before");
    // Without a limit it is the whole share at once.
    let mut bench = Bench::assigned();
    assert_eq!(records(&mut bench), Some(100_000));
}

/// A drain and a fence clear the set-aside queue; the next claim starts empty.
#[test]
fn a_partition_that_goes_takes_those_who_wait_along() {
    for how in [Revoke::Drain, Revoke::Fence] {
        let mut bench = limited(0, &[]);
        bench.read(0..4);
        let turns = bench.begin();
        assert_eq!(names(&turns), [0]);
        assert_eq!(bench.chains.revoke(claim(0, 1), how), 1);
        assert!(bench.run().is_none());
        assert!(!bench.done(turns[0].1).runnable);
        assert_eq!(bench.chains.load(), Load::default());
        bench.assign(claim(0, 2), BASE);
        bench.admit(claim(0, 2), &[(BASE, "0"), (BASE + 1, "1")]);
        assert_eq!(names(&bench.begin()), [0]);
    }
}

/// A record in back-off is not running, so the limit is checked again for its retry.
#[test]
fn a_retry_that_is_due_waits_for_room_like_any_other() {
    let mut bench = limited(room_for(1), &[]);
    bench.read(0..4);
    let turns = bench.begin();
    assert_eq!(names(&turns), [0, 1]);
    assert!(bench.again_in(turns[1].1, 10, true).runnable);
    assert_eq!(names(&bench.begin()), [2]);
    bench.now += Duration::from_millis(10);
    assert!(bench.begin().is_empty());
    assert_eq!(bench.state(1), GroupState::Aside);
}
