use bytes::Bytes;
use procession_core::{Budget, Record, RoutingEpoch, Timestamp, Want};

use super::*;

const P: Partition = Partition::new(3);
const OTHER: Partition = Partition::new(4);

fn at(partition: Partition, from: u64) -> Positions {
    [(partition, Offset::new(from))].into()
}

fn stored(offset: u64, payload: Bytes) -> Stored {
    let (log_time, routing) = (Timestamp::from_millis(7), RoutingEpoch::new(1));
    let record = Record::new("key", payload);
    Stored { offset: Offset::new(offset), sequence: None, log_time, routing, record }
}

/// Begins a read as the fetcher does, and returns whether it continues a run.
fn begin(ahead: &mut ReadAhead, partition: Partition, from: u64, now: Instant) -> bool {
    for left in ahead.left_by(&at(partition, from), now) {
        assert!(ahead.stop(left));
    }
    !ahead.begin(&at(partition, from), now).is_empty()
}

/// Begins a read at `from` that fetches these records.
fn fetch(ahead: &mut ReadAhead, from: u64, offsets: impl IntoIterator<Item = u64>, now: Instant) {
    assert!(!begin(ahead, P, from, now));
    assert_eq!(ahead.start(P), Some(Offset::new(from)));
    offsets.into_iter().for_each(|offset| ahead.push(P, stored(offset, Bytes::new())));
}

/// The offsets and the `next` of a read that fetches nothing.
fn read(ahead: &mut ReadAhead, from: u64, records: u64, now: Instant) -> (Vec<u64>, u64) {
    begin(ahead, P, from, now);
    let want = Want { partition: P, from: Offset::new(from), max: Budget::new(records, 1 << 30) };
    let mut batch = ReadBatch::new([(want, Offset::new(1000))], Budget::MAX);
    ahead.serve(P, &mut batch);
    let Some(chunk) = batch.into_chunks().pop() else { return (Vec::new(), from) };
    (chunk.records.iter().map(|stored| stored.offset.get()).collect(), chunk.next.get())
}

#[test]
fn sequential_reads_continue_the_fetch_and_pass_gaps() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    fetch(&mut ahead, 10, [9, 10, 11, 15, 16], now);
    ahead.advance(P, Offset::new(20));
    assert_eq!(read(&mut ahead, 10, 2, now), (vec![10, 11], 12));
    assert_eq!(read(&mut ahead, 12, 9, now), (vec![15, 16], 20));
    assert!(begin(&mut ahead, P, 20, now));
    assert_eq!((ahead.start(P), ahead.bytes), (None, 0));
}

#[test]
fn a_read_may_skip_kept_records_but_one_outside_the_run_starts_another() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    fetch(&mut ahead, 10, 10..20, now);
    assert_eq!(read(&mut ahead, 14, 1, now), (vec![14], 15));
    for from in [10, 14, 21] {
        assert_eq!(ahead.left_by(&at(P, from), now), [P]);
        fetch(&mut ahead, from, [], now);
    }
    assert!(!begin(&mut ahead, OTHER, 15, now));
}

#[test]
fn alternating_positions_keep_their_records_and_resume_after_them() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    fetch(&mut ahead, 10, 10..13, now);
    fetch(&mut ahead, 500, 500..503, now);
    assert_eq!(read(&mut ahead, 10, 2, now), (vec![10, 11], 12));
    // The fetch at the other position has been stopped, so this cannot be the next record.
    ahead.push(P, stored(503, Bytes::new()));
    ahead.advance(P, Offset::new(504));
    assert_eq!(read(&mut ahead, 500, 2, now), (vec![500, 501], 502));
    assert_eq!(read(&mut ahead, 12, 2, now), (vec![12], 13));
    assert_eq!(ahead.start(P), Some(Offset::new(13)));
}

#[test]
fn the_oldest_runs_make_room_and_a_current_one_never_does() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    let third = Bytes::from(vec![0; BYTES_MAX / 3]);
    for from in [0, 100, 200] {
        fetch(&mut ahead, from, [], now);
        ahead.push(P, stored(from, third.clone()));
        assert!(ahead.make_room());
    }
    assert_eq!(ahead.earlier.iter().map(|run| run.from.get()).collect::<Vec<_>>(), [100]);
    (201..203).for_each(|offset| ahead.push(P, stored(offset, third.clone())));
    assert!(!ahead.make_room());
    assert_eq!(read(&mut ahead, 200, 9, now), (vec![200, 201, 202], 203));
    assert_eq!(ahead.bytes, 0);
}

#[test]
fn a_partition_that_a_read_leaves_out_is_fetched_briefly_and_gives_way_to_that_read() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    fetch(&mut ahead, 10, [], now);
    assert!(!begin(&mut ahead, OTHER, 0, now));
    assert_eq!(ahead.stops_at(), Some(now + FETCH_FOR));
    assert_eq!(ahead.left_by(&at(OTHER, 0), now + FETCH_FOR), [P]);
    ahead.push(P, stored(10, vec![0; BYTES_MAX].into()));
    assert!(!ahead.make_room());
    assert_eq!(ahead.unwanted(), [P]);
    assert!(ahead.stop(P) && ahead.make_room());
}

#[test]
fn runs_are_limited_in_number_and_age() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    (0..300).for_each(|run| fetch(&mut ahead, 2 * run, [2 * run], now));
    assert_eq!(ahead.earlier.len(), EARLIER_MAX);
    assert_eq!(read(&mut ahead, 590, 1, now + KEEP_FOR / 2), (vec![590], 591));
    assert_eq!(read(&mut ahead, 592, 1, now + KEEP_FOR), (vec![], 592));
    fetch(&mut ahead, 700, [700], now + KEEP_FOR);
    ahead.stop(P);
    ahead.expire(now + 2 * KEEP_FOR);
    assert_eq!((ahead.current.len(), ahead.earlier.len(), ahead.bytes), (0, 0, 0));
}

#[test]
fn a_run_that_no_read_waits_for_gets_an_equal_part_of_the_limit() {
    let (mut ahead, now) = (ReadAhead::default(), Instant::now());
    fetch(&mut ahead, 0, [], now);
    let payload = Bytes::from(vec![0; 1 << 20]);
    (0..4).for_each(|offset| ahead.push(P, stored(offset, payload.clone())));
    let mut is_enough_beside = |number| {
        begin(&mut ahead, Partition::new(number), 0, now);
        ahead.start(Partition::new(number));
        ahead.has_its_part(P)
    };
    assert_eq!(
        [10, 11, 12, 13, 14, 15].map(&mut is_enough_beside),
        [false, false, false, false, false, true]
    );
    assert!(is_enough_beside(P.get()), "a read that wants few of its records changes nothing");
    read(&mut ahead, 0, 4, now);
    ahead.start(P);
    ahead.push(P, stored(4, Bytes::from(vec![0; 5 << 20])));
    assert!(!ahead.has_its_part(P), "a read may wait for that record");
}
