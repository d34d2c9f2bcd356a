//! Topics of a real broker as others write, read and set them up.

use std::future::ready;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::future::join_all;
use procession_core::{
    Batch, Budget, ErrorKind, Headers, Log, Offset, Outcome, Output, Partition, Position, Receipt,
    Record, Stored, Timestamp, Turn, Version, Want,
};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::message::{Header, Headers as _, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::Admin;

const P0: Partition = Partition::new(0);
const PATIENCE: Duration = Duration::from_secs(20);

/// A new topic, and a log over it.
fn log(brokers: &str, purpose: &str, properties: &[(&str, &str)]) -> KafkaLog {
    let topic = crate::support::topic_name(purpose);
    block_on(Admin::new(brokers).create(&topic, 1, properties));
    KafkaLog::connect(brokers, topic).connect_blocking().unwrap()
}

/// A producer of somebody else.
fn other(brokers: &str, properties: &[(&str, &str)]) -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers);
    properties.iter().for_each(|(name, value)| _ = config.set(*name, *value));
    config.create().unwrap()
}

fn send(producer: &BaseProducer, topic: &str, payload: &str) {
    producer.send(BaseRecord::to(topic).partition(0).key("k").payload(payload)).unwrap();
}

/// Appends records that must be stored.
fn append(log: &KafkaLog, records: impl IntoIterator<Item = Record>) -> Vec<Receipt> {
    let appends = records.into_iter().map(|record| log.append(Batch::one(P0, record)));
    let outcomes = block_on(join_all(appends.collect::<Vec<_>>()));
    let stored = outcomes.into_iter().flatten().map(|outcome| match outcome {
        Outcome::Stored(receipt) => receipt,
        other => panic!("{other:?}"),
    });
    stored.collect()
}

/// All that can be read now, by following `next` from the earliest offset to the end.
fn read(log: &KafkaLog) -> Vec<Stored> {
    block_on(async {
        let end = log.ends(Position::End).await.unwrap()[0];
        let mut next = log.ends(Position::Earliest).await.unwrap()[0];
        let mut all = Vec::new();
        while next < end {
            let want = Want { partition: P0, from: next, max: Budget::new(100, u64::MAX) };
            let chunks = log.read(&[want], Budget::MAX).await.unwrap();
            let chunk = chunks.into_iter().next().expect("below the end is a record or a gap");
            assert!(chunk.next > next);
            next = chunk.next;
            all.extend(chunk.records);
        }
        all
    })
}

/// Waits until the partition ends there: the brokers write the marks of a transaction when its end
/// was answered already.
fn until(log: &KafkaLog, end: u64) {
    block_on(async {
        let mut seen = Version::NEVER;
        while log.ends(Position::End).await.unwrap()[0] != Offset::new(end) {
            seen = log.changed(seen).await.unwrap();
        }
    });
}

fn payloads(log: &KafkaLog) -> Vec<String> {
    read(log).iter().map(|stored| String::from_utf8(stored.payload().to_vec()).unwrap()).collect()
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn only_committed_transactions_are_read() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "transactions", &[]);
    let topic = &log.info().name;
    let begin = |name: &str| {
        let producer = other(&brokers, &[("transactional.id", &format!("{topic}-{name}"))]);
        producer.init_transactions(PATIENCE).unwrap();
        producer.begin_transaction().unwrap();
        producer
    };
    let (one, two) = (begin("one"), begin("two"));
    // Two transactions in each other's way: the first is aborted, the second goes on.
    send(&one, topic, "aborted");
    one.flush(PATIENCE).unwrap();
    send(&two, topic, "committed");
    two.flush(PATIENCE).unwrap();
    let after = append(&log, [Record::new("k", "plain")])[0];
    one.abort_transaction(PATIENCE).unwrap();
    // Nothing behind an open transaction can be read.
    until(&log, 1);
    assert_eq!(payloads(&log), [""; 0]);
    let beyond = Want { partition: P0, from: after.offset, max: Budget::MAX };
    let error = block_on(log.read(&[beyond], Budget::MAX)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotYetWritten);

    two.commit_transaction(PATIENCE).unwrap();
    // Three records, two marks.
    until(&log, 5);
    assert_eq!(payloads(&log), ["committed", "plain"]);
    // An aborted one at the end leaves nothing but a gap.
    one.begin_transaction().unwrap();
    (0..10).for_each(|_| send(&one, topic, "aborted"));
    one.flush(PATIENCE).unwrap();
    one.abort_transaction(PATIENCE).unwrap();
    until(&log, 16);
    assert_eq!(payloads(&log), ["committed", "plain"]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn others_read_what_was_sent_and_are_read_as_they_sent() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "others", &[]);
    let topic = &log.info().name;
    let headers = Headers::EMPTY.with("trace", Some(b"00-1")).with("absent", None);
    let time = Some(Timestamp::from_millis(1_700_000_000_123));
    let full = Record::from_parts(Some("key".into()), Some("body".into()), headers, time);
    let tombstone = Record::from_parts(Some("key".into()), None, Headers::EMPTY, time);
    let keyless = Record::from_parts(None, Some("body".into()), Headers::EMPTY, time);
    let ours = [full, tombstone, keyless];
    append(&log, ours.clone());

    let producer = other(&brokers, &[]);
    let absent = Header { key: "absent", value: None::<&[u8]> };
    let headers = OwnedHeaders::new().insert(Header { key: "trace", value: Some("00-1") });
    let record = BaseRecord::to(topic).partition(0).timestamp(1_700_000_000_123);
    let full = record.key("key").payload("body").headers(headers.insert(absent));
    producer.send(full).unwrap();
    let record = BaseRecord::<str, str>::to(topic).partition(0).timestamp(1_700_000_000_123);
    producer.send(record.key("key")).unwrap();
    let record = BaseRecord::<str, str>::to(topic).partition(0).timestamp(1_700_000_000_123);
    producer.send(record.payload("body")).unwrap();
    producer.flush(PATIENCE).unwrap();

    let read = read(&log);
    for (sent, stored) in ours.iter().chain(&ours).zip(&read) {
        assert_eq!(stored.record, *sent);
    }
    assert_eq!(read.len(), 6);

    // The first three as another consumer sees them.
    use rdkafka::consumer::{BaseConsumer, Consumer};
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &brokers).set("group.id", topic);
    let consumer: BaseConsumer = config.create().unwrap();
    let mut place = rdkafka::TopicPartitionList::new();
    place.add_partition_offset(topic, 0, rdkafka::Offset::Offset(0)).unwrap();
    consumer.assign(&place).unwrap();
    // A poll may end with nothing to show.
    let polls = (0..20).filter_map(|_| consumer.poll(Duration::from_secs(1)));
    let theirs: Vec<_> = polls.take(3).map(Result::unwrap).collect();
    assert_eq!(theirs.len(), 3);
    assert_eq!((theirs[0].key(), theirs[0].payload()), (Some(&b"key"[..]), Some(&b"body"[..])));
    let headers = theirs[0].headers().unwrap();
    assert_eq!(headers.count(), 2);
    assert_eq!(headers.get(0), Header { key: "trace", value: Some(&b"00-1"[..]) });
    assert_eq!(headers.get(1), Header { key: "absent", value: None });
    assert_eq!((theirs[1].key(), theirs[1].payload()), (Some(&b"key"[..]), None));
    assert_eq!((theirs[2].key(), theirs[2].payload()), (None, Some(&b"body"[..])));
    assert!(theirs.iter().all(|m| m.timestamp().to_millis() == Some(1_700_000_000_123)));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn compressed_topics_are_read_and_written() {
    let brokers = crate::support::broker();
    for codec in ["gzip", "snappy", "lz4"] {
        // Once compressed by the broker, and once by us.
        for (property, log_codec) in [(codec, "none"), ("producer", codec)] {
            let topic = crate::support::topic_name(codec);
            let admin = Admin::new(&brokers);
            block_on(admin.create(&topic, 1, &[("compression.type", property)]));
            let log = KafkaLog::connect(&brokers, topic).set("compression.codec", log_codec);
            let log = log.connect_blocking().unwrap();
            let sent: Vec<_> = (0..500).map(|n| format!("{n} of many that look alike")).collect();
            append(&log, sent.iter().map(|payload| Record::new("k", payload.clone())));
            assert_eq!(payloads(&log), sent, "{codec}");
        }
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_larger_than_a_fetch_are_read() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "large", &[("max.message.bytes", "4000000")]);
    assert!(log.info().record_bytes_max > 3_999_000);
    let sizes = [3_000_000, 10, 3_999_000, 0, 2_000_000];
    append(&log, sizes.map(|size| Record::new("k", vec![7; size])));
    assert_eq!(read(&log).iter().map(|stored| stored.payload().len()).collect::<Vec<_>>(), sizes);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn many_small_records_make_no_batch_that_is_too_large() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "small", &[("max.message.bytes", "3000")]);
    append(&log, (0..2000).map(|n| Record::new("k", format!("{n:0100}"))));
    let read = payloads(&log);
    assert!(read.iter().enumerate().all(|(n, payload)| *payload == format!("{n:0100}")));
    assert_eq!(read.len(), 2000);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn log_time_is_the_brokers_where_the_topic_says_so() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "time", &[("message.timestamp.type", "LogAppendTime")]);
    let long_ago = Timestamp::from_millis(1000);
    let record = |payload: &str| Record::new("k", payload.to_owned()).with_timestamp(long_ago);
    append(&log, [record("a"), record("b")]);
    let read = read(&log);
    assert!(read[0].log_time > Timestamp::from_millis(1_700_000_000_000));
    assert!(read.is_sorted_by_key(|stored| stored.log_time));
    let at = |time| block_on(log.ends(Position::Time(time))).unwrap()[0];
    assert_eq!(at(read[0].log_time), Offset::ZERO);
    assert_eq!(at(long_ago), Offset::ZERO);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn retention_keeps_forwarded_records_that_have_no_time() {
    let brokers = crate::support::broker();
    let week = [("retention.ms", "604800000")];
    let (source, copies) = (log(&brokers, "timeless", &[]), log(&brokers, "copies", &week));
    let (producer, topic) = (other(&brokers, &[]), source.info().name.clone());
    producer.send(BaseRecord::to(&topic).key("k").payload("a").timestamp(-1)).unwrap();
    producer.flush(PATIENCE).unwrap();
    append(&source, [Record::new("k", "b").with_timestamp(Timestamp::from_millis(0))]);
    let output = Output::new(copies.clone());
    let forward = |turn: Turn| ready(turn.emit(&output, turn.record().original()));
    block_on(source.subscribe(topic).output(&output).until_end().run_local(forward)).unwrap();

    // Each deletion is in a later pass of the broker's retention, so one whole pass follows the copies.
    let (canary, deadline) = (log(&brokers, "canary", &week), Instant::now() + PATIENCE * 3);
    for _ in 0..3 {
        let old = Record::new("k", "").with_timestamp(Timestamp::from_millis(1000));
        let offset = append(&canary, [old])[0].offset;
        while block_on(canary.ends(Position::Earliest)).unwrap()[0] <= offset {
            assert!(Instant::now() < deadline, "retention has not run");
        }
    }
    let times: Vec<_> = read(&copies).iter().map(|stored| stored.record.timestamp()).collect();
    assert_eq!(times, [-1, 0].map(|millis| Some(Timestamp::from_millis(millis))));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn partitions_that_are_added_are_found() {
    let brokers = crate::support::broker();
    let log = log(&brokers, "growing", &[]);
    append(&log, [Record::new("k", "first")]);
    block_on(Admin::new(&brokers).widen(&log.info().name, 3));
    assert_eq!(block_on(log.ends(Position::End)).unwrap().len(), 3);
    assert_eq!(log.info().partitions, NonZeroU32::new(3).unwrap());
    let added = Partition::new(2);
    let outcomes = block_on(log.append(Batch::one(added, Record::new("k", "second"))));
    assert!(matches!(outcomes.as_slice(), [Outcome::Stored(_)]), "{outcomes:?}");
    let want = Want { partition: added, from: Offset::ZERO, max: Budget::MAX };
    let chunks = block_on(log.read(&[want], Budget::MAX)).unwrap();
    assert_eq!(chunks[0].records[0].payload(), b"second");
}
