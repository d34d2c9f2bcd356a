//! Topic settings on a real broker.

use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::num::NonZeroU32;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{
    Batch, CleanupPolicy, ErrorKind, Failure, LETTER_HEADER, Log, Offset, Outcome, Policy, Record,
};
use procession_kafka::{KafkaLog, KafkaOptions};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::{PATIENCE, broker, topic_name, variable};
use crate::{P0, append, consume, read_all, refusal, store};

fn options(config: &[(&str, &str)]) -> KafkaOptions {
    let options = KafkaLog::connect(broker(), topic_name("client")).create(NonZeroU32::MIN, 1);
    config.iter().fold(options, |options, (name, value)| options.topic_config(*name, *value))
}

fn create(config: &[(&str, &str)]) -> KafkaLog {
    options(config).connect_blocking().unwrap()
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_cleanup_policy_follows_the_topic_properties() {
    let week = Some(Duration::from_secs(7 * 24 * 3600));
    let policy = |config: &[_]| {
        let CleanupPolicy { retain_for, retain_bytes, compacts, .. } =
            create(config).cleanup_policy();
        (retain_for, retain_bytes, compacts)
    };
    assert_eq!(policy(&[]), (week, None, false));
    assert_eq!(policy(&[("retention.ms", "-1")]), (None, None, false));
    assert_eq!(policy(&[("cleanup.policy", "compact")]), (None, None, true));
    let both = [("cleanup.policy", "compact,delete"), ("retention.bytes", "4096")];
    assert_eq!(policy(&both), (week, Some(4096), true));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_that_cannot_be_created_fails_with_the_reason() {
    for (options, reason) in [
        (options(&[]).create(NonZeroU32::MIN, 9), "replication factor"),
        (options(&[("retension.ms", "1")]), "retension.ms"),
    ] {
        let error = options.connect_blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn every_codec_is_read_without_a_feature() {
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let log = create(&[("compression.type", codec)]);
        store(&log, Record::new("a", vec![7; 1000]));
        assert_eq!(read_all(&log).unwrap()[0].payload().unwrap()[..], [7; 1000], "{codec}");
        assert_eq!(consume(&log).unwrap(), 1, "{codec}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_flipped_bit_stops_readers_and_members_at_its_batch() {
    let log = create(&[]);
    let payloads = ["pay=100", "pay=101", "pay=102"];
    payloads.iter().for_each(|payload| store(&log, Record::new("a", *payload)));
    let (state, topic) = (variable("PROCESSION_KAFKA_STATE").unwrap(), log.info().name.clone());
    let mut paths = (1..=3).map(|node| format!("{state}/node-{node}/data/{topic}-0/{:020}.log", 0));
    let path = paths.find(|path| fs::exists(path).unwrap()).unwrap();
    let bytes = fs::read(&path).unwrap();
    let mut segment = fs::OpenOptions::new().write(true).open(&path).unwrap();
    for (offset, payload) in (0..).zip(payloads) {
        let at = bytes.windows(7).position(|found| found == payload.as_bytes()).unwrap();
        let mut write = |text: &[u8]| {
            segment.seek(SeekFrom::Start(at as u64)).unwrap();
            segment.write_all(text).unwrap();
        };
        write(b"pay=9");
        for error in [read_all(&log).unwrap_err(), consume(&log).unwrap_err()] {
            let expected = (ErrorKind::Corrupt, Some(Offset::new(offset)));
            assert_eq!((error.kind(), error.offset()), expected, "{error:?}");
        }
        assert!(block_on(log.lag(&topic)).unwrap()[0] >= 3 - offset);
        write(b"pay=1");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_limit_above_what_librdkafka_accepts_works() {
    let log = create(&[("max.message.bytes", "2147483647")]);
    store(&log, Record::new("a", vec![7; 2_000_000]));
    assert_eq!(consume(&log).unwrap(), 1);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_compressing_producer_sends_what_fits_when_compressed() {
    let log = options(&[]).set("compression.type", "lz4").connect_blocking().unwrap();
    store(&log, Record::new("a", vec![7; 2_000_000]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_record_that_fits_only_when_compressed_is_dead_lettered() {
    let (source, dead) = (create(&[]), create(&[]));
    let topic = source.info().name.clone();
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker())
        .set("enable.idempotence", "true")
        .set("compression.type", "gzip")
        .set("message.max.bytes", "10000000")
        .create()
        .unwrap();
    let large: String = (0..200_000).map(|n| format!("{n:09},")).collect();
    let payloads = ["before", &large, "after"];
    for payload in payloads {
        producer.send(BaseRecord::to(&topic).key("a").payload(payload)).unwrap();
    }
    producer.flush(PATIENCE).unwrap();
    let consumer = source.subscribe(topic).on_exhausted(Policy::dead_letter(dead.clone()));
    block_on(consumer.until_end().run(|_| async { Err::<(), _>(Failure::permanent("invalid")) }))
        .unwrap();
    let letters = read_all(&dead).unwrap();
    let letters = letters.iter().filter(|record| record.key().is_some_and(|key| key == "a"));
    let found: Vec<_> = letters.map(|record| &record.payload().unwrap()[..]).collect();
    assert!(found == payloads.map(str::as_bytes), "{} dead letters", found.len());
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn order_holds_when_a_large_dead_letter_turns_compression_on() {
    for warm_up in 0..2 {
        let log = create(&[("max.message.bytes", "100000")]);
        let letter = |bytes| Record::new("a", vec![7; bytes]).with_header(LETTER_HEADER, "dead");
        (0..warm_up).for_each(|_| store(&log, letter(1)));
        let sizes = (1..1000).map(|n| if n % 400 == 0 { 300_000 } else { 1000 });
        let appends: Vec<_> =
            sizes.map(|bytes| log.append(Batch::one(P0, letter(bytes)))).collect();
        for (offset, outcome) in (warm_up..).zip(appends.into_iter().flat_map(block_on)) {
            let Outcome::Stored(receipt) = outcome else { panic!("{offset} was not stored") };
            assert_eq!(receipt.offset.get(), offset);
        }
        let ordinary = Record::new("a", vec![7; 300_000]);
        assert_eq!(refusal(append(&log, ordinary)).kind(), ErrorKind::TooLarge);
    }
}
