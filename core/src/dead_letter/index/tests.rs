//! Tests the index as its owner maintains it and as the next owner loads it.

use std::collections::{BTreeSet, VecDeque};

use super::super::letter::tests::{origin, stored};
use super::*;
use crate::Class;
use crate::types::{Record, Timestamp};

/// One partition of a dead-letter log, and its current owner's index.
struct Post {
    written: Vec<Written>,
    lane: PartitionIndex,
    epoch: Epoch,
    /// Letters that a scan discarded or skipped.
    dropped: Vec<Offset>,
}

enum Written {
    Letter(Letter),
    ControlRecord(ControlRecord),
}

fn group(name: &str) -> Group {
    Some(name.into())
}

fn of(name: &str) -> Whom {
    Whom::Group(group(name))
}

/// The source offset of a group's n-th record.
fn place(name: &str, n: u64) -> Offset {
    Offset::new(3 * n + u64::from(name.as_bytes()[0] % 3))
}

impl Post {
    fn new() -> Self {
        let lane = PartitionIndex::new(Arc::new(origin()));
        let mut post = Self { written: Vec::new(), lane, epoch: Epoch::FIRST, dropped: Vec::new() };
        post.claim();
        post
    }

    /// Hands the partition to a new owner.
    fn next_owner(&mut self) {
        self.epoch = self.epoch.next().unwrap();
        self.claim();
    }

    /// Claims the partition and loads its index, in the same steps as the consumer.
    fn claim(&mut self) {
        let mut lane = PartitionIndex::new(Arc::new(origin()));
        let stands =
            self.notes(Offset::ZERO).filter(|(_, n)| matches!(n, ControlRecord::Stands { .. }));
        let from = match stands.last() {
            Some((_, ControlRecord::Stands { from, epoch })) => {
                lane.apply(*from, ControlRecord::Stands { from: *from, epoch: *epoch });
                *from
            }
            _ => Offset::ZERO,
        };
        self.notes(from).for_each(|(at, note)| lane.apply(at, note.clone()));
        let claimed = self.note(ControlRecord::Claimed { epoch: self.epoch });
        lane.claimed(claimed, self.epoch);
        for at in from.get()..claimed.get() {
            if let Written::Letter(letter) = &self.written[at as usize] {
                lane.see(Offset::new(at), letter);
            }
        }
        lane.settle();
        self.note(lane.snapshot(claimed));
        self.lane = lane;
    }

    fn notes(&self, from: Offset) -> impl Iterator<Item = (Offset, &ControlRecord)> {
        let all = self.written.iter().enumerate().skip(from.get() as usize);
        all.filter_map(|(at, written)| match written {
            Written::ControlRecord(note) => Some((Offset::new(at as u64), note)),
            Written::Letter(_) => None,
        })
    }

    fn write(&mut self, written: Written) -> Offset {
        self.written.push(written);
        Offset::new(self.written.len() as u64 - 1)
    }

    fn note(&mut self, note: ControlRecord) -> Offset {
        self.write(Written::ControlRecord(note))
    }

    fn letter(&self, at: Offset) -> &Letter {
        match &self.written[at.get() as usize] {
            Written::Letter(letter) => letter,
            Written::ControlRecord(note) => panic!("no letter at {at}: {note:?}"),
        }
    }

    /// Diverts a record after `attempts` failures, or behind a predecessor if that is 0.
    fn moved(&mut self, name: &str, record: u64, kind: LetterKind, attempts: u32) -> Offset {
        let at = self.moved_perhaps(name, record, kind, attempts);
        self.lane.add(at, kind, group(name), place(name, record), attempts > 0);
        at
    }

    /// Writes the letter without adding it to the index, as after a write with an unknown outcome.
    fn moved_perhaps(
        &mut self,
        name: &str,
        record: u64,
        kind: LetterKind,
        attempts: u32,
    ) -> Offset {
        let letter = Letter {
            kind,
            origin: Arc::new(origin()),
            epoch: self.epoch,
            at: Timestamp::default(),
            attempts,
            class: (attempts > 0).then_some(Class::Transient),
            error: None,
            skipped: false,
            behind: None,
            stored: stored(place(name, record).get(), Record::new(name, "")),
        };
        self.write(Written::Letter(letter))
    }

    /// A group whose first record has failed, and two that follow it.
    fn parked(&mut self, name: &str) -> [Offset; 3] {
        [0, 1, 2].map(|n| self.moved(name, n, LetterKind::Parked, u32::from(n == 0)))
    }

    /// Writes and applies an operator command. Returns the groups whose hold changed.
    fn order(&mut self, note: ControlRecord) -> Vec<Group> {
        let at = self.note(note.clone());
        self.lane.apply(at, note);
        self.lane.settle()
    }

    /// Scans for the requested redrives. Returns the letters to run.
    fn sweep(&mut self) -> Vec<Offset> {
        let Some((sweep, _)) = self.lane.begin_scan() else { return Vec::new() };
        self.read(sweep)
    }

    fn read(&mut self, sweep: RedriveScan) -> Vec<Offset> {
        let sweep = RedriveScan { to: self.lane.scan_end(), ..sweep };
        let mut run = Vec::new();
        for at in sweep.from.get()..sweep.to.get() {
            let Written::Letter(letter) = &self.written[at as usize] else { continue };
            match self.lane.offer(Offset::new(at), letter) {
                Offer::Pass => {}
                Offer::Run { .. } => run.push(Offset::new(at)),
                Offer::Dropped => self.dropped.push(Offset::new(at)),
            }
        }
        self.lane.end_scan(sweep);
        run
    }

    fn done(&mut self, letters: &[Offset]) {
        for at in letters {
            let stored = &self.letter(*at).stored;
            let (group, origin) = (stored.key().cloned(), stored.offset);
            self.lane.done(*at, &group, origin);
        }
    }

    fn fail(&mut self, at: Offset, attempts: u32) -> LetterKind {
        let group = self.letter(at).stored.key().cloned();
        let heard = Offset::new(self.written.len() as u64 - 1);
        let (kind, note) = self.lane.fail(at, &group, attempts, heard);
        self.note(note);
        kind
    }

    /// Writes what is finished. Returns the groups whose redrive is complete.
    fn settle(&mut self) -> Vec<Group> {
        let Some((notes, home)) = self.lane.take_unwritten() else { return Vec::new() };
        for note in notes {
            self.note(note);
        }
        self.lane.finish_redrive(&home);
        home
    }

    /// For each group: its kind, its letter count and, if it is idle, its first record.
    fn known(&self) -> BTreeMap<Group, (LetterKind, u64, Option<u64>)> {
        let first = |group: &Group, held: &Held| {
            let waits = |at: &Offset| match &self.written[at.get() as usize] {
                Written::Letter(letter) => {
                    letter.stored.key() == group.as_ref() && !self.lane.is_finished(*at)
                }
                Written::ControlRecord(_) => false,
            };
            let mut letters = (held.first.get()..).map(Offset::new);
            letters.find(waits).map(|at| self.letter(at).stored.offset.get() / 3)
        };
        let known = |group: &Group, held: &Held| {
            let waits = held.phase == Phase::Waits;
            (held.kind, held.letters, waits.then(|| first(group, held)).flatten())
        };
        self.lane.groups().map(|(group, held)| (group.clone(), known(group, held))).collect()
    }
}

// ---- Validity ----

#[test]
fn a_group_is_held_by_a_record_that_is_parked_and_not_by_a_dead_one() {
    let mut post = Post::new();
    post.moved("a", 0, LetterKind::Dead, 1);
    post.parked("b");
    for _ in 0..2 {
        assert_eq!(post.lane.holds(&group("a")), None);
        assert_eq!(post.lane.holds(&group("b")), Some(LetterKind::Parked));
        assert_eq!(post.lane.handled_below(&group("b")), Some(place("b", 2).after()));
        post.next_owner();
    }
}

#[test]
fn what_an_owner_writes_behind_the_claim_of_the_next_one_is_void() {
    let mut post = Post::new();
    post.parked("a");
    let old = post.epoch;
    post.next_owner();
    post.epoch = old;
    let late = post.moved("a", 3, LetterKind::Parked, 0);
    let alone = post.moved("b", 0, LetterKind::Parked, 1);
    post.epoch = post.epoch.next().unwrap();
    post.next_owner();
    assert_eq!(post.known(), [(group("a"), (LetterKind::Parked, 3, Some(0)))].into());
    assert!(
        !post.lane.waits(late, post.letter(late)) && !post.lane.waits(alone, post.letter(alone))
    );
    post.order(ControlRecord::Redrive(Whom::All));
    assert_eq!(post.sweep().len(), 3);
}

#[test]
fn a_record_that_was_written_twice_counts_once() {
    let mut post = Post::new();
    let first = post.parked("a");
    post.next_owner();
    post.parked("a");
    for _ in 0..2 {
        assert_eq!(post.known()[&group("a")], (LetterKind::Parked, 3, Some(0)));
        post.settle();
        post.next_owner();
    }
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), first);
}

#[test]
fn dead_letters_count_in_whatever_order_their_records_failed() {
    let mut post = Post::new();
    let letters = [5, 3, 4].map(|record| post.moved("a", record, LetterKind::Dead, 1));
    post.moved("a", 3, LetterKind::Dead, 1);
    for _ in 0..2 {
        assert_eq!(post.known()[&group("a")], (LetterKind::Dead, 3, Some(5)));
        post.next_owner();
    }
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), letters);
    post.done(&letters);
    assert_eq!(post.settle(), [group("a")]);
    post.next_owner();
    assert!(post.known().is_empty());
}

#[test]
fn dead_letters_that_come_while_others_are_on_their_way_back_wait_for_another_order() {
    let mut post = Post::new();
    let old = [0, 1].map(|record| post.moved("a", record, LetterKind::Dead, 1));
    post.moved("b", 2, LetterKind::Dead, 1);
    post.order(ControlRecord::Redrive(Whom::All));
    let (sweep, _) = post.lane.begin_scan().unwrap();
    let sweep = RedriveScan { to: post.lane.scan_end(), ..sweep };
    let new = post.moved("a", 5, LetterKind::Dead, 1);
    let offers = (sweep.from.get()..=new.get()).map(Offset::new).filter(|at| {
        let Written::Letter(letter) = &post.written[at.get() as usize] else { return false };
        matches!(post.lane.offer(*at, letter), Offer::Run { .. })
    });
    let run: Vec<_> = offers.collect();
    assert_eq!((run.len(), &run[..2]), (3, &old[..]));
    post.lane.end_scan(sweep);
    post.done(&run);
    assert_eq!(post.settle().len(), 2);
    assert_eq!(post.known().len(), 1);
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), [new]);
}

/// The command may be read before the letter's write completes.
#[test]
fn what_is_ordered_of_letters_that_came_while_others_return_is_done_when_those_are_home() {
    for heard_before in [false, true] {
        let mut post = Post::new();
        let old = post.moved("a", 0, LetterKind::Dead, 1);
        post.order(ControlRecord::Redrive(of("a")));
        assert_eq!(post.sweep(), [old]);
        let new = post.moved_perhaps("a", 1, LetterKind::Dead, 1);
        let know = |lane: &mut PartitionIndex| {
            lane.add(new, LetterKind::Dead, group("a"), place("a", 1), true);
            lane.settle();
        };
        if heard_before {
            post.order(ControlRecord::Redrive(Whom::All));
            let at = Offset::new(post.written.len() as u64 - 1);
            post.lane.defer(at, &ControlRecord::Redrive(Whom::All));
            know(&mut post.lane);
        } else {
            know(&mut post.lane);
            post.order(ControlRecord::Redrive(Whom::All));
        }
        post.done(&[old]);
        assert_eq!(post.settle(), [group("a")]);
        assert_eq!(post.sweep(), [new]);
    }
}

#[test]
fn a_copy_that_its_writer_knew_nothing_of_does_not_come_back_behind_newer_records() {
    for (copies, letters) in [(1, 1), (1, 3), (3, 3)] {
        let mut post = Post::new();
        for record in 0..copies {
            post.moved_perhaps("a", record, LetterKind::Parked, 1);
        }
        for record in 0..letters {
            post.moved("a", record, LetterKind::Parked, 1);
        }
        post.order(ControlRecord::Redrive(of("a")));
        let run = post.sweep();
        post.done(&run);
        assert_eq!(post.settle(), [group("a")]);
        for _ in 0..2 {
            post.next_owner();
            assert!(post.known().is_empty(), "{copies} of {letters}: {:?}", post.known());
            post.settle();
        }
    }
}

// ---- Redrives ----

#[test]
fn a_group_is_home_when_its_last_letter_is_done_and_that_is_durable() {
    let mut post = Post::new();
    let [first, second, third] = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), [first, second, third]);
    post.done(&[first, second]);
    assert_eq!(post.settle(), []);
    post.done(&[third]);
    assert!(post.lane.is_busy() && post.lane.holds(&group("a")).is_some());
    // The first write fails.
    let (notes, home) = post.lane.take_unwritten().unwrap();
    assert_eq!(post.lane.put_back(notes, home), []);
    assert_eq!(post.settle(), [group("a")]);
    assert!(!post.lane.is_busy() && post.known().is_empty());
    post.next_owner();
    assert!(post.known().is_empty() && post.lane.begin_scan().is_none());
}

#[test]
fn what_was_done_and_not_written_comes_back_under_the_next_owner() {
    let mut post = Post::new();
    let [first, second, third] = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    post.sweep();
    post.done(&[first]);
    post.settle();
    post.done(&[second]);
    post.next_owner();
    assert_eq!(post.sweep(), [second, third], "the order is still in force");
}

#[test]
fn a_letter_that_is_written_while_its_group_begins_to_come_back_comes_with_it() {
    let mut post = Post::new();
    let letters = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    let (sweep, groups) = post.lane.begin_scan().unwrap();
    assert_eq!(groups, [group("a")]);
    // Its turn was open.
    let last = post.moved("a", 3, LetterKind::Parked, 0);
    assert_eq!(post.read(sweep), [&letters[..], &[last]].concat());
}

#[test]
fn sweeps_pass_by_what_another_one_has_read() {
    let mut post = Post::new();
    let a = post.moved("a", 0, LetterKind::Parked, 1);
    let b = post.parked("b");
    let a = [a, post.moved("a", 1, LetterKind::Parked, 0)];
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), a);
    post.order(ControlRecord::Redrive(of("b")));
    assert_eq!(post.sweep(), b);
    post.done(&a);
    assert_eq!(post.settle(), [group("a")]);
    post.done(&b);
    assert_eq!(post.settle(), [group("b")]);
}

#[test]
fn a_sweep_for_others_passes_by_a_copy_of_what_came_back_long_ago() {
    let mut post = Post::new();
    let before = post.parked("b");
    post.moved_perhaps("a", 0, LetterKind::Parked, 1);
    let first = post.moved("a", 0, LetterKind::Parked, 1);
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), [first]);
    post.done(&[first]);
    post.settle();
    let later = post.moved("a", 5, LetterKind::Parked, 1);
    post.order(ControlRecord::Redrive(Whom::All));
    assert_eq!(post.sweep(), [&before[..], &[later]].concat());
}

#[test]
fn an_order_that_comes_before_the_note_of_a_failure_and_after_it_stands_under_the_next_owner() {
    let mut post = Post::new();
    let [first, ..] = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    post.sweep();
    let heard = Offset::new(post.written.len() as u64 - 1);
    let (_, failed) = post.lane.fail(first, &group("a"), 1, heard);
    post.order(ControlRecord::Redrive(of("a")));
    post.note(failed);
    post.next_owner();
    assert_eq!(post.sweep().len(), 3);
}

#[test]
fn nobody_waits_for_letters_that_are_not_there_any_more() {
    let mut post = Post::new();
    let [_, _, third] = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    let (sweep, _) = post.lane.begin_scan().unwrap();
    // Retention has deleted the letters.
    assert!(post.read(RedriveScan { from: third.after(), ..sweep }).is_empty());
    assert_eq!(post.settle(), [group("a")]);
}

#[test]
fn a_group_that_fails_again_waits_on_from_there_and_attempts_add_up() {
    let mut post = Post::new();
    let first = post.moved("a", 0, LetterKind::Cascaded, 3);
    let second = post.moved("a", 1, LetterKind::Cascaded, 0);
    let third = post.moved("a", 2, LetterKind::Cascaded, 0);
    let redrive = |post: &mut Post| {
        post.order(ControlRecord::Redrive(of("a")));
        post.sweep()
    };
    assert_eq!(redrive(&mut post), [first, second, third]);
    assert_eq!(post.fail(first, 3), LetterKind::Cascaded);
    assert_eq!(post.lane.attempts(first), Some(6));
    assert_eq!(redrive(&mut post), [first, second, third]);
    post.done(&[first]);
    post.fail(second, 2);
    post.settle();
    for _ in 0..2 {
        assert_eq!(post.known()[&group("a")], (LetterKind::Cascaded, 2, Some(1)));
        assert_eq!((post.lane.attempts(second), post.lane.is_busy()), (Some(2), false));
        post.next_owner();
    }
    assert_eq!(redrive(&mut post), [second, third]);
    post.fail(second, 2);
    assert_eq!(post.lane.attempts(second), Some(4));
}

// ---- Commands ----

#[test]
fn an_order_that_is_repeated_brings_a_group_back_once() {
    let mut post = Post::new();
    let letters = post.parked("a");
    post.order(ControlRecord::Redrive(of("a")));
    post.order(ControlRecord::Redrive(Whom::All));
    assert_eq!(post.sweep(), letters);
    post.order(ControlRecord::Redrive(of("a")));
    assert_eq!(post.sweep(), []);
    post.done(&letters);
    assert_eq!(post.settle(), [group("a")]);
    assert!(!post.lane.is_busy());
    // The commands do not apply to later letters.
    post.moved("a", 3, LetterKind::Parked, 1);
    for _ in 0..2 {
        assert_eq!(post.sweep(), []);
        post.next_owner();
    }
}

#[test]
fn a_discarded_group_runs_nothing_and_of_another_one_a_skipped_letter_alone_is_left_out() {
    let mut post = Post::new();
    let (a, b) = (post.parked("a"), post.parked("b"));
    post.order(ControlRecord::Discard(of("a")));
    post.order(ControlRecord::Skip { letter: b[1] });
    post.order(ControlRecord::Redrive(of("b")));
    assert_eq!(post.sweep(), [b[0], b[2]]);
    assert_eq!(post.dropped, [&a[..], &[b[1]]].concat());
    assert_eq!(post.settle(), [group("a")]);
    post.done(&[b[0], b[2]]);
    assert_eq!(post.settle(), [group("b")]);
}

#[test]
fn a_letter_runs_with_the_payload_that_it_was_given_last() {
    let mut post = Post::new();
    let [letter, ..] = post.parked("a");
    for payload in [Some("better".into()), None] {
        post.order(ControlRecord::Supersede { letter, payload });
    }
    post.next_owner();
    post.order(ControlRecord::Redrive(of("a")));
    post.lane.begin_scan().unwrap();
    let offered = post.lane.offer(letter, &post.letter(letter).clone());
    assert_eq!(offered, Offer::Run { payload: Some(None) });
}

#[test]
fn a_released_group_is_free_until_it_fails_once_more() {
    let mut post = Post::new();
    post.moved("a", 0, LetterKind::Cascaded, 1);
    assert_eq!(post.order(ControlRecord::Release(of("a"))), [group("a")]);
    // This write was in flight during the release, so it does not hold the group.
    post.moved("a", 1, LetterKind::Cascaded, 0);
    for _ in 0..2 {
        assert_eq!(post.known()[&group("a")], (LetterKind::Dead, 2, Some(0)));
        post.next_owner();
    }
    post.moved("a", 4, LetterKind::Cascaded, 1);
    for _ in 0..2 {
        assert_eq!(post.known()[&group("a")], (LetterKind::Cascaded, 3, Some(0)));
        post.next_owner();
    }
}

// ---- Random walks ----

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A random sequence of failures, commands, scans and owner changes.
struct Walk {
    post: Post,
    random: fastrand::Rng,
    kind: LetterKind,
    /// The next record of each group.
    next: [u64; 3],
    /// Letters that were scanned and have not run yet.
    back: [VecDeque<Offset>; 3],
    /// Diverted records, and those that were redriven or discarded.
    moved: BTreeSet<(usize, u64)>,
    gone: BTreeSet<(usize, u64)>,
}

impl Walk {
    fn record(&mut self, of: usize) {
        let group = group(NAMES[of]);
        let held = self.post.lane.group(&group).copied();
        if held.is_some_and(|held| held.phase != Phase::Waits) {
            return;
        }
        let follows = self.post.lane.holds(&group);
        let (kind, attempts) = match (follows, self.random.u8(..6)) {
            (Some(kind), _) => (kind, 0),
            (None, 0) => (self.kind, 1),
            (None, 1) => (LetterKind::Dead, 1),
            // It is done.
            _ => return self.next[of] += 1,
        };
        if held.is_some() && follows.is_none() && self.random.bool() {
            // A crash came before that was durable, so the last one runs again, and fails.
            self.post.moved(NAMES[of], self.next[of] - 1, LetterKind::Dead, 1);
            self.moved.insert((of, self.next[of] - 1));
        }
        // What follows comes together.
        let together = if follows.is_some() { self.random.u64(1..4) } else { 1 };
        let records = self.next[of]..self.next[of] + together;
        if self.random.u8(..4) == 0 {
            // The outcome of the write is unknown.
            for record in records.clone() {
                self.post.moved_perhaps(NAMES[of], record, kind, attempts);
            }
        }
        for record in records {
            self.post.moved(NAMES[of], record, kind, attempts);
            self.moved.insert((of, record));
        }
        self.next[of] += together;
    }

    fn order(&mut self, of: usize) {
        let waits = |held: &Held| held.phase == Phase::Waits;
        let waits = self.post.lane.group(&group(NAMES[of])).is_some_and(waits);
        self.post.order(match self.random.u8(..4) {
            0 => ControlRecord::Release(self::of(NAMES[of])),
            // A running redrive is not requested again.
            _ if !waits => return,
            1 => ControlRecord::Discard(self::of(NAMES[of])),
            _ => ControlRecord::Redrive(self::of(NAMES[of])),
        });
    }

    fn sweep(&mut self) {
        for at in self.post.sweep() {
            self.back[self.whose(at).0].push_back(at);
        }
        for at in std::mem::take(&mut self.post.dropped) {
            self.gone.insert(self.whose(at));
        }
    }

    fn whose(&self, at: Offset) -> (usize, u64) {
        let stored = &self.post.letter(at).stored;
        let of = NAMES.iter().position(|name| stored.key() == group(name).as_ref());
        (of.unwrap(), stored.offset.get() / 3)
    }

    fn turn(&mut self, of: usize, may_fail: bool) {
        let Some(at) = self.back[of].pop_front() else { return };
        if may_fail && self.random.u8(..4) == 0 {
            self.post.fail(at, 1);
            self.back[of].clear();
            return;
        }
        let own = self.whose(at);
        let before = self.moved.range((of, 0)..own);
        assert!(before.clone().all(|record| self.gone.contains(record)), "{own:?} overtakes");
        self.gone.insert(own);
        self.post.done(&[at]);
    }

    fn next_owner(&mut self) {
        let in_order = self.random.bool();
        if in_order {
            self.post.settle();
        }
        let before = self.post.known();
        self.post.next_owner();
        self.back.iter_mut().for_each(VecDeque::clear);
        if in_order {
            assert_eq!(self.post.known(), before);
        }
    }
}

/// Every letter is redriven in order or discarded, and each owner loads the state of the previous
/// one. Each random walk ends with a redrive of everything.
#[test]
fn no_letter_is_forgotten_or_overtaken_however_often_the_owner_changes() {
    for seed in 0..200 {
        let mut walk = Walk {
            post: Post::new(),
            random: fastrand::Rng::with_seed(seed),
            kind: [LetterKind::Cascaded, LetterKind::Parked][seed as usize % 2],
            next: [0; 3],
            back: Default::default(),
            moved: BTreeSet::new(),
            gone: BTreeSet::new(),
        };
        for _ in 0..200 {
            let of = walk.random.usize(..3);
            match walk.random.u8(..16) {
                0..6 => walk.record(of),
                6 => walk.order(of),
                7 | 8 => walk.sweep(),
                9..13 => walk.turn(of, true),
                13 | 14 => drop(walk.post.settle()),
                _ => walk.next_owner(),
            }
        }
        walk.post.order(ControlRecord::Redrive(Whom::All));
        while walk.post.lane.is_busy() {
            walk.sweep();
            (0..3).for_each(|of| walk.turn(of, false));
            walk.post.settle();
        }
        assert!(walk.post.known().is_empty(), "seed {seed}: {:?}", walk.post.known());
        assert_eq!(walk.gone, walk.moved, "seed {seed}");
    }
}

#[test]
fn a_set_keeps_ranges_that_neither_touch_nor_overlap() {
    let mut random = fastrand::Rng::with_seed(7);
    let (mut set, mut plain) = (Set::default(), BTreeSet::new());
    for _ in 0..300 {
        let from = random.u64(..500);
        let to = from + random.u64(1..5);
        set.add(Offset::new(from), Offset::new(to));
        plain.extend(from..to);
        let ranges: Vec<_> = set.iter().collect();
        assert!(ranges.windows(2).all(|two| two[0].1 < two[1].0), "{ranges:?}");
        assert!((0..510).all(|at| set.contains(Offset::new(at)) == plain.contains(&at)));
    }
}

#[test]
fn the_next_owner_resumes_a_redrive_that_extends_beyond_its_request() {
    let (at, epoch) = (Offset::new, Epoch::FIRST);
    let mut first = PartitionIndex::new(Arc::new(origin()));
    first.add(at(1), LetterKind::Dead, group("a"), at(10), true);
    first.apply(at(2), ControlRecord::Redrive(of("a")));
    first.settle();
    first.begin_scan().unwrap();
    assert_eq!(first.extensions(epoch), []);
    first.add(at(3), LetterKind::Dead, group("a"), at(11), true);
    first.scan_end();
    let extended = first.extensions(epoch).remove(0);
    let (_, failed) = first.fail(at(3), &group("a"), 1, at(2));
    for (notes, resumes) in
        [(vec![], false), (vec![&extended], true), (vec![&extended, &failed], false)]
    {
        // Only the later dead letter is left.
        let mut next = PartitionIndex::new(Arc::new(origin()));
        next.apply(at(2), ControlRecord::Redrive(of("a")));
        (4..).zip(notes).for_each(|(offset, note)| next.apply(at(offset), note.clone()));
        next.add(at(3), LetterKind::Dead, group("a"), at(11), true);
        next.settle();
        assert_eq!(next.is_redriving(&group("a")), resumes);
    }
}
