//! Authentication and ACLs on the secure listener of a real broker.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod acls;
mod exit;
mod oauth;
mod password;
mod secure;
#[path = "../support/mod.rs"]
mod support;

use std::sync::mpsc;
use std::thread;

use futures::executor::block_on;
use procession_core::{Budget, Error, Log, Offset, Partition, Want};
use procession_kafka::{KafkaLog, KafkaOptions};
use support::{Admin, PATIENCE, broker, topic_name, variable};

fn secure(topic: &str) -> KafkaOptions {
    KafkaLog::connect(variable("PROCESSION_KAFKA_SECURE").unwrap(), topic)
        .set("security.protocol", "SASL_SSL")
        .set("ssl.ca.location", variable("PROCESSION_KAFKA_CA").unwrap())
}

fn scram(topic: &str, user: &str, password: &str) -> KafkaOptions {
    secure(topic)
        .set("sasl.mechanism", "SCRAM-SHA-256")
        .set("sasl.username", user)
        .set("sasl.password", password)
}

/// Creates a topic on which every user has Read and Write, and nothing else.
fn minimal_topic(config: &[(&str, &str)]) -> String {
    let topic = topic_name("minimal");
    block_on(Admin::new(&broker()).create(&topic, 1, config));
    topic
}

/// Reads from the start without a group and returns the number of records in the first answer.
fn read(log: &KafkaLog) -> Result<usize, Error> {
    let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
    Ok(block_on(log.read(&[want], Budget::MAX))?[0].records.len())
}

/// Consumes to the end and returns the number of records handled.
fn consume(log: &KafkaLog) -> Result<u64, Error> {
    let consumer = log.subscribe(log.info().name.as_str()).until_end();
    Ok(promptly(consumer.run(|_| async { Ok::<_, Error>(()) }))?.records_done)
}

/// Fails the test if `future` hangs or waits for the five-minute delivery timeout.
#[track_caller]
fn promptly<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    let (sender, result) = mpsc::channel();
    thread::spawn(move || sender.send(block_on(future)).is_ok());
    result.recv_timeout(PATIENCE).expect("no result in time")
}
