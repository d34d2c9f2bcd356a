use procession_core::{Epoch, LogId, Partition, Record, RoutingEpoch, Timestamp};

use super::*;
use crate::support::partition_id;

const P: PartitionId = PartitionId::new(LogId::new(0), Partition::new(3));

fn claim(epoch: u64) -> Claim {
    Claim { partition: P, epoch: Epoch::new(epoch).unwrap() }
}

fn record(offset: u64, bytes: usize) -> Stored {
    Stored {
        offset: Offset::new(offset),
        sequence: None,
        log_time: Timestamp::default(),
        routing: RoutingEpoch::new(1),
        record: Record::new("", vec![0; bytes]),
    }
}

/// The chunks and flow control calls, after any wait for room has timed out.
fn steps(readers: &mut Readers) -> Vec<String> {
    let now = Instant::now();
    let mut all = steps_at(readers, now);
    if readers.full_until().is_some() {
        all.extend(steps_at(readers, now + PATIENCE));
    }
    all
}

fn steps_at(readers: &mut Readers, now: Instant) -> Vec<String> {
    let mut gives = Vec::new();
    while let Some((_, chunk)) = readers.give(|| true) {
        let offsets: Vec<_> = chunk.records.iter().map(|r| r.offset.get()).collect();
        gives.push(format!("give {offsets:?} next {}", chunk.next));
    }
    let mut steps = Vec::new();
    readers.steps(now, &mut steps);
    let describe = |step| match step {
        Step::Pause(_) => "pause".to_owned(),
        Step::Resume(_) => "resume".to_owned(),
    };
    gives.into_iter().chain(steps.into_iter().map(describe)).collect()
}

fn started(window: u64) -> Readers {
    let mut readers = Readers::default();
    assert!(readers.start(claim(1), Offset::new(5)));
    readers.credit(claim(1), Budget::new(window, 1 << 30));
    readers
}

#[test]
fn hands_on_what_the_window_allows_and_the_rest_later() {
    let mut readers = started(2);
    for offset in [5, 7, 8] {
        assert!(readers.wants(P, Offset::new(offset)));
        readers.take(P, record(offset, 1), 0);
    }
    assert_eq!(steps(&mut readers), ["give [5, 7] next 8"]);
    readers.credit(claim(1), Budget::new(3, 1 << 30));
    assert_eq!(steps(&mut readers), ["give [8] next 9"]);
    assert_eq!(steps(&mut readers), [""; 0]);
}

#[test]
fn a_position_behind_a_gap_is_handed_on_without_a_record_and_never_before_one() {
    let mut readers = started(1);
    readers.pass(P, Offset::new(9));
    assert_eq!(steps(&mut readers), ["give [] next 9"]);
    readers.take(P, record(9, 1), 0);
    readers.take(P, record(10, 1), 0);
    readers.pass(P, Offset::new(15));
    assert_eq!(steps(&mut readers), ["give [9] next 10"]);
    readers.credit(claim(1), Budget::new(2, 1 << 30));
    assert_eq!(steps(&mut readers), ["give [10] next 15"]);
}

#[test]
fn what_was_seen_is_not_wanted_again() {
    let mut readers = started(9);
    readers.take(P, record(5, 1), 0);
    assert!(!readers.wants(P, Offset::new(5)));
    assert!(readers.wants(P, Offset::new(6)));
    assert!(readers.stop(P));
    assert!(!readers.wants(P, Offset::new(6)));
}

#[test]
fn pauses_at_a_full_reserve_and_resumes_at_half() {
    let mut readers = started(1);
    for offset in 5..5 + 1 + RESERVE.records {
        readers.take(P, record(offset, 1), 0);
    }
    assert_eq!(steps(&mut readers), ["give [5] next 6"]);
    assert_eq!(readers.full_until(), None, "from now on it may hold more");
    for offset in 6 + RESERVE.records..6 + RESERVES.records {
        readers.take(P, record(offset, 1), 0);
    }
    assert_eq!(steps(&mut readers), ["pause"]);
    readers.credit(claim(1), Budget::new(2, 1 << 30));
    assert_eq!(steps(&mut readers).len(), 1);
    readers.credit(claim(1), Budget::new(2 + RESERVES.records / 2, 1 << 30));
    assert_eq!(steps(&mut readers).last().unwrap(), "resume");
    // Once emptied, it is no longer slow.
    readers.credit(claim(1), Budget::MAX);
    steps(&mut readers);
    assert!(!readers.get(P).unwrap().is_slow);
}

#[test]
fn a_new_claim_ends_the_pause_that_an_old_one_has_left() {
    let mut readers = started(0);
    for offset in 5..5 + RESERVES.records {
        readers.take(P, record(offset, 1), 0);
    }
    assert_eq!(steps(&mut readers), ["pause"]);
    assert!(readers.start(claim(2), Offset::new(5)));
    readers.credit(claim(2), Budget::MAX);
    assert_eq!(steps(&mut readers), ["resume"]);
}

#[test]
fn slow_partitions_share_what_they_may_hold_down_to_a_least() {
    let mut readers = started(0);
    assert_eq!(readers.share(), RESERVES);
    let of = |number| Claim {
        partition: PartitionId::new(P.log, Partition::new(number)),
        epoch: Epoch::FIRST,
    };
    for number in 4..103 {
        assert!(readers.start(of(number), Offset::ZERO));
    }
    assert!(readers.start(claim(2), Offset::ZERO), "the same once more");
    assert_eq!(readers.share(), RESERVE);
    (4..103).for_each(|number| assert!(readers.stop(of(number).partition)));
    assert_eq!(readers.share(), RESERVES);
}

#[test]
fn a_single_record_that_is_larger_than_the_reserve_pauses_and_goes_through() {
    let mut readers = started(0);
    readers.take(P, record(5, 2 * RESERVES.bytes as usize), 0);
    assert_eq!(steps(&mut readers), ["pause"]);
    readers.credit(claim(1), Budget::new(1, 1));
    assert_eq!(steps(&mut readers), ["give [5] next 6", "resume"]);
}

#[test]
fn an_old_claim_starts_nothing_and_credits_nothing() {
    let mut readers = started(0);
    assert!(readers.start(claim(2), Offset::new(7)));
    assert!(!readers.start(claim(1), Offset::new(5)));
    readers.credit(claim(1), Budget::MAX);
    readers.take(P, record(7, 1), 0);
    assert_eq!(steps(&mut readers), [""; 0]);
}

#[test]
fn a_full_reserve_that_finds_room_soon_is_never_paused() {
    let (mut readers, now) = (started(0), Instant::now());
    for offset in 5..5 + RESERVE.records {
        readers.take(P, record(offset, 1), 0);
    }
    assert_eq!(steps_at(&mut readers, now), [""; 0]);
    assert_eq!(readers.full_until(), Some(now + PATIENCE));
    readers.credit(claim(1), Budget::new(RESERVE.records, 1 << 30));
    assert_eq!(steps_at(&mut readers, now + PATIENCE / 2).len(), 1, "it is given, and that is all");
    assert_eq!(readers.full_until(), None);
}

/// Endless backlogs, served like librdkafka after a resume: always from the first partition that is not paused.
struct Backlogs {
    readers: Readers,
    now: Instant,
    record: Stored,
}

impl Backlogs {
    fn new(partitions: u64, record_bytes: usize) -> Self {
        let mut readers = Readers::default();
        for number in 0..partitions as i32 {
            let claim = Claim { partition: partition_id(0, number), epoch: Epoch::FIRST };
            readers.start(claim, Offset::ZERO);
            readers.credit(claim, divide(Budget::new(100_000, 64 << 20), partitions));
        }
        Self { readers, now: Instant::now(), record: record(0, record_bytes) }
    }

    /// Reads until all partitions are paused, and returns whose chunks the consumer accepted.
    fn read(&mut self, chunks_max: usize) -> Vec<Claim> {
        let (readers, mut given) = (&mut self.readers, Vec::new());
        loop {
            while let Some((claim, _)) = readers.give(|| given.len() < chunks_max) {
                given.push(claim);
            }
            readers.steps(self.now, &mut Vec::new());
            assert!(!reaches(divide(readers.held, 4), RESERVES), "{:?}", readers.held);
            let first = readers.all().find(|reader| !reader.paused);
            let first = first.map(|reader| (reader.claim.partition, reader.next.get()));
            match (readers.full_until(), first, readers.resumes_at()) {
                (Some(at), ..) | (None, None, Some(at)) => self.now = at,
                (None, None, None) => return given,
                (None, Some((partition, next)), _) => {
                    for offset in (next..).take(readers.batch_max()).map(Offset::new) {
                        readers.take(partition, Stored { offset, ..self.record.clone() }, 0);
                    }
                }
            }
        }
    }
}

#[test]
fn stuck_partitions_have_bounded_reserves_and_keep_no_other_from_being_read() {
    for partitions in [1, 64, 1000] {
        for bytes in [0, 1000, 200_000, 5_000_000] {
            let mut backlogs = Backlogs::new(partitions, bytes);
            backlogs.read(usize::MAX);
            assert!(backlogs.readers.all().all(Reader::is_spent), "{partitions} x {bytes}");
        }
    }
}

#[test]
fn all_partitions_get_their_turn_while_the_consumer_accepts_one_record_at_a_time() {
    let mut backlogs = Backlogs::new(64, 5_000_000);
    for _ in 0..3 * 64 {
        let [claim] = backlogs.read(1)[..] else { panic!("reading has stalled") };
        let window = backlogs.readers.get(claim.partition).unwrap().window;
        backlogs.readers.credit(claim, window.plus(Budget::new(1, 5_000_000)));
    }
    assert!(backlogs.readers.all().all(|reader| reader.given.records >= 2));
}
