//! Describes, identifies, creates and grows topics.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{CleanupPolicy, Error, ErrorKind};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::client::{MetadataClient, request_timeout, sleep_before_retry};
use crate::config::KafkaOptions;
use crate::native::{
    Property, TopicId, controller, create_partitions, create_topic, topic_config, topic_ids,
};
use crate::support::errors::{error, kind_of};
use crate::support::time_left;

/// The properties of a topic, by Kafka's names.
#[derive(Debug, Default)]
pub(crate) struct TopicConfig(pub(crate) HashMap<String, Property>);

impl TopicConfig {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|it| &*it.value)
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.get(name)?.parse().ok()
    }

    /// Whether the topic sets the property itself.
    pub(crate) fn overrides(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|it| it.is_override)
    }

    /// The largest batch that the topic accepts, after compression.
    pub(crate) fn batch_bytes_max(&self) -> Option<usize> {
        self.get("max.message.bytes")?.parse().ok()
    }

    pub(crate) fn cleanup_policy(&self) -> CleanupPolicy {
        let policies = self.get("cleanup.policy").unwrap_or("delete");
        // Both -1 and `Long.MAX_VALUE` are used for "unlimited".
        let limit = |name: &str| {
            let value = self.number(name)?;
            u64::try_from(value).ok().filter(|_| value < i64::MAX)
        };
        let mut policy = CleanupPolicy::default();
        policy.compacts = policies.contains("compact");
        if policies.contains("delete") {
            policy.is_unknown = self.number("retention.ms").is_none();
            policy.retain_for = limit("retention.ms").map(Duration::from_millis);
            policy.retain_bytes = limit("retention.bytes");
        }
        policy
    }
}

/// Reads the topic's properties. Fails with [`Code::NotController`] if the cluster has no admin API.
pub(crate) fn describe(
    metadata_client: &MetadataClient,
    topic: &str,
    deadline: Instant,
) -> Result<TopicConfig, Code> {
    let (client, metadata) = loop {
        let client = metadata_client.client();
        let metadata = metadata_client.metadata(topic, deadline);
        let metadata =
            metadata.map_err(|cause| cause.rdkafka_error_code().unwrap_or(Code::Fail))?;
        // Another log may have replaced the client, and only the one that has asked knows the controller.
        if Arc::ptr_eq(&client, &metadata_client.client()) || Instant::now() >= deadline {
            break (client, metadata);
        }
    };
    // The request would wait for a controller until it times out.
    if !metadata.brokers.contains(&controller(client.client())) {
        return Err(Code::NotController);
    }
    loop {
        let within = request_timeout(deadline);
        match topic_config(&metadata_client.client(), topic, within).map_err(|(code, _)| code) {
            // A new topic reaches the brokers one by one.
            Err(Code::UnknownTopicOrPartition | Code::BrokerTransportFailure)
                if sleep_before_retry(deadline) => {}
            Err(code @ Code::OperationTimedOut) if sleep_before_retry(deadline) => {
                metadata_client.reconnect().map_err(|_| code)?;
                return describe(metadata_client, topic, deadline);
            }
            answer => return answer.map(TopicConfig),
        }
    }
}

/// How many partitions the topic has. One that was `just_created` may take a moment to be known.
pub(crate) fn count_partitions(
    metadata_client: &MetadataClient,
    topic: &str,
    deadline: Instant,
    just_created: bool,
) -> Result<NonZeroU32, Error> {
    let operation = format!("connect to topic \"{topic}\"");
    loop {
        let metadata = metadata_client
            .metadata(topic, deadline)
            .map_err(|cause| error(operation.clone(), cause))?;
        let found = metadata.topics.iter().find(|(name, _)| name == topic);
        let count = found.map_or(Ok(0), |(_, count)| *count);
        match (count.err(), count.ok().and_then(NonZeroU32::new)) {
            (None, Some(count)) => return Ok(count),
            (Some(Code::LeaderNotAvailable | Code::UnknownTopicOrPartition), _) | (None, None)
                if just_created =>
            {
                if !sleep_before_retry(deadline) {
                    return Err(not_shown_yet(operation));
                }
            }
            (Some(code), _) => {
                let error = Error::new(kind_of(code), operation);
                return Err(match kind_of(code) {
                    ErrorKind::NotFound => error.with_hint(
                        "the topic does not exist; create it with `kafka-topics.sh --create`, or in Rust with \
                         `KafkaOptions::create`",
                    ),
                    _ => error.with_hint(code.to_string()).caused_by(code),
                });
            }
            (None, None) => return Err(Error::new(ErrorKind::NotFound, operation)),
        }
    }
}

/// The error for a topic that the controller has created, and that a broker does not know yet.
pub(crate) fn not_shown_yet(operation: String) -> Error {
    Error::new(ErrorKind::Unavailable, operation).with_hint(
        "the topic has been created, but a broker does not show it yet; try again, or raise `connect_within`",
    )
}

/// The current ids of these topics, in order; `None` before Kafka 2.8. Retries until all are known,
/// because dead letters and progress are keyed by them.
pub(crate) fn identify(
    metadata_client: &MetadataClient,
    topics: &[&str],
    deadline: Instant,
) -> Result<Vec<Option<TopicId>>, Code> {
    loop {
        let left = request_timeout(deadline);
        let client = metadata_client.client();
        let answer = client.request(left, |within| topic_ids(client.client(), topics, within));
        let code =
            match answer.map(|ids| topics.iter().map(|name| ids.get(*name).copied()).collect()) {
                Ok(Some(ids)) => return Ok(ids),
                // This broker does not know one of the topics yet.
                Ok(None) => Code::UnknownTopicOrPartition,
                Err(code) => code,
            };
        let is_last = kind_of(code) == ErrorKind::Denied || !sleep_before_retry(deadline);
        if is_last || code == Code::OperationTimedOut {
            // The client may never reconnect (see `native::Rebootstrap`). If replacing it fails,
            // the next request reports the error.
            let _ = metadata_client.reconnect();
        }
        if is_last {
            return Err(code);
        }
    }
}

/// Creates the topic unless it exists. Returns whether this call has created it. Without `replicas`, the brokers use
/// their default.
pub(crate) fn create(
    metadata_client: &MetadataClient,
    options: &KafkaOptions,
    partitions: NonZeroU32,
    replicas: Option<u16>,
    deadline: Instant,
) -> Result<bool, Error> {
    let KafkaOptions { topic, topic_config, .. } = options;
    let size =
        (i32::try_from(partitions.get()).unwrap_or(i32::MAX), replicas.map_or(-1, i32::from));
    let left = time_left(deadline);
    match create_topic(&metadata_client.client(), topic, size, topic_config, left) {
        Ok(()) => Ok(true),
        Err((Code::TopicAlreadyExists, _)) => Ok(false),
        // Brokers check the Create right before they check whether the topic exists.
        Err(_) if count_partitions(metadata_client, topic, deadline, false).is_ok() => Ok(false),
        Err((code, reason)) => {
            Err(Error::new(kind_of_change(code), format!("create topic \"{topic}\""))
                .with_hint(reason)
                .caused_by(code))
        }
    }
}

/// Raises the topic's partition count to `partitions`. Brokers learn of it a moment later.
pub(crate) fn add_partitions(
    metadata_client: &MetadataClient,
    topic: &str,
    partitions: u32,
    operation: &str,
    deadline: Instant,
) -> Result<(), Error> {
    let is_done = || {
        count_partitions(metadata_client, topic, deadline, false)
            .is_ok_and(|it| it.get() == partitions)
    };
    match create_partitions(&metadata_client.client(), topic, partitions, time_left(deadline)) {
        Ok(()) => Ok(()),
        // Another client has made the same change.
        Err((Code::InvalidPartitions, _)) if is_done() => Ok(()),
        Err((code, mut reason)) => {
            let kind = kind_of_change(code);
            if kind == ErrorKind::Denied {
                reason.push_str("; this requires the Alter permission on the topic");
            }
            Err(Error::new(kind, operation.to_owned()).with_hint(reason).caused_by(code))
        }
    }
}

/// A policy that forbids a change of a topic is permanent, unlike the throttling that has the same code.
const fn kind_of_change(code: Code) -> ErrorKind {
    if matches!(code, Code::PolicyViolation) { ErrorKind::Config } else { kind_of(code) }
}
