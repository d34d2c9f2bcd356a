//! The broker, and what its operator does to topics.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::BoxError;
use procession_kafka::KafkaLog;
use rdkafka::admin::{AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

/// For one answer, also of a broker that has just come back.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Broker {
    pub(super) addresses: String,
    /// Where it lives, if it may be restarted.
    pub(super) state: Option<PathBuf>,
    admin: AdminClient<DefaultClientContext>,
}

/// How far a subscription has got in a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reached {
    /// `None` if nothing was committed yet.
    pub(super) committed: Option<i64>,
    pub(super) end: i64,
}

impl Reached {
    /// Offsets that were not handled yet.
    pub(super) fn lag(&self) -> i64 {
        self.end - self.committed.unwrap_or(0)
    }
}

/// The program that starts and stops brokers.
pub(super) fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/kafka")
}

/// Restarts, pauses or resumes the broker that lives there.
pub(super) fn operate(what: &str, state: &Path) -> Result<(), BoxError> {
    let mut command = Command::new(script());
    command
        .args(what.split(' '))
        .arg("--state")
        .arg(state)
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{what} the broker: {}", String::from_utf8_lossy(&output.stderr)).into())
}

fn client(addresses: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", addresses).set("reconnect.backoff.max.ms", "500");
    // Brokers that are away are part of the plan.
    config.set_log_level(rdkafka::config::RDKafkaLogLevel::Emerg);
    config
}

/// Whether the broker at `address` reports the topic without errors. A new client asks the broker that it was given.
fn knows_topic(address: &str, topic: &str) -> KafkaResult<bool> {
    let consumer: BaseConsumer = client(address).create()?;
    let metadata = consumer.fetch_metadata(Some(topic), ANSWER_WITHIN)?;
    Ok(metadata.topics().iter().all(|known| {
        known.error().is_none() && known.partitions().iter().all(|it| it.error().is_none())
    }))
}

impl Broker {
    pub(super) fn nodes(&self) -> u32 {
        self.addresses.split(',').count() as u32
    }

    pub(super) fn reach(addresses: String) -> Result<Self, BoxError> {
        let state = std::env::var_os("PROCESSION_KAFKA_STATE").filter(|state| !state.is_empty());
        // procession's first client disables OpenSSL's cleanup at exit, which can abort the process while
        // other clients close. It must precede any plain rdkafka client, and need not connect.
        let first = KafkaLog::connect(&addresses, "none").connect_within(Duration::from_millis(1));
        drop(first.connect_blocking());
        let admin = client(&addresses).create()?;
        Ok(Self { addresses, state: state.map(PathBuf::from), admin })
    }

    pub(super) fn create(
        &self,
        topic: &str,
        partitions: i32,
        properties: &[(&str, &str)],
    ) -> Result<(), BoxError> {
        let mut new =
            NewTopic::new(topic, partitions, TopicReplication::Fixed(self.nodes().cast_signed()));
        for (name, value) in properties {
            new = new.set(name, value);
        }
        let created = block_on(self.admin.create_topics([&new], &patient()))?;
        if let Some(Err((topic, code))) = created.into_iter().next() {
            return Err(format!("create topic {topic}: {code}").into());
        }
        // The brokers learn of a new topic one by one, and a member may ask any of them.
        let until = Instant::now() + ANSWER_WITHIN;
        for address in self.addresses.split(',') {
            while !knows_topic(address, topic)? {
                if Instant::now() > until {
                    return Err(format!("{address} does not know the new topic {topic}").into());
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(())
    }

    /// The topic has so many partitions from now on.
    pub(super) fn widen(&self, topic: &str, partitions: usize) -> Result<(), BoxError> {
        let more = [NewPartitions::new(topic, partitions)];
        let widened = block_on(self.admin.create_partitions(&more, &patient()))?;
        widened.into_iter().try_for_each(|result| match result {
            Ok(_) => Ok(()),
            Err((topic, code)) => Err(format!("widen topic {topic}: {code}").into()),
        })
    }

    /// Removes the records of a partition below `offset`.
    pub(super) fn trim(&self, topic: &str, partition: i32, offset: i64) -> Result<(), BoxError> {
        let mut below = TopicPartitionList::new();
        below.add_partition_offset(topic, partition, Offset::Offset(offset))?;
        let trimmed = block_on(self.admin.delete_records(&below, &patient()))?;
        for element in trimmed.elements() {
            element.error()?;
        }
        Ok(())
    }

    /// A producer that is none of ours writes a transaction that stands open for so long, and then
    /// is as if it had never been, or not.
    pub(super) fn transact(
        &self,
        topic: &str,
        keys: &[String],
        open: Duration,
        commit: bool,
    ) -> Result<(), BoxError> {
        let mut config = client(&self.addresses);
        config.set("transactional.id", format!("{topic}-foreign"));
        let producer: BaseProducer = config.create()?;
        producer.init_transactions(ANSWER_WITHIN)?;
        producer.begin_transaction()?;
        for key in keys {
            let record = BaseRecord::to(topic).key(key).payload("foreign");
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(ANSWER_WITHIN)?;
        std::thread::sleep(open);
        if commit {
            producer.commit_transaction(ANSWER_WITHIN)?;
        } else {
            producer.abort_transaction(ANSWER_WITHIN)?;
        }
        Ok(())
    }

    /// Where a group stands in each partition of a topic.
    pub(super) fn reached(&self, group: &str, topic: &str) -> Result<Vec<Reached>, BoxError> {
        let consumer = self.outsider(group)?;
        let partitions = self.partitions(&consumer, topic)?;
        let mut list = TopicPartitionList::new();
        list.add_partition_range(topic, 0, partitions as i32 - 1);
        let committed = retry(|| consumer.committed_offsets(list.clone(), ANSWER_WITHIN))?;
        let reached = committed.elements().into_iter().map(|element| {
            let (_, end) =
                retry(|| consumer.fetch_watermarks(topic, element.partition(), ANSWER_WITHIN))?;
            let committed = match element.offset() {
                Offset::Offset(offset) => Some(offset),
                _ => None,
            };
            Ok(Reached { committed, end })
        });
        reached.collect()
    }

    /// Moves a group without members to the ends of a topic.
    pub(super) fn skip_to_the_end(&self, group: &str, topic: &str) -> Result<(), BoxError> {
        let consumer = self.outsider(group)?;
        let mut ends = TopicPartitionList::new();
        for partition in 0..self.partitions(&consumer, topic)? as i32 {
            let (_, end) = retry(|| consumer.fetch_watermarks(topic, partition, ANSWER_WITHIN))?;
            ends.add_partition_offset(topic, partition, Offset::Offset(end))?;
        }
        // Until the group has given up on those who were killed.
        retry(|| consumer.commit(&ends, CommitMode::Sync))?;
        Ok(())
    }

    /// Names the group, and never joins it.
    fn outsider(&self, group: &str) -> Result<BaseConsumer, BoxError> {
        let mut config = client(&self.addresses);
        config.set("group.id", group).set("enable.auto.commit", "false");
        Ok(config.create()?)
    }

    fn partitions(&self, consumer: &BaseConsumer, topic: &str) -> Result<usize, BoxError> {
        let metadata = consumer.fetch_metadata(Some(topic), ANSWER_WITHIN)?;
        match metadata.topics().first().map_or(0, |topic| topic.partitions().len()) {
            0 => Err(format!("the broker knows no partition of topic {topic}").into()),
            partitions => Ok(partitions),
        }
    }
}

fn patient() -> AdminOptions {
    let within = Some(ANSWER_WITHIN);
    AdminOptions::new().request_timeout(within).operation_timeout(within)
}

/// A broker that has just started refuses requests until it leads its partitions and groups.
fn retry<T>(request: impl Fn() -> KafkaResult<T>) -> KafkaResult<T> {
    let until = Instant::now() + ANSWER_WITHIN;
    loop {
        match request() {
            Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(200)),
            response => return response,
        }
    }
}
