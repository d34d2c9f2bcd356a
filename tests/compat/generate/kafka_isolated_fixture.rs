//! Prints a Kafka commit with an isolated group, using the broker in `PROCESSION_KAFKA`. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::num::NonZeroU32;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Budget, Failure, Policy, Record, Turn};
use procession_kafka::KafkaLog;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, TopicPartitionList};

fn main() {
    let brokers = std::env::var("PROCESSION_KAFKA").unwrap();
    let name = format!("fixture-{}", std::process::id());
    let log = KafkaLog::connect(&brokers, &name).create(NonZeroU32::MIN, 1);
    let log = log.connect_blocking().unwrap();
    for n in 0..130 {
        let key = if n < 120 { "blocked".to_owned() } else { n.to_string() };
        block_on(log.producer().send(Record::new(key, "payload"))).unwrap();
    }
    let builder = log.subscribe(&*name).on_exhausted(Policy::Block).until_end();
    let run = builder.budget(Budget::new(64, 1 << 20)).run(|turn: Turn| async move {
        if turn.offset().get() == 2 { Err(Failure::permanent("no account")) } else { Ok(()) }
    });
    assert_eq!(block_on(run).unwrap().isolations, 1);

    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &brokers).set("group.id", &name);
    let client: BaseConsumer = config.create().unwrap();
    let mut list = TopicPartitionList::new();
    list.add_partition(&name, 0);
    let list = client.committed_offsets(list, Duration::from_secs(60)).unwrap();
    let commit = &list.elements()[0];
    println!("isolated {} {}", commit.offset().to_raw().unwrap(), commit.metadata());
}
