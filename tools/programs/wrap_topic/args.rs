//! The command line.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use procession::executor::SlotsOptions;
use procession::kafka::{KafkaOptions, Protocol};
use procession::{AbsentKey, ConsumerBuilder, KafkaLog, Slots};

/// Consume a Kafka topic in order per key and concurrently across keys, writing one line per record
///
/// Any client may have produced the topic. Each line is `key,partition,offset,value`. An absent key
/// or value is an empty field, and an empty one is `""`. Bytes that are not UTF-8 are written like
/// `\xff`. Records without a key are ordered per partition.
#[derive(Debug, Parser)]
#[command(name = "wrap_topic")]
pub(crate) struct Args {
    /// Comma-separated bootstrap brokers
    #[arg(long, value_name = "HOST:PORT")]
    brokers: String,
    /// The topic; it must exist
    #[arg(long, value_name = "NAME")]
    topic: String,
    /// The Kafka consumer group. A new group starts at the earliest record
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: String,
    /// The file to append to; each process needs its own
    #[arg(long, value_name = "FILE.csv")]
    pub(crate) out: PathBuf,
    /// The maximum concurrent turns
    #[arg(long, value_name = "N", default_value = "64")]
    concurrency: NonZeroU32,
    /// Asynchronous work per record, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 0)]
    work_ms: u64,
    /// Exit after the records that this member's partitions had at the start. A member without
    /// partitions waits until it is assigned some
    #[arg(long)]
    until_end: bool,
    /// One queue per key, or a fixed number of serial slots that keys share
    #[arg(long, value_enum, default_value_t = Executor::Chains)]
    executor: Executor,
    /// Consume through the stream API instead of a handler
    #[arg(long)]
    pub(crate) stream: bool,
    /// The rebalance protocol; all members of a subscription must use the same
    #[arg(long, value_enum, default_value_t = ProtocolName::Cooperative)]
    protocol: ProtocolName,
    /// A librdkafka property, such as client.rack=a; repeatable. TLS (security.protocol=ssl) needs
    /// a build with --features kafka-ssl,slots,tokio
    #[arg(long, value_name = "K=V", value_parser = property)]
    set: Vec<(String, String)>,
}

/// What decides which record may run.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Executor {
    Chains,
    Slots,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProtocolName {
    /// Revoke all partitions at every rebalance
    Eager,
    /// Revoke only the partitions that move
    Cooperative,
    /// Broker-side assignment; needs Kafka 4.0 or later
    Consumer,
}

impl Args {
    pub(crate) const fn work(&self) -> Duration {
        Duration::from_millis(self.work_ms)
    }

    pub(crate) fn connect(&self) -> KafkaOptions {
        let mut options = KafkaLog::connect(&self.brokers, &self.topic);
        options = match self.protocol {
            ProtocolName::Eager => options.protocol(Protocol::Eager),
            ProtocolName::Cooperative => options.protocol(Protocol::Cooperative),
            ProtocolName::Consumer => options.protocol(Protocol::Consumer),
        };
        // A member that was killed keeps its partitions for as long. Kafka's own 45 s are for networks
        // that fail for seconds: `--set session.timeout.ms=45000` has them back. With the consumer
        // protocol the time is the broker's.
        if !matches!(self.protocol, ProtocolName::Consumer) {
            options =
                options.set("session.timeout.ms", "6000").set("heartbeat.interval.ms", "1500");
        }
        self.set.iter().fold(options, |options, (name, value)| options.set(name, value))
    }

    pub(crate) fn subscribe(&self, log: &KafkaLog) -> ConsumerBuilder {
        let mut consumer =
            log.subscribe(&*self.subscription).concurrency(self.concurrency.get() as usize);
        if self.until_end {
            consumer = consumer.until_end();
        }
        match self.executor {
            Executor::Chains => consumer.absent_key(AbsentKey::Serial),
            Executor::Slots => {
                let slots = SlotsOptions::new().slots(self.concurrency.get());
                // The consumer looks at keys as well.
                consumer
                    .absent_key(AbsentKey::Serial)
                    .executor(Slots::new(slots.absent_key(AbsentKey::Serial)))
            }
        }
    }
}

fn property(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
