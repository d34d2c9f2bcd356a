//! Goal: what an observer is told is what happens, at the moment that counts.
//! Method: a recorder beside real runs over memory and files; its history is read and judged.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use procession::consumer::Order;
use procession::{
    ConsumerBuilder, ErrorKind, Failure, FileLog, Headers, Producer, Record, Retry, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_ordercheck::{Checker, Event, Options, Recorder, Report, Sent, Verdict, parse};
use procession_testkit::CountAttempts;

use crate::support::{Virtual, round_robin};

fn events(recorder: &Recorder) -> Vec<Event> {
    recorder.lines().lines().map(|line| parse(1, line).unwrap().1).collect()
}

fn judge(recorder: &Recorder) -> Report {
    recorder.finish();
    let mut checker = Checker::new(Options { max_replay: Some(0), ..Options::default() });
    recorder.lines().lines().for_each(|line| checker.line(line).unwrap());
    checker.finish()
}

/// No line about a turn comes before the line that says that its record is there.
fn assert_stored_first(events: &[Event]) {
    let mut stored = std::collections::HashSet::new();
    for event in events {
        match event {
            Event::Stored { partition, offset, .. } => drop(stored.insert((*partition, *offset))),
            Event::Begin { place, .. } => {
                assert!(stored.contains(&(place.partition, place.offset)), "{place:?}");
            }
            _ => {}
        }
    }
}

async fn send_all(log: &MemoryLog, recorder: &Recorder, groups: usize, count: usize) {
    let producer = Producer::builder(log.clone()).observer(recorder.clone()).build();
    let sends: Vec<_> = round_robin(groups, count)
        .map(|(group, payload)| producer.send(Record::new(group, payload)))
        .collect();
    for sending in sends {
        sending.await.unwrap();
    }
}

#[test]
fn a_batch_is_told_as_turns_one_after_the_other_up_to_the_first_that_failed() {
    let (runtime, recorder, log) = (Virtual::new(), Recorder::in_memory(), MemoryLog::new(1));
    runtime.block_on(async {
        send_all(&log, &recorder, 1, 4).await;
        let consumer = ConsumerBuilder::new("main", log, MemoryStore::new())
            .count_attempts()
            .runtime(runtime.clone())
            .batch(4, Duration::ZERO)
            .until_end()
            .observer(recorder.member("m1"))
            .build()
            .unwrap();
        let run = consumer.run(|turn: Turn| async move {
            match (turn.attempt(), turn.records().len()) {
                (1, 4) => Err(Failure::transient("the third").after_first(2)),
                _ => Ok(()),
            }
        });
        run.await.unwrap();
    });
    let told: Vec<_> = events(&recorder)
        .iter()
        .filter_map(|event| match event {
            Event::Begin { place, attempt, .. } => Some((place.offset, *attempt, None)),
            Event::End { place, attempt, verdict, .. } => {
                Some((place.offset, *attempt, Some(*verdict)))
            }
            _ => None,
        })
        .collect();
    let ok = Some(Verdict::Ok);
    let failed = Some(Verdict::NotOk("transient"));
    let expected = [
        (0, 1, None),
        (0, 1, ok),
        (1, 1, None),
        (1, 1, ok),
        (2, 1, None),
        (2, 1, failed),
        (2, 2, None),
        (2, 2, ok),
        (3, 1, None),
        (3, 1, ok),
    ];
    assert_eq!(told, expected);
    let report = judge(&recorder);
    assert!(report.is_sound(), "{report}");
}

#[test]
fn deliveries_are_told_with_the_verdict_that_counted() {
    let (runtime, recorder, log) = (Virtual::new(), Recorder::in_memory(), MemoryLog::new(1));
    let runtime_in = runtime.clone();
    let recorder_in = recorder.clone();
    runtime.block_on(async move {
        send_all(&log, &recorder_in, 5, 5).await;
        let mut deliveries = ConsumerBuilder::new("main", log, MemoryStore::new())
            .circuit_breaker(None)
            .runtime(runtime_in)
            .retry(Retry::default())
            .observer(recorder_in.member("m1"))
            .build()
            .unwrap()
            .stream();
        for _ in 0..2 {
            deliveries.next().await.unwrap().unwrap().ack().unwrap();
        }
        drop(deliveries.next().await.unwrap().unwrap());
        deliveries.next().await.unwrap().unwrap().retry("later").unwrap();
        let late = deliveries.next().await.unwrap().unwrap();
        drop(deliveries);
        assert_eq!(late.ack().unwrap_err().kind(), ErrorKind::Closed);
    });
    let verdicts: Vec<_> = events(&recorder)
        .iter()
        .filter_map(|event| match event {
            Event::End { verdict, .. } => Some(*verdict),
            _ => None,
        })
        .collect();
    let [released, transient, cancelled] =
        ["released", "transient", "cancelled"].map(Verdict::NotOk);
    assert_eq!(verdicts, [Verdict::Ok, Verdict::Ok, released, transient, cancelled]);
    assert_stored_first(&events(&recorder));
}

#[test]
fn a_refused_send_is_told_as_failed_and_comes_back_as_it_was() {
    let folder = tempfile::tempdir().unwrap();
    let recorder = Recorder::in_memory();
    futures::executor::block_on(async {
        let log = FileLog::open(folder.path().join("log")).record_bytes_max(100).await.unwrap();
        let producer = Producer::builder(log.clone()).observer(recorder.clone()).build();
        producer.send(Record::new("case", "fits")).await.unwrap();
        let error = producer.send(Record::new("case", vec![7; 101])).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TooLarge);
        let back = error.into_record().unwrap();
        assert_eq!(back.headers().iter().count(), 0, "the number is no business of the caller");
        producer.send(Record::new("case", "fits again")).await.unwrap();
        log.close().await.unwrap();
    });
    let sends: Vec<_> = events(&recorder)
        .iter()
        .filter_map(|event| match event {
            Event::Send { seq, result, .. } => Some((*seq, *result)),
            _ => None,
        })
        .collect();
    assert_eq!(sends, [(0, Sent::Ok), (1, Sent::Fail), (2, Sent::Ok)]);
}

#[test]
fn a_send_that_nobody_waits_for_is_told_as_unknown() {
    let (recorder, log) = (Recorder::in_memory(), MemoryLog::new(1));
    let producer = Producer::builder(log).observer(recorder.clone()).build();
    drop(producer.send(Record::new("case", "x")));
    let told = events(&recorder);
    assert!(matches!(told[..], [Event::Send { seq: 0, result: Sent::Unknown, .. }]), "{told:?}");
}

#[test]
fn sends_of_records_without_a_key_are_not_told() {
    let (recorder, log) = (Recorder::in_memory(), MemoryLog::new(1));
    let producer = Producer::builder(log)
        .absent_key(procession::AbsentKey::Serial)
        .observer(recorder.clone())
        .build();
    let record = Record::from_parts(None, Some("x".into()), Headers::default(), None);
    producer.send(record).now_or_never().unwrap().unwrap();
    assert!(events(&recorder).is_empty());
}

#[test]
fn a_run_without_an_order_cannot_be_observed() {
    let consumer = ConsumerBuilder::new("main", MemoryLog::new(1), MemoryStore::new())
        .order(Order::Unordered)
        .observer(Recorder::in_memory().member("m1"))
        .build();
    let error = consumer.expect_err("there is nothing to observe");
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("remove the observer"), "{error}");
}
