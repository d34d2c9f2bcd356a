//! Reads that continue each other, and what may happen between them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, Error, ErrorKind, Log, Offset, Outcome, Partition, Position, Record, Want,
};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Admin, Cluster, PATIENCE, Site, proxy};

/// Appends records whose keys are their expected offsets.
fn append(log: &KafkaLog, partition: u32, offsets: Range<u64>, payload_bytes: usize) {
    let record = |n: u64| Record::new(n.to_string(), vec![partition as u8; payload_bytes]);
    let batch = Batch::many(offsets.map(|n| (Partition::new(partition), record(n))));
    let outcomes = block_on(log.append(batch));
    assert!(outcomes.as_slice().iter().all(|outcome| matches!(outcome, Outcome::Stored(_))));
}

fn want(partition: u32, from: u64, records: u64) -> Want {
    let (partition, from) = (Partition::new(partition), Offset::new(from));
    Want { partition, from, max: Budget::new(records, 2 << 20) }
}

/// Reads once, checks that each chunk has the next records of its partition, and moves the wants on.
fn read(log: &KafkaLog, wants: &mut [Want]) -> Result<(), Error> {
    let chunks = block_on(log.read(wants, Budget::new(4096, 2 << 20)))?;
    assert!(chunks.iter().any(|chunk| !chunk.records.is_empty()), "no record for {wants:?}");
    for chunk in chunks {
        let want = wants.iter_mut().find(|want| want.partition == chunk.partition).unwrap();
        assert!(chunk.records.len() as u64 <= want.max.records);
        for stored in &chunk.records {
            assert_eq!(stored.offset, want.from);
            assert_eq!(stored.record.key().unwrap(), want.from.get().to_string().as_str());
            assert_eq!(u32::from(stored.payload()[0]), want.partition.get());
            want.from = want.from.after();
        }
        assert_eq!(chunk.next, want.from);
    }
    Ok(())
}

/// The records are one batch, so the first fetch has them all. Every later one fails.
#[test]
fn sequential_reads_do_not_fetch_their_records_again() {
    let cluster = Cluster::new(1);
    let log = Site::mocked(&cluster, "once", 1).set("linger.ms", 500).log();
    append(&log, 0, 0..500, 10);
    let mut wants = [want(0, 0, 10)];
    read(&log, &mut wants).unwrap();
    let denied = [Answer::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 1000];
    cluster.faults().request_errors(Api::Fetch, &denied);
    while wants[0].from.get() < 500 {
        read(&log, &mut wants).unwrap();
    }
    assert_eq!(read(&log, &mut [want(0, 0, 10)]).unwrap_err().kind(), ErrorKind::Denied);
}

/// One fetch of each partition has more records than the reader may keep.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn small_reads_of_several_partitions_do_not_displace_each_others_records() {
    let (brokers, fetched) = (crate::support::broker(), Arc::new(AtomicUsize::new(0)));
    let site = Site::new(&brokers, "displace", 8);
    let log = site.log();
    (0..8).for_each(|partition| append(&log, partition, 0..20_000, 150));
    let counted = Arc::clone(&fetched);
    let proxy = proxy(&brokers, move |request, response| {
        if request.is(Api::Fetch) {
            counted.fetch_add(response.len(), Ordering::SeqCst);
        }
    });
    let (log, mut wants) =
        (site.through(proxy).log(), [0, 1, 2, 3, 4, 5, 6, 7].map(|it| want(it, 0, 50)));
    for _ in 0..40 {
        read(&log, &mut wants).unwrap();
    }
    let times = fetched.load(Ordering::SeqCst) / (8 * 20_000 * 150);
    assert!(times <= 3, "the topic was fetched {times} times");
}

/// The fetch of the first read reaches EOF, which then waits in the client's queue.
#[test]
fn a_read_returns_records_that_were_appended_after_its_fetch_reached_the_end() {
    let cluster = Cluster::new(1);
    let log = Site::mocked(&cluster, "appended", 1).log();
    append(&log, 0, 0..21, 10);
    // The fetch of a smaller read would end with that read.
    let mut wants = [want(0, 0, 20)];
    read(&log, &mut wants).unwrap();
    while !cluster.is_read_within(Duration::from_millis(100)) {
        wants = [want(0, 0, 20)];
        read(&log, &mut wants).unwrap();
    }
    append(&log, 0, 21..23, 10);
    assert_eq!(block_on(log.ends(Position::End)).unwrap(), [Offset::new(23)]);
    while wants[0].from.get() < 23 {
        read(&log, &mut wants).unwrap();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn reads_may_alternate_between_partitions_and_positions() {
    const END: u64 = 6_000;
    let log = Site::new(&crate::support::broker(), "alternating", 3).log();
    (0..3).for_each(|partition| append(&log, partition, 0..END, 1_000));
    let mut readers = [
        vec![want(0, 0, 300), want(1, 0, 700), want(2, 0, 100)],
        vec![want(0, 3_000, 200)],
        vec![want(1, 2_500, 50), want(2, 4_000, 4_096)],
    ];
    for round in 0.. {
        let wants = &mut readers[round / 3 % 3];
        if !wants.is_empty() {
            read(&log, wants).unwrap();
            wants.retain(|want| want.from.get() < END);
            assert_eq!(block_on(log.ends(Position::End)).unwrap(), [Offset::new(END); 3]);
        }
        if readers.iter().all(Vec::is_empty) {
            break;
        }
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_are_deleted_after_they_were_fetched_ahead_are_trimmed() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "trimmed", 1);
    let log = site.log();
    append(&log, 0, 0..100, 10);
    let mut wants = [want(0, 0, 10)];
    read(&log, &mut wants).unwrap();
    block_on(Admin::new(&brokers).trim(&site.topic, Partition::new(0), Offset::new(50)));
    assert_eq!(read(&log, &mut wants).unwrap_err().kind(), ErrorKind::Trimmed);
    read(&log, &mut [want(0, 50, 10)]).unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_read_succeeds_after_one_that_found_several_partitions_trimmed() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "all-trimmed", 4);
    let (log, admin) = (site.log(), Admin::new(&brokers));
    for partition in 0..4 {
        append(&log, partition, 0..100, 10);
        block_on(admin.trim(&site.topic, Partition::new(partition), Offset::new(50)));
    }
    let wants = |from| [0, 1, 2, 3].map(|partition| want(partition, from, 50));
    // Each partition's fetch fails, and the read returns at the first error.
    for _ in 0..5 {
        assert_eq!(read(&log, &mut wants(0)).unwrap_err().kind(), ErrorKind::Trimmed);
        read(&log, &mut wants(50)).unwrap();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn sequential_reads_follow_the_isolation_level() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "aborted", 1);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &brokers).set("transactional.id", &site.topic);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    for payload in ["committed", "aborted"].repeat(2) {
        producer.begin_transaction().unwrap();
        let record = || BaseRecord::to(&site.topic).partition(0).key("k").payload(payload);
        (0..5).for_each(|_| producer.send(record()).unwrap());
        producer.flush(PATIENCE).unwrap();
        match payload {
            "committed" => producer.commit_transaction(PATIENCE).unwrap(),
            _ => producer.abort_transaction(PATIENCE).unwrap(),
        }
    }
    let offsets = |log: KafkaLog| {
        let (mut offsets, mut next) = (Vec::new(), 0);
        // Each transaction takes six offsets with its marker.
        while next < 24 {
            for chunk in block_on(log.read(&[want(0, next, 2)], Budget::MAX)).unwrap() {
                offsets.extend(chunk.records.iter().map(|stored| stored.offset.get()));
                next = chunk.next.get();
            }
        }
        offsets
    };
    assert_eq!(offsets(site.log()), (0..5).chain(12..17).collect::<Vec<_>>());
    let all: Vec<_> = (0..24).filter(|offset| offset % 6 != 5).collect();
    assert_eq!(offsets(site.set("isolation.level", "read_uncommitted").log()), all);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_partition_that_was_added_after_connecting_can_be_read() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "added", 1);
    let log = site.log();
    append(&log, 0, 0..10, 10);
    read(&log, &mut [want(0, 0, 1)]).unwrap();
    block_on(Admin::new(&brokers).widen(&site.topic, 2));
    append(&site.log(), 1, 0..10, 10);
    read(&log, &mut [want(1, 0, 10)]).unwrap();
    assert_eq!(read(&log, &mut [want(2, 0, 1)]).unwrap_err().kind(), ErrorKind::NotFound);
}
