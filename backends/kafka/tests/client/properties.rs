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
