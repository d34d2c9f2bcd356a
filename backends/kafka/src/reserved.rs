//! Client properties that this crate sets itself. Users may repeat their values, but not change them.

use procession_core::Router;

use crate::config::canonical;
use crate::{ConsistentCrc32, Fnv1a, KafkaOptions, Murmur2, Protocol};

/// Each reserved property, and why it cannot be changed or what to use instead.
const RESERVED: &[(&str, &str)] = &[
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
    ("transactional.id", "the producer does not support transactions"),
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
pub(crate) fn agrees(options: &KafkaOptions, name: &str, value: &str) -> bool {
    let router = options.router.id();
    let accepted: &[&str] = match (canonical(name), options.protocol) {
        ("bootstrap.servers", _) => &[options.settings.brokers.trim()],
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
        ("partition.assignment.strategy", Protocol::Eager) => &["range"],
        ("partitioner", _) if router == Murmur2.id() => &["murmur2", "murmur2_random"],
        ("partitioner", _) if router == ConsistentCrc32.id() => {
            &["consistent", "consistent_random"]
        }
        ("partitioner", _) if router == Fnv1a.id() => &["fnv1a", "fnv1a_random"],
        _ => &[],
    };
    accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(value.trim()))
}

#[cfg(test)]
mod tests {
    use procession_core::ErrorKind;

    use super::*;
    use crate::KafkaLog;

    #[test]
    fn properties_with_promises_are_refused_with_the_reason() {
        let options = || KafkaLog::connect("127.0.0.1:1", "topic");
        for (name, reason) in RESERVED {
            let error = options().set(*name, "7").check().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            assert!([name, reason].iter().all(|part| error.to_string().contains(*part)), "{error}");
        }
        let settings = options().set("client.rack", "a").settings;
        assert_eq!(settings.client(&[("client.rack", "b")], &[]).get("client.rack"), Some("a"));
    }
}
