//! What slots promise beyond the contract of an executor: batches, slots, and who waits for whom.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use procession_core::{
    AbsentKey, Budget, Chunk, Claim, Epoch, GroupExecutor, GroupKey, GroupState, Headers, Hold,
    LogId, Next, Offset, Partition, PartitionId, Progress, Record, Rest, Revoke, Router,
    RoutingEpoch, Scope, SipRouter, Stored, Timestamp, Turn, Verdict,
};
use procession_slots::{Slots, SlotsOptions};

const MOMENT: Duration = Duration::from_millis(10);

/// Slots, and the moment it is.
struct World {
    slots: Slots,
    now: Instant,
}

impl World {
    /// With a seed under which the keys of these tests have slots of their own: one in sixty-four has not.
    fn new(options: SlotsOptions) -> Self {
        Self { slots: Slots::new(options.seed((7, 11))), now: Instant::now() }
    }

    fn assign(&mut self, partition: u32, epoch: u64) -> Claim {
        let partition = PartitionId::new(LogId::new(0), Partition::new(partition));
        let claim = Claim { partition, epoch: Epoch::new(epoch).unwrap() };
        self.slots.assign(claim, &Progress::default(), self.now);
        claim
    }

    /// Admits records from `first` on; an empty key is an absent one.
    fn admit<'a>(
        &mut self,
        claim: Claim,
        first: u64,
        keys: impl IntoIterator<Item = &'a str>,
    ) -> u64 {
        let stored = |(offset, key): (u64, &str)| {
            let key = (!key.is_empty()).then(|| GroupKey::from(key.to_owned()));
            Stored {
                offset: Offset::new(offset),
                sequence: None,
                log_time: Timestamp::from_millis(0),
                routing: RoutingEpoch::new(1),
                record: Record::from_parts(key, Some("payload".into()), Headers::default(), None),
            }
        };
        let records: Vec<_> = (first..).zip(keys).map(stored).collect();
        let next = first + records.len() as u64;
        let chunk =
            Chunk { partition: claim.partition.partition, records, next: Offset::new(next) };
        self.slots.admit(claim, chunk, self.now);
        next
    }

    /// All turns that can start now, and the claims that are to be committed.
    fn start(&mut self) -> (Vec<Turn>, Vec<Claim>) {
        let (mut turns, mut commits) = (Vec::new(), Vec::new());
        loop {
            match self.slots.next(self.now) {
                Next::Run(turn) => turns.push(turn),
                Next::Commit(claim) => commits.push(claim),
                Next::Idle { .. } => return (turns, commits),
                other => panic!("nothing else is asked for here: {other:?}"),
            }
        }
    }

    fn end(&mut self, turn: &Turn, verdict: Verdict) {
        self.slots.complete(turn.id(), verdict, self.now);
    }

    /// Runs what can run, each turn for a moment, until there is nothing left but commits; the
    /// offsets, and the commits.
    fn finish(&mut self) -> (Vec<u64>, Vec<Claim>) {
        let (mut ran, mut commits) = (Vec::new(), Vec::new());
        loop {
            let (turns, asked) = self.start();
            commits.extend(asked);
            if turns.is_empty() {
                return (ran, commits);
            }
            self.now += MOMENT;
            for turn in turns {
                ran.push(turn.offset().get());
                self.end(&turn, Verdict::done(1));
            }
        }
    }

    fn commit(&mut self, claim: Claim) {
        let progress = self.slots.progress(claim).unwrap();
        self.slots.committed(claim, &progress);
    }

    /// The last window of each claim that was told.
    fn credits(&mut self) -> Vec<(Claim, u64)> {
        std::iter::from_fn(|| self.slots.credit())
            .map(|(claim, window)| (claim, window.records))
            .collect()
    }
}

fn one_slot() -> SlotsOptions {
    SlotsOptions::new().slots(1)
}

/// Goal: a number of slots that no memory holds ends no process. Method: the largest there is, for both kinds.
#[test]
fn more_slots_than_anybody_can_use_cost_no_more_than_the_most_there_are() {
    for shared in [false, true] {
        let mut world = World::new(SlotsOptions::new().slots(u32::MAX).shared(shared));
        let claim = world.assign(0, 1);
        world.admit(claim, 0, ["a", "b", "a"]);
        assert_eq!(world.finish().0.len(), 3);
    }
}

#[test]
fn the_next_batch_waits_until_this_one_is_durable_and_says_so() {
    let mut world = World::new(SlotsOptions::new().batch(4, 4));
    let claim = world.assign(0, 1);
    assert_eq!(world.credits(), [(claim, 4)]);
    let next = world.admit(claim, 0, ["a", "b", "a", "c"]);
    let (ran, commits) = world.finish();
    assert_eq!((ran.len(), commits), (4, vec![claim]), "one commit a batch");
    assert_eq!(world.credits(), [], "the window moves with the acknowledgement, not before");

    world.admit(claim, next, ["a"]);
    assert!(world.start().0.is_empty(), "the batch before is not durable");
    let a = Scope::new(claim.partition, "a".to_owned());
    assert_eq!(world.slots.explain(&a).unwrap().state, GroupState::Committing);
    world.commit(claim);
    assert_eq!(world.credits(), [(claim, 8)]);
    assert_eq!(world.finish().0, [4]);
}

#[test]
fn a_slow_record_holds_up_the_next_batch_of_its_partition_and_no_other() {
    let mut world = World::new(SlotsOptions::new().batch(2, 2));
    let (slow, quick) = (world.assign(0, 1), world.assign(1, 1));
    world.credits();
    world.admit(slow, 0, ["a", "b"]);
    let (turns, _) = world.start();
    let (a, others) = turns.split_first().unwrap();
    others.iter().for_each(|turn| world.end(turn, Verdict::done(1)));
    world.finish();
    assert_eq!(world.credits(), [], "\"a\" still runs: its partition gets nothing new");
    for batch in 0..3 {
        world.admit(quick, batch * 2, ["a", "b"]);
        assert_eq!(world.finish(), (vec![batch * 2, batch * 2 + 1], vec![quick]));
        world.commit(quick);
        assert_eq!(world.credits(), [(quick, batch * 2 + 4)], "the other partition goes on");
    }
    world.end(a, Verdict::done(1));
    assert_eq!(world.start().1, [slow]);
}

/// Not its slot, not the batch, not their attempts.
#[test]
fn a_record_that_fails_holds_back_its_group_alone() {
    let mut world = World::new(one_slot());
    let claim = world.assign(0, 1);
    world.admit(claim, 0, ["a", "b", "a", "c", "b"]);
    let (turns, _) = world.start();
    assert_eq!(turns.len(), 1, "one slot, one turn");
    world.end(&turns[0], Verdict::again(world.now + 100 * MOMENT, true));
    assert_eq!(world.finish(), (vec![1, 3, 4], vec![]), "the others, and no acknowledgement");
    let progress = world.slots.progress(claim).unwrap();
    assert!(progress.next == Offset::new(0) && progress.covers(Offset::new(4)), "{progress:?}");
    world.now += 100 * MOMENT;
    let (turns, _) = world.start();
    assert_eq!((turns[0].offset().get(), turns[0].attempt()), (0, 2));
    world.end(&turns[0], Verdict::done(1));
    let (turns, _) = world.start();
    assert_eq!((turns[0].offset().get(), turns[0].attempt()), (2, 1), "its own attempts");
}

#[test]
fn a_turn_of_an_old_claim_shuts_its_group_and_no_slot() {
    let mut world = World::new(one_slot());
    let old = world.assign(0, 1);
    world.admit(old, 0, ["a", "b"]);
    let (zombies, _) = world.start();
    assert_eq!(world.slots.revoke(old, Revoke::Fence), 1);
    let new = world.assign(0, 2);
    world.admit(new, 0, ["a", "b"]);
    assert_eq!(world.finish(), (vec![1], vec![]), "only \"a\" waits for its old turn");
    world.end(&zombies[0], Verdict::done(1));
    assert_eq!(world.finish(), (vec![0], vec![new]));
}

/// Goal: a partition reaches every slot, whatever router filled it. Method: the keys that a router
/// sends to one of 128 partitions, and slots of the same seed; with one hash for both, 16 slots
/// would all be one, since 16 divides 128.
#[test]
fn the_hash_of_slots_has_nothing_in_common_with_that_of_partitions() {
    let router = SipRouter::new(7);
    let of_partition = |key: &String| router.route(key.as_bytes(), NonZeroU32::new(128).unwrap());
    let keys: Vec<_> =
        (0..).map(|n| format!("key-{n}")).filter(|key| of_partition(key) == 5).take(400).collect();
    for (slots, shared) in [(16, false), (48, true), (64, false)] {
        for seed in [(7, 0), (0, 7), (7, 7)] {
            let options = SlotsOptions::new().slots(slots).shared(shared).seed(seed);
            let mut world = World::new(options);
            let claim = world.assign(5, 1);
            world.admit(claim, 0, keys.iter().map(String::as_str));
            assert_eq!(world.start().0.len(), slots as usize, "slots that were reached");
        }
    }
}

#[test]
fn partitions_share_slots_only_if_they_are_told_to() {
    for (shared, open) in [(false, 8), (true, 4)] {
        let mut world = World::new(SlotsOptions::new().slots(4).shared(shared));
        let keys: Vec<_> = (0..100).map(|n| n.to_string()).collect();
        for partition in 0..2 {
            let claim = world.assign(partition, 1);
            world.admit(claim, 0, keys.iter().map(String::as_str));
        }
        assert_eq!(world.start().0.len(), open);
    }
}

#[test]
fn absent_keys_are_spread_and_a_blocked_one_is_let_go_with_its_partition() {
    let mut world = World::new(SlotsOptions::new().absent_key(AbsentKey::Spread));
    let claim = world.assign(0, 1);
    world.admit(claim, 0, [""; 100]);
    let (turns, _) = world.start();
    assert!(turns.len() > 30, "{} slots of 64 are reached by their offsets", turns.len());
    let hold = Verdict { terminal: 0, rest: Rest::Hold };
    world.end(&turns[0], hold);
    turns[1..].iter().for_each(|turn| world.end(turn, Verdict::done(1)));
    assert_eq!(world.finish().0.len(), 100 - turns.len(), "one is blocked");
    let none = Scope { partition: claim.partition, key: None };
    world.slots.hold(&none, Some(Hold::Blocked));
    world.slots.hold(&none, None);
    assert_eq!(world.finish(), (vec![turns[0].offset().get()], vec![claim]));
}

/// Nothing names it, so no hold could have it moved; and its batch waits for it.
#[test]
fn a_record_without_a_key_is_moved_away_alone() {
    let mut world = World::new(one_slot().absent_key(AbsentKey::Spread).batch(2, 2));
    let claim = world.assign(0, 1);
    world.admit(claim, 0, ["", ""]);
    let (turns, _) = world.start();
    world.end(&turns[0], Verdict { terminal: 0, rest: Rest::Divert });
    let Next::Divert(turn) = world.slots.next(world.now) else { panic!("it is to be moved") };
    assert_eq!((turn.offset(), turn.attempt()), (Offset::new(0), 2));
    let until = world.now + 9 * MOMENT;
    world.end(&turn, Verdict::again(until, true));
    assert_eq!(world.finish().0, [1], "the other one runs");
    world.now = until;
    let Next::Divert(turn) = world.slots.next(world.now) else { panic!("it was not moved yet") };
    assert_eq!(turn.attempt(), 3);
    world.end(&turn, Verdict::done(1));
    assert_eq!(world.finish(), (vec![], vec![claim]));
}

/// Ten milliseconds a record, fifty a batch: five.
#[test]
fn batches_are_as_large_as_a_slot_can_handle_in_time() {
    let mut world = World::new(one_slot().batch_within(5 * MOMENT));
    let claim = world.assign(0, 1);
    let (mut next, mut window, mut sizes) = (0, 0, Vec::new());
    for _ in 0..10 {
        window = world.credits().last().map_or(window, |(_, window)| *window);
        sizes.push(window - next);
        next = world.admit(claim, next, (next..window).map(|_| "a"));
        assert_eq!(world.finish().1, [claim]);
        world.commit(claim);
    }
    assert_eq!(sizes, [1, 2, 4, 5, 5, 5, 5, 5, 5, 5]);
}

#[test]
fn a_batch_is_no_larger_than_the_share_of_the_budget() {
    let mut world = World::new(SlotsOptions::new().budget(Budget::new(10, 1 << 20)));
    let claims = [0, 1].map(|partition| world.assign(partition, 1));
    assert_eq!(world.credits(), claims.map(|claim| (claim, 5)));
}

/// Runs one turn at a time, as with a concurrency of one, and returns their claims and offsets.
fn one_by_one(world: &mut World, turns: usize) -> Vec<(Claim, u64)> {
    let mut ran = Vec::new();
    while ran.len() < turns {
        match world.slots.next(world.now) {
            Next::Run(turn) => {
                world.end(&turn, Verdict::done(1));
                ran.push((turn.claim(), turn.offset().get()));
            }
            Next::Commit(claim) => world.commit(claim),
            other => panic!("a turn is ready: {other:?}"),
        }
    }
    ran
}

#[test]
fn a_busy_slot_keeps_pace_with_its_batch_at_the_concurrency_limit() {
    let mut world = World::new(SlotsOptions::new());
    let claim = world.assign(0, 1);
    world.admit(claim, 0, ["a", "a", "b", "a", "c", "a"]);
    assert_eq!(one_by_one(&mut world, 6), [0, 1, 2, 3, 4, 5].map(|offset| (claim, offset)));
}

#[test]
fn a_new_partition_goes_first_for_at_most_two_batches() {
    let mut world = World::new(one_slot().batch(4, 4));
    let old = world.assign(0, 1);
    world.admit(old, 0, ["a"; 100]);
    one_by_one(&mut world, 50);
    let new = world.assign(1, 1);
    world.admit(new, 0, ["a"; 100]);
    let claims: Vec<_> = one_by_one(&mut world, 14).into_iter().map(|(claim, _)| claim).collect();
    assert_eq!(claims[..8], [new; 8]);
    assert_eq!(claims[8..], [old, new, old, new, old, new]);
}

#[test]
fn a_record_that_is_retried_at_once_lets_other_slots_start() {
    let mut world = World::new(SlotsOptions::new());
    let claim = world.assign(0, 1);
    world.admit(claim, 0, ["a", "b"]);
    let Next::Run(turn) = world.slots.next(world.now) else { panic!("\"a\" is ready") };
    world.end(&turn, Verdict::again(world.now, true));
    assert_eq!(one_by_one(&mut world, 2), [(claim, 1), (claim, 0)]);
}
