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
fn flow_control(buffers: &mut FetchBuffers) -> Vec<String> {
    let now = Instant::now();
    let mut all = steps_at(buffers, now);
    if buffers.full_until().is_some() {
        all.extend(steps_at(buffers, now + FULL_WAIT));
    }
    all
}

fn steps_at(buffers: &mut FetchBuffers, now: Instant) -> Vec<String> {
    let mut chunks = Vec::new();
    while let Some((_, chunk)) = buffers.next_chunk(|| true) {
        let offsets: Vec<_> = chunk.records.iter().map(|r| r.offset.get()).collect();
        chunks.push(format!("give {offsets:?} next {}", chunk.next));
    }
    let mut flow_control = Vec::new();
    buffers.flow_control(now, &mut flow_control);
    let describe = |step| match step {
        FlowControl::Pause(_) => "pause".to_owned(),
        FlowControl::Resume(_) => "resume".to_owned(),
    };
    chunks.into_iter().chain(flow_control.into_iter().map(describe)).collect()
}

fn started(window: u64) -> FetchBuffers {
    let mut buffers = FetchBuffers::default();
    assert!(buffers.start(claim(1), Offset::new(5)));
    buffers.credit(claim(1), Budget::new(window, 1 << 30));
    buffers
}

#[test]
fn delivers_what_the_window_allows_and_the_rest_later() {
    let mut buffers = started(2);
    for offset in [5, 7, 8] {
        assert!(buffers.wants(P, Offset::new(offset)));
        buffers.push(P, record(offset, 1), 0);
    }
    assert_eq!(flow_control(&mut buffers), ["give [5, 7] next 8"]);
    buffers.credit(claim(1), Budget::new(3, 1 << 30));
    assert_eq!(flow_control(&mut buffers), ["give [8] next 9"]);
    assert_eq!(flow_control(&mut buffers), [""; 0]);
}

#[test]
fn a_position_after_a_gap_is_delivered_but_never_ahead_of_a_record() {
    let mut buffers = started(1);
    buffers.advance(P, Offset::new(9));
    assert_eq!(flow_control(&mut buffers), ["give [] next 9"]);
    buffers.push(P, record(9, 1), 0);
    buffers.push(P, record(10, 1), 0);
    buffers.advance(P, Offset::new(15));
    assert_eq!(flow_control(&mut buffers), ["give [9] next 10"]);
    buffers.credit(claim(1), Budget::new(2, 1 << 30));
    assert_eq!(flow_control(&mut buffers), ["give [10] next 15"]);
}

#[test]
fn what_was_seen_is_not_wanted_again() {
    let mut buffers = started(9);
    buffers.push(P, record(5, 1), 0);
    assert!(!buffers.wants(P, Offset::new(5)));
    assert!(buffers.wants(P, Offset::new(6)));
    assert!(buffers.stop(P));
    assert!(!buffers.wants(P, Offset::new(6)));
}

#[test]
fn pauses_at_a_full_reserve_and_resumes_at_half() {
    let mut buffers = started(1);
    for offset in 5..5 + 1 + BUFFER.records {
        buffers.push(P, record(offset, 1), 0);
    }
    assert_eq!(flow_control(&mut buffers), ["give [5] next 6"]);
    assert_eq!(buffers.full_until(), None, "from now on it may hold more");
    for offset in 6 + BUFFER.records..6 + ALL_BUFFERS.records {
        buffers.push(P, record(offset, 1), 0);
    }
    assert_eq!(flow_control(&mut buffers), ["pause"]);
    buffers.credit(claim(1), Budget::new(2, 1 << 30));
    assert_eq!(flow_control(&mut buffers).len(), 1);
    buffers.credit(claim(1), Budget::new(2 + ALL_BUFFERS.records / 2, 1 << 30));
    assert_eq!(flow_control(&mut buffers).last().unwrap(), "resume");
    // Once emptied, it is no longer slow.
    buffers.credit(claim(1), Budget::MAX);
    flow_control(&mut buffers);
    assert!(!buffers.get(P).unwrap().is_slow);
}

#[test]
fn a_new_claim_resumes_a_paused_partition() {
    let mut buffers = started(0);
    for offset in 5..5 + ALL_BUFFERS.records {
        buffers.push(P, record(offset, 1), 0);
    }
    assert_eq!(flow_control(&mut buffers), ["pause"]);
    assert!(buffers.start(claim(2), Offset::new(5)));
    buffers.credit(claim(2), Budget::MAX);
    assert_eq!(flow_control(&mut buffers), ["resume"]);
}

#[test]
fn slow_partitions_share_the_limit_down_to_a_minimum() {
    let mut buffers = started(0);
    assert_eq!(buffers.share(), ALL_BUFFERS);
    let of = |number| Claim {
        partition: PartitionId::new(P.log, Partition::new(number)),
        epoch: Epoch::FIRST,
    };
    for number in 4..103 {
        assert!(buffers.start(of(number), Offset::ZERO));
    }
    assert!(buffers.start(claim(2), Offset::ZERO), "the same once more");
    assert_eq!(buffers.share(), BUFFER);
    (4..103).for_each(|number| assert!(buffers.stop(of(number).partition)));
    assert_eq!(buffers.share(), ALL_BUFFERS);
}

#[test]
fn a_record_larger_than_the_buffer_pauses_and_is_delivered() {
    let mut buffers = started(0);
    buffers.push(P, record(5, 2 * ALL_BUFFERS.bytes as usize), 0);
    assert_eq!(flow_control(&mut buffers), ["pause"]);
    buffers.credit(claim(1), Budget::new(1, 1));
    assert_eq!(flow_control(&mut buffers), ["give [5] next 6", "resume"]);
}

#[test]
fn an_old_claim_starts_nothing_and_credits_nothing() {
    let mut buffers = started(0);
    assert!(buffers.start(claim(2), Offset::new(7)));
    assert!(!buffers.start(claim(1), Offset::new(5)));
    buffers.credit(claim(1), Budget::MAX);
    buffers.push(P, record(7, 1), 0);
    assert_eq!(flow_control(&mut buffers), [""; 0]);
}

#[test]
fn a_full_buffer_that_drains_in_time_is_not_paused() {
    let (mut buffers, now) = (started(0), Instant::now());
    for offset in 5..5 + BUFFER.records {
        buffers.push(P, record(offset, 1), 0);
    }
    assert_eq!(steps_at(&mut buffers, now), [""; 0]);
    assert_eq!(buffers.full_until(), Some(now + FULL_WAIT));
    buffers.credit(claim(1), Budget::new(BUFFER.records, 1 << 30));
    assert_eq!(
        steps_at(&mut buffers, now + FULL_WAIT / 2).len(),
        1,
        "it is given, and that is all"
    );
    assert_eq!(buffers.full_until(), None);
}

#[test]
fn a_window_that_opens_in_large_steps_gets_a_larger_buffer_within_its_share() {
    for (partitions, step, size) in
        [(8, 100, 1024), (8, 256, 2048), (8, 3000, 4096), (64, 3000, 1024)]
    {
        let (mut buffers, now) = (started(step), Instant::now());
        for number in 1..partitions {
            let claim = Claim { partition: partition_id(1, number), epoch: Epoch::FIRST };
            assert!(buffers.start(claim, Offset::ZERO));
        }
        let mut offsets = 5..;
        while buffers.full_until().is_none() {
            buffers.push(P, record(offsets.next().unwrap(), 1), 0);
            steps_at(&mut buffers, now);
        }
        assert_eq!(buffers.held.records, size, "{partitions} partitions, steps of {step}");
    }
}

/// Endless backlogs, served like librdkafka after a resume: always from the first partition that is not paused.
struct Backlogs {
    buffers: FetchBuffers,
    now: Instant,
    record: Stored,
}

impl Backlogs {
    fn new(partitions: u64, record_bytes: usize) -> Self {
        let mut buffers = FetchBuffers::default();
        for number in 0..partitions as i32 {
            let claim = Claim { partition: partition_id(0, number), epoch: Epoch::FIRST };
            buffers.start(claim, Offset::ZERO);
            buffers.credit(claim, divide(Budget::new(100_000, 64 << 20), partitions));
        }
        Self { buffers, now: Instant::now(), record: record(0, record_bytes) }
    }

    /// Reads until all partitions are paused, and returns whose chunks the consumer accepted.
    fn read(&mut self, chunks_max: usize) -> Vec<Claim> {
        let (buffers, mut used) = (&mut self.buffers, Vec::new());
        loop {
            while let Some((claim, _)) = buffers.next_chunk(|| used.len() < chunks_max) {
                used.push(claim);
            }
            buffers.flow_control(self.now, &mut Vec::new());
            assert!(!reaches(divide(buffers.held, 4), ALL_BUFFERS), "{:?}", buffers.held);
            let first = buffers.all().find(|buffer| !buffer.paused);
            let first = first.map(|buffer| (buffer.claim.partition, buffer.next.get()));
            match (buffers.full_until(), first, buffers.resumes_at()) {
                (Some(at), ..) | (None, None, Some(at)) => self.now = at,
                (None, None, None) => return used,
                (None, Some((partition, next)), _) => {
                    for offset in (next..).take(buffers.batch_max()).map(Offset::new) {
                        buffers.push(partition, Stored { offset, ..self.record.clone() }, 0);
                    }
                }
            }
        }
    }
}

#[test]
fn stuck_partitions_have_bounded_buffers_and_starve_no_other() {
    for partitions in [1, 64, 1000] {
        for bytes in [0, 1000, 200_000, 5_000_000] {
            let mut backlogs = Backlogs::new(partitions, bytes);
            backlogs.read(usize::MAX);
            assert!(
                backlogs.buffers.all().all(PartitionBuffer::is_spent),
                "{partitions} x {bytes}"
            );
        }
    }
}

#[test]
fn all_partitions_get_their_turn_while_the_consumer_accepts_one_record_at_a_time() {
    let mut backlogs = Backlogs::new(64, 5_000_000);
    for _ in 0..3 * 64 {
        let [claim] = backlogs.read(1)[..] else { panic!("reading has stalled") };
        let window = backlogs.buffers.get(claim.partition).unwrap().window;
        backlogs.buffers.credit(claim, window.plus(Budget::new(1, 5_000_000)));
    }
    assert!(backlogs.buffers.all().all(|buffer| buffer.used.records >= 2));
}
