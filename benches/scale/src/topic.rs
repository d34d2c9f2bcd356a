//! Temporary Kafka topics.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::executor::block_on;
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication, TopicResult,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaResult;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The controller limits how many partitions one request may create.
const PARTITIONS_PER_REQUEST: u32 = 1_000;
/// Kafka's default `max.message.bytes`, rounded down.
const DEFAULT_MESSAGE_BYTES: usize = 1_000_000;

/// A topic that is deleted on drop.
pub(crate) struct Topic {
    admin: AdminClient<DefaultClientContext>,
    name: String,
}

impl Topic {
    /// Creates a topic with one replica and default settings, except that `payload_bytes` must fit.
    pub(crate) fn create(
        brokers: &str,
        name: String,
        partitions: u32,
        payload_bytes: usize,
    ) -> Result<Self> {
        let admin: AdminClient<_> =
            ClientConfig::new().set("bootstrap.servers", brokers).create()?;
        let mut created = partitions.min(PARTITIONS_PER_REQUEST);
        let message_bytes = (payload_bytes + DEFAULT_MESSAGE_BYTES).to_string();
        let mut new = NewTopic::new(&name, created.try_into()?, TopicReplication::Fixed(1));
        // A park topic needs it, and the run deletes its topics.
        new = new.set("retention.ms", "-1");
        if payload_bytes > DEFAULT_MESSAGE_BYTES {
            new = new.set("max.message.bytes", &message_bytes);
        }
        wait(admin.create_topics([&new], &options()))
            .with_context(|| format!("cannot create topic {name} on {brokers}"))?;
        let topic = Self { admin, name };
        topic.wait_for_leader(created - 1)?;
        while created < partitions {
            created = partitions.min(created + PARTITIONS_PER_REQUEST);
            let new = NewPartitions::new(&topic.name, created as usize);
            wait(topic.admin.create_partitions([&new], &options()))
                .with_context(|| format!("cannot grow {} to {created} partitions", topic.name))?;
            topic.wait_for_leader(created - 1)?;
        }
        Ok(topic)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Brokers create a partition some time after the controller has accepted it.
    fn wait_for_leader(&self, partition: u32) -> Result<()> {
        let (client, name, start) = (self.admin.inner(), self.name(), Instant::now());
        loop {
            client.fetch_metadata(Some(name), TIMEOUT)?;
            match client.fetch_watermarks(name, partition.try_into()?, TIMEOUT) {
                Ok(_) => return Ok(()),
                Err(error) if start.elapsed() > TIMEOUT => {
                    return Err(error).context(format!("{name}/{partition} has no leader"));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }
}

impl Drop for Topic {
    fn drop(&mut self) {
        if let Err(error) = wait(self.admin.delete_topics(&[&self.name], &options())) {
            eprintln!("cannot delete topic {}: {error:#}; delete it manually", self.name);
        }
    }
}

fn options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT))
}

fn wait(request: impl Future<Output = KafkaResult<Vec<TopicResult>>>) -> Result<()> {
    for result in block_on(request)? {
        result.map_err(|(_, code)| code)?;
    }
    Ok(())
}
