//! Client properties that this crate sets itself. Users may repeat their values, but not change them.

use procession_core::Router;

use crate::config::canonical;
use crate::{ConsistentCrc32, Fnv1a, KafkaOptions, Murmur2, Protocol};

/// Each reserved property, and why it cannot be changed or what to use instead.
const RESERVED: &[(&str, &str)] = &[
    ("bootstrap.servers", "the brokers are named in `KafkaLog::connect`"),
    ("group.id", "the name of the subscription is the group; see `KafkaLog::subscribe`"),
    ("enable.auto.commit", "what is finished is committed, and nothing else"),
    ("enable.auto.offset.store", "what is finished is committed, and nothing else"),
    ("auto.offset.reset", "choose with `ConsumerBuilder::start` and `out_of_range`"),
    ("enable.partition.eof", "it is needed to commit positions behind the last record"),
    ("partition.assignment.strategy", "choose with `KafkaOptions::protocol`"),
    ("group.protocol", "choose with `KafkaOptions::protocol`"),
    ("partitioner", "choose with `KafkaOptions::router`"),
    ("enable.idempotence", "without it retries would swap the records of a group"),
    ("acks", "a receipt says that all in-sync replicas have the record"),
    ("transactional.id", "this producer has no transactions"),
    ("delivery.report.only.error", "a receipt is a delivery report"),
    ("queue.buffering.max.messages", "producers bound it: `ProducerBuilder::bytes_in_flight_max`"),
    ("queue.buffering.max.kbytes", "producers bound it: `ProducerBuilder::bytes_in_flight_max`"),
    (
        "statistics.interval.ms",
        "clients are watched by it; for numbers ask `Handle` and `KafkaLog::lag`",
    ),
];

/// Why the property is reserved, if it is.
pub(crate) fn reason(name: &str) -> Option<&'static str> {
    RESERVED.iter().find(|(reserved, _)| *reserved == canonical(name)).map(|(_, reason)| *reason)
}

/// Whether this value of a reserved property describes what `options` do anyway.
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
