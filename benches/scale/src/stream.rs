//! Reads a Kafka topic to its end, as a stream and with a bare rdkafka loop.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use futures::TryStreamExt;
use futures::executor::block_on;
use futures::future::try_join_all;
use procession::KafkaLog;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::meter::{Measurement, Meter};
use crate::records::{Keys, Records};
use crate::site::{Environment, Location};

const RUNS: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The records in the topic
    #[arg(long, default_value_t = 3_000_000)]
    records: u64,
    /// The size of each payload; at least 8
    #[arg(long, default_value_t = 100)]
    payload_bytes: usize,
    /// The number of keys
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// The partitions of the topic
    #[arg(long, default_value_t = 8)]
    partitions: u32,
    /// Read `--topic` once, in this process
    #[arg(long, hide = true, requires = "topic")]
    reader: Option<Reader>,
    #[arg(long, hide = true)]
    topic: Option<String>,
    #[command(flatten)]
    environment: Environment,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Reader {
    Stream,
    Bare,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    if let Some((reader, topic)) = args.reader.zip(args.topic.as_deref()) {
        return read(args, reader, topic);
    }
    let site = args.environment.topics(args.partitions, None, args.payload_bytes)?;
    let Location::Kafka { brokers, topic, .. } = site.location() else { bail!("expected a topic") };
    block_on(fill(args, brokers, topic))?;
    let mut runs = [Vec::new(), Vec::new()];
    for _ in 0..RUNS {
        for (reader, runs) in ["stream", "bare"].into_iter().zip(&mut runs) {
            runs.push(measure(reader, topic)?);
        }
    }
    println!("| Reader | Records/s | Slowest | Fastest | Peak RSS, MiB |\n|---|--:|--:|--:|--:|");
    for (name, runs) in ["`Records`", "rdkafka"].into_iter().zip(&mut runs) {
        runs.sort_by_key(|run| run.elapsed);
        let rate = |at: usize| args.records as f64 / runs[at].elapsed.as_secs_f64();
        let rss = runs.iter().map(|run| run.peak_rss_bytes >> 20).max().unwrap_or_default();
        println!(
            "| {name} | {:.0} | {:.0} | {:.0} | {rss} |",
            rate(RUNS / 2),
            rate(RUNS - 1),
            rate(0)
        );
    }
    Ok(())
}

async fn fill(args: &Args, brokers: &str, topic: &str) -> Result<()> {
    let producer = KafkaLog::connect(brokers, topic).await?.producer();
    let (count, payload_bytes) = (args.records, args.payload_bytes);
    let records = Records { count, payload_bytes, keys: Keys::Cycle(args.keys) };
    for first in (0..count).step_by(10_000) {
        let numbers = first..count.min(first + 10_000);
        try_join_all(numbers.map(|number| producer.send(records.get(number)))).await?;
    }
    Ok(())
}

/// Runs this command again, so that the reader has a process of its own.
fn measure(reader: &str, topic: &str) -> Result<Measurement> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).args(["--reader", reader, "--topic", topic]);
    let output = command.output()?;
    ensure!(output.status.success(), "{reader}: {}", String::from_utf8_lossy(&output.stderr));
    let measurement: Measurement = serde_json::from_slice(&output.stdout)?;
    ensure!(measurement.cut_off.is_none(), "{reader} was cut off; raise `--seconds-max`");
    Ok(measurement)
}

/// The time includes connecting.
fn read(args: &Args, reader: Reader, topic: &str) -> Result<()> {
    let brokers = args.environment.brokers()?;
    let meter = Meter::start(args.environment.limits())?;
    let (bytes, measurement) = match reader {
        Reader::Stream => block_on(async {
            let log = KafkaLog::connect(&brokers, topic).await?;
            let add = async |bytes, stored: procession::Stored| Ok(bytes + stored.payload().len());
            anyhow::Ok((log.records().try_fold(0, add).await?, meter.finish()?))
        })?,
        Reader::Bare => {
            let consumer = assign(&brokers, topic, args.partitions)?;
            let mut bytes = 0;
            for _ in 0..args.records {
                let message = consumer.poll(Duration::from_secs(30)).context("no record")??;
                bytes += message.payload_len();
            }
            (bytes, meter.finish()?)
        }
    };
    ensure!(bytes as u64 == args.records * args.payload_bytes as u64, "read {bytes} bytes");
    measurement.print()
}

fn assign(brokers: &str, topic: &str, partitions: u32) -> Result<BaseConsumer> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("group.id", topic)
        .set("enable.auto.commit", "false")
        .set("check.crcs", "true")
        // By default, it stops fetching for a second whenever its queue is full.
        .set("fetch.queue.backoff.ms", "10")
        .create()?;
    let mut list = TopicPartitionList::new();
    for partition in 0..partitions {
        list.add_partition_offset(topic, partition.try_into()?, Offset::Beginning)?;
    }
    consumer.assign(&list)?;
    Ok(consumer)
}
