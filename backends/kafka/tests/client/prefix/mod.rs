//! A record is stored only if the earlier ones of its key are, and a failed key does not stop the others.

mod long;
mod pages;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, ErrorKind, Log, Offset, Outcome, Partition, Position, Record, Want,
};
use procession_kafka::{KafkaLog, KafkaOptions};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Cluster, broker, broker_has, proxy, topic_name};
use crate::{P0, store};

const P1: Partition = Partition::new(1);

/// A topic from [`strict_topic`] refuses it.
fn with_bad_time(record: Record) -> Record {
    record.with_timestamp(SystemTime::now() + Duration::from_secs(86_400))
}

fn strict_topic(brokers: String, partitions: u32) -> KafkaOptions {
    let has_setting = broker_has("a limit for future timestamps", [3, 6]);
    let limit = if has_setting { "after" } else { "difference" };
    KafkaLog::connect(brokers, topic_name("prefix"))
        .create(NonZeroU32::new(partitions).unwrap(), 1)
        .topic_config(format!("message.timestamp.{limit}.max.ms"), "3600000")
}

/// The offsets and payloads of a partition.
fn read_partition(log: &KafkaLog, partition: Partition) -> Vec<(Offset, String)> {
    let end = block_on(log.end(partition, Position::End)).unwrap().unwrap();
    let (mut from, mut records) = (Offset::ZERO, Vec::new());
    while from < end {
        let want = Want { partition, from, max: Budget::MAX };
        for chunk in block_on(log.read(&[want], Budget::MAX)).unwrap() {
            from = chunk.next;
            for stored in chunk.records {
                let payload = String::from_utf8_lossy(stored.payload()).trim().to_owned();
                records.push((stored.offset, payload));
            }
        }
    }
    records
}

fn payloads(log: &KafkaLog, partition: Partition) -> Vec<String> {
    read_partition(log, partition).into_iter().map(|(_, payload)| payload).collect()
}

fn append_all(
    log: &KafkaLog,
    records: impl IntoIterator<Item = (Partition, Record)>,
) -> Vec<Outcome> {
    block_on(log.append(Batch::many(records))).into_iter().collect()
}

/// `None` for a stored record.
fn kinds(outcomes: &[Outcome]) -> Vec<Option<ErrorKind>> {
    let kind = |outcome: &Outcome| match outcome {
        Outcome::Refused(_, error) | Outcome::Unknown(error) => Some(error.kind()),
        _ => None,
    };
    outcomes.iter().map(kind).collect()
}

/// Stands in for `brokers`, and counts the requests of one kind.
fn counting(brokers: &str, api: Api) -> (String, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    let brokers = proxy(brokers, move |request, _| {
        counted.fetch_add(usize::from(request.is(api)), Ordering::SeqCst);
    });
    (brokers, count)
}

/// With the first record, the broker knows no sequence number of the producer yet, and would accept any next one.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn nothing_of_its_key_follows_a_refused_record_and_all_else_is_stored() {
    for bad in [0, 200] {
        let log = strict_topic(broker(), 1).connect_blocking().unwrap();
        // Three batches.
        let record = |n: usize| Record::new(["a", "b"][n % 2], format!("{n:8000}"));
        let records = (0..300).map(|n| if n == bad { with_bad_time(record(n)) } else { record(n) });
        let outcomes = kinds(&append_all(&log, records.map(|record| (P0, record))));

        let is_stored = |n: &usize| *n < bad || n % 2 == 1;
        let expected: Vec<_> = (0..300).filter(is_stored).map(|n| n.to_string()).collect();
        assert_eq!(payloads(&log, P0), expected);
        for (n, kind) in outcomes.into_iter().enumerate() {
            let refusal = if n == bad { ErrorKind::Config } else { ErrorKind::Unavailable };
            assert_eq!(kind, (!is_stored(&n)).then_some(refusal), "record {n}");
        }
        // The sender knows of the failure now.
        store(&log, record(bad));
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_key_stays_stopped_until_its_sender_has_seen_the_failure() {
    let log = strict_topic(broker(), 1).connect_blocking().unwrap();
    let unseen = log.append(Batch::many([(P0, with_bad_time(Record::new("a", "bad")))]));
    store(&log, Record::new("b", "other"));
    let early = append_all(&log, [(P0, Record::new("a", "early"))]);
    assert_eq!(kinds(&early), [Some(ErrorKind::Unavailable)]);
    assert_eq!(kinds(&Vec::from_iter(block_on(unseen))), [Some(ErrorKind::Config)]);
    store(&log, Record::new("a", "late"));
    assert_eq!(payloads(&log, P0), ["other", "late"]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_flood_of_refused_records_costs_no_healthy_record_and_no_client() {
    let (brokers, clients) = counting(&broker(), Api::InitProducerId);
    let log = strict_topic(brokers, 4).connect_blocking().unwrap();
    store(&log, Record::new("first", ""));
    let before = clients.load(Ordering::SeqCst);
    // Each page has ten bad records, and the next one joins it while it is sent again.
    let page = |page: u32| {
        let records = (0..100).map(|n| match n % 10 {
            0 => with_bad_time(Record::new(format!("bad {page} {n}"), "")),
            _ => Record::new(format!("good {}", n % 4), ""),
        });
        log.append(Batch::many((0..4).cycle().map(Partition::new).zip(records)))
    };
    let mut outcomes = Vec::new();
    let mut previous = page(0);
    for number in 1..100 {
        outcomes.extend(block_on(std::mem::replace(&mut previous, page(number))));
    }
    outcomes.extend(block_on(previous));
    for (n, kind) in kinds(&outcomes).into_iter().enumerate() {
        assert_eq!(kind, (n % 10 == 0).then_some(ErrorKind::Config), "record {n}");
    }
    assert_eq!(clients.load(Ordering::SeqCst), before);
}

#[test]
fn the_records_of_one_key_share_their_requests() {
    let cluster = Cluster::new(1);
    cluster.create("topic", 1);
    let (brokers, requests) = counting(&cluster.brokers(), Api::Produce);
    let log = KafkaLog::connect(brokers, "topic").connect_blocking().unwrap();
    store(&log, Record::new("a", ""));
    let outcomes = append_all(&log, (0..20_000).map(|_| (P0, Record::new("a", "1"))));
    assert_eq!(kinds(&outcomes), [None; 20_000]);
    assert_eq!(requests.load(Ordering::SeqCst), 1 + 2);
}

#[test]
fn a_timeout_fails_only_its_partition_and_nothing_is_stored_later() {
    let cluster = Cluster::new(2);
    cluster.create("topic", 2);
    let faults = cluster.faults();
    faults.partition_leader("topic", 0, Some(1)).unwrap();
    faults.partition_leader("topic", 1, Some(2)).unwrap();
    faults.broker_down(2).unwrap();
    let options = KafkaLog::connect(cluster.brokers(), "topic").set("delivery.timeout.ms", "4000");
    let log = options.connect_blocking().unwrap();
    let stuck = log.append(Batch::many((0..3).map(|_| (P1, Record::new("b", "early")))));
    store(&log, Record::new("a", ""));
    let outcomes: Vec<_> = block_on(stuck).into_iter().collect();
    assert_eq!(kinds(&outcomes), [Some(ErrorKind::Timeout); 3]);

    faults.broker_up(2).unwrap();
    assert_eq!(kinds(&append_all(&log, [(P1, Record::new("b", "late"))])), [None]);
    assert_eq!(payloads(&log, P1), ["late"]);
}

/// The refusal makes librdkafka start a new producer epoch, in which the broker takes the retry for a new batch.
#[test]
fn a_retry_that_crosses_a_refusal_gets_no_receipt() {
    let cluster = Cluster::new(1);
    cluster.create("topic", 2);
    let has_failed = Arc::new(AtomicBool::new(false));
    // The broker stores the record, and then seems to have lost the lead.
    let brokers = proxy(&cluster.brokers(), move |request, response| {
        let has = |part: &[u8]| request.0.windows(part.len()).any(|found| found == part);
        let code = if has(b"refused") {
            Answer::RD_KAFKA_RESP_ERR_INVALID_RECORD
        } else if has(b"retried") && !has_failed.swap(true, Ordering::SeqCst) {
            Answer::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION
        } else {
            return;
        };
        // After the topic's name, the count and the partition.
        let at = response.windows(5).position(|found| found == b"topic").unwrap();
        response[at + 5 + 6] = code as u8;
    });
    let options = KafkaLog::connect(brokers, "topic").set("retry.backoff.ms", "1000");
    let log = options.connect_blocking().unwrap();
    append_all(&log, [P0, P1].map(|partition| (partition, Record::new("a", "first"))));
    let records = [(P0, Record::new("a", "retried")), (P1, Record::new("b", "refused"))];
    let outcomes = append_all(&log, records);
    let copies = payloads(&log, P0).len() - 1;
    assert!(copies == 1 || matches!(outcomes[0], Outcome::Unknown(_)), "{copies}: {outcomes:?}");
}
