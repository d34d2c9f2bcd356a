//! Prints the Kafka commit fixtures, using the broker in `PROCESSION_KAFKA`. See `../README.md`.
#![allow(clippy::unwrap_used, reason = "a fixture must not be written after an error")]

use std::num::NonZeroU32;
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Failure, Key, Log, OffsetStore, Partition, Policy, Record, Turn};
use procession_kafka::KafkaLog;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, TopicPartitionList};

fn main() {
    let brokers = std::env::var("PROCESSION_KAFKA").unwrap();
    let name = format!("fixture-{}", std::process::id());
    let log = KafkaLog::connect(&brokers, &name).create(NonZeroU32::MIN, 1);
    let log = log.connect_blocking().unwrap();
    for n in 0..10 {
        block_on(log.producer().send(Record::new(n.to_string(), "payload"))).unwrap();
    }
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &brokers).set("group.id", &name);
    let client: BaseConsumer = config.create().unwrap();
    let print = |label: &str| {
        let mut list = TopicPartitionList::new();
        list.add_partition(&name, 0);
        let list = client.committed_offsets(list, Duration::from_secs(60)).unwrap();
        let commit = &list.elements()[0];
        println!("{label} {} {}", commit.offset().to_raw().unwrap(), commit.metadata());
    };

    let consumer = log.subscribe(&*name).on_exhausted(Policy::Block).build().unwrap();
    let handle = consumer.handle();
    let run = thread::spawn(|| {
        block_on(consumer.run(|turn: Turn| async move {
            match turn.record().offset.get() {
                2 | 5 | 6 => Err(Failure::permanent("no account")),
                _ => Ok(()),
            }
        }))
    });
    while handle.counts().records_done < 7 {
        thread::yield_now();
    }
    // Several commit intervals. The commit of a running consumer is what a crash leaves.
    thread::sleep(Duration::from_secs(3));
    print("crashed");
    block_on(handle.shutdown());
    run.join().unwrap().unwrap();
    print("holes");

    block_on(log.subscribe(&*name).until_end().run(|_| async { Ok::<_, Failure>(()) })).unwrap();
    print("finished");

    let (subscription, partition) = (name.as_str().into(), Partition::new(0));
    block_on(log.store().forget(&Key { subscription, log: log.info().uuid, partition })).unwrap();
    print("forgotten");
}
