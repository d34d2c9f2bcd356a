//! What the brokers say about a topic.

use std::num::NonZeroU32;
use std::time::Instant;

use procession_core::{Error, ErrorKind, Log};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::metadata::{MetadataPartition, MetadataTopic};

use crate::api::log::KafkaLog;
use crate::cluster::{TopicConfig, describe, sleep_before_retry};
use crate::native::denied_operations;
use crate::support::errors::{error, from_code, kind_of};
use crate::support::{lock, spawn_blocking};

pub(super) struct Facts {
    pub(super) partitions: NonZeroU32,
    /// `None` if the brokers list no replicas, as Event Hubs does.
    pub(super) replicas: Option<u16>,
    /// Empty if it cannot be read.
    pub(super) config: TopicConfig,
    /// Which of Read and Write this user is known to lack.
    pub(super) denied: Vec<&'static str>,
}

impl Facts {
    pub(super) async fn read(log: &KafkaLog) -> Result<Self, Error> {
        let log = log.clone();
        spawn_blocking("describe a topic", move || {
            let operation = format!("describe topic {:?}", log.topic());
            let (client, within) = (log.metadata_client().client(), log.options().connect_within);
            Ok(Self {
                partitions: log.info().partitions,
                replicas: replicas(&log, &operation)?,
                config: config(&log).map_err(|code| from_code(operation, code))?,
                // Some brokers do not report permissions. The first read or write then names a missing one.
                denied: denied_operations(client.client(), log.topic(), within).unwrap_or_default(),
            })
        })
        .await
    }
}

/// Why the topic's properties cannot be read, if they cannot.
pub(super) fn why_unchecked(log: &KafkaLog) -> Option<Code> {
    lock(&log.0.cleanup).err().filter(|code| kind_of(*code) != ErrorKind::Timeout)
}

fn config(log: &KafkaLog) -> Result<TopicConfig, Code> {
    if why_unchecked(log).is_some() {
        return Ok(TopicConfig::default());
    }
    let deadline = Instant::now() + log.options().connect_within;
    let config = describe(log.metadata_client(), log.topic(), deadline)?;
    // The request may have timed out while the log connected.
    *lock(&log.0.cleanup) = Ok(config.cleanup_policy());
    Ok(config)
}

fn replicas(log: &KafkaLog, operation: &str) -> Result<Option<u16>, Error> {
    let deadline = Instant::now() + log.options().connect_within;
    loop {
        let client = log.metadata_client().client();
        let metadata =
            client.client().fetch_metadata(Some(log.topic()), log.options().connect_within);
        let metadata = metadata.map_err(|cause| error(operation.to_owned(), cause))?;
        let partitions: Vec<&MetadataPartition> =
            metadata.topics().iter().flat_map(MetadataTopic::partitions).collect();
        let counts = partitions.iter().map(|partition| partition.replicas().len() as u16);
        // Take the minimum, because a partition has extra replicas while it is reassigned.
        match counts.filter(|count| *count > 0).min() {
            Some(count) => return Ok(Some(count)),
            None if partitions.iter().any(|partition| partition.leader() >= 0) => return Ok(None),
            // A new topic reaches the brokers one by one.
            None if sleep_before_retry(deadline) => {}
            None => return Err(from_code(operation.to_owned(), Code::LeaderNotAvailable)),
        }
    }
}
