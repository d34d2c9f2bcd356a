//! Outputs, the spool and the outbox send the records of one key together, and a refusal leaves no gap.

use std::collections::HashSet;
use std::future::ready;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures::executor::block_on;
use procession_core::{ErrorKind, Letters, Output, Policy, Producer, Record, Retry, Turn};
use procession_kafka::KafkaLog;
use procession_memory::MemoryLog;
use procession_spool::Spool;
use procession_sql::Outbox;
use rdkafka::types::RDKafkaApiKey as Api;

use super::{append_all, counting, kinds, payloads, strict_topic, with_bad_time};
use crate::P0;
use crate::support::{Cluster, broker};

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

fn of_one_key(count: usize) -> impl Iterator<Item = Record> {
    numbers(0..count).into_iter().map(|payload| Record::new("a", payload))
}

fn emit(records: Vec<Record>, keeps_key: bool, target: &KafkaLog) -> u64 {
    let (source, parked) = (MemoryLog::new(1), MemoryLog::new(1));
    assert!(Producer::new(source.clone()).send_many_blocking(records).iter().all(Result::is_ok));
    let output = Output::new(target.clone());
    let copy = |turn: Turn| {
        let (key, payload) = (turn.key().filter(|_| keeps_key), turn.payload().to_vec());
        let time = Some(turn.timestamp());
        let record =
            Record::from_parts(key.cloned(), Some(payload.into()), turn.headers().clone(), time);
        ready(turn.emit(&output, record))
    };
    let consumer = source.subscribe("copy").output(&output).until_end();
    let consumer = consumer.retry(Retry::never()).on_exhausted(Policy::park(parked.clone()));
    block_on(consumer.run_local(copy)).unwrap();
    count_letters(&Letters::new(parked))
}

fn spool(records: Vec<Record>, target: &KafkaLog) -> u64 {
    let folder = tempfile::tempdir().unwrap();
    let spool = Spool::open(folder.path()).open_blocking().unwrap();
    block_on(futures::future::try_join_all(records.into_iter().map(|record| spool.send(record))))
        .unwrap();
    let target = target.clone();
    let handler = spool.handler(move || ready(Ok(target.clone())));
    block_on(spool.subscribe().until_end().run(handler)).unwrap();
    count_letters(&Letters::new(spool.park_log().clone()))
}

#[tokio::main(flavor = "current_thread")]
async fn outbox(records: Vec<Record>, target: &KafkaLog) -> u64 {
    let (folder, count) = (tempfile::tempdir().unwrap(), records.len() as u64);
    let url = format!("sqlite://{}?mode=rwc", folder.path().join("app.db").display());
    let (pool, outbox) = (sqlx::SqlitePool::connect(&url).await.unwrap(), Outbox::new("orders"));
    procession_sql::migrate(&pool).await.unwrap();
    let mut tx = pool.begin().await.unwrap();
    outbox.enqueue_all(&mut tx, records).await.unwrap();
    tx.commit().await.unwrap();
    count - outbox.relay(pool, target.clone()).drain().await.unwrap().published
}

fn count_letters(letters: &Letters) -> u64 {
    block_on(letters.list()).unwrap().iter().map(|group| group.letters).sum()
}

/// Forwards records to a log, and returns how many are parked or held.
type Sender = fn(Vec<Record>, &KafkaLog) -> u64;

const SENDERS: [(&str, Sender); 4] = [
    ("outputs", |records, target| emit(records, true, target)),
    ("outputs without a key", |records, target| emit(records, false, target)),
    ("spool", spool),
    ("outbox", outbox),
];

#[test]
fn the_records_of_one_key_share_their_requests() {
    for (name, forward) in SENDERS {
        let cluster = Cluster::new(1);
        cluster.create("topic", 1);
        let (brokers, requests) = counting(&cluster.brokers(), Api::Produce);
        let log = KafkaLog::connect(brokers, "topic").connect_blocking().unwrap();
        assert_eq!(forward(of_one_key(5000).collect(), &log), 0);
        let requests = requests.load(Ordering::SeqCst);
        assert!(requests <= 50, "{name}: {requests}");
        assert_eq!(payloads(&log, P0), numbers(0..5000), "{name}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn nothing_of_its_key_follows_a_refused_record() {
    let spoilers: [fn(Record) -> Record; 2] =
        [with_bad_time, |record| record.with_header("zero\0", "")];
    for spoil in spoilers {
        for (name, forward) in SENDERS {
            let log = strict_topic(broker(), 1).connect_blocking().unwrap();
            let mut records: Vec<_> = of_one_key(300).collect();
            records[200] = spoil(records[200].clone());
            assert_eq!(forward(records, &log), 100, "{name}");
            let mut stored = payloads(&log, P0);
            // After a refused output, the turns since the last commit run again.
            let mut seen = HashSet::new();
            stored.retain(|payload| !name.starts_with("outputs") || seen.insert(payload.clone()));
            assert_eq!(stored, numbers(0..200), "{name}");
        }
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_flood_of_refused_records_is_not_sent_one_by_one() {
    for (name, forward) in [SENDERS[0], SENDERS[2], SENDERS[3]] {
        let (brokers, requests) = counting(&broker(), Api::Produce);
        let log = strict_topic(brokers, 1).connect_blocking().unwrap();
        let is_bad = |n: &usize| n % 10 == 5;
        let record = |n: usize| match is_bad(&n) {
            true => with_bad_time(Record::new(format!("bad {n}"), "")),
            false => Record::new(format!("good {n}"), n.to_string()),
        };
        let started = Instant::now();
        assert_eq!(forward((0..10_000).map(record).collect(), &log), 1000, "{name}");
        let requests = requests.load(Ordering::SeqCst);
        println!("{name}: {requests} requests in {:?}", started.elapsed());
        assert!(requests < 1000, "{name}: {requests}");
        let healthy = (0..10_000).filter(|n| !is_bad(n)).map(|n| n.to_string());
        assert_eq!(
            HashSet::from_iter(payloads(&log, P0)),
            healthy.collect::<HashSet<_>>(),
            "{name}"
        );
    }
}

#[test]
fn a_record_that_the_client_cannot_send_stops_its_key_in_its_batch() {
    let cluster = Cluster::new(1);
    cluster.create("topic", 1);
    let log = KafkaLog::connect(cluster.brokers(), "topic").connect_blocking().unwrap();
    let bad = Record::new("a", "1").with_header("zero\0", "");
    let records = [Record::new("a", "0"), bad, Record::new("a", "2"), Record::new("b", "3")];
    let outcomes = append_all(&log, records.map(|record| (P0, record)));
    let expected = [None, Some(ErrorKind::Unsupported), Some(ErrorKind::Unavailable), None];
    assert_eq!(kinds(&outcomes), expected);
    assert_eq!(payloads(&log, P0), ["0", "3"]);
}
