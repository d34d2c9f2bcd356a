//! Worker processes that lease the turns of a topic with one partition.

#![cfg(unix)]

use std::time::Duration;

use futures::executor::block_on;
use procession_core::Record;
use procession_file::leases::LeaseServer;
use procession_kafka::KafkaLog;

use crate::children;
use crate::support::{Admin, broker, topic_name};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn eight_workers_share_one_kafka_partition_and_a_kill_repeats_only_the_victims_turn() {
    let (brokers, topic, folder) = (broker(), topic_name("leases"), tempfile::tempdir().unwrap());
    block_on(Admin::new(&brokers).create(&topic, 1, &[]));
    let log = block_on(KafkaLog::connect(&brokers, &topic).into_future()).unwrap();
    let producer = log.producer();
    let sends = children::backlog().map(|(key, payload)| producer.send(Record::new(key, payload)));
    block_on(futures::future::try_join_all(sends)).unwrap();

    let deliveries = log.subscribe(&*topic).stream().unwrap();
    let server = LeaseServer::bind(folder.path(), deliveries).unwrap();
    let (handle, run) = (server.handle(), server.lease_duration(Duration::from_secs(3600)).run());
    let serving = std::thread::spawn(|| block_on(run));
    children::eight_workers_and_a_kill(folder.path(), &handle);
    handle.request_shutdown();
    serving.join().unwrap().unwrap();

    // Everything was committed.
    let rest = log.subscribe(&*topic).until_end().run(|_| async { Ok::<_, std::io::Error>(()) });
    assert_eq!(block_on(rest).unwrap().records_done, 0);
}
