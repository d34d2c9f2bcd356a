//! Topic settings on a real broker.

use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{
    Batch, CleanupPolicy, ErrorKind, Failure, LETTER_HEADER, Log, Offset, Outcome, Policy, Record,
};
use procession_kafka::{KafkaLog, KafkaOptions};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::RDKafkaApiKey as Api;

use crate::support::{PATIENCE, broker, proxy, topic_name, variable};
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
        assert!(error.to_string().to_lowercase().contains(reason), "{error}");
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
    let (source, dead) = (create(&[]), create(&[("retention.ms", "-1")]));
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

fn letter(payload: Vec<u8>) -> Record {
    Record::new("a", payload).with_header(LETTER_HEADER, "dead")
}

/// Fits 100,000 bytes only with zstd: it repeats at a distance that gzip does not see.
fn repetitive() -> Vec<u8> {
    let mut state = 1_u64;
    let noise = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..50_000).map(noise).collect::<Vec<_>>().repeat(6)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_large_dead_letter_is_stored_by_a_broker_that_refuses_zstd() {
    let topic = create(&[("max.message.bytes", "100000")]).info().name.clone();
    let has_refused = Arc::new(AtomicBool::new(false));
    let (refuses, name) = (Arc::clone(&has_refused), topic.clone());
    let brokers = proxy(&broker(), move |request, response| {
        let has = |part: &[u8]| request.0.windows(part.len()).any(|found| found == part);
        if request.is(Api::Produce) && has(&[0x28, 0xb5, 0x2f, 0xfd]) {
            refuses.store(true, Ordering::SeqCst);
            // UNSUPPORTED_FOR_MESSAGE_FORMAT, after the topic's name, the count and the partition.
            let at = response.windows(name.len()).position(|found| found == name.as_bytes());
            response[at.unwrap() + name.len() + 6] = 43;
        }
    });
    let log = KafkaLog::connect(brokers, topic).connect_blocking().unwrap();
    store(&log, letter(vec![7; 300_000]));
    assert!(!has_refused.load(Ordering::SeqCst));
    assert_eq!(refusal(append(&log, letter(repetitive()))).kind(), ErrorKind::TooLarge);
    store(&log, letter(vec![7; 300_000]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_dead_letter_that_fits_only_with_zstd_is_stored() {
    store(&create(&[("max.message.bytes", "100000")]), letter(repetitive()));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn small_records_are_not_blamed_for_the_size_of_their_batch() {
    let topic = create(&[("max.message.bytes", "10000")]).info().name.clone();
    // The client takes the limit for higher than it is, as if it had been lowered since.
    let brokers = proxy(&broker(), |request, response| {
        let name = b"max.message.bytes";
        let found = response.windows(name.len()).position(|found| found == name);
        if let Some(at) = found.filter(|_| request.is(Api::DescribeConfigs)) {
            let digit = response[at..].iter().position(|byte| *byte == b'1').unwrap();
            response[at + digit] = b'9';
        }
    });
    let log = KafkaLog::connect(brokers, topic).set("linger.ms", "50").connect_blocking().unwrap();
    assert!(log.info().record_bytes_max > 80_000);
    let (mut left, mut rounds) = (vec![Record::new("a", vec![7; 1000]); 200], 0..10);
    while !left.is_empty() {
        rounds.next().expect("the batches stay too large");
        for outcome in block_on(log.append(Batch::many(left.drain(..).map(|it| (P0, it))))) {
            if let Outcome::Refused(record, error) = outcome {
                assert!(error.is_retryable(), "{error:?}");
                left.push(record);
            }
        }
    }
    assert_eq!(
        refusal(append(&log, Record::new("a", vec![7; 20_000]))).kind(),
        ErrorKind::TooLarge
    );
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_pattern_leaves_out_dead_letter_and_park_topics() {
    let name = topic_name("orders");
    let [source, parked, copies, _empty] = ["eu", "parked", "copies", "empty"].map(|suffix| {
        let options = KafkaLog::connect(broker(), format!("{name}-{suffix}"));
        let options = options.create(NonZeroU32::MIN, 1).topic_config("retention.ms", "-1");
        options.connect_blocking().unwrap()
    });
    park_one(&source, &parked);
    // A topic that holds nothing but a copy of a park topic is a source.
    read_all(&parked).unwrap().into_iter().for_each(|record| store(&copies, record));
    let matching =
        |suffix| block_on(KafkaLog::connect(broker(), format!("{name}-{suffix}")).matching());
    let found: Vec<_> = matching(".*").unwrap().iter().map(|log| log.info().name.clone()).collect();
    assert_eq!(found, ["copies", "empty", "eu"].map(|suffix| format!("{name}-{suffix}")));
    let error = matching("park.*").unwrap_err();
    assert!(error.to_string().contains("only dead-letter, park"), "{error}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_dead_letter_topic_that_matched_while_it_was_empty_stops_its_consumer() {
    let options = options(&[("retention.ms", "-1")]);
    let parked = options.clone().connect_blocking().unwrap();
    let log = block_on(options.matching()).unwrap().remove(0);
    park_one(&create(&[]), &parked);
    let consumer = log.subscribe(topic_name("late")).until_end();
    let result =
        block_on(consumer.run(|_| async { Err::<(), _>(Failure::permanent("a letter has run")) }));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Config);
}

/// Sends a record to `source`, and has a subscription park it.
fn park_one(source: &KafkaLog, parked: &KafkaLog) {
    store(source, Record::new("a", "1"));
    let builder = source.subscribe(topic_name("parks")).on_exhausted(Policy::park(parked.clone()));
    let run = builder.until_end().run(|_| async { Err::<(), _>(Failure::permanent("invalid")) });
    assert_eq!(block_on(run).unwrap().records_parked, 1);
}
