//! Turns that keep running after their partition has moved.

use procession_ordercheck::{Checker, Options, explain, parse};

use crate::support::{json, lines};

/// `x` hands over its turn of group `a`, and `y` claims the partition.
const MOVED: &str = "stored o=0 g=a
    stored o=1 g=a
    stored o=2 g=b
    own m=x ep=1
    begin o=0 g=a m=x ep=1
    drop m=x ep=1 how=drained handover=running
    own m=y ep=2
";
const EXPIRED: &str = "drop m=y ep=1 how=lost handover=expired\n";

/// The broken rules, and the number of zombies.
fn judge(history: &str) -> (Vec<usize>, u64) {
    let mut checker = Checker::new(Options::default());
    lines(history).iter().for_each(|line| checker.line(line).unwrap());
    let report = checker.finish();
    (report.anomalies.iter().map(|it| it.code).collect(), report.counts.zombies)
}

#[test]
fn the_owner_runs_other_groups_and_takes_over_the_result() {
    let rest = "begin o=2 g=b m=y ep=2
        end o=2 g=b m=y ep=2 v=ok
        effect o=0 g=a m=x ep=1 res=applied
        end o=0 g=a m=x ep=1 v=ok
        begin o=1 g=a m=y ep=2
        end o=1 g=a m=y ep=2 v=ok
        commit o=3 done=[] m=y ep=2 res=ok
        finish";
    assert_eq!(judge(&format!("{MOVED}{rest}")), (vec![], 0));
}

#[test]
fn a_group_that_is_released_early_overlaps_however_the_claim_ended() {
    for moved in [MOVED.to_owned(), MOVED.replace("drained", "lost")] {
        assert_eq!(judge(&format!("{moved}begin o=0 g=a m=y ep=2")), (vec![1], 0));
        assert_eq!(judge(&format!("{moved}begin o=1 g=a m=y ep=2")), (vec![1, 3], 0));
    }
}

#[test]
fn a_commit_must_not_cover_a_turn_that_runs_on() {
    assert_eq!(judge(&format!("{MOVED}commit o=1 done=[] m=y ep=2 res=ok")), (vec![5], 0));
}

#[test]
fn only_the_open_turn_may_apply_effects_under_the_old_epoch() {
    let effect = "effect o=0 g=a m=x ep=1 res=applied";
    assert_eq!(judge(&format!("{MOVED}effect o=2 g=b m=x ep=1 res=applied")).0, [7]);
    assert_eq!(judge(&format!("{MOVED}end o=0 g=a m=x ep=1 v=cancelled\n{effect}")).0, [7]);
    assert_eq!(judge(&format!("{MOVED}{EXPIRED}{effect}")).0, [7]);
}

#[test]
fn a_turn_is_a_zombie_once_its_lease_has_expired() {
    let again = "begin o=0 g=a m=y ep=2";
    assert_eq!(judge(&format!("{MOVED}{EXPIRED}{again}")), (vec![], 1));
    let other = EXPIRED.replace("ep=1", "ep=2");
    assert_eq!(judge(&format!("{MOVED}{other}{again}")), (vec![1], 0));
    assert_eq!(judge(&format!("{EXPIRED}{MOVED}{again}")), (vec![1], 0));
    let drained = MOVED.replace(" handover=running", "");
    assert_eq!(judge(&format!("{drained}{EXPIRED}{again}")), (vec![1], 0));
}

#[test]
fn explain_names_the_handover() {
    let words = |shorthand| {
        let line = json(1, shorthand);
        explain::explain_line(&parse(1, &line).unwrap().1, &line)
    };
    assert!(words("drop m=x ep=1 how=drained").ends_with("epoch 1, drained"));
    assert!(words("drop m=x ep=1 how=drained handover=running").ends_with("turns keep running"));
    assert_eq!(words(EXPIRED), "y finds the handover of partition 0 for main, epoch 1, expired");
}
