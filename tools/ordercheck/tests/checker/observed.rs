//! Goal: what procession tells its observers becomes a history that is sound and full.
//! Method: members and a producer of a real run over memory, with handoffs, retries and skips.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::Mutex;

use futures::executor::block_on;
use futures::future::join_all;
use procession_core::{
    AbsentKey, Consumer, ConsumerBuilder, Error, Failure, Handle, Headers, Letters,
    LocalMembership, Observed, Observer, Policy, Producer, Record, Retry, SendEnd, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_ordercheck::{Checker, Event, Options, Place, Recorder, Report, parse};

const GROUPS: usize = 7;
const RECORDS: usize = 600;

fn judge(history: &str, options: Options) -> Report {
    let mut checker = Checker::new(options);
    history.lines().for_each(|line| checker.line(line).unwrap());
    checker.finish()
}

/// Sends all records, numbered, while three members come and go; every fifth fails once.
fn run(recorder: &Recorder) {
    let log = MemoryLog::new(4);
    let store = MemoryStore::new();
    let membership = LocalMembership::new();
    let producer = Producer::builder(log.clone()).observer(recorder.clone()).build();
    let consumer = |name: &str| {
        ConsumerBuilder::new("main", log.clone(), store.clone())
            .circuit_breaker(None)
            .membership(membership.clone())
            .retry(Retry::default())
            .observer(recorder.member(name))
            .build()
            .unwrap()
    };
    let failed = Arc::new(Mutex::new(HashSet::new()));
    let done = Arc::new(Mutex::new(HashSet::new()));
    let start = |consumer: Consumer| {
        let (failed, done) = (Arc::clone(&failed), Arc::clone(&done));
        consumer.run(move |turn: Turn| {
            let at = (turn.partition(), turn.offset());
            let fails = at.1.get().is_multiple_of(5) && failed.lock().unwrap().insert(at);
            if !fails {
                done.lock().unwrap().insert(at);
            }
            async move { if fails { Err("not yet".to_owned()) } else { Ok(()) } }
        })
    };
    block_on(async {
        let sends = (0..RECORDS)
            .map(|n| producer.send(Record::new(format!("case-{}", n % GROUPS), format!("{n}"))));
        let sent = async { drop(join_all(sends).await) };
        let (first, second) = (consumer("m1"), consumer("m2"));
        let (one, two): (Handle, Handle) = (first.handle(), second.handle());
        let watch = async {
            while done.lock().unwrap().len() < RECORDS / 2 {
                futures::pending!();
            }
            one.shutdown().await;
            while done.lock().unwrap().len() < RECORDS {
                futures::pending!();
            }
            two.shutdown().await;
        };
        let watch = {
            let mut watch = Box::pin(watch);
            futures::future::poll_fn(move |cx| {
                cx.waker().wake_by_ref();
                watch.as_mut().poll(cx)
            })
        };
        let (_, first, second, ()) = futures::join!(sent, start(first), start(second), watch);
        first.unwrap();
        second.unwrap();
    });
    recorder.finish();
}

#[test]
fn a_real_run_becomes_a_history_that_is_sound_and_full() {
    let recorder = Recorder::in_memory();
    run(&recorder);
    let history = recorder.lines();
    let report = judge(&history, Options { max_replay: Some(0), ..Options::default() });
    assert!(report.is_sound(), "{report}");
    let counts = report.counts;
    assert_eq!((counts.groups, counts.crashes), (GROUPS as u64, 0));
    assert!(counts.turns as usize > RECORDS && counts.retries > 20, "{report}");
    assert!(counts.handoffs > 0, "{report}");
    let mut kinds = [0; 5];
    for line in history.lines() {
        match parse(1, line).unwrap().1 {
            Event::Send { .. } => kinds[0] += 1,
            Event::Stored { seq: Some(_), .. } => kinds[1] += 1,
            Event::Commit { .. } => kinds[2] += 1,
            Event::Drop { drained: true, .. } => kinds[3] += 1,
            Event::Reset { .. } => kinds[4] += 1,
            _ => {}
        }
    }
    assert_eq!((kinds[0], kinds[1]), (RECORDS, RECORDS), "each record is sent and stored once");
    assert!(kinds[2] > 0 && kinds[3] > 0 && kinds[4] > 0, "{kinds:?}");
}

/// The lines of the history, some of them changed or left out.
fn edited(history: &str, edit: impl Fn(&str) -> Option<String>) -> String {
    history.lines().filter_map(edit).map(|line| line + "\n").collect()
}

#[test]
fn a_run_that_leaves_something_out_is_not_sound() {
    let recorder = Recorder::in_memory();
    run(&recorder);
    let history = recorder.lines();
    let options = Options::default();
    let no_ends = edited(&history, |line| {
        let skipped = line.contains("\"e\":\"end\"") && line.contains("\"v\":\"ok\"");
        (!skipped).then(|| line.to_owned())
    });
    let report = judge(&no_ends, options);
    assert!(report.count(1) > 0 && report.count(5) > 0, "{report}");
    let not_stored =
        edited(&history, |line| (!line.contains("\"e\":\"stored\"")).then(|| line.to_owned()));
    let report = judge(&not_stored, options);
    assert_eq!(report.count(4), RECORDS, "every send went well and nothing is stored");
}

#[test]
fn further_logs_and_records_without_a_group_have_names_of_their_own() {
    let recorder = Recorder::in_memory();
    block_on(async {
        for _ in 0..2 {
            let log = MemoryLog::new(1);
            let producer = Producer::builder(log.clone())
                .absent_key(AbsentKey::Spread)
                .observer(recorder.clone())
                .build();
            producer.send(Record::new("a", "1")).await.unwrap();
            producer
                .send(Record::from_parts(None, Some("2".into()), Headers::default(), None))
                .await
                .unwrap();
            let consumer = ConsumerBuilder::new("all", log, MemoryStore::new())
                .absent_key(AbsentKey::Spread)
                .observer(recorder.member("m"))
                .build()
                .unwrap();
            let handle = consumer.handle();
            let run = consumer.run(move |turn: Turn| {
                if turn.offset().get() == 1 {
                    handle.request_shutdown();
                }
                async { Ok::<_, Error>(()) }
            });
            run.await.unwrap();
        }
    });
    let history = recorder.lines();
    let stored: Vec<(i64, i64, String)> = history
        .lines()
        .filter_map(|line| match parse(1, line).unwrap().1 {
            Event::Stored { partition, offset, group, .. } => {
                Some((partition, offset, String::from_utf8(group).unwrap()))
            }
            _ => None,
        })
        .collect();
    let expected = [
        (0, 0, "a"),
        (0, 1, "(no key) 0/1"),
        (65_536, 0, "log1/a"),
        (65_536, 1, "(no key) 65536/1"),
    ];
    assert_eq!(stored, expected.map(|(p, o, g)| (p, o, g.to_owned())), "{history}");
    assert!(judge(&history, Options::default()).is_sound(), "{history}");
}

#[test]
fn a_send_is_written_with_the_end_it_had() {
    let recorder = Recorder::in_memory();
    let (log, group) = (procession_core::Log::info(&MemoryLog::new(1)).uuid, "a".into());
    for (number, end) in [(0, SendEnd::Stored), (1, SendEnd::Refused), (2, SendEnd::Unknown)] {
        recorder.observe(&Observed::Sent { log, group: &group, number, end });
    }
    let lines: Vec<String> = recorder.lines().lines().map(str::to_owned).collect();
    for (line, result) in lines.iter().zip(["ok", "fail", "unknown"]) {
        assert!(line.contains(&format!("\"res\":\"{result}\"")), "{line}");
    }
    assert_eq!(lines.len(), 3);
}

#[test]
fn a_record_that_fails_again_ends_the_interrupted_redrive_of_its_successor() {
    let recorder = Recorder::in_memory();
    let (log, dead, store) = (MemoryLog::new(1), MemoryLog::new(1), MemoryStore::new());
    let producer = Producer::builder(log.clone()).observer(recorder.clone()).build();
    let send = |payload: &'static str| block_on(producer.send(Record::new("a", payload))).unwrap();
    let consume = || {
        let consumer = ConsumerBuilder::new("main", log.clone(), store.clone())
            .on_exhausted(Policy::dead_letter(dead.clone()))
            .observer(recorder.member("m1"))
            .until_end();
        block_on(consumer.run(|turn: Turn| async move {
            if turn.offset().get() < 2 { Err(Failure::permanent("bad")) } else { Ok(()) }
        }))
        .unwrap();
    };
    send("bad");
    send("bad");
    consume();

    // A member begins to redrive the second record, and crashes before any result is durable.
    block_on(Letters::new(dead.clone()).redrive("a")).unwrap();
    let place = Place { sub: "main".into(), partition: 0, offset: 1, group: b"a".to_vec() };
    recorder.write(&Event::Redrive { place });
    send("good");
    consume();

    let history = recorder.lines();
    assert_eq!(history.matches("an earlier record failed again").count(), 1, "{history}");
    assert!(history.contains(r#""e":"begin","p":0,"o":2"#), "{history}");
    assert!(judge(&history, Options::default()).is_sound(), "{history}");
}
