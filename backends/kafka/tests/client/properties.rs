//! Client properties that the library also sets.

use procession_core::{ErrorKind, Log, Record};
use procession_kafka::{Fnv1a, KafkaLog, Protocol};

use crate::support::Cluster;
use crate::{consume, store};

#[test]
fn values_that_the_library_uses_itself_are_accepted() {
    let cluster = Cluster::new(1);
    cluster.create("topic", 1);
    let brokers = cluster.brokers();
    let mut options = KafkaLog::connect(&brokers, "topic");
    for (name, value) in [
        ("acks", "all"),
        ("acks", "-1"),
        ("request.required.acks", "ALL"),
        ("topic.acks", "all"),
        ("enable.idempotence", "true"),
        ("enable.idempotence", "1"),
        ("enable.auto.commit", "false"),
        ("auto.commit.enable", "False"),
        ("enable.auto.offset.store", "0"),
        ("auto.offset.reset", "error"),
        ("enable.partition.eof", "t"),
        ("statistics.interval.ms", "0"),
        ("delivery.report.only.error", "false"),
        ("transactional.id", ""),
        ("bootstrap.servers", &brokers),
        ("partitioner", "murmur2_random"),
        ("group.protocol", "classic"),
        ("partition.assignment.strategy", "range"),
        ("message.max.bytes", "500000"),
    ] {
        options = options.set(name, value);
    }
    let log = options.protocol(Protocol::Eager).connect_blocking().unwrap();
    assert!((499_000..500_000).contains(&log.info().record_bytes_max));
    store(&log, Record::new("a", "1"));
    assert_eq!(consume(&log).unwrap(), 1);
}

#[test]
fn conflicting_values_are_refused_under_every_name() {
    let cluster = Cluster::new(1);
    cluster.create("topic", 1);
    for (name, value) in [
        ("acks", "1"),
        ("enable.idempotence", "false"),
        ("enable.auto.commit", "1"),
        ("topic.auto.offset.reset", "latest"),
        ("topic.request.required.acks", "0"),
        ("partitioner", "murmur2_random"),
        ("group.protocol", "consumer"),
        ("partition.assignment.strategy", "range"),
        ("message.max.bytes", "large"),
    ] {
        let options = KafkaLog::connect(cluster.brokers(), "topic").set(name, value);
        let error = options.router(Fnv1a).connect_blocking().expect_err(name);
        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains(name), "{error}");
    }
}

#[test]
fn one_error_names_every_refused_property_with_its_replacement() {
    let refused = [
        ("group.id", "billing", "subscription name"),
        ("enable.auto.commit", "true", "`commit_every`"),
        ("auto.offset.reset", "earliest", "`ConsumerBuilder::start`"),
        ("enable.partition.eof", "false", "remove it"),
        ("key.deserializer", "text", "librdkafka's name"),
        ("sasl.pasword", "s3cret", "librdkafka's name"),
        ("fetch.min.bytes", "many", "Invalid value"),
        ("message.max.bytes", "1", "at least 1000"),
        ("max.in.flight", "6", "<= 5"),
        ("retries", "0", ">= 1"),
        ("heartbeat.interval.ms", "60000", "a third"),
    ];
    let cluster = Cluster::new(1);
    let mut options = KafkaLog::connect(cluster.brokers(), "topic").set("client.rack", "a");
    for (name, value, _) in refused {
        options = options.set(name, value);
    }
    let error = options.connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    let text = error.to_string();
    assert!(text.starts_with("set 11 librdkafka properties") && !text.contains("s3cret"), "{text}");
    for (name, _, replacement) in refused {
        let item = text.split(". (").find(|item| item.contains(&format!(") {name:?}: ")));
        assert!(item.is_some_and(|item| item.contains(replacement)), "{name} in {text}");
    }
}
