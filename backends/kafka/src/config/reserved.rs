//! Client properties that this crate sets itself. Users may repeat their values, but not change them.

use procession_core::Router;

use super::client::canonical;
use super::protocol::Protocol;
use crate::router::{ConsistentCrc32, Fnv1a, Murmur2};

/// Each reserved property, and what replaces it.
pub(super) const RESERVED: &[(&str, &str)] = &[
    ("bootstrap.servers", "pass the brokers to `KafkaLog::connect`"),
    ("group.id", "the group id is the subscription name given to `KafkaLog::subscribe`"),
    (
        "enable.auto.commit",
        "remove it, because auto-commit would commit records that are not finished; the consumer commits finished \
         ones at the interval of `commit_every`",
    ),
    ("enable.auto.offset.store", "remove it, because offsets are stored only for finished records"),
    ("auto.offset.reset", "use `ConsumerBuilder::start` and `out_of_range` instead"),
    (
        "enable.partition.eof",
        "remove it, because the consumer needs that event to commit the offset after transaction markers",
    ),
    ("partition.assignment.strategy", "use `KafkaOptions::protocol` instead"),
    ("group.protocol", "use `KafkaOptions::protocol` instead"),
    ("partitioner", "use `KafkaOptions::router` instead"),
    ("enable.idempotence", "remove it, because without idempotence, retries could reorder records"),
    ("acks", "remove it, because a receipt guarantees that all in-sync replicas have the record"),
    ("transactional.id", "use `ConsumerBuilder::exactly_once`, which chooses the id"),
    (
        "delivery.report.only.error",
        "remove it, because receipts require a delivery report for every record",
    ),
    ("queue.buffering.max.messages", "use `ProducerBuilder::bytes_in_flight_max` instead"),
    ("queue.buffering.max.kbytes", "use `ProducerBuilder::bytes_in_flight_max` instead"),
    (
        "statistics.interval.ms",
        "statistics are used internally; for metrics, use `Handle` and `KafkaLog::lag`",
    ),
];

/// What idempotence requires of this property, if the value does not meet that. librdkafka would report only one such
/// conflict at a time.
pub(super) fn idempotence_needs(name: &str, value: &str) -> Option<&'static str> {
    let number = value.trim().parse::<u32>().ok();
    match name.strip_prefix("topic.").unwrap_or(name) {
        "max.in.flight" | "max.in.flight.requests.per.connection" if number > Some(5) => {
            Some("<= 5")
        }
        "retries" | "message.send.max.retries" if number == Some(0) => Some(">= 1"),
        "queuing.strategy" if value.trim().eq_ignore_ascii_case("lifo") => Some("fifo"),
        _ => None,
    }
}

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
