//! The strict rule: only a pause excuses a zombie.

use procession_ordercheck::{Checker, Options};

use crate::support::lines;

const OWNED: &str = "stored o=0 g=a
    stored o=1 g=a
    stored o=2 g=b
    own m=x ep=1
";
const RUNS: &str = "begin o=0 g=a m=x ep=1\n";
const PAUSED: &str = "pause m=x\nresume m=x\n";
const MOVED: &str = "own m=y ep=2\n";
const REPEATED: &str = "begin o=0 g=a m=y ep=2\n";
/// The new owner starts a turn of another group.
const OTHER: &str = "begin o=2 g=b m=y ep=2\n";

const SOUND: [usize; 0] = [];

fn broken_rules(parts: &[&str], strict: bool) -> Vec<usize> {
    let mut checker = Checker::new(Options::default()).strict_zombies(strict);
    lines(&parts.concat()).iter().for_each(|line| checker.line(line).unwrap());
    checker.finish().anomalies.iter().map(|anomaly| anomaly.code).collect()
}

/// The rules that a history breaks, but only under the strict rule.
#[track_caller]
fn judge(parts: &[&str]) -> Vec<usize> {
    assert_eq!(broken_rules(parts, false), SOUND);
    broken_rules(parts, true)
}

#[test]
fn an_overlap_with_a_member_that_kept_running_is_reported() {
    assert_eq!(judge(&[OWNED, RUNS, MOVED, REPEATED]), [1]);
    assert_eq!(judge(&[OWNED, RUNS, "drop m=x ep=1 how=lost\n", MOVED, REPEATED]), [1]);
    assert_eq!(judge(&[OWNED, RUNS, "end o=0 g=a m=x ep=1 v=cancelled\n", MOVED, REPEATED]), SOUND);
}

#[test]
fn a_pause_during_the_claim_excuses_its_turns() {
    assert_eq!(judge(&[OWNED, RUNS, "pause m=x\n", MOVED, REPEATED]), SOUND);
    assert_eq!(judge(&[OWNED, RUNS, PAUSED, MOVED, REPEATED]), SOUND);
    assert_eq!(judge(&[OWNED, RUNS, MOVED, PAUSED, REPEATED]), SOUND);
    assert_eq!(judge(&[OWNED, PAUSED, MOVED, REPEATED, "begin o=1 g=a m=x ep=1"]), SOUND);
}

#[test]
fn no_other_pause_is_an_excuse() {
    assert_eq!(judge(&[PAUSED, OWNED, RUNS, MOVED, REPEATED]), [1]);
    assert_eq!(judge(&["pause m=x\ncrash m=x\n", OWNED, RUNS, MOVED, REPEATED]), [1]);
    assert_eq!(judge(&[OWNED, RUNS, "pause m=y\nresume m=y\n", MOVED, REPEATED]), [1]);
    assert_eq!(judge(&[OWNED, RUNS, MOVED, OTHER, PAUSED, REPEATED]), [1]);
}

#[test]
fn a_turn_that_begins_after_one_of_a_later_owner_is_reported() {
    assert_eq!(judge(&[OWNED, MOVED, OTHER, RUNS]), [7]);
    assert_eq!(judge(&[OWNED, MOVED, REPEATED, "begin o=1 g=a m=x ep=1"]), [1, 3, 7]);
}

/// `y` sent its claim before it lost its lease, and starts nothing. `x` cannot know of it yet.
#[test]
fn a_stale_claim_is_not_held_against_the_rightful_owner() {
    assert_eq!(judge(&[OWNED, MOVED, RUNS]), SOUND);
    assert_eq!(judge(&[OWNED, MOVED, "begin o=1 g=a m=x ep=1"]), [3]);
}

#[test]
fn a_handed_over_turn_must_end_before_its_lease_unless_its_member_is_paused() {
    let moved =
        [OWNED, RUNS, "drop m=x ep=1 how=drained handover=running\n", MOVED, OTHER].concat();
    let expired = "drop m=y ep=1 how=lost handover=expired\n";
    assert_eq!(judge(&[&moved, expired, REPEATED]), [1]);
    assert_eq!(judge(&[&moved, PAUSED, expired, REPEATED]), SOUND);
    assert_eq!(judge(&[&moved, expired, PAUSED, REPEATED]), [1]);
    assert_eq!(broken_rules(&[&moved, PAUSED, REPEATED], true), [1], "the lease has not expired");
}
