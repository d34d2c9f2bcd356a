//! Runs as they happen: each story is told once as it should go, and then with one thing wrong.
//!
//! An event with `~ A3:7,9` behind it is not in the sound story; with it, the story shows exactly
//! that. An event with `- A3:7,9` is in the sound story; without it, the story shows exactly that.

use procession_ordercheck::{Checker, Options};

const PLAIN: Options = Options {
    max_replay: None,
    dedup: false,
    allow_backlog: false,
    cascade: false,
    partition_scope: false,
};

fn found(options: Options, history: &str) -> String {
    let mut checker = Checker::new(options);
    for line in crate::support::lines(history) {
        checker.line(&line).unwrap_or_else(|error| panic!("{error}\n{line}"));
    }
    let anomalies = checker.finish().anomalies;
    let words = anomalies.iter().map(|anomaly| {
        let lines: Vec<String> = anomaly.lines.iter().map(u64::to_string).collect();
        format!("A{}:{}", anomaly.code, lines.join(","))
    });
    words.collect::<Vec<_>>().join(" ")
}

/// An event, whether the sound story has it, and what the story shows if that is turned around.
fn event(line: &str) -> (&str, bool, Option<&str>) {
    for (sign, has) in [(" ~ ", false), (" - ", true)] {
        if let Some((event, expected)) = line.split_once(sign) {
            return (event, has, Some(expected));
        }
    }
    (line, true, None)
}

fn story(options: Options, lines: &str) {
    let events: Vec<_> =
        lines.lines().map(str::trim).filter(|line| !line.is_empty()).map(event).collect();
    let told = |turned: Option<usize>| -> String {
        let kept = events.iter().enumerate();
        let kept = kept.filter(|(at, (_, has, _))| *has != (turned == Some(*at)));
        kept.map(|(_, (event, _, _))| format!("{event}\n")).collect()
    };
    let sound = told(None);
    assert_eq!(found(options, &sound), "", "as it should go:\n{sound}");
    let mut faults = 0;
    for (at, (event, _, expected)) in events.iter().enumerate() {
        let Some(expected) = expected else { continue };
        let broken = told(Some(at));
        assert_eq!(found(options, &broken), *expected, "turned around: {event}\n{broken}");
        faults += 1;
    }
    assert!(faults > 0, "nothing goes wrong in this story");
}

#[test]
fn a_partition_that_leaves_its_member_and_comes_back() {
    story(
        Options { max_replay: Some(0), ..PLAIN },
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        begin o=0 g=a m=x ep=1
        end o=0 g=a m=x ep=1 v=ok
        drop m=x ep=1 how=drained
        own m=y ep=2
        begin o=0 g=a m=y ep=2 ~ A11:7,8 A1:8,9 A1:8,13
        begin o=1 g=a m=y ep=2
        end o=1 g=a m=y ep=2 v=transient - A1:8,11
        drop m=y ep=2 how=drained
        own m=x ep=3
        begin o=1 g=a a=2 m=x ep=3
        commit o=1 done=[] m=x ep=1 res=ok ~ A7:11,13
        end o=1 g=a a=2 m=x ep=3 v=ok - A4:3,13 A5:3,13
        commit o=2 done=[] m=x ep=3 res=ok
        finish",
    );
}

#[test]
fn a_member_that_stood_still_wakes_up_as_a_zombie() {
    story(
        Options { dedup: true, ..PLAIN },
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        begin o=0 g=a m=x ep=1
        pause m=x
        own m=y ep=2 - A1:4,6 A1:4,9
        begin o=0 g=a m=y ep=2
        effect o=0 g=a seq=0 m=y ep=2 res=applied
        end o=0 g=a m=y ep=2 v=ok
        begin o=1 g=a m=y ep=2
        resume m=x
        effect o=0 g=a seq=0 m=x ep=1 res=fenced
        effect o=0 g=a seq=0 m=x ep=1 res=applied ~ A7:6,13 A12:8,13
        commit o=1 done=[] m=x ep=1 res=refused
        commit o=1 done=[] m=x ep=1 res=ok ~ A7:6,14
        end o=0 g=a m=x ep=1 v=ok
        drop m=x ep=1 how=lost
        end o=1 g=a m=y ep=2 v=ok
        commit o=2 done=[] m=y ep=2 res=ok
        finish",
    );
}

#[test]
fn a_zombie_that_begins_is_counted_and_what_it_applies_is_not_forgiven() {
    story(
        PLAIN,
        "own m=x ep=1
        own m=y ep=2
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        begin o=0 g=a m=y ep=2
        begin o=1 g=a m=x ep=1
        begin o=1 g=a a=2 m=y ep=2 ~ A1:5,7 A3:5,7 A1:7,12
        effect o=1 g=a seq=1 m=x ep=1 res=fenced
        effect o=1 g=a seq=1 m=x ep=1 res=applied ~ A7:2,8 A2:8,9
        effect o=0 g=a seq=0 m=y ep=2 res=applied
        end o=0 g=a m=y ep=2 v=ok
        end o=1 g=a m=x ep=1 v=cancelled
        begin o=1 g=a a=3 m=y ep=2
        end o=1 g=a a=3 m=y ep=2 v=ok - A14:4
        finish",
    );
}

#[test]
fn a_reset_in_the_middle_makes_what_it_passes_over_terminal() {
    story(
        Options { max_replay: Some(0), ..PLAIN },
        "own m=x ep=1
        reset o=0
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        stored o=2 g=a seq=2
        begin o=0 g=a m=x ep=1
        end o=0 g=a m=x ep=1 v=ok
        commit o=1 done=[] m=x ep=1 res=ok
        reset o=2 - A3:4,9 A5:4,11
        begin o=2 g=a m=x ep=1
        end o=2 g=a m=x ep=1 v=ok
        commit o=3 done=[] m=x ep=1 res=ok
        commit o=0 done=[] m=x ep=1 res=ok ~ A6:12,13
        reset o=0 - A11:13 A11:17
        begin o=0 g=a a=2 m=x ep=1
        end o=0 g=a a=2 m=x ep=1 v=ok
        begin o=1 g=a m=x ep=1
        end o=1 g=a m=x ep=1 v=ok
        begin o=2 g=a a=2 m=x ep=1
        end o=2 g=a a=2 m=x ep=1 v=ok
        finish",
    );
}

#[test]
fn gaps_in_the_offsets_are_no_records_and_trims_take_them_away() {
    story(
        PLAIN,
        "own m=x ep=1
        stored o=10 g=a seq=0
        stored o=17 g=a seq=1
        stored o=90 g=a seq=2
        begin o=10 g=a m=x ep=1
        end o=10 g=a m=x ep=1 v=ok
        commit o=11 done=[] m=x ep=1 res=ok
        trim o=50 - A3:3,8 A4:3,10 A5:3,10
        begin o=90 g=a m=x ep=1
        end o=90 g=a m=x ep=1 v=ok
        commit o=91 done=[] m=x ep=1 res=ok
        begin o=60 g=a m=x ep=1 ~ A10:12
        finish",
    );
}

#[test]
fn a_record_that_is_retried_and_then_skipped() {
    story(
        PLAIN,
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        begin o=0 g=a m=x ep=1
        end o=0 g=a m=x ep=1 v=transient
        begin o=1 g=a m=x ep=1 ~ A3:5,6 A1:6,7 A1:6,10
        begin o=0 g=a a=2 m=x ep=1
        end o=0 g=a a=2 m=x ep=1 v=permanent
        skip o=0 g=a why=poison - A3:7,8 A4:2,10 A5:2,10
        begin o=1 g=a a=2 m=x ep=1
        end o=1 g=a a=2 m=x ep=1 v=ok
        commit o=2 done=[] m=x ep=1 res=ok
        finish",
    );
}

#[test]
fn a_parked_record_lets_others_pass_and_a_parked_group_does_not() {
    story(
        PLAIN,
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        stored o=2 g=b seq=0
        park o=0 g=a why=w scope=record
        park o=0 g=a why=w scope=group ~ A13:6,7
        begin o=1 g=a m=x ep=1
        begin o=2 g=b m=x ep=1
        end o=1 g=a m=x ep=1 v=ok
        end o=2 g=b m=x ep=1 v=ok
        commit o=3 done=[] m=x ep=1 res=ok
        finish",
    );
}

#[test]
fn a_dead_record_comes_back_before_anything_later_goes_on() {
    story(
        Options { cascade: true, ..PLAIN },
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        stored o=2 g=a seq=2
        begin o=0 g=a m=x ep=1
        end o=0 g=a m=x ep=1 v=permanent
        dead o=0 g=a why=poison
        redrive g=a o=0 - A15:7,11
        begin o=1 g=a m=x ep=1 ~ A13:8,9 A1:9,10 A1:9,12
        begin o=0 g=a a=2 m=x ep=1
        end o=0 g=a a=2 m=x ep=1 v=ok - A14:2 A1:9,10 A13:8,10
        begin o=1 g=a a=2 m=x ep=1
        end o=1 g=a a=2 m=x ep=1 v=ok
        dead o=2 g=a why=poison - A14:4
        finish",
    );
}

#[test]
fn sends_that_nobody_knows_the_end_of() {
    story(
        PLAIN,
        "send g=a seq=0 res=ok
        send g=a seq=1 res=unknown
        send g=a seq=2 res=fail
        send g=a seq=3 res=ok
        stored o=0 g=a seq=0 - A4:1
        stored o=1 g=a seq=3
        stored o=2 g=a seq=2
        send g=a seq=2 res=unknown - A10:3,7
        stored o=3 g=a seq=1
        send g=a seq=1 res=ok ~ A9:4,6,9,10
        send g=b seq=0 res=ok ~ A4:10
        finish",
    );
}

#[test]
fn subscriptions_and_partitions_do_not_hold_each_other_up() {
    story(
        PLAIN,
        "own s=bill p=0 m=x ep=1
        own s=mail p=0 m=y ep=7
        own s=mail p=1 m=x ep=1
        stored p=0 o=0 g=a seq=0
        stored p=0 o=1 g=a seq=1
        stored p=1 o=0 g=b seq=0
        begin s=bill p=0 o=0 g=a m=x ep=1
        begin s=mail p=0 o=0 g=a m=y ep=7
        begin s=mail p=1 o=0 g=b m=x ep=1
        end s=mail p=0 o=0 g=a m=y ep=7 v=ok
        begin s=bill p=0 o=1 g=a m=x ep=1 ~ A1:7,11 A3:7,11 A1:11,14
        begin s=mail p=0 o=1 g=a m=y ep=7
        end s=bill p=0 o=0 g=a m=x ep=1 v=ok
        begin s=bill p=0 o=1 g=a a=2 m=x ep=1
        end s=bill p=0 o=1 g=a a=2 m=x ep=1 v=ok
        end s=mail p=0 o=1 g=a m=y ep=7 v=ok
        commit s=mail p=0 o=2 done=[] m=y ep=7 res=ok
        commit s=mail p=1 o=1 done=[] m=x ep=1 res=ok ~ A5:6,17
        end s=mail p=1 o=0 g=b m=x ep=1 v=ok - A14:6
        begin s=bill p=1 o=0 g=b m=z ep=1
        end s=bill p=1 o=0 g=b m=z ep=1 v=ok
        finish",
    );
}

#[test]
fn a_group_of_bytes_is_one_group_however_it_is_written() {
    story(
        PLAIN,
        "own m=x ep=1
        stored o=0 g={\"hex\":\"ff00\"} seq=0
        stored o=1 g={\"hex\":\"FF00\"} seq=1
        stored o=2 g={\"hex\":\"6162\"} seq=0
        begin o=0 g={\"hex\":\"Ff00\"} m=x ep=1
        begin o=1 g={\"hex\":\"ff00\"} m=x ep=1 ~ A1:5,6 A3:5,6 A1:6,8
        end o=0 g={\"hex\":\"fF00\"} m=x ep=1 v=ok
        begin o=1 g={\"hex\":\"ff00\"} a=2 m=x ep=1
        begin o=2 g=ab m=x ep=1
        begin o=2 g=b m=x ep=1 ~ A10:4,9
        end o=1 g={\"hex\":\"FF00\"} a=2 m=x ep=1 v=ok
        end o=2 g={\"hex\":\"6162\"} m=x ep=1 v=ok
        finish",
    );
}

#[test]
fn a_group_moves_to_another_partition_behind_a_barrier() {
    story(
        PLAIN,
        "own p=0 m=x ep=1
        own p=1 m=y ep=1
        stored p=0 o=0 g=a seq=0
        begin p=0 o=0 g=a m=x ep=1
        stored p=1 o=7 g=a seq=1 ~ A8:3,5 A14:5
        route g=a p=1 re=1
        stored p=1 o=3 g=a seq=1
        stored p=0 o=1 g=a seq=2 ~ A8:5,7 A14:7 A3:7,10
        end p=0 o=0 g=a m=x ep=1 v=ok
        barrier g=a re=1 - A8:3,5,6,8
        begin p=1 o=3 g=a m=y ep=1
        end p=1 o=3 g=a m=y ep=1 v=ok
        finish",
    );
}

#[test]
fn a_member_that_dies_leaves_its_turns_to_the_next_one() {
    story(
        Options { max_replay: Some(1), ..PLAIN },
        "own m=x ep=1
        stored o=0 g=a seq=0
        stored o=1 g=a seq=1
        stored o=2 g=b seq=0
        begin o=0 g=a m=x ep=1
        end o=0 g=a m=x ep=1 v=ok
        begin o=2 g=b m=x ep=1
        end o=2 g=b m=x ep=1 v=ok
        begin o=1 g=a m=x ep=1
        crash m=x
        own m=y ep=2
        begin o=0 g=a m=y ep=2
        begin o=2 g=b m=y ep=2 ~ A11:11,13
        end o=0 g=a m=y ep=2 v=ok
        begin o=1 g=a m=y ep=2
        end o=1 g=a m=y ep=2 v=ok - A14:3
        finish",
    );
}
