//! Several topics in one subscription, by name or by pattern, and how far it is behind.

use std::num::NonZeroU32;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Error, ErrorKind, Failure, Log, Record, Turn};
use procession_kafka::KafkaLog;

use crate::support::topic_name;

/// Nothing waits for it where all is well.
const PATIENCE: Duration = Duration::from_secs(60);

fn create(brokers: &str, topic: &str) -> KafkaLog {
    let two = NonZeroU32::new(2).unwrap();
    KafkaLog::connect(brokers, topic).create(two, 1).connect_blocking().unwrap()
}

fn send(log: &KafkaLog, keys: &[&'static str]) {
    let producer = log.producer();
    let sends: Vec<_> = keys.iter().map(|key| producer.send(Record::new(*key, "x"))).collect();
    block_on(futures::future::try_join_all(sends)).unwrap();
}

fn lag(log: &KafkaLog, subscription: &str) -> u64 {
    block_on(log.lag(subscription)).unwrap().iter().sum()
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_pattern_opens_every_topic_whose_whole_name_matches() {
    let brokers = crate::support::broker();
    let name = topic_name("pattern");
    for suffix in ["-b", "-a", "-a-old"] {
        create(&brokers, &format!("{name}{suffix}"));
    }
    let matching = |pattern: String| {
        let topics = block_on(KafkaLog::connect(&brokers, pattern).matching())?;
        Ok::<_, Error>(topics.iter().map(|log| log.info().name.clone()).collect::<Vec<_>>())
    };
    assert_eq!(matching(format!("{name}-.")).unwrap(), [format!("{name}-a"), format!("{name}-b")]);
    assert_eq!(matching(format!("^{name}-a.*$")).unwrap().len(), 2);
    assert_eq!(matching(name).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(matching("__consumer_.*".to_owned()).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(matching("(".to_owned()).unwrap_err().kind(), ErrorKind::Config);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn equal_keys_of_two_topics_are_two_groups() {
    let brokers = crate::support::broker();
    let name = topic_name("two-groups");
    for suffix in ["-a", "-b"] {
        send(&create(&brokers, &format!("{name}{suffix}")), &["same", "same"]);
    }
    let topics = block_on(KafkaLog::connect(&brokers, format!("{name}-.*")).matching()).unwrap();
    let mut others = topics.iter().cloned();
    let first = others.next().unwrap().subscribe(&*name);
    let consumer = others.fold(first, ConsumerBuilder::log).until_end().build().unwrap();
    // Each turn waits for its like of the other topic. In one group they would wait for ever.
    let begun = Arc::new((Mutex::new([0, 0]), Condvar::new()));
    let summary = block_on(consumer.run_blocking(2, move |turn: Turn| {
        let (own, (counts, changed)) = (turn.partition().log.get() as usize, &*begun);
        let mut counts = counts.lock().unwrap();
        counts[own] += 1;
        changed.notify_all();
        let alone = |counts: &mut [u32; 2]| counts[1 - own] < counts[own];
        let waited = changed.wait_timeout_while(counts, PATIENCE, alone).unwrap().1;
        if waited.timed_out() {
            Err(Failure::permanent("nothing of the other topic"))
        } else {
            Ok(())
        }
    }));
    assert_eq!(summary.unwrap().records_done, 4);
    assert_eq!(topics.iter().map(|log| lag(log, &name)).sum::<u64>(), 0);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_lag_is_what_is_not_finished() {
    let brokers = crate::support::broker();
    let (topic, subscription) = (topic_name("lag"), topic_name("lag"));
    let log = create(&brokers, &topic);
    send(&log, &["a", "b", "c"]);
    assert_eq!(lag(&log, &subscription), 3);
    let run = |log: &KafkaLog| {
        block_on(log.subscribe(&*subscription).until_end().run(|_| async { Ok::<_, Error>(()) }))
    };
    run(&log).unwrap();
    assert_eq!(lag(&log, &subscription), 0);
    send(&log, &["a", "a"]);
    assert_eq!(lag(&log, &subscription), 2);
}
