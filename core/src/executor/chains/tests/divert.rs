//! Records that are diverted instead of run again.

use super::*;
use crate::executor::Order;

const INTERVAL: Duration = Duration::from_millis(100);

impl Bench {
    pub(super) fn divert(&mut self) -> Turn {
        match self.chains.next(self.now) {
            Next::Divert(turn) => turn,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_record_is_moved_at_once_and_the_next_one_keeps_the_interval() {
    let options = ChainsOptions::new().group_interval(INTERVAL).batch(3, Duration::ZERO);
    let mut bench = Bench::new(options);
    bench.assign(claim(0, 1), 0);
    bench.admit(claim(0, 1), &[(0, "a"), (1, "a"), (2, "a"), (3, "a")]);
    let turn = bench.run().unwrap();
    assert!(bench.end(&turn, 1, Rest::Divert).runnable);
    let turn = bench.divert();
    assert_eq!((offsets(&turn), turn.attempt()), (vec![1], 2));
    // Not before its moment, which is sooner than the interval.
    let at = bench.now + INTERVAL / 4;
    assert!(!bench.end(&turn, 0, Rest::Again { at, counted: false }).runnable);
    assert_eq!(bench.idle(), Some(at));
    bench.now = at;
    let turn = bench.divert();
    assert_eq!(turn.attempt(), 2);
    assert!(!bench.end(&turn, 1, Rest::Nothing).runnable);
    assert_eq!(bench.idle(), Some(at + INTERVAL));
    bench.now = at + INTERVAL;
    let turn = bench.run().unwrap();
    assert_eq!((offsets(&turn), turn.attempt()), (vec![2, 3], 1));
}

#[test]
fn a_record_that_is_a_scope_of_its_own_is_moved_too() {
    for options in [
        ChainsOptions::new().absent_key(AbsentKey::Spread),
        ChainsOptions::new().order(Order::Unordered),
    ] {
        let mut bench = Bench::new(options);
        bench.assign(claim(0, 1), 0);
        bench.admit_stored(claim(0, 1), vec![stored(0, None, 1), stored(1, None, 1)]);
        let turn = bench.run().unwrap();
        bench.end(&turn, 0, Rest::Divert);
        let other = bench.run().unwrap();
        assert_eq!(offsets(&other), [1], "the first come");
        let diverted = bench.divert();
        assert_eq!((diverted.offset(), diverted.attempt()), (turn.offset(), 2));
        bench.done(other.id());
        bench.done(diverted.id());
        assert_eq!(bench.chains.load(), Load::default());
    }
}

/// The interval is the group's, the divert is the claim's.
#[test]
fn a_returning_partition_runs_what_was_to_be_moved_when_its_interval_has_passed() {
    for how in [Revoke::Fence, Revoke::Drain] {
        let mut bench = Bench::new(ChainsOptions::new().group_interval(INTERVAL));
        bench.assign(claim(0, 1), 0);
        bench.admit(claim(0, 1), &[(0, "a"), (1, "a")]);
        let turn = bench.run().unwrap();
        bench.end(&turn, 0, Rest::Divert);
        bench.chains.revoke(claim(0, 1), how);
        bench.assign(claim(0, 2), 0);
        bench.admit(claim(0, 2), &[(0, "a"), (1, "a")]);
        assert_eq!(bench.idle(), Some(bench.now + INTERVAL), "{how:?}");
        bench.now += INTERVAL;
        assert_eq!(bench.run().unwrap().attempt(), 1, "{how:?}");
    }
}

/// Diverts are batched regardless of the turn size, except for a record diverted by a verdict.
#[test]
fn a_held_group_is_moved_away_many_records_at_a_time() {
    let mut bench = Bench::assigned();
    bench.chains.hold(&scope(0, "a"), Some(Hold::Parked));
    // It would get every second turn.
    bench.chains.hold(&scope(0, "b"), Some(Hold::Blocked));
    let records: Vec<_> = (0..100).map(|n| (n, if n == 50 { "b" } else { "a" })).collect();
    bench.admit(claim(0, 1), &records);
    let turn = bench.divert();
    assert!(offsets(&turn).into_iter().eq((0..100).filter(|n| *n != 50)));
    assert!(bench.end(&turn, 10, Rest::Divert).runnable);
    assert_eq!(bench.progress(claim(0, 1)), Some((10, vec![])));
    let turn = bench.divert();
    assert_eq!((offsets(&turn), turn.attempt()), (vec![10], 2));
    bench.done(turn.id());
    let turn = bench.divert();
    assert_eq!((turn.offset().get(), turn.records().len()), (11, 88));
    bench.end(&turn, 60, Rest::Nothing);
    bench.chains.hold(&scope(0, "a"), None);
    bench.chains.hold(&scope(0, "b"), None);
    let (offsets, _) = bench.run_all();
    assert_eq!(offsets, [50, 72], "one record a turn that runs");
}

#[test]
fn a_divert_takes_at_most_half_of_the_room_in_a_limited_progress() {
    let mut bench = Bench::new(ChainsOptions::new().progress_bytes_max(3000));
    bench.assign(claim(0, 1), 0);
    let key = |n| if n < 4096 { "a" } else { "b" };
    for key in ["a", "b"] {
        bench.chains.hold(&scope(0, key), Some(Hold::Parked));
    }
    bench.admit(claim(0, 1), &Vec::from_iter((0..8192).map(|n| (n, key(n)))));
    let lengths = [(); 2].map(|()| bench.divert().records().len());
    assert_eq!(lengths, [512, 256]);
}
