//! The commands that read a log, on one that was resized.

use std::collections::BTreeMap;

use futures::executor::block_on;
use procession::Log;
use procession::{Failure, FileLog, Policy, Record, Turn};
use serde_json::{Value, json};

use crate::support::Folder;

/// Resizes the log, and sends the payload `round` to 20 keys.
fn send_round(log: &FileLog, partitions: u32, round: usize) {
    block_on(log.resize(partitions)).unwrap();
    let producer = log.producer();
    let sends = (0..20).map(|key| producer.send(Record::new(format!("k{key}"), round.to_string())));
    block_on(futures::future::try_join_all(sends)).unwrap();
}

fn fill(log: &FileLog) {
    (0..).zip([1, 6, 2]).for_each(|(round, partitions)| send_round(log, partitions, round));
}

#[track_caller]
fn assert_in_key_order(lines: &[Value], rounds: usize) {
    let mut payloads = BTreeMap::<_, Vec<_>>::new();
    for line in lines {
        payloads.entry(line["key"].as_str().unwrap()).or_default().push(line["payload"].clone());
    }
    let expected: Vec<_> = (0..rounds).map(|round| json!(round.to_string())).collect();
    assert!(payloads.len() == 20 && payloads.values().all(|it| *it == expected), "{payloads:?}");
}

#[test]
fn cat_prints_each_key_in_order_and_follows_a_resize() {
    let folder = Folder::new();
    let log = folder.open("log");
    fill(&log);
    block_on(log.close()).unwrap();
    assert_in_key_order(&folder.run("cat log --json").json(), 3);
    let log = folder.open("log");
    let mut cat = folder.start("cat log --json --follow");
    let mut read = |count| {
        (0..count).map(|_| serde_json::from_str(&cat.line()).unwrap()).collect::<Vec<Value>>()
    };
    let mut lines = read(60);
    send_round(&log, 16, 3);
    send_round(&log, 3, 4);
    lines.extend(read(40));
    assert_in_key_order(&lines, 5);
}

#[test]
fn status_counts_retired_partitions_and_verify_accepts_the_log() {
    let folder = Folder::new();
    let log = folder.open("log");
    block_on(log.subscribe("s").until_end().run(|_| async { Ok::<_, Failure>(()) })).unwrap();
    fill(&log);
    block_on(log.close()).unwrap();
    let rows = folder.run("status log --json").json();
    assert_eq!(
        rows.iter().map(|row| row["is_retired"] == true).collect::<Vec<_>>(),
        [false, false, true, true, true, true]
    );
    assert_eq!(rows.iter().map(|row| row["lag"].as_u64().unwrap()).sum::<u64>(), 60);
    folder.ok("consume log --subscription s --until-end");
    let text = folder.ok("status log");
    assert!(text.contains("lag 0 in 6 partitions") && text.contains("retired"), "{text}");
    assert_eq!(folder.fields("verify log", "records"), json!([60]));
    for (partitions, code) in [(1, 0), (2, 0), (3, 1)] {
        let ended = folder.pipe("k\na\n", &format!("send log --key k --partitions {partitions}"));
        assert_eq!(ended.code, Some(code), "{ended:?}");
    }
}

#[test]
fn explain_finds_the_oldest_unfinished_record_of_a_key_that_has_moved() {
    let folder = Folder::new();
    let (log, parked) = (folder.open("log"), folder.open("parked"));
    fill(&log);
    let route =
        |key: &str, count: u32| log.info().router.route(key.as_bytes(), count.try_into().unwrap());
    let key = (0..20).map(|key| format!("k{key}")).find(|key| route(key, 6) > 1).unwrap();
    let (retired, current) = (route(&key, 6), route(&key, 2));
    // The record in the retired partition fails.
    let handler = async |turn: Turn| match turn.group().unwrap().as_ref() == key.as_bytes()
        && turn.sequence().unwrap().get() == 1
    {
        true => Err(Failure::permanent("broken")),
        false => Ok(()),
    };
    for (name, policy) in [("blocks", Policy::Block), ("parks", Policy::park(parked.clone()))] {
        block_on(log.subscribe(name).on_exhausted(policy).until_end().run_local(&handler)).unwrap();
    }
    block_on(parked.close()).unwrap();
    block_on(log.close()).unwrap();
    let explain = |name| {
        let words = format!("explain log {key} --park parked --subscription {name}");
        folder.fields(&words, "state partition routed_partition unfinished letters")
    };
    assert_eq!(explain("blocks"), json!(["unfinished", retired, current, 2, 0]));
    assert_eq!(explain("parks"), json!(["parked", retired, current, 1, 1]));
    folder.refuses(&format!("explain log {key} --partition 6"), 1, "from 0 to 5");
}

#[test]
fn a_record_at_a_barrier_is_not_skipped_and_explain_does_not_suggest_it() {
    let folder = Folder::new();
    let (log, parked) = (folder.open("log"), folder.open("parked"));
    send_round(&log, 1, 0);
    (1..3).for_each(|round| send_round(&log, 6, round));
    let route = |key: &str| log.info().router.route(key.as_bytes(), 6.try_into().unwrap());
    let key = (0..20).map(|key| format!("k{key}")).find(|key| route(key) > 0).unwrap();
    // No earlier key has moved, so this one has offset 0 there.
    let moved_to = route(&key);
    let policies = [("blocks", Policy::Block), ("parks", Policy::park(parked.clone()))];
    let handler = async |turn: Turn| match turn.group().unwrap().as_ref() == key.as_bytes() {
        true => Err(Failure::permanent("broken")),
        false => Ok(()),
    };
    for (name, policy) in policies {
        block_on(log.subscribe(name).on_exhausted(policy).until_end().run_local(&handler)).unwrap();
    }
    block_on(parked.close()).unwrap();
    block_on(log.close()).unwrap();
    let text = folder.ok(&format!("explain log {key} --subscription parks"));
    assert!(text.contains("Partition 0 has parked keys") && text.contains("resized"), "{text}");
    assert!(!text.contains("procession skip"), "{text}");
    let skip = |name, partition, offset| {
        format!(
            "skip log --subscription {name} --partition {partition} --offset {offset} --execute"
        )
    };
    folder.refuses(&skip("parks", moved_to, "0"), 1, "parked records in partition 0");
    let cause = format!("waits for offset {} of partition 0", &key[1..]);
    folder.refuses(&skip("blocks", moved_to, "0"), 1, &cause);
    folder.ok(&skip("blocks", 0, &key[1..]));
    assert!(folder.ok(&skip("blocks", moved_to, "0")).contains("will not run it"));
    let notes = folder.run("resize log --partitions 7").err;
    assert!(
        notes.contains("\"parks\" has parked keys in partition 0") && !notes.contains("blocks"),
        "{notes}"
    );
}
