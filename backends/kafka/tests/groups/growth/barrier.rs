//! Keys that wait for their old partitions on a real broker. `tests/growth` has more cases, on a simulated topic.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use futures::executor::block_on;
use procession_core::{
    Budget, ConsumerBuilder, Letters, Log, Output, Policy, Record, SeekTo, Turn,
};
use procession_memory::MemoryStore;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::{KEYS, Topic, key_in, wait, waits_at_a_barrier};
use crate::support::{self, Member, PATIENCE, Site};

fn append(topic: &Topic, partition: u32, key: &str, number: u64) {
    topic.site.append(partition, [Record::new(key.to_owned(), number.to_string())]);
}

/// Waits until a record waits at a barrier, and fails if the key goes on instead.
#[track_caller]
fn assert_waits(topic: &Topic, member: &Member, key: &str, done: &[u64]) {
    wait("a barrier", || waits_at_a_barrier(&member.handle) || topic.done(key).len() > done.len());
    assert_eq!(topic.done(key), done);
}

#[track_caller]
fn assert_done(topic: &Topic, key: &str, done: &[u64]) {
    wait("the key's records", || topic.done(key).len() >= done.len());
    assert_eq!(topic.done(key), done);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_that_switches_late_keeps_its_order() {
    switch_late(|builder| builder);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_barrier_follows_progress_in_a_store_of_the_user() {
    switch_late(|builder| builder.store(MemoryStore::new()));
}

fn switch_late(configure: fn(ConsumerBuilder) -> ConsumerBuilder) {
    let topic = Topic::new(1);
    let member = topic.start(configure(topic.builder()));
    member.wait_for_partitions(1);
    topic.grow(2);
    // The new partition is already in use, and its parent is empty.
    append(&topic, 1, "early", 0);
    assert_done(&topic, "early", &[0]);
    topic.seen().held = Some(1);
    append(&topic, 0, "late", 1);
    append(&topic, 1, "late", 2);
    assert_waits(&topic, &member, "late", &[]);
    topic.seen().held = None;
    assert_done(&topic, "late", &[1, 2]);
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_barrier_waits_for_an_open_transaction_and_passes_its_marker() {
    let topic = Topic::subscribed(1);
    topic.grow(2);
    let producer = transactional(&topic);
    begin(&producer, &topic, "0");
    append(&topic, 1, "k", 1);
    let member = topic.start(topic.builder());
    assert_waits(&topic, &member, "k", &[]);
    producer.commit_transaction(PATIENCE).unwrap();
    assert_done(&topic, "k", &[0, 1]);
    // The parent now ends with an aborted record between two markers.
    begin(&producer, &topic, "9");
    producer.abort_transaction(PATIENCE).unwrap();
    append(&topic, 1, "k", 2);
    assert_done(&topic, "k", &[0, 1, 2]);
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_subscription_and_a_replay_keep_order_across_repeated_growth() {
    let topic = Topic::new(4);
    for (round, partitions) in (0..).zip([4, 6, 9]) {
        block_on(topic.log().resize(partitions)).unwrap();
        topic.send_rounds(2 * round..2 * round + 2);
    }
    for _ in 0..2 {
        topic.seen().done.clear();
        topic.finish(topic.builder());
        topic.assert_in_order(6);
        let offsets = topic.log().offsets(&*topic.site.subscription);
        block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap();
    }
    assert_eq!(topic.changes(), []);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_parked_key_waits_in_its_new_partition_until_it_is_redriven() {
    let (topic, parked) = (Topic::new(1), Site::new(&support::broker(), "parked", 1).log());
    let builder = || topic.builder().on_exhausted(Policy::park(parked.clone()));
    topic.seen().failing = Some(0);
    append(&topic, 0, "bad", 0);
    topic.finish(builder());
    topic.grow(2);
    append(&topic, 1, "bad", 1);
    append(&topic, 1, "good", 1);
    let member = topic.start(builder());
    assert_done(&topic, "good", &[1]);
    assert_eq!(topic.done("bad"), [0; 0]);
    topic.seen().failing = None;
    block_on(Letters::new(parked.clone()).redrive("bad")).unwrap();
    assert_done(&topic, "bad", &[0, 1]);
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn exactly_once_keeps_the_order_of_keys_that_move_between_old_partitions() {
    let (topic, target) = (Topic::subscribed(4), Site::new(&support::broker(), "copies", 1));
    topic.send_rounds(0..5);
    topic.grow(6);
    topic.send_rounds(5..10);
    let output = Output::new(target.log());
    let builder = topic.builder().output(&output).exactly_once().until_end();
    let copy = move |turn: Turn| ready(turn.emit(&output, turn.record().original()));
    assert_eq!(block_on(builder.run(copy)).unwrap().outputs_sent, 10 * KEYS);
    let copies = Topic { site: target, seen: Arc::default() };
    copies.finish(copies.builder());
    copies.assert_in_order(10);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_waiting_backlog_that_exceeds_the_budget_does_not_starve_its_parent() {
    let topic = Topic::subscribed(1);
    topic.grow(2);
    let records =
        |numbers: Range<u64>| numbers.map(|n| Record::new(format!("k{}", n % 10), n.to_string()));
    topic.site.append(0, records(0..1_000));
    topic.site.append(1, records(1_000..2_000));
    topic.finish(topic.builder().budget(Budget::new(200, 64 << 10)));
    for key in 0..10 {
        assert_eq!(topic.done(&format!("k{key}")), Vec::from_iter((key..2_000).step_by(10)));
    }
}

pub(crate) fn transactional(topic: &Topic) -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", support::broker()).set("transactional.id", &topic.site.topic);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    producer
}

/// Opens a transaction with one record in partition 0.
pub(crate) fn begin(producer: &BaseProducer, topic: &Topic, payload: &str) {
    producer.begin_transaction().unwrap();
    producer
        .send(BaseRecord::to(&topic.site.topic).partition(0).key("k").payload(payload))
        .unwrap();
    producer.flush(PATIENCE).unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_hot_key_in_the_parent_holds_no_other_key_at_the_barrier() {
    let (topic, hot) = (Topic::new(1), key_in(1, 2));
    topic.site.append(0, (0..3_000).map(|number| Record::new(hot.clone(), number.to_string())));
    topic.seen().slow = Some(hot.clone());
    let member = topic.start(topic.builder());
    wait("the hot key", || !topic.done(&hot).is_empty());
    topic.grow(2);
    let producer = topic.log().producer();
    let others: Vec<_> = (0..100).map(|number| format!("other{number}")).collect();
    let records = others.iter().map(|key| Record::new(key.clone(), "0"));
    let records = records.chain([Record::new(hot.clone(), "3000")]);
    let sends: Vec<_> = records.map(|record| producer.send(record)).collect();
    let partitions = sends.into_iter().map(|it| block_on(it).unwrap().partition.get());
    assert!(partitions.sum::<u32>() > 20, "the new partition is not used");
    wait("the other keys", || others.iter().all(|key| topic.done(key) == [0]));
    assert!(topic.done(&hot).len() < 1_500);
    topic.seen().slow = None;
    assert_done(&topic, &hot, &(0..=3_000).collect::<Vec<_>>());
    member.leave();
}
