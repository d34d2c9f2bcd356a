//! One test for each rule. Times are in seconds since the start of the test.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use super::{Incoming, Outgoing, Passage, RunningTurn};
use crate::consumer::state::fixtures::{CLAIM, PARTITION, key, next_claim};
use crate::controls::handover::{Group, Name, Place};
use crate::executor::TurnId;
use crate::types::{HandoverMarks, Offset, Progress, Timestamp};

fn at(seconds: f64) -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + Duration::from_secs_f64(seconds)
}

fn name() -> Name {
    Name { place: Place { log: key().log, partition: PARTITION.partition }, epoch: CLAIM.epoch }
}

fn group(key: &str) -> Group {
    Group::Key(key.to_owned().into())
}

fn turn(key: &str, offsets: &[u64]) -> RunningTurn {
    let id = TurnId { index: offsets[0] as u32, generation: 0 };
    let offsets = offsets.iter().copied().map(Offset::new).collect();
    RunningTurn { id, group: group(key), offsets, since: at(0.0) }
}

/// It drains from 0 s, may hand over at 2 s, and must cancel its turns at 100 s.
fn draining() -> Outgoing {
    let mut outgoing = Outgoing::new(Some(Duration::from_secs(2)), 0, "old");
    outgoing.drain(CLAIM, at(100.0), at(0.0));
    outgoing
}

fn granted(turns: &[RunningTurn]) -> Outgoing {
    let mut outgoing = draining();
    outgoing.begin(CLAIM, name(), turns.to_vec(), 0, at(2.0));
    write(&mut outgoing, 2.0, true);
    outgoing.marked(CLAIM);
    outgoing.grant(CLAIM);
    outgoing.release(CLAIM);
    outgoing
}

/// The entry that is due, if any.
fn write(outgoing: &mut Outgoing, now: f64, is_stored: bool) -> Option<String> {
    let (name, entry) = outgoing.take_writes(at(now)).pop()?;
    outgoing.written(name, is_stored, at(now));
    Some(entry.to_string())
}

#[test]
fn a_handover_begins_after_its_wait_and_only_with_the_setting() {
    let outgoing = draining();
    assert_eq!(outgoing.next_at(at(0.0)), Some(at(2.0)));
    assert_eq!((outgoing.due(at(1.9)), outgoing.due(at(2.0))), (vec![], vec![CLAIM]));

    let mut plain = Outgoing::new(None, 0, "old");
    plain.drain(CLAIM, at(100.0), at(0.0));
    assert_eq!(plain.due(at(99.0)), []);
    assert_eq!(plain.take_slow(at(10.0)), [(CLAIM, Duration::from_secs(10))]);
    assert_eq!(plain.take_slow(at(20.0)), []);
}

#[test]
fn the_drain_continues_until_the_entry_and_then_the_mark_are_stored() {
    let mut outgoing = draining();
    outgoing.begin(CLAIM, name(), vec![turn("a", &[0])], 0, at(2.0));
    write(&mut outgoing, 2.0, false).unwrap();
    assert!(!outgoing.marked(CLAIM) && outgoing.grantable(at(2.0)).is_empty());

    assert_eq!(outgoing.take_writes(at(3.0)).len(), 1);
    assert_eq!(outgoing.written(name(), true, at(3.0)), Some((CLAIM, at(100.0))));
    assert_eq!(outgoing.grantable(at(3.0)), []);

    assert!(outgoing.marked(CLAIM));
    assert_eq!(outgoing.grantable(at(3.0)), [(CLAIM, 1)]);
    assert_eq!(outgoing.grantable(at(43.0)), [], "its lease is about to end");
}

#[test]
fn turns_whose_entry_would_be_too_large_are_drained() {
    let mut outgoing = draining();
    let long = "k".repeat(128 << 10);
    let turns = vec![turn(&long, &[0]), turn(&format!("{long}2"), &[1])];
    outgoing.begin(CLAIM, name(), turns.clone(), 0, at(2.0));
    assert!(!outgoing.has_handovers());
    assert_eq!(outgoing.due(at(3.0)), [CLAIM]);
    outgoing.begin(CLAIM, name(), turns[..1].to_vec(), 0, at(3.0));
    assert!(outgoing.has_handovers());
}

#[test]
fn a_result_names_only_the_finished_part_of_its_turn() {
    let turns = [turn("a", &[0, 3, 4]), turn("b", &[1]), turn("c", &[2])];
    let mut outgoing = granted(&turns);
    outgoing.ended(turns[0].id, 2);
    outgoing.ended(turns[1].id, 0);
    assert_eq!(
        write(&mut outgoing, 3.0, true).unwrap(),
        "1 2 45000 0 old done,3,=a runs,2,3000,=c"
    );
}

#[test]
fn an_entry_is_written_at_most_twice_a_second_and_until_its_last_result_is_stored() {
    let turns = [turn("a", &[0]), turn("b", &[1])];
    let mut outgoing = granted(&turns);
    assert_eq!(outgoing.next_at(at(2.0)), Some(at(7.0)));
    outgoing.ended(turns[0].id, 1);
    assert_eq!(write(&mut outgoing, 2.4, true), None);
    write(&mut outgoing, 2.5, true).unwrap();

    outgoing.ended(turns[1].id, 1);
    write(&mut outgoing, 3.0, false).unwrap();
    assert!(outgoing.has_handovers());
    assert_eq!(write(&mut outgoing, 4.0, true).unwrap(), "1 4 45000 0 old done,0,=a done,1,=b");
    assert!(outgoing.is_idle());
}

#[test]
fn turns_are_cancelled_before_the_lease_of_the_last_stored_renewal_ends() {
    let slow = turn("a", &[0]);
    let mut outgoing = granted(std::slice::from_ref(&slow));
    write(&mut outgoing, 7.0, true).unwrap();
    write(&mut outgoing, 12.0, false).unwrap();
    assert_eq!(outgoing.take_cancelled(at(46.9)), []);
    assert_eq!(outgoing.take_cancelled(at(47.0)), [(CLAIM, vec![slow.id], true)]);

    outgoing.ended(slow.id, 0);
    write(&mut outgoing, 47.0, false).unwrap();
    assert!(outgoing.is_idle(), "a shutdown would wait for controls that are down");
}

#[test]
fn a_renewal_that_is_stored_after_its_lease_is_followed_by_the_last_entry() {
    let slow = turn("a", &[0]);
    let mut outgoing = granted(std::slice::from_ref(&slow));
    assert_eq!(outgoing.take_writes(at(7.0)).len(), 1);
    assert_eq!(outgoing.take_cancelled(at(42.0)).len(), 1);
    outgoing.ended(slow.id, 0);
    assert!(outgoing.take_writes(at(42.0)).is_empty() && outgoing.has_handovers());

    outgoing.written(name(), true, at(59.0));
    assert_eq!(write(&mut outgoing, 59.0, true).unwrap(), "1 3 45000 0 old");
    assert!(outgoing.is_idle());
}

#[test]
fn turns_are_cancelled_at_the_end_of_the_drain() {
    let slow = turn("a", &[0]);
    let mut outgoing = granted(std::slice::from_ref(&slow));
    write(&mut outgoing, 95.0, true).unwrap();
    assert_eq!(outgoing.take_cancelled(at(99.9)), []);
    assert_eq!(outgoing.take_cancelled(at(100.0)), [(CLAIM, vec![slow.id], false)]);
}

const RUNNING: &str = "1 1 45000 0 old runs,3,0,=a";
const FINISHED: &str = "1 2 45000 0 old done,5,=a";

fn marks() -> HandoverMarks {
    [(CLAIM.epoch, Timestamp::default())].into()
}

fn progress(next: u64, handovers: HandoverMarks) -> Progress {
    Progress::at(Offset::new(next)).with_marks(|marks| marks.handovers = handovers)
}

fn load(incoming: &mut Incoming, entry: &str, now: f64) -> super::Changes {
    incoming.load(&[(name().to_string(), entry.to_owned())].into(), at(now), at(now))
}

/// The next owner, which has loaded the entry at 0 s.
fn owner(entry: &str, handovers: HandoverMarks) -> Incoming {
    let mut incoming = Incoming::new(Some(0), None);
    load(&mut incoming, entry, 0.0);
    incoming.own(next_claim(), name().place, &progress(0, handovers));
    incoming
}

/// Commits the marks that the owner wants, with this offset.
fn commit(incoming: &mut Incoming, next: u64) -> super::Changes {
    incoming.committed(next_claim(), &progress(next, incoming.marks(PARTITION)))
}

fn passage(incoming: &Incoming, key: &str, head: u64) -> Passage {
    incoming.passage(PARTITION, &group(key), Offset::new(head))
}

#[test]
fn an_entry_holds_only_its_keys_with_or_without_the_mark() {
    for handovers in [marks(), HandoverMarks::new()] {
        let incoming = owner(RUNNING, handovers);
        // Compaction may have removed the running record.
        assert!([3, 9].iter().all(|head| passage(&incoming, "a", *head) == Passage::Hold));
        assert_eq!(passage(&incoming, "b", 4), Passage::Run);
    }
}

#[test]
fn a_result_counts_only_with_the_mark() {
    let mut incoming = owner(RUNNING, marks());
    assert!(load(&mut incoming, FINISHED, 1.0).frees_keys);
    assert_eq!(passage(&incoming, "a", 3), Passage::Finished(Offset::new(5)));
    assert_eq!(passage(&incoming, "a", 6), Passage::Run);

    assert_eq!(passage(&owner(FINISHED, HandoverMarks::new()), "a", 3), Passage::Run);
}

#[test]
fn a_write_that_arrives_after_a_later_one_is_ignored() {
    let mut incoming = owner(FINISHED, marks());
    load(&mut incoming, RUNNING, 1.0);
    assert_eq!(passage(&incoming, "a", 3), Passage::Finished(Offset::new(5)));
}

#[test]
fn a_late_write_restarts_the_lease_because_it_may_hide_a_renewal() {
    let mut incoming = owner(RUNNING, HandoverMarks::new());
    load(&mut incoming, "1 2 45000 0 old runs,3,0,=a", 1.0);
    assert!(load(&mut incoming, RUNNING, 46.0).expired.is_empty());
    assert_eq!(passage(&incoming, "a", 3), Passage::Hold);
    assert_eq!(load(&mut incoming, RUNNING, 91.0).expired, [(PARTITION, "old".to_owned())]);
}

#[test]
fn a_lease_ends_when_a_load_that_began_after_it_shows_no_renewal() {
    let mut incoming = owner(RUNNING, HandoverMarks::new());
    let renewed = "1 2 45000 0 old runs,3,0,=a";
    load(&mut incoming, renewed, 10.0);
    assert_eq!(incoming.take_notes(at(54.0)).len(), 1);
    assert_eq!(incoming.next_at(|_| true, at(54.0)), Some(at(55.0)));
    let slow =
        incoming.load(&[(name().to_string(), renewed.to_owned())].into(), at(54.0), at(60.0));
    assert!(slow.expired.is_empty() && passage(&incoming, "a", 3) == Passage::Hold);

    assert!(incoming.take_load(at(60.0)) && !incoming.take_load(at(60.0)));
    assert_eq!(load(&mut incoming, renewed, 60.0).expired, [(PARTITION, "old".to_owned())]);
    assert_eq!(passage(&incoming, "a", 3), Passage::Run);
}

#[test]
fn a_note_shortens_the_wait_only_for_its_own_renewal_and_is_removed_after_its_entry() {
    let mut first = owner(RUNNING, HandoverMarks::new());
    assert_eq!(first.take_notes(at(5.0)), []);
    let [(_, Some(note))] = first.take_notes(at(30.0))[..] else { panic!("no note") };
    let note = (name().of_note(), note.to_string());
    for (entry, expires) in [(RUNNING, true), ("1 2 45000 0 old runs,3,0,=a", false)] {
        let stored = BTreeMap::from([(name().to_string(), entry.to_owned()), note.clone()]);
        let mut second = Incoming::new(Some(0), None);
        second.load(&stored, at(100.0), at(100.0));
        assert!(second.load(&stored, at(114.0), at(114.0)).expired_names.is_empty());
        assert_eq!(second.load(&stored, at(115.0), at(115.0)).frees_keys, expires);
    }
    first.load(&[note].into(), at(50.0), at(50.0));
    assert_eq!(first.take_notes(at(50.0)), [(name(), None)]);
}

#[test]
fn an_expiry_frees_its_keys_after_a_commit_without_the_mark_and_is_final() {
    let mut incoming = owner(RUNNING, marks());
    assert!(load(&mut incoming, RUNNING, 45.0).changes_marks);
    assert_eq!(passage(&incoming, "a", 3), Passage::Hold);
    assert_eq!(incoming.take_removals(|_| true, at(45.0)), []);

    assert!(commit(&mut incoming, 3).frees_keys);
    assert_eq!(passage(&incoming, "a", 3), Passage::Run);
    // The batch ends late. Its result would skip offset 5 after the repeat of offset 3.
    load(&mut incoming, FINISHED, 46.0);
    assert_eq!(passage(&incoming, "a", 5), Passage::Run);
}

#[test]
fn results_outlast_the_expiry_and_the_removal_of_their_entry() {
    let both = "1 1 45000 0 old done,5,=a runs,4,0,=b";
    let mut incoming = owner(both, marks());
    load(&mut incoming, both, 45.0);
    commit(&mut incoming, 3);
    incoming.load(&BTreeMap::new(), at(46.0), at(46.0));
    assert!(!incoming.is_idle());
    assert_eq!(passage(&incoming, "a", 5), Passage::Finished(Offset::new(5)));
    commit(&mut incoming, 6);
    assert!(incoming.is_idle());
}

#[test]
fn the_mark_stays_until_a_commit_covers_the_results_and_the_entry_until_the_mark_is_gone() {
    let mut incoming = owner(FINISHED, marks());
    assert!(!commit(&mut incoming, 5).changes_marks);
    assert_eq!(incoming.marks(PARTITION), marks());

    assert!(commit(&mut incoming, 6).changes_marks);
    assert_eq!(incoming.take_removals(|_| true, at(1.0)), []);
    commit(&mut incoming, 6);
    assert_eq!(incoming.take_removals(|_| true, at(1.0)), [name()]);
    assert_eq!(incoming.take_removals(|_| true, at(2.0)), []);
    assert_eq!(incoming.take_removals(|_| true, at(6.0)), [name()], "the removal has failed");
}

#[test]
fn a_member_with_other_groups_waits_for_all_turns_and_ignores_their_results() {
    for ordering in [Some(4), None] {
        let mut incoming = Incoming::new(ordering, None);
        load(&mut incoming, RUNNING, 0.0);
        assert!(incoming.obstacle(name().place, &marks(), at(0.0)).is_some());

        load(&mut incoming, FINISHED, 1.0);
        assert_eq!(incoming.obstacle(name().place, &marks(), at(0.0)), None);
        incoming.own(next_claim(), name().place, &progress(0, marks()));
        commit(&mut incoming, 0);
        assert_eq!(passage(&incoming, "a", 3), Passage::Run);
    }
}

#[test]
fn a_mark_without_its_entry_holds_the_partition_for_one_lease() {
    let mut incoming = Incoming::new(Some(0), None);
    for (now, waits) in [(0.0, true), (44.0, true), (45.0, false)] {
        incoming.load(&BTreeMap::new(), at(now), at(now));
        assert_eq!(incoming.obstacle(name().place, &marks(), at(0.0)).is_some(), waits, "{now}");
    }
}

#[test]
fn the_entry_of_a_log_that_is_no_longer_read_is_removed_after_an_hour() {
    let mut incoming = Incoming::new(Some(0), None);
    load(&mut incoming, RUNNING, 0.0);
    load(&mut incoming, RUNNING, 45.0);
    assert_eq!(incoming.take_removals(|_| false, at(3599.0)), []);
    assert_eq!(incoming.take_removals(|_| true, at(3600.0)), [], "its owner removes it");
    assert_eq!(incoming.take_removals(|_| false, at(3600.0)), [name()]);
}
