//! Simulated processes over one partition on disk, that its records crash.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::executor::{Chains, ChainsOptions, GroupExecutor, Next, Turn, Verdict};
use crate::log::Chunk;
use crate::types::{Epoch, LogId, Partition, Record, RoutingEpoch, Stored, Timestamp};

const PARTITION: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));
const ATTEMPTS: u32 = 8;

/// What outlives a process.
struct Disk {
    records: Vec<Stored>,
    progress: Progress,
    epoch: Epoch,
    /// What passed, in this order, over all lives; what went to the policy, and after how many crashes.
    passed: Vec<Offset>,
    exhausted: BTreeMap<Offset, u32>,
    /// The last process did not end in order.
    died: bool,
}

/// How a process ended.
#[derive(Debug, PartialEq)]
enum End {
    InOrder,
    KilledBy(Offset),
    Killed,
}

fn claim(epoch: Epoch) -> Claim {
    Claim { partition: PARTITION, epoch }
}

impl Disk {
    fn new(groups: u64, count: u64) -> Self {
        let stored = |offset| Stored {
            offset: Offset::new(offset),
            sequence: None,
            log_time: Timestamp::default(),
            routing: RoutingEpoch::default(),
            record: Record::new((offset % groups).to_string(), Bytes::new()),
        };
        Self {
            records: (0..count).map(stored).collect(),
            progress: Progress::default(),
            epoch: Epoch::FIRST,
            passed: Vec::new(),
            exhausted: BTreeMap::new(),
            died: false,
        }
    }

    fn end(&self) -> Offset {
        Offset::new(self.records.len() as u64)
    }

    fn suspects(&self) -> BTreeMap<Offset, u32> {
        Marks::from_bytes(&self.progress.marks).unwrap().suspects
    }

    /// Runs a process until it ends: by a record, or from outside after `steps`.
    fn live(&mut self, rng: &mut fastrand::Rng, poison: &BTreeSet<Offset>, steps: usize) -> End {
        let end = self.run(rng, poison, steps);
        self.died = end != End::InOrder;
        end
    }

    fn run(&mut self, rng: &mut fastrand::Rng, poison: &BTreeSet<Offset>, steps: usize) -> End {
        let now = Instant::now();
        self.epoch = self.epoch.next().unwrap();
        let claim = claim(self.epoch);
        let mut guard = CrashGuard::new(ATTEMPTS, None, 0);
        let mut chains = Chains::new(ChainsOptions::new().seed((rng.u64(..), 1)));
        let start = guard.claimed(claim, &self.progress, Some(self.end()), 100_000, false);
        chains.assign(claim, &start.unwrap(), now);
        let from = self.progress.next.get() as usize;
        let chunk = Chunk {
            partition: PARTITION.partition,
            records: self.records[from..].to_vec(),
            next: self.end(),
        };
        chains.admit(claim, chunk, now);
        let mut running: Vec<Turn> = Vec::new();
        for _ in 0..steps {
            self.take(&mut guard, &mut chains, &mut running, now);
            let drained = chains.load().held.records == 0;
            if running.is_empty() || rng.u8(..) < 40 {
                let new = chains.progress(claim);
                if let Some(progress) = guard.snapshot(claim, new, drained, |_| true) {
                    self.progress = progress;
                    let bare = guard.committed(claim, &self.progress).unwrap();
                    chains.committed(claim, &bare);
                }
                if drained {
                    return End::InOrder;
                }
                continue;
            }
            let turn = running.swap_remove(rng.usize(..running.len()));
            if poison.contains(&turn.offset()) {
                return End::KilledBy(turn.offset());
            }
            self.passed.push(turn.offset());
            guard.ended(turn.id(), true);
            chains.complete(turn.id(), Verdict::done(1), now);
        }
        End::Killed
    }

    fn take(
        &mut self,
        guard: &mut CrashGuard<Turn>,
        chains: &mut Chains,
        running: &mut Vec<Turn>,
        now: Instant,
    ) {
        while running.len() < 100 {
            if !guard.is_idle() {
                match guard.step(now, chains.load().open, || Ok(())) {
                    Step::Take => {}
                    Step::Start(turn) => {
                        // What must be known is on the disk before the record runs, and a suspect is
                        // alone.
                        let marks = Marks::from_bytes(&self.progress.marks).unwrap();
                        let crashes = marks.suspects.get(&turn.offset()).copied().unwrap_or(0);
                        assert!(marks.open && (crashes > 0 || !self.died), "{turn:?}");
                        assert!(crashes < 2 || running.is_empty(), "{turn:?}");
                        running.push(turn);
                        continue;
                    }
                    Step::Commit | Step::Wait(_) => return,
                }
            }
            let Next::Run(turn) = chains.next(now) else { return };
            if guard.is_idle() {
                running.push(turn);
                continue;
            }
            match guard.offer((turn.id(), turn.claim(), turn.offset()), turn, now) {
                Offered::Start(turn) => running.push(turn),
                Offered::Kept => {}
                Offered::Exhausted(turn, crashes) => {
                    assert_eq!(self.exhausted.insert(turn.offset(), crashes), None);
                    chains.complete(turn.id(), Verdict::done(1), now);
                }
            }
        }
    }

    /// Every record passed or was given up, and first passes are in the order of each group.
    fn assert_ordered_and_complete(&self, groups: u64) {
        let mut seen = BTreeSet::new();
        let mut last = BTreeMap::new();
        for offset in self.passed.iter().filter(|offset| seen.insert(**offset)) {
            let before = last.insert(offset.get() % groups, *offset);
            assert!(before < Some(*offset), "{offset} after {before:?}");
        }
        assert_eq!(seen.len() + self.exhausted.len(), self.records.len());
        assert_eq!(self.progress, Progress::at(self.end()), "no mark is left");
    }
}

#[test]
fn a_record_that_kills_reaches_the_policy_after_its_attempts_and_no_other_does() {
    for seed in 0..12 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut disk = Disk::new(30, 301);
        let poison = Offset::new(rng.u64(..301));
        let mut crashes = 0;
        while disk.live(&mut rng, &[poison].into(), usize::MAX) != End::InOrder {
            crashes += 1;
            for (suspect, times) in disk.suspects() {
                assert!(suspect == poison || times == 1, "seed {seed}: {suspect} has {times}");
            }
        }
        assert_eq!(disk.exhausted, [(poison, ATTEMPTS)].into(), "seed {seed}");
        assert_eq!(crashes, ATTEMPTS + 1, "seed {seed}: no record was marked at the first crash");
        disk.assert_ordered_and_complete(30);
    }
}

#[test]
fn several_records_that_kill_are_found_one_after_the_other() {
    for seed in 0..8 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut disk = Disk::new(10, 300);
        let poison: BTreeSet<_> = (0..4).map(|_| Offset::new(rng.u64(..300))).collect();
        let mut crashes = 0;
        while disk.live(&mut rng, &poison, usize::MAX) != End::InOrder {
            crashes += 1;
        }
        assert!(disk.exhausted.keys().eq(&poison), "seed {seed}: {:?}", disk.exhausted);
        assert!(crashes <= 1 + poison.len() as u32 * ATTEMPTS, "seed {seed}: {crashes}");
        disk.assert_ordered_and_complete(10);
    }
}

#[test]
fn processes_that_are_killed_from_outside_finish_everything_and_give_nothing_up() {
    for seed in 0..8 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut disk = Disk::new(20, 2_000);
        let mut lives = 1;
        while disk.live(&mut rng, &BTreeSet::new(), 800) != End::InOrder {
            lives += 1;
        }
        assert!(lives > 2 && disk.exhausted.is_empty(), "seed {seed}: {:?}", disk.exhausted);
        disk.assert_ordered_and_complete(20);
    }
}

#[test]
fn after_an_end_in_order_nothing_is_marked_and_one_commit_opens() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut disk = Disk::new(10, 100);
    assert_eq!(disk.live(&mut rng, &BTreeSet::new(), usize::MAX), End::InOrder);
    let (mut guard, claim) = (CrashGuard::<u8>::new(ATTEMPTS, None, 0), claim(disk.epoch));
    guard.claimed(claim, &disk.progress, None, 100, false).unwrap();
    assert!(!guard.is_idle());
    let opened = guard.snapshot(claim, None, false, |_| true).unwrap();
    assert!(Marks::from_bytes(&opened.marks).unwrap().open);
    guard.committed(claim, &opened);
    assert!(guard.is_idle());
    assert_eq!(guard.snapshot(claim, None, false, |_| true), None, "and nothing more");
    assert_eq!(guard.snapshot(claim, None, true, |_| true), Some(disk.progress), "closed");
}

fn id(index: u32) -> TurnId {
    TurnId { index, generation: 0 }
}

/// After an unclean end, with these suspects of one death each.
fn suspicious(suspects: &[u64]) -> (CrashGuard<u32>, Claim) {
    let mut marks = Marks { open: true, ..Marks::default() };
    marks.suspects.extend(suspects.iter().map(|offset| (Offset::new(*offset), 1)));
    let progress = Progress { marks: marks.to_bytes(), ..Progress::default() };
    let (mut guard, claim) = (CrashGuard::new(ATTEMPTS, None, 0), claim(Epoch::FIRST));
    guard.claimed(claim, &progress, Some(Offset::new(100)), 100, false).unwrap();
    (guard, claim)
}

fn commit(guard: &mut CrashGuard<u32>, claim: Claim) {
    let progress = guard.snapshot(claim, None, false, |_| true).unwrap();
    guard.committed(claim, &progress);
}

#[test]
fn a_suspect_that_hangs_keeps_the_others_waiting_for_a_while_and_no_longer() {
    let (mut guard, claim) = suspicious(&[0, 1]);
    let now = Instant::now();
    let none = || Ok(());
    assert_eq!(guard.offer((id(0), claim, Offset::new(0)), 0, now), Offered::Kept);
    assert_eq!(guard.step(now, 1, none), Step::Commit);
    assert_eq!(guard.step(now, 1, none), Step::Wait(None), "its mark is not durable");
    commit(&mut guard, claim);
    assert_eq!(guard.step(now, 1, none), Step::Start(0));
    let over = now + ISOLATION_MAX;
    assert_eq!(guard.step(now, 1, none), Step::Wait(Some(over)));
    assert!(guard.is_isolating());
    assert_eq!(guard.step(over, 1, none), Step::Take);
    // The next one need not wait for it again.
    assert_eq!(guard.offer((id(1), claim, Offset::new(1)), 1, over), Offered::Kept);
    assert_eq!(guard.step(over, 2, none), Step::Commit);
}

#[test]
fn only_one_suspect_waits_for_a_marked_turn_that_hangs() {
    let (mut guard, claim) = suspicious(&[0, 1]);
    let (now, none) = (Instant::now(), || Ok(()));
    guard.running.insert(id(9), Marked { claim, offset: Offset::new(9), overran: false });
    let over = now + ISOLATION_MAX;
    guard.offer((id(0), claim, Offset::new(0)), 0, now);
    assert_eq!(guard.step(now, 2, none), Step::Wait(Some(over)));
    assert_eq!(guard.step(over, 2, none), Step::Commit);
    commit(&mut guard, claim);
    assert_eq!(guard.step(over, 2, none), Step::Start(0));
    guard.ended(id(0), true);
    commit(&mut guard, claim);
    assert_eq!(guard.step(over, 1, none), Step::Take);
    guard.offer((id(1), claim, Offset::new(1)), 1, over);
    assert_eq!(guard.step(over, 2, none), Step::Commit);
}

#[test]
fn that_a_suspect_has_passed_is_durable_before_the_next_one_runs() {
    let (mut guard, claim) = suspicious(&[0, 1]);
    let now = Instant::now();
    guard.offer((id(0), claim, Offset::new(0)), 0, now);
    assert_eq!(guard.step(now, 1, || Ok(())), Step::Commit);
    commit(&mut guard, claim);
    assert_eq!(guard.step(now, 1, || Ok(())), Step::Start(0));
    assert!(guard.ended(id(0), true), "a commit is wanted");
    assert_eq!(guard.step(now, 0, || Ok(())), Step::Wait(None));
    assert!(guard.is_isolating(), "for other consumers, too");
    commit(&mut guard, claim);
    assert_eq!(guard.step(now, 0, || Ok(())), Step::Take);
    assert!(!guard.is_isolating());
}

#[test]
fn a_suspect_waits_for_those_who_run_and_for_those_of_other_consumers() {
    let (mut guard, claim) = suspicious(&[0]);
    let now = Instant::now();
    guard.offer((id(0), claim, Offset::new(0)), 0, now);
    assert_eq!(guard.step(now, 2, || Ok(())), Step::Wait(Some(now + ISOLATION_MAX)));
    let later = now + Duration::from_secs(1);
    assert_eq!(guard.step(now, 1, || Err(later)), Step::Wait(Some(later)));
    assert!(!guard.is_isolating());
    assert_eq!(guard.step(now, 1, || Ok(())), Step::Commit);
}

#[test]
fn what_is_handed_back_before_it_ran_has_no_death_more() {
    let (mut guard, claim) = suspicious(&[0]);
    let now = Instant::now();
    guard.offer((id(5), claim, Offset::new(5)), 5, now);
    guard.offer((id(0), claim, Offset::new(0)), 0, now);
    commit(&mut guard, claim);
    assert_eq!(guard.step(now, 2, || Ok(())), Step::Start(5));
    assert!(!guard.ended(id(5), false), "it was not begun");
    assert_eq!(guard.step(now, 1, || Ok(())), Step::Commit);
    commit(&mut guard, claim);
    assert_eq!(guard.cancel_waiting(PARTITION), [0]);
    let last = guard.snapshot(claim, None, true, |_| true).unwrap();
    let marks = Marks::from_bytes(&last.marks).unwrap();
    assert_eq!((marks.open, marks.suspects), (false, [(Offset::new(0), 1)].into()));
}

#[test]
fn a_store_that_keeps_too_little_for_marks_gets_none_and_nothing_waits_for_them() {
    let (mut guard, claim) = suspicious(&[]);
    let now = Instant::now();
    assert_eq!(guard.offer((id(5), claim, Offset::new(5)), 5, now), Offered::Kept);
    let fits = |progress: &Progress| progress.marks.len() <= 2;
    assert_eq!(guard.snapshot(claim, None, false, fits), None);
    assert_eq!(guard.step(now, 1, || Ok(())), Step::Start(5));
}

#[test]
fn where_marks_do_not_fit_suspects_run_beside_others_and_everything_is_at_ease_from_then_on() {
    let (mut guard, claim) = suspicious(&[0]);
    let now = Instant::now();
    assert_eq!(guard.offer((id(5), claim, Offset::new(5)), 5, now), Offered::Kept);
    assert_eq!(guard.offer((id(0), claim, Offset::new(0)), 0, now), Offered::Kept);
    let new = Progress::default().and([Offset::new(7)]);
    let fits = |progress: &Progress| progress.marks.is_empty();
    let bare = guard.snapshot(claim, Some(new.clone()), false, fits);
    assert_eq!(bare.as_ref(), Some(&new), "what is finished waits for no mark, either");
    assert!(guard.take_disabled() && !guard.take_disabled(), "said once");
    assert_eq!(guard.step(now, 2, || Ok(())), Step::Start(5));
    assert_eq!(guard.step(now, 2, || Ok(())), Step::Start(0));
    assert!(guard.is_idle());
    guard.committed(claim, &new);
    assert!(guard.is_idle());
}

#[test]
fn marks_fit_into_the_room_that_the_executor_keeps_for_them() {
    for bytes_max in [200, 1_000, 3_000, 1 << 20] {
        let guard = CrashGuard::<u32>::new(ATTEMPTS, Some(bytes_max), 2);
        let reserve = guard.reserve;
        assert!(reserve <= bytes_max / 2, "{reserve} of {bytes_max}");
    }
}
