//! Goal: a key stays in the partition that the topic's other producers chose, and producers that disagree are reported.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::sync::mpsc;
use std::thread;

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, Error, ErrorKind, LETTER_HEADER, Letters, Log, Offset, Output, Partition,
    Position, Producer, Record, Router, Turn, Want, Warning,
};
use procession_kafka::{ConsistentCrc32, KafkaLog, Murmur2};
use procession_spool::Spool;
use procession_testkit::wait_until;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

use crate::support::{Admin, Cluster, Member, PATIENCE, Site, broker};

/// Sends with rdkafka. The timestamps begin at `time`.
fn send_with(partitioner: &str, site: &Site, keys: Range<i64>, time: i64) {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &site.brokers).set("partitioner", partitioner);
    let producer: BaseProducer = config.create().unwrap();
    for number in keys {
        let key = format!("case-{number}");
        let record = BaseRecord::to(&site.topic).key(&key).payload("").timestamp(time + number);
        producer.send(record).unwrap();
    }
    producer.flush(PATIENCE).unwrap();
}

fn now() -> i64 {
    procession_core::Timestamp::from(std::time::SystemTime::now()).as_millis()
}

fn record(number: u32) -> Record {
    Record::new(format!("case-{number}"), "ours")
}

fn send(log: &KafkaLog, keys: Range<u32>) -> Result<(), ErrorKind> {
    let results = block_on(log.producer().send_many(keys.map(record)));
    results.into_iter().try_for_each(|result| result.map(drop).map_err(|error| error.kind()))
}

/// Every record of the topic, with its partition.
fn records(site: &Site) -> Vec<(Partition, Record)> {
    let (log, mut records) = (site.log(), Vec::new());
    let ends = block_on(log.ends(Position::End)).unwrap();
    for (partition, end) in (0..).map(Partition::new).zip(ends) {
        let mut from = Offset::ZERO;
        while from < end {
            let want = Want { partition, from, max: Budget::MAX };
            for chunk in block_on(log.read(&[want], Budget::MAX)).unwrap() {
                from = chunk.next;
                records.extend(chunk.records.into_iter().map(|stored| (partition, stored.record)));
            }
        }
    }
    records
}

/// How many records the topic has, and how many keys are in several partitions.
fn records_and_split_keys(site: &Site) -> (usize, usize) {
    let (records, mut places) = (records(site), BTreeMap::<_, BTreeSet<_>>::new());
    for (partition, record) in &records {
        places.entry(record.key()).or_default().insert(partition);
    }
    (records.len(), places.values().filter(|partitions| partitions.len() > 1).count())
}

fn site(partitions: i32) -> Site {
    Site::new(&broker(), "partitioners", partitions)
}

fn written_by(partitioner: &str) -> Site {
    let site = site(4);
    send_with(partitioner, &site, 0..200, now());
    site
}

/// Emits one record for each of 200 keys.
fn emit_to(target: KafkaLog, is_exactly_once: bool) -> Result<u64, Error> {
    let (source, output) = (site(1), Output::new(target));
    send(&source.log(), 0..200).unwrap();
    let builder = source.log().subscribe(&*source.subscription).output(&output).until_end();
    let builder = if is_exactly_once { builder.exactly_once() } else { builder };
    let emit = move |turn: Turn| {
        ready(turn.emit(&output, Record::new(turn.key().unwrap().clone(), "ours")))
    };
    Ok(block_on(builder.run(emit))?.records_done)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_keeps_each_key_in_the_partition_that_another_client_chose() {
    for partitioner in ["consistent_random", "fnv1a_random", "murmur2_random"] {
        let site = written_by(partitioner);
        // Most of these are routed before the sample is read, and wait for capacity until after it.
        let producer = Producer::builder(site.log()).bytes_in_flight_max(2_000).build();
        let numbered = |n: u32| Record::new(format!("case-{}", n % 200), format!("{n:03}"));
        let sends: Vec<_> = (0..600).map(|n| producer.send(numbered(n))).collect();
        block_on(futures::future::try_join_all(sends)).unwrap();
        assert_eq!(records_and_split_keys(&site), (800, 0), "{partitioner}");
        let records = records(&site);
        let places = records.iter().map(|(partition, record)| (partition, record.payload()));
        assert!(places.is_sorted(), "{partitioner}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn dropping_the_log_completes_the_sends_that_wait_for_the_sample() {
    let site = written_by("consistent_random");
    drop(site.log().producer().send_many((0..200).map(record)));
    assert_eq!(records_and_split_keys(&site), (400, 0));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn outputs_follow_the_partitioner_of_their_topic() {
    for is_exactly_once in [false, true] {
        let site = written_by("consistent_random");
        assert_eq!(emit_to(site.log(), is_exactly_once).unwrap(), 200);
        wait_until(|| records(&site).len() == 400);
        assert_eq!(records_and_split_keys(&site), (400, 0), "exactly once: {is_exactly_once}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_partitioner_is_found_after_growth() {
    let site = written_by("consistent_random");
    block_on(Admin::new(&broker()).widen(&site.topic, 6));
    send(&site.log(), 1_000..1_200).unwrap();
    send_with("consistent_random", &site, 1_000..1_200, now());
    // The sample now has keys of both counts.
    send(&site.log(), 1_000..1_200).unwrap();
    assert_eq!(records_and_split_keys(&site), (800, 0));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_that_has_only_dead_letters_or_nothing_gets_javas_partitioner() {
    for letters in [0, 200] {
        let site = site(4);
        let log = site.log();
        let letter = |number| {
            let key = format!("letter-{number}");
            let partition = ConsistentCrc32.route(key.as_bytes(), log.info().partitions);
            (Partition::new(partition), Record::new(key, "").with_header(LETTER_HEADER, "x"))
        };
        block_on(log.append(Batch::many((0..letters).map(letter))));
        send(&log, 0..200).unwrap();
        send_with("murmur2_random", &site, 0..200, now());
        assert_eq!(records_and_split_keys(&site), (letters + 400, 0));
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_that_no_partitioner_fits_is_refused_until_one_is_named() {
    let site = written_by("consistent_random");
    send_with("murmur2_random", &site, 200..260, now());
    let (returned, error) =
        block_on(site.log().producer().send(record(0))).unwrap_err().into_parts();
    assert!(returned.is_some() && error.to_string().contains("`KafkaOptions::router`"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Mismatch);
    for is_exactly_once in [false, true] {
        assert_eq!(emit_to(site.log(), is_exactly_once).unwrap_err().kind(), ErrorKind::Mismatch);
    }

    let folder = tempfile::tempdir().unwrap();
    let spool = Spool::open(folder.path()).open_blocking().unwrap();
    block_on(spool.send(record(0))).unwrap();
    let (refusals, refused) = mpsc::channel();
    let (options, forwarder) = (site.options(), spool.subscribe().build().unwrap());
    let (handle, forward) = (forwarder.handle(), spool.handler(move || options.clone()));
    let handler = move |turn| {
        let (forwarding, refusals) = (forward(turn), refusals.clone());
        async move { forwarding.await.inspect_err(|failure| _ = refusals.send(format!("{failure:?}"))) }
    };
    let forwarding = thread::spawn(move || block_on(forwarder.run(handler)));
    assert!(refused.recv_timeout(PATIENCE).unwrap().contains("`KafkaOptions::router`"));
    handle.request_shutdown();
    assert_eq!(forwarding.join().unwrap().unwrap().records_done, 0);
    assert!(block_on(Letters::new(spool.park_log().clone()).list()).unwrap().is_empty());
    assert_eq!(records(&site).len(), 260);

    // A caller that chooses the partition needs no router.
    crate::store(&site.log(), record(0));
    let named = [site.options().router(Murmur2), site.options().set("partitioner", "murmur2")];
    for options in named {
        send(&options.connect_blocking().unwrap(), 200..260).unwrap();
    }
}

#[test]
fn a_partition_without_a_leader_does_not_stop_the_first_sends_to_the_others() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "partitioners", 4);
    send_with("consistent_random", &site, 0..200, now());
    cluster.faults().partition_leader(&site.topic, 0, None).unwrap();
    let log = site.log();
    for number in 0..20 {
        let key = format!("case-{number}");
        let partition = ConsistentCrc32.route(key.as_bytes(), log.info().partitions);
        if partition != 0 {
            let receipt = block_on(log.producer().send(record(number))).unwrap();
            assert_eq!(receipt.partition.get(), partition);
        }
    }
}

#[test]
fn a_first_send_waits_through_an_outage_until_its_delivery_timeout() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "partitioners", 4);
    send_with("consistent_random", &site, 0..200, now());
    let (patient, hasty) = (site.log(), site.clone().set("delivery.timeout.ms", 300).log());
    cluster.faults().broker_down(-1).unwrap();
    let waiting = patient.producer().send_many((0..200).map(record));
    let (returned, error) = block_on(hasty.producer().send(record(0))).unwrap_err().into_parts();
    assert!(returned.is_some() && error.is_retryable(), "{error:?}");
    cluster.faults().broker_up(-1).unwrap();
    assert!(block_on(waiting).iter().all(Result::is_ok));
    assert_eq!(records_and_split_keys(&site), (400, 0));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_consumer_reports_a_key_of_two_partitioners_but_not_one_that_growth_has_moved() {
    let (sender, splits) = mpsc::channel();
    let join = |site: &Site| {
        let sender = sender.clone();
        let builder = site.log().subscribe(&*site.subscription).on_warning(move |warning| {
            if let Warning::GroupSplit { group, .. } = warning {
                sender.send(group.to_string()).unwrap();
            }
        });
        let handler = |_| async { Ok::<_, Error>(()) };
        Member::start(builder.build().unwrap(), move |it| block_on(it.run(handler)))
    };
    let (grown, start) = (site(4), now());
    send_with("consistent_random", &grown, 0..215, start);
    block_on(Admin::new(&broker()).widen(&grown.topic, 6));
    send_with("consistent_random", &grown, 0..215, start + 1_000);
    let member = join(&grown);
    grown.wait_for_commits(6, 430);
    member.leave();

    // Only these keys have two partitioners, and only the first split is reported.
    let mixed = site(6);
    send_with("consistent_random", &mixed, 0..215, start);
    let member = join(&mixed);
    mixed.wait_for_commits(6, 215);
    send_with("consistent_random", &mixed, 1_000..1_100, start + 2_000);
    send_with("murmur2_random", &mixed, 1_000..1_100, start + 3_000);
    let key = splits.recv_timeout(PATIENCE).unwrap();
    assert_eq!(key.len(), "case-1000".len(), "{key}");
    mixed.wait_for_commits(6, 415);
    member.leave();
    assert_eq!(splits.try_iter().count(), 0);
}
