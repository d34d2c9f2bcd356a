//! What the tests of this crate share: brokers to talk to, and topics that nobody else has.
#![allow(dead_code, unused_imports, reason = "each file of tests uses a part of it")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod brokers;
mod cluster;
mod forgetful;
mod logs;
mod meter;
mod proxy;
mod site;

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{Offset, Partition};
use procession_kafka::{KafkaLog, Protocol};
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::{ClientConfig, TopicPartitionList};

pub(crate) use brokers::Brokers;
pub(crate) use cluster::Cluster;
pub(crate) use forgetful::Forgetful;
pub(crate) use logs::{collect_logs, take_logs};
pub(crate) use meter::{Meter, Traffic};
pub(crate) use proxy::{Request, proxy};
pub(crate) use site::{Events, Member, PATIENCE, Place, Site, Step, progress_in, sleep};

/// The address of the brokers that `scripts/kafka` started. Tests that call this are `#[ignore]`d.
#[track_caller]
pub(crate) fn broker() -> String {
    // Before a plain rdkafka client can enable OpenSSL's cleanup at exit; see docs/limits.md.
    cluster::init_openssl();
    variable("PROCESSION_KAFKA").expect(
        "PROCESSION_KAFKA is not set; run `scripts/kafka run -- cargo test -p procession-kafka -- \
         --include-ignored`",
    )
}

/// Whether the brokers have `feature`, which came with the Kafka version `since`. If not, prints that its test is
/// skipped. Brokers of an unknown version are assumed to have it.
pub(crate) fn broker_has(feature: &str, since: [u32; 2]) -> bool {
    let Some(version) = variable("PROCESSION_KAFKA_VERSION") else { return true };
    let numbers: Vec<u32> = version.split('.').map(|part| part.parse().unwrap()).collect();
    if numbers[..2] >= since[..] {
        return true;
    }
    let (thread, [major, minor]) = (thread::current(), since);
    let test = thread.name().unwrap_or("a test");
    let line = format!("skipped on Kafka {version}: {feature} ({major}.{minor}) in {test}\n");
    // The test harness would capture `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    false
}

pub(crate) fn broker_has_consumer_protocol() -> bool {
    broker_has("the consumer protocol", [4, 0])
}

/// Those of `all` that the brokers support.
pub(crate) fn supported<const N: usize>(all: [Protocol; N]) -> impl Iterator<Item = Protocol> {
    all.into_iter().filter(|it| *it != Protocol::Consumer || broker_has_consumer_protocol())
}

/// A variable that `scripts/kafka` sets.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The name of a topic or a subscription that no other test has, nor another run.
pub(crate) fn topic_name(purpose: &str) -> String {
    format!("{purpose}-{:016x}", RandomState::new().hash_one(purpose))
}

/// The cluster inside librdkafka: needs nothing installed, and fails when told to. It ends when it
/// is dropped; `bootstrap_servers()` is what to connect to.
pub(crate) fn mock(topic: &str, partitions: i32) -> MockCluster<'static, DefaultProducerContext> {
    cluster::init_openssl();
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(topic, partitions, 1).unwrap();
    cluster
}

/// What an operator does to topics.
pub(crate) struct Admin(AdminClient<DefaultClientContext>);

impl Admin {
    pub(crate) fn new(brokers: &str) -> Self {
        Self(ClientConfig::new().set("bootstrap.servers", brokers).create().unwrap())
    }

    /// Creates a topic, with properties by Kafka's names.
    pub(crate) async fn create(&self, topic: &str, partitions: i32, properties: &[(&str, &str)]) {
        let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        // Tests send records of long ago, which would soon be removed.
        let mut new = new.set("retention.ms", "-1");
        for (name, value) in properties {
            new = new.set(name, value);
        }
        // With ZooKeeper, a deleted topic keeps its name for a while after brokers have stopped listing it.
        let deadline = Instant::now() + PATIENCE;
        let created = loop {
            let created = self.0.create_topics([&new], &AdminOptions::new()).await.unwrap();
            let is_taken = matches!(created[..], [Err((_, RDKafkaErrorCode::TopicAlreadyExists))]);
            if !is_taken || Instant::now() > deadline {
                break created;
            }
            sleep(Duration::from_millis(20)).await;
        };
        assert_eq!(created, [Ok(topic.to_owned())]);
        self.wait_for(topic, partitions as usize);
    }

    /// Replaces all properties of a topic.
    pub(crate) async fn configure(&self, topic: &str, properties: &[(&str, &str)]) {
        let config = AlterConfig::new(ResourceSpecifier::Topic(topic)).set("retention.ms", "-1");
        let config =
            properties.iter().fold(config, |config, (name, value)| config.set(name, value));
        let altered = self.0.alter_configs([&config], &AdminOptions::new()).await.unwrap();
        assert!(matches!(altered[..], [Ok(_)]), "{altered:?}");
    }

    pub(crate) async fn delete(&self, topic: &str) {
        let deleted = self.0.delete_topics(&[topic], &AdminOptions::new()).await.unwrap();
        assert_eq!(deleted, [Ok(topic.to_owned())]);
    }

    /// Deletes it, and makes another one of that name once it is gone.
    pub(crate) fn recreate(&self, brokers: &str, topic: &str, partitions: i32) {
        block_on(self.delete(topic));
        while KafkaLog::connect(brokers, topic).connect_blocking().is_ok() {}
        block_on(self.create(topic, partitions, &[]));
    }

    /// More partitions, so many in total.
    pub(crate) async fn widen(&self, topic: &str, partitions: usize) {
        let new = NewPartitions::new(topic, partitions);
        let widened = self.0.create_partitions(&[new], &AdminOptions::new()).await.unwrap();
        assert_eq!(widened, [Ok(topic.to_owned())]);
        self.wait_for(topic, partitions);
    }

    /// What was done is known to brokers a little later.
    fn wait_for(&self, topic: &str, partitions: usize) {
        let known = || {
            let metadata = self.0.inner().fetch_metadata(Some(topic), PATIENCE).unwrap();
            metadata.topics()[0].partitions().len()
        };
        while known() != partitions {
            thread::yield_now();
        }
    }

    /// Removes the records of a partition below `offset`.
    pub(crate) async fn trim(&self, topic: &str, partition: Partition, offset: Offset) {
        let mut below = TopicPartitionList::new();
        let offset = rdkafka::Offset::Offset(offset.get() as i64);
        below.add_partition_offset(topic, partition.get() as i32, offset).unwrap();
        let trimmed = self.0.delete_records(&below, &AdminOptions::new()).await.unwrap();
        trimmed.elements().iter().for_each(|element| element.error().unwrap());
    }
}
