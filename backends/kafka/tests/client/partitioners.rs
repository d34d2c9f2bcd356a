//! Goal: producers that disagree about a key's partition are reported, and nothing else is.

use std::ops::Range;
use std::sync::mpsc;

use futures::executor::block_on;
use procession_core::{Batch, Error, LETTER_HEADER, Log, Partition, Record, Router, Warning};
use procession_kafka::{ConsistentCrc32, KafkaLog, Murmur2};
use procession_testkit::wait_until;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::{Admin, Member, PATIENCE, Site, broker, collect_logs, take_logs};

/// Sends with rdkafka. The timestamps begin at `time`.
fn send_with(partitioner: &str, site: &Site, keys: Range<i64>, time: i64) {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker()).set("partitioner", partitioner);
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

fn send(log: &KafkaLog, keys: Range<u32>) {
    let producer = log.producer();
    let sends: Vec<_> = keys.map(|n| producer.send(Record::new(format!("case-{n}"), ""))).collect();
    block_on(futures::future::try_join_all(sends)).unwrap();
}

/// Waits for a check to end, and returns its only line.
fn outcome(site: &Site) -> String {
    let mut lines = Vec::new();
    wait_until(|| {
        lines.extend(take_logs(&site.topic).into_iter().filter(|it| it.contains("partitioner")));
        !lines.is_empty()
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines.remove(0)
}

fn site(partitions: i32) -> Site {
    collect_logs();
    Site::new(&broker(), "partitioners", partitions)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_names_the_partitioner_of_the_topic_unless_it_was_given_one() {
    let site = site(4);
    send_with("consistent_random", &site, 0..215, now());
    // The checks of logs with the same properties run one at a time, so theirs would be logged too.
    let named =
        [site.options().router(Murmur2), site.options().set("partitioner", "murmur2_random")];
    let named = named.map(|options| options.connect_blocking().unwrap());
    named.iter().for_each(|log| send(log, 0..10));
    let log = site.log();
    send(&log, 0..215);
    let line = outcome(&site);
    assert!(line.starts_with("WARN") && line.contains("`ConsistentCrc32`"), "{line}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_does_not_warn_after_growth() {
    let site = site(4);
    send_with("murmur2_random", &site, 0..400, now());
    block_on(Admin::new(&broker()).widen(&site.topic, 6));
    let log = site.log();
    send(&log, 0..1);
    let line = outcome(&site);
    assert!(line.starts_with("DEBUG") && line.contains("no other"), "{line}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_partitions_of_dead_letters_are_not_held_against_a_producer() {
    let site = site(4);
    let log = site.log();
    let letter = |number| {
        let key = format!("case-{number}");
        let partition = ConsistentCrc32.route(key.as_bytes(), log.info().partitions);
        (Partition::new(partition), Record::new(key, "").with_header(LETTER_HEADER, "x"))
    };
    block_on(log.append(Batch::many((0..215).map(letter))));
    send(&log, 0..1);
    let line = outcome(&site);
    assert!(line.starts_with("DEBUG") && line.contains("no other"), "{line}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_consumer_reports_a_key_of_two_partitioners_but_not_one_that_growth_has_moved() {
    let (site, start) = (site(4), now());
    send_with("consistent_random", &site, 0..215, start);
    block_on(Admin::new(&broker()).widen(&site.topic, 6));
    send_with("consistent_random", &site, 0..215, start + 1_000);
    let (sender, splits) = mpsc::channel();
    let builder = site.log().subscribe(&*site.subscription).on_warning(move |warning| {
        if let Warning::GroupSplit { group, .. } = warning {
            sender.send(group.to_string()).unwrap();
        }
    });
    let handler = |_| async { Ok::<_, Error>(()) };
    let member = Member::start(builder.build().unwrap(), move |it| block_on(it.run(handler)));
    site.wait_for_commits(6, 430);

    // Only these keys have two partitioners, and only the first split is reported.
    send_with("consistent_random", &site, 1_000..1_100, start + 2_000);
    send_with("murmur2_random", &site, 1_000..1_100, start + 3_000);
    let key = splits.recv_timeout(PATIENCE).unwrap();
    assert_eq!(key.len(), "case-1000".len(), "{key}");
    site.wait_for_commits(6, 630);
    member.leave();
    assert_eq!(splits.try_iter().count(), 0);
}
