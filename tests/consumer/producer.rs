//! What a producer promises, over a log whose answers can be held back.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::executor::block_on;
use procession::backend::Permit;
use procession::producer::Sending;
use procession::{AbsentKey, Budget, ErrorKind, Log, Offset, Partition, Producer, Record, Want};
use procession_memory::MemoryLog;

use crate::support::hooked::Hooked;
use crate::support::poll_once;

/// The permits of the appends that a slow disk has not written yet.
#[derive(Default)]
struct Disk(Arc<Mutex<VecDeque<Permit>>>);

impl Disk {
    fn in_flight(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn write_one(&self) {
        let permit = self.0.lock().unwrap().pop_front();
        drop(permit.expect("something is in flight"));
    }
}

fn slow_log() -> (Hooked<MemoryLog>, Disk) {
    let disk = Disk::default();
    let permits = Arc::clone(&disk.0);
    let log = Hooked::new(MemoryLog::new(1)).on_append(move |log, mut batch| {
        permits.lock().unwrap().extend(batch.permit.take());
        log.append(batch)
    });
    (log, disk)
}

fn record(number: u64) -> Record {
    Record::new("group", format!("{number:095}")) // 100 bytes with its key
}

/// The payloads of the one partition, in order.
fn stored(log: &MemoryLog) -> Vec<u64> {
    let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
    let chunks = block_on(log.read(&[want], Budget::MAX)).unwrap();
    let records = chunks.into_iter().flat_map(|chunk| chunk.records);
    records
        .map(|r| std::str::from_utf8(r.record.payload().unwrap()).unwrap().parse().unwrap())
        .collect()
}

#[test]
fn the_order_is_that_of_the_calls_however_the_futures_are_polled() {
    let log = MemoryLog::new(1);
    let producer = Producer::new(log.clone());
    let mut sends: Vec<_> = (0..100).map(|n| producer.send(record(n))).collect();
    sends.reverse();
    for sending in sends {
        block_on(sending).unwrap();
    }
    assert_eq!(stored(&log), (0..100).collect::<Vec<_>>());
}

#[test]
fn bytes_in_flight_are_bounded_and_later_sends_wait_their_turn() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(250).build();
    let mut sends: Vec<_> = (0..6).map(|n| Box::pin(producer.send(record(n)))).collect();
    assert_eq!(disk.in_flight(), 2, "two of 100 bytes fit into 250");
    assert!(poll_once(sends[5].as_mut()).is_pending());
    for written in 1..=4 {
        disk.write_one();
        assert_eq!(disk.in_flight(), 2);
        assert_eq!(stored(&log.inner), (0..2 + written).collect::<Vec<_>>());
    }
    for sending in sends {
        block_on(sending).unwrap();
    }
}

#[test]
fn a_small_send_does_not_pass_a_large_one_that_waits() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(150).build();
    let _first = producer.send(record(0));
    let _large = producer.send(record(1));
    let _small = producer.send(Record::new("", "2"));
    assert_eq!(disk.in_flight(), 1, "the small one would fit, and waits all the same");
    disk.write_one();
    assert_eq!(stored(&log.inner), [0, 1, 2]);
}

#[test]
fn a_record_larger_than_the_bound_is_sent_when_nothing_else_is_in_flight() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(10).build();
    let _first = producer.send(record(0));
    let _second = producer.send(record(1));
    assert_eq!(stored(&log.inner), [0]);
    disk.write_one();
    assert_eq!(stored(&log.inner), [0, 1]);
}

/// What blocked it is gone: nothing needs to be waited for, so a lost wake-up is no hang.
#[track_caller]
fn assert_ready(sending: Sending) {
    assert!(matches!(poll_once(pin!(sending)), Poll::Ready(Ok(_))), "it waits for ever");
}

#[test]
fn a_send_dropped_while_it_waits_is_not_sent_and_blocks_nobody() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(100).build();
    let _first = producer.send(record(0));
    let dropped = producer.send(record(1));
    let kept = producer.send(record(2));
    drop(dropped);
    disk.write_one();
    assert_ready(kept);
    assert_eq!(stored(&log.inner), [0, 2]);
}

#[test]
fn a_send_dropped_after_it_was_queued_is_stored_all_the_same() {
    let log = MemoryLog::new(1);
    drop(Producer::new(log.clone()).send(record(7)));
    assert_eq!(stored(&log), [7]);
}

#[test]
fn many_dropped_sends_leave_nothing_behind() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(100).build();
    let _first = producer.send(record(0));
    for number in 1..1000 {
        drop(producer.send(record(number)));
    }
    let last = producer.send(record(1000));
    disk.write_one();
    assert_ready(last);
    assert_eq!(stored(&log.inner), [0, 1000]);
}

#[test]
fn a_refused_record_comes_back_whole() {
    let log = MemoryLog::builder().partitions(1).record_bytes_max(50).build().unwrap();
    let producer = Producer::new(log);
    let error = block_on(producer.send(record(5).with_header("name", "value"))).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    let (back, error) = error.into_parts();
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    assert!(error.to_string().contains("the limit is 50"), "{error}");
    let back = back.expect("refused, so it comes back");
    assert_eq!(back.headers().get("name"), Some(&b"value"[..]));
    assert_eq!(back.payload(), record(5).payload());
}

#[test]
fn absent_keys_are_refused_spread_or_serial_as_declared() {
    let keyless = || Record::from_parts(None, Some("x".into()), Default::default(), None);
    let partitions_of = |policy: AbsentKey| {
        let producer = Producer::builder(MemoryLog::new(4)).absent_key(policy).build();
        (0..8).map(|_| block_on(producer.send(keyless())).map(|r| r.partition.get())).collect()
    };
    let spread: Result<Vec<_>, _> = partitions_of(AbsentKey::Spread);
    assert_eq!(spread.unwrap(), [0, 1, 2, 3, 0, 1, 2, 3]);
    let serial: Result<Vec<_>, _> = partitions_of(AbsentKey::Serial);
    let serial = serial.unwrap();
    assert!(serial.iter().all(|partition| *partition == serial[0]));
    let refused: Result<Vec<_>, _> = partitions_of(AbsentKey::Reject);
    let refused = refused.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    assert!(refused.into_record().is_some());
}

#[test]
fn flush_waits_for_everything_in_flight() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log).bytes_in_flight_max(100).build();
    let _sends: Vec<_> = (0..3).map(|n| producer.send(record(n))).collect();
    let mut flush = pin!(producer.flush());
    for _ in 0..3 {
        assert!(poll_once(flush.as_mut()).is_pending());
        disk.write_one();
    }
    assert!(matches!(poll_once(flush.as_mut()), Poll::Ready(())));
}

#[test]
fn records_without_a_single_byte_are_bounded_and_waited_for_like_others() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log).bytes_in_flight_max(2).build();
    let _sends: Vec<_> = (0..3).map(|_| producer.send(Record::new("", ""))).collect();
    assert_eq!(disk.in_flight(), 2, "the third waits");
    let mut flush = pin!(producer.flush());
    for _ in 0..3 {
        assert!(poll_once(flush.as_mut()).is_pending());
        disk.write_one();
    }
    assert!(matches!(poll_once(flush.as_mut()), Poll::Ready(())));
}

#[test]
fn every_record_gets_a_timestamp_and_keeps_its_own() {
    let log = MemoryLog::new(1);
    let producer = Producer::new(log.clone());
    let own = procession::Timestamp::from_millis(-5);
    block_on(producer.send(record(0))).unwrap();
    block_on(producer.send(record(1).with_timestamp(own))).unwrap();
    let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
    let chunks = block_on(log.read(&[want], Budget::MAX)).unwrap();
    let times: Vec<_> = chunks[0].records.iter().map(|r| r.record.timestamp()).collect();
    assert!(times[0].unwrap().as_millis() > 0);
    assert_eq!(times[1], Some(own));
}

#[test]
fn send_many_has_a_result_for_each_record_and_returns_the_refused_ones() {
    let log = MemoryLog::builder().partitions(1).record_bytes_max(100).build().unwrap();
    let producer = Producer::new(log.clone());
    let keyless = Record::from_parts(None, Some("x".into()), Default::default(), None);
    let large = record(9).with_header("name", "value");
    let records = [record(0), keyless, record(1), large, record(2)];
    let results = block_on(producer.send_many(records.clone()));
    let offsets =
        results.iter().map(|it| it.as_ref().map(|r| r.offset.get()).map_err(|e| e.kind()));
    let (unsupported, too_large) = (Err(ErrorKind::Unsupported), Err(ErrorKind::TooLarge));
    assert_eq!(offsets.collect::<Vec<_>>(), [Ok(0), unsupported, Ok(1), too_large, Ok(2)]);
    for at in [1, 3] {
        let back = results[at].as_ref().unwrap_err().record().unwrap();
        assert_eq!(back.payload(), records[at].payload());
        assert!(back.timestamp().is_some());
    }
    assert_eq!(stored(&log), [0, 1, 2]);
    assert!(producer.send_many_blocking([]).is_empty());
}

#[test]
fn send_many_routes_each_record_as_send_does() {
    let producer = Producer::builder(MemoryLog::new(7)).absent_key(AbsentKey::Serial).build();
    let keyless = Record::from_parts(None, Some("x".into()), Default::default(), None);
    let records = (0..3000).map(|n| Record::new(n.to_string(), "x")).chain([keyless]);
    let many = producer.send_many_blocking(records.clone());
    let singly = records.map(|record| producer.send_blocking(record).unwrap().partition);
    assert!(many.into_iter().map(|result| result.unwrap().partition).eq(singly));
}

#[test]
fn send_many_stays_within_the_bytes_in_flight_and_later_sends_wait_behind_it() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(250).build();
    let mut many = pin!(producer.send_many((0..6).map(record)));
    let later = producer.send(record(6));
    for count in [2, 4, 6] {
        assert_eq!(stored(&log.inner), (0..count).collect::<Vec<_>>());
        assert_eq!(poll_once(many.as_mut()).is_ready(), count == 6);
        disk.write_one();
    }
    assert_ready(later);
    assert_eq!(stored(&log.inner), (0..7).collect::<Vec<_>>());
}

#[test]
fn dropping_send_many_cancels_its_waiting_records_without_a_gap() {
    let (log, _disk) = slow_log();
    let producer = Producer::builder(log.clone()).bytes_in_flight_max(300).build();
    let _first = producer.send(record(0));
    // The last record would fit if the three before it were cancelled first.
    drop(producer.send_many((1..5).map(record)));
    assert_ready(producer.send(record(5)));
    assert_eq!(stored(&log.inner), [0, 5]);
}

#[test]
fn a_blocking_send_does_not_pass_a_send_that_waits_for_capacity() {
    let (log, disk) = slow_log();
    let producer = Producer::builder(log).bytes_in_flight_max(300).build();
    let _sends = (producer.send(record(0)), producer.send_many((1..4).map(record)));
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| producer.send_blocking(record(4)));
        disk.write_one();
        disk.write_one();
        assert_eq!(blocked.join().unwrap().unwrap().offset, Offset::new(4));
    });
}
