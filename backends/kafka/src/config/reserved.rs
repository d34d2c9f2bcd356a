//! Client properties that this crate sets itself. Users may repeat their values, but not change them.

use procession_core::Router;

use super::client::canonical;
use super::protocol::Protocol;
use crate::router::{ConsistentCrc32, Fnv1a, Murmur2};

/// Each reserved property, and why it cannot be changed or what to use instead.
pub(super) const RESERVED: &[(&str, &str)] = &[
    ("bootstrap.servers", "pass the brokers to `KafkaLog::connect`"),
    ("group.id", "the group id is the subscription name given to `KafkaLog::subscribe`"),
    ("enable.auto.commit", "auto-commit would commit records that are not finished"),
    ("enable.auto.offset.store", "offsets are stored only for finished records"),
    ("auto.offset.reset", "use `ConsumerBuilder::start` and `out_of_range` instead"),
    ("enable.partition.eof", "it is required to commit the offset after transaction markers"),
    ("partition.assignment.strategy", "use `KafkaOptions::protocol` instead"),
    ("group.protocol", "use `KafkaOptions::protocol` instead"),
    ("partitioner", "use `KafkaOptions::router` instead"),
    ("enable.idempotence", "without idempotence, retries could reorder records"),
    ("acks", "a receipt guarantees that all in-sync replicas have the record"),
    ("transactional.id", "use `ConsumerBuilder::exactly_once`, which chooses the id"),
    ("delivery.report.only.error", "receipts require a delivery report for every record"),
    ("queue.buffering.max.messages", "use `ProducerBuilder::bytes_in_flight_max` instead"),
    ("queue.buffering.max.kbytes", "use `ProducerBuilder::bytes_in_flight_max` instead"),
    (
        "statistics.interval.ms",
        "statistics are used internally; for metrics, use `Handle` and `KafkaLog::lag`",
    ),
];

/// Why the property is reserved, if it is.
pub(crate) fn reason(name: &str) -> Option<&'static str> {
    RESERVED.iter().find(|(reserved, _)| *reserved == canonical(name)).map(|(_, reason)| *reason)
}

/// Whether this value of a reserved property matches what the crate does anyway.
pub(super) fn agrees(
    name: &str,
    value: &str,
    brokers: &str,
    protocol: Protocol,
    router: &dyn Router,
) -> bool {
    let router = router.id();
    let accepted: &[&str] = match (canonical(name), protocol) {
        ("bootstrap.servers", _) => &[brokers.trim()],
        ("acks", _) => &["all", "-1"],
        ("enable.idempotence" | "enable.partition.eof", _) => &["true", "t", "1"],
        ("enable.auto.commit" | "enable.auto.offset.store" | "delivery.report.only.error", _) => {
            &["false", "f", "0"]
        }
        ("auto.offset.reset", _) => &["error", "none"],
        ("transactional.id", _) => &[""],
        ("statistics.interval.ms" | "queue.buffering.max.messages", _) => &["0"],
        ("queue.buffering.max.kbytes", _) => &["2147483647"],
        ("group.protocol", Protocol::Consumer) => &["consumer"],
        ("group.protocol", _) => &["classic"],
        ("partition.assignment.strategy", Protocol::Cooperative) => &["cooperative-sticky"],
        ("partition.assignment.strategy", Protocol::Eager) => {
            &["range", "roundrobin", "range,roundrobin", "roundrobin,range"]
        }
        ("partitioner", _) if router == Murmur2.id() => &["murmur2", "murmur2_random"],
        ("partitioner", _) if router == ConsistentCrc32.id() => {
            &["consistent", "consistent_random"]
        }
        ("partitioner", _) if router == Fnv1a.id() => &["fnv1a", "fnv1a_random"],
        _ => &[],
    };
    accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(value.trim()))
}
