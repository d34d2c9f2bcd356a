use std::num::NonZeroU32;

use crate::{
    Claim, Epoch, LogId, Offset, Partition, PartitionId, Record, RoutingEpoch, Stored, Timestamp,
    TurnId,
};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A queue with one place for a bulk of 20. Each key has one record, whose offset is the key.
struct Rig {
    queue: Queue,
    /// The keys that are not finished.
    keys: Vec<u64>,
    logs: u64,
    /// The consumer refuses calls after this many in a round.
    calls_max: usize,
}

impl Rig {
    fn new() -> Self {
        let limits = Limits {
            turns_max: 20,
            counts_records: false,
            bytes_max: usize::MAX,
            linger: Duration::ZERO,
            timeout: None,
            keeps_overdue: false,
        };
        Self {
            queue: Queue::new(limits, 20),
            keys: (0..20).collect(),
            logs: 1,
            calls_max: usize::MAX,
        }
    }

    /// Runs a turn of each unfinished key, and returns the sizes of the calls.
    fn round(&mut self, sink: impl Fn(&[u64]) -> Option<Failure>) -> Vec<usize> {
        let (now, mut sizes, mut open) = (Instant::now(), Vec::new(), VecDeque::new());
        for key in std::mem::take(&mut self.keys) {
            open.push_back((key, self.queue.join(turn(key, key % self.logs), None, 0, || now)));
        }
        while let Some((key, ticket)) = open.pop_front() {
            match self.queue.step(ticket, || now) {
                Step::Done(result) => {
                    self.keys.extend(
                        result.is_err_and(|it| it.class() == Class::Transient).then_some(key),
                    );
                    continue;
                }
                Step::Start(id) => {
                    let may_begin =
                        |turns: &[Turn], _| vec![sizes.len() < self.calls_max; turns.len()];
                    if let Some(turns) = self.queue.start(id, now, may_begin) {
                        let keys = Vec::from_iter(turns.iter().map(|it| it.offset().get()));
                        let done = || Ok(keys.iter().map(|_| Ok(())).collect());
                        self.queue.finish(id, sink(&keys).map_or_else(done, Err), now);
                        sizes.push(keys.len());
                    }
                }
                _ => {}
            }
            open.push_back((key, ticket));
        }
        assert!(
            self.queue.lanes.is_empty() && self.queue.parts.is_empty() && self.queue.calls == 0
        );
        self.keys.sort_unstable();
        sizes
    }
}

fn turn(key: u64, log: u64) -> Turn {
    let partition = PartitionId::new(LogId::new(log.try_into().unwrap()), Partition::new(0));
    let stored = Stored {
        offset: Offset::new(key),
        sequence: None,
        log_time: Timestamp::default(),
        routing: RoutingEpoch::default(),
        record: Record::new(key.to_string(), ""),
    };
    let id = TurnId { index: key as u32, generation: 0 };
    Turn::new(id, Claim { partition, epoch: Epoch::FIRST }, NonZeroU32::MIN, stored.into())
}

#[test]
fn a_permanent_failure_is_halved_at_once() {
    let sizes = Rig::new().round(|keys| keys.contains(&19).then(|| Failure::permanent("422")));
    assert_eq!(sizes, [20, 10, 10, 5, 5, 3, 2, 1, 1]);
}

#[test]
fn a_transient_failure_is_halved_after_a_probe_has_succeeded() {
    let mut rig = Rig::new();
    let sizes = rig.round(|keys| keys.contains(&19).then(|| Failure::transient("500")));
    assert_eq!((&sizes[..4], &rig.keys[..]), (&[20, 1, 10, 9][..], &[19][..]));
}

#[test]
fn a_bulk_stays_whole_after_two_probes_without_an_answer() {
    let mut rig = Rig::new();
    assert_eq!(rig.round(|_| Some(Failure::transient("503").unanswered())), [20, 1, 1]);
    assert_eq!(rig.round(|_| None), [2, 18]);
}

#[test]
fn plain_errors_split_a_bulk_until_each_turn_has_failed_and_its_retries_share_a_call() {
    let mut rig = Rig::new();
    let sizes = rig.round(|_| Some(Failure::transient("500")));
    assert_eq!((sizes.len(), sizes.iter().filter(|size| **size == 1).count()), (27, 20));
    assert_eq!(rig.round(|_| None), [20]);
}

#[test]
fn only_a_second_delay_is_probed_and_refused_probes_stay_in_their_bulk() {
    let (mut rig, refuses) =
        (Rig::new(), |_: &[u64]| Some(Failure::transient("429").retry_after(SECOND)));
    assert_eq!(rig.round(refuses), [20]);
    assert_eq!(rig.round(refuses), [20, 1, 1]);
    assert_eq!(rig.round(|_| None), [20]);
}

#[test]
fn a_timeout_makes_ten_parts_and_a_success_ends_that() {
    let mut rig = Rig::new();
    assert_eq!(rig.round(|_| Some(Failure::transient("slow").timed_out())), [20]);
    assert_eq!(rig.round(|_| None), [2; 10]);
    rig.keys.extend(0..20);
    assert_eq!(rig.round(|_| None), [20]);
}

#[test]
fn a_window_has_one_full_call_until_it_succeeds_and_small_calls_after_a_timeout() {
    let mut rig = Rig::new();
    let limits = Limits { counts_records: true, timeout: Some(SECOND), ..rig.queue.limits };
    let (mut queue, now) = (Queue::new(limits, 160), Instant::now());
    let tickets = Vec::from_iter((0..160).map(|key| queue.join(turn(key, 0), None, 0, || now)));
    let Step::Start(first) = queue.step(tickets[0], || now) else { panic!("it has a place") };
    assert_eq!(queue.calls, 1);
    queue.start(first, now, |turns, _| vec![true; turns.len()]);
    queue.finish(first, Ok((0..20).map(|_| Ok(())).collect()), now);
    assert_eq!(queue.calls, 2);

    rig.queue = Queue::new(limits, 160);
    assert_eq!(rig.round(|_| Some(Failure::transient("slow").timed_out())), [20]);
    rig.keys = (20..40).collect();
    assert_eq!(rig.round(|_| None)[0], 8);
}

#[test]
fn a_bulk_that_crashes_the_sink_twice_is_split_without_a_probe() {
    let crashes = |keys: &[u64]| match keys.len() {
        1 => Some(Failure::unavailable("refused")),
        _ => Some(Failure::transient("reset").unanswered()),
    };
    let mut rig = Rig::new();
    assert_eq!([rig.round(crashes), rig.round(crashes)], [vec![20, 1], vec![20]]);
    assert_eq!(rig.round(|_| None), [2; 10]);
}

#[test]
fn a_bulk_of_several_logs_is_split_by_log_first() {
    let mut rig = Rig { logs: 2, ..Rig::new() };
    let sizes =
        rig.round(|keys| keys.iter().any(|it| it % 2 == 0).then(|| Failure::transient("500")));
    rig.keys.sort_unstable();
    assert_eq!(sizes[..5], [20, 10, 10, 1, 1]);
    assert_eq!(rig.keys, Vec::from_iter((0..20).step_by(2)));
}

#[test]
fn halves_that_go_back_to_the_consumer_return_as_halves() {
    let mut rig = Rig { calls_max: 1, ..Rig::new() };
    assert_eq!(rig.round(|_| Some(Failure::permanent("422"))), [20]);
    assert_eq!(rig.round(|_| None), [10]);
}
