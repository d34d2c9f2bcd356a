//! Simulated processes over one partition on disk, that its records crash.

use std::collections::{BTreeMap, BTreeSet};

use std::time::Duration;

use super::claim::FORGET_AFTER;
use super::suspects::EXCLUSION_MAX;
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
    /// The last process crashed before it had finished the records of the crash before it.
    died_again: bool,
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
            died_again: false,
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
        let marks = Marks::from_bytes(&self.progress.marks).unwrap();
        self.died_again = marks.crashed_below.is_some();
        end
    }

    fn run(&mut self, rng: &mut fastrand::Rng, poison: &BTreeSet<Offset>, steps: usize) -> End {
        let now = Instant::now();
        self.epoch = self.epoch.next().unwrap();
        let claim = claim(self.epoch);
        let mut guard = CrashGuard::new(ATTEMPTS, 100_000, None, 0);
        let mut chains = Chains::new(ChainsOptions::new().seed((rng.u64(..), 1)));
        let start = guard.claimed(claim, &self.progress, Some(self.end()), now);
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
                let outside = Outside { running: running.len(), has_ready: chains.has_ready() };
                match guard.step(now, outside, || Ok(())) {
                    Step::Take(_) => {}
                    Step::Start(turn) => {
                        // What must be known is on the disk before the record runs, and a suspect is
                        // alone.
                        let marks = Marks::from_bytes(&self.progress.marks).unwrap();
                        let crashes = marks.suspects.get(&turn.offset()).copied().unwrap_or(0);
                        assert!(marks.open && (crashes > 0 || !self.died_again), "{turn:?}");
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
            match guard.offer((turn.id(), turn.claim(), turn.offset()), turn) {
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
        assert_eq!(
            crashes,
            ATTEMPTS + 2,
            "seed {seed}: nothing is marked at the first two crashes"
        );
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
        assert!(crashes <= 2 + poison.len() as u32 * ATTEMPTS, "seed {seed}: {crashes}");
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
    let (mut guard, claim) = (CrashGuard::<u8>::new(ATTEMPTS, 100, None, 0), claim(disk.epoch));
    guard.claimed(claim, &disk.progress, None, Instant::now()).unwrap();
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

const END: Offset = Offset::new(1_000);
const SECOND: Duration = Duration::from_secs(1);

/// One consumer's guard and its claim. A turn is the number of its offset.
struct Rig {
    guard: CrashGuard<u32>,
    claim: Claim,
    stored: Progress,
    now: Instant,
}

impl Rig {
    /// After repeated crashes, with these suspects and their crashes.
    fn new(suspects: &[(u64, u32)]) -> Self {
        let suspects = suspects.iter().map(|(offset, crashes)| (Offset::new(*offset), *crashes));
        let (suspects, crashed_below) = (suspects.collect(), Some(END));
        let marks = Marks { open: true, crashed_below, suspects, ..Marks::default() };
        Self::of(Progress { marks: marks.to_bytes(), ..Progress::default() }, None)
    }

    fn of(stored: Progress, bytes_max: Option<usize>) -> Self {
        let guard = CrashGuard::new(ATTEMPTS, 500, bytes_max, 0);
        let mut rig = Self { guard, claim: claim(Epoch::FIRST), stored, now: Instant::now() };
        rig.claim();
        rig
    }

    fn claim(&mut self) {
        self.claim = claim(self.claim.epoch.next().unwrap());
        self.guard.claimed(self.claim, &self.stored, Some(END), self.now).unwrap();
    }

    fn offer(&mut self, offset: u32) -> Offered<u32> {
        self.guard.offer((id(offset), self.claim, Offset::new(offset.into())), offset)
    }

    fn step(&mut self, running: usize) -> Step<u32> {
        self.guard.step(self.now, Outside { running, has_ready: false }, || Ok(()))
    }

    fn commit(&mut self) {
        self.stored = self.guard.snapshot(self.claim, None, false, |_| true).unwrap();
        self.guard.committed(self.claim, &self.stored);
    }

    /// The suspect that runs next.
    fn isolate(&mut self, running: usize) -> Step<u32> {
        assert_eq!(self.step(running), Step::Commit);
        self.commit();
        self.step(running)
    }

    fn marks(&self) -> Marks {
        Marks::from_bytes(&self.stored.marks).unwrap()
    }
}

#[test]
fn the_second_crash_marks_what_could_have_run_at_the_first_and_the_third_marks_more() {
    let open = Marks { open: true, ..Marks::default() }.to_bytes();
    let mut stored = Progress { marks: open, ..Progress::default() };
    for expected in [None, Some(Offset::new(500)), Some(END)] {
        let mut rig = Rig::of(stored, None);
        assert_eq!(rig.guard.marks_below(PARTITION), expected);
        rig.commit();
        stored = rig.stored;
    }
    let finished = Progress { next: END, ..stored };
    assert_eq!(Rig::of(finished, None).guard.marks_below(PARTITION), None);
}

#[test]
fn a_claim_that_lasts_forgets_all_but_exhausted_records() {
    let mut rig = Rig::new(&[(0, 1), (1, ATTEMPTS)]);
    assert_eq!(rig.guard.forget_at(), Some(rig.now + FORGET_AFTER));
    rig.guard.forget(rig.now + FORGET_AFTER);
    rig.commit();
    assert_eq!((rig.guard.forget_at(), rig.marks().crashed_below), (None, None));
    assert_eq!(rig.marks().suspects, [(Offset::new(1), ATTEMPTS)].into());
    assert_eq!(Rig::of(rig.stored, None).guard.marks_below(PARTITION), None);
}

#[test]
fn a_new_claim_of_the_same_consumer_is_no_crash() {
    let mut rig = Rig::of(Progress::default(), None);
    for _ in 0..4 {
        rig.commit();
        assert_eq!((rig.guard.is_idle(), rig.marks().crashed_below), (true, None));
        rig.guard.release(PARTITION);
        rig.claim();
    }
    // Nor does it count against the marked turns that were running.
    let mut rig = Rig::new(&[(0, 2)]);
    rig.offer(5);
    rig.commit();
    assert_eq!(rig.step(0), Step::Start(5));
    rig.guard.release(PARTITION);
    rig.claim();
    rig.commit();
    assert_eq!(rig.marks().suspects, [(Offset::ZERO, 2)].into());
    assert_eq!(rig.guard.marks_below(PARTITION), Some(END));
}

/// Each member is cut off while it runs the same record, and the log grows meanwhile.
#[test]
fn members_that_lose_a_partition_to_each_other_count_only_the_stops_before_their_first_claims() {
    let mut members = [(); 3].map(|()| Rig::of(Progress::default(), None));
    members.iter_mut().for_each(|rig| rig.guard = CrashGuard::new(ATTEMPTS, 500, None, 0));
    let mut stored = Progress::default();
    for round in 0..30 {
        let rig = &mut members[round % 3];
        rig.guard
            .claimed(rig.claim, &stored, Some(Offset::new(10 + round as u64)), rig.now)
            .unwrap();
        assert_eq!(rig.offer(0), Offered::Kept, "round {round}");
        rig.step(0);
        rig.commit();
        assert_eq!(rig.step(0), Step::Start(0));
        assert!(rig.marks().suspects.values().all(|crashes| *crashes == 1), "round {round}");
        rig.guard.release(PARTITION);
        stored = rig.stored.clone();
    }
}

#[test]
fn a_member_that_has_lost_the_partition_before_delays_the_search_only_until_it_crashes() {
    let mut rig = Rig::of(Progress::default(), None);
    rig.commit();
    rig.guard.release(PARTITION);
    rig.stored = Rig::new(&[(0, 3)]).stored;
    rig.claim();
    rig.commit();
    let mut stored = rig.stored;
    for expected in [None, Some(Offset::new(500))] {
        let mut restarted = Rig::of(stored, None);
        assert_eq!(restarted.guard.marks_below(PARTITION), expected);
        restarted.commit();
        stored = restarted.stored;
    }
}

#[test]
fn slow_turns_give_up_their_places_and_then_the_room_for_marks_is_no_limit() {
    let mut rig = Rig::of(Rig::new(&[]).stored, Some(400));
    let mut started = 0;
    while started < 100 {
        let places = rig.guard.places as u32;
        for offset in started..started + places {
            assert_eq!((rig.step(0), rig.offer(offset)), (Step::Take(None), Offered::Kept));
        }
        rig.commit();
        for offset in started..started + places {
            assert_eq!(rig.step(0), Step::Start(offset));
        }
        started += places;
        // A turn without a mark takes no place.
        let are_marked = rig.marks().suspects.len() == started as usize;
        let slow_at = rig.now + SLOW_AFTER;
        assert_eq!(
            rig.step(0),
            if are_marked { Step::Wait(Some(slow_at)) } else { Step::Take(None) }
        );
        assert_eq!(rig.guard.is_holding(), are_marked);
        assert!(rig.stored.marks.len() <= rig.guard.placeholder.len());
        rig.now = slow_at;
    }
    assert!((2 * rig.guard.places..100).contains(&rig.marks().suspects.len()));
}

#[test]
fn a_suspect_that_hangs_keeps_the_others_waiting_for_a_while_and_no_longer() {
    let mut rig = Rig::new(&[(0, 3), (1, 2)]);
    let start = rig.now;
    assert_eq!([rig.offer(1), rig.offer(0)], [Offered::Kept, Offered::Kept]);
    assert_eq!(rig.step(0), Step::Commit);
    assert_eq!(rig.step(0), Step::Wait(Some(start + EXCLUSION_MAX)), "its mark is not durable");
    rig.commit();
    assert_eq!(rig.step(0), Step::Start(0));
    assert_eq!(rig.step(1), Step::Wait(Some(start + SECOND)));
    // Other turns start, and only the next suspect waits.
    rig.now += SECOND;
    assert_eq!(rig.step(1), Step::Take(Some(start + 16 * SECOND)));
    assert!(rig.guard.is_isolating());
    rig.now = start + 16 * SECOND;
    assert_eq!(rig.isolate(1), Step::Start(1));
    assert_eq!(rig.step(2), Step::Take(Some(rig.now + 4 * SECOND)));
}

#[test]
fn new_suspects_run_first_and_one_that_outlasts_its_isolation_does_not_share_the_next_crash() {
    let mut rig = Rig::new(&[(0, 5), (1, 3), (2, 1)]);
    for offset in 0..3 {
        rig.offer(offset);
    }
    for (offset, isolation) in [(2, SECOND), (0, ISOLATION_MAX), (1, SECOND)] {
        assert_eq!(rig.isolate(0), Step::Start(offset));
        rig.now += isolation;
    }
    assert_eq!(Vec::from_iter(rig.marks().suspects.into_values()), [5, 4, 2]);
}

#[test]
fn only_one_suspect_waits_for_a_marked_turn_that_hangs() {
    let mut rig = Rig::new(&[(0, 1), (1, 1)]);
    rig.offer(0);
    assert_eq!(rig.step(1), Step::Wait(Some(rig.now + SLOW_AFTER)));
    rig.now += SLOW_AFTER;
    assert_eq!(rig.isolate(1), Step::Start(0));
    rig.guard.ended(id(0), true);
    rig.commit();
    assert_eq!(rig.step(1), Step::Take(None));
    rig.offer(1);
    assert_eq!(rig.step(1), Step::Commit);
}

#[test]
fn a_turn_that_waits_for_a_suspect_is_marked_only_afterwards() {
    let mut rig = Rig::new(&[(0, 1)]);
    rig.offer(0);
    let collecting = Outside { running: 0, has_ready: true };
    assert!(matches!(rig.guard.step(rig.now, collecting, || Ok(())), Step::Take(_)));
    assert_eq!(rig.offer(5), Offered::Kept);
    assert_eq!(rig.isolate(0), Step::Start(0));
    assert_eq!(rig.marks().suspects, [(Offset::ZERO, 2)].into());
    rig.now += SLOW_AFTER;
    assert_eq!(rig.isolate(1), Step::Start(5));
}

#[test]
fn the_suspect_that_started_last_before_a_crash_starts_first() {
    for (crashes, first) in [(1, 3), (2, 7), (3, 3)] {
        let mut rig = Rig::new(&[(3, crashes), (5, crashes), (7, crashes)]);
        for offset in [5, 7, 3] {
            rig.offer(offset);
        }
        assert_eq!(rig.isolate(0), Step::Start(first));
    }
}

#[test]
fn that_a_suspect_has_passed_is_durable_before_the_next_one_runs() {
    let mut rig = Rig::new(&[(0, 1), (1, 1)]);
    rig.offer(0);
    assert_eq!(rig.isolate(0), Step::Start(0));
    assert!(rig.guard.ended(id(0), true), "a commit is wanted");
    assert!(matches!(rig.step(0), Step::Wait(_)));
    assert!(rig.guard.is_isolating(), "for other consumers, too");
    rig.commit();
    assert_eq!(rig.step(0), Step::Take(None));
    assert!(!rig.guard.is_isolating());
}

#[test]
fn a_suspect_waits_for_those_who_run_and_for_those_of_other_consumers() {
    let mut rig = Rig::new(&[(0, 1)]);
    rig.offer(0);
    assert_eq!(rig.step(1), Step::Wait(Some(rig.now + SLOW_AFTER)));
    let (later, outside) = (rig.now + SLOW_AFTER / 2, Outside { running: 0, has_ready: false });
    assert_eq!(rig.guard.step(rig.now, outside, || Err(later)), Step::Wait(Some(later)));
    assert!(!rig.guard.is_isolating());
    assert_eq!(rig.step(0), Step::Commit);
}

#[test]
fn what_is_handed_back_before_it_ran_has_no_death_more() {
    let mut rig = Rig::new(&[(0, 1)]);
    rig.offer(5);
    rig.offer(0);
    rig.commit();
    assert_eq!(rig.step(0), Step::Start(5));
    assert!(!rig.guard.ended(id(5), false), "it was not begun");
    assert_eq!(rig.step(0), Step::Commit);
    rig.commit();
    assert_eq!(rig.guard.cancel_waiting(PARTITION), [0]);
    let last = rig.guard.snapshot(rig.claim, None, true, |_| true).unwrap();
    let marks = Marks::from_bytes(&last.marks).unwrap();
    assert_eq!((marks.open, marks.suspects), (false, [(Offset::new(0), 1)].into()));
}

#[test]
fn a_store_that_keeps_too_little_for_marks_gets_none_and_nothing_waits_for_them() {
    let mut rig = Rig::new(&[]);
    assert_eq!(rig.offer(5), Offered::Kept);
    let fits = |progress: &Progress| progress.marks.len() <= 2;
    assert_eq!(rig.guard.snapshot(rig.claim, None, false, fits), None);
    assert_eq!(rig.step(0), Step::Start(5));
}

#[test]
fn where_marks_do_not_fit_suspects_run_beside_others_and_everything_is_at_ease_from_then_on() {
    let mut rig = Rig::new(&[(0, 1)]);
    assert_eq!([rig.offer(5), rig.offer(0)], [Offered::Kept, Offered::Kept]);
    let new = Progress::default().and([Offset::new(7)]);
    let fits = |progress: &Progress| progress.marks.is_empty();
    let bare = rig.guard.snapshot(rig.claim, Some(new.clone()), false, fits);
    assert_eq!(bare.as_ref(), Some(&new), "what is finished waits for no mark, either");
    assert!(rig.guard.take_disabled() && !rig.guard.take_disabled(), "said once");
    assert_eq!([rig.step(0), rig.step(1)], [Step::Start(5), Step::Start(0)]);
    assert!(rig.guard.is_idle());
    rig.guard.committed(rig.claim, &new);
    assert!(rig.guard.is_idle());
}

#[test]
fn marks_fit_into_the_room_that_the_executor_keeps_for_them() {
    for bytes_max in [200, 1_000, 3_000, 1 << 20] {
        let guard = CrashGuard::<u32>::new(ATTEMPTS, 100, Some(bytes_max), 2);
        let reserve = guard.placeholder.len();
        assert!(reserve <= bytes_max / 2, "{reserve} of {bytes_max}");
    }
}
