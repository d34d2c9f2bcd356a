//! Many keys fail together, and the others finish.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Retry, Warning};

use super::topic::{Topic, cold};
use crate::support::{Admin, broker};

/// Appends `each` records of `keys` failing keys, shuffled among `healthy` others.
fn append_failing(topic: &Topic, partition: u32, (keys, each): (usize, usize), healthy: usize) {
    topic.is_down.store(true, Ordering::SeqCst);
    let failing = (0..keys * each).map(|n| format!("hot{}", n % keys));
    let all = failing.chain((0..healthy).map(|n| format!("cold{n}"))).enumerate();
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let shuffled: BTreeMap<_, _> = all.map(|(n, key)| (hasher.hash_one(n), key)).collect();
    topic.append(partition, shuffled.into_values());
}

fn retrying(topic: &Topic) -> ConsumerBuilder {
    topic.builder().retry(Retry::unlimited().max(Duration::from_secs(2)))
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_hundred_failing_keys_delay_no_other_without_an_overflow_topic() {
    let topic = Topic::new("failing", 1, &[]);
    append_failing(&topic, 0, (100, 40), 20_000);
    let (member, started) = (topic.run(retrying(&topic)), Instant::now());
    assert_eq!(topic.wait_for_cold(&member, 20_000), 0);
    println!("the healthy keys finished {:?} after the start", started.elapsed());
    topic.is_down.store(false, Ordering::SeqCst);
    topic.catch_up(&member);
    assert_eq!(member.leave().commits_failed, 0);
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn thousands_of_failing_keys_move_to_another_member_through_an_overflow_topic() {
    let (topic, overflow) = (Topic::new("outage", 2, &[]), Topic::new("overflow", 1, &[]));
    // Only the first member connects after this.
    block_on(Admin::new(&broker()).widen(&overflow.site.topic, 8));
    // More than the budget.
    (0..2).for_each(|partition| append_failing(&topic, partition, (1_000, 60), 5_000));
    let join = |log| topic.run(retrying(&topic).progress_overflow(log));
    let (first, started) = (join(overflow.site.log()), Instant::now());
    assert_eq!(topic.wait_for_cold(&first, 10_000), 0);
    println!("the healthy keys finished {:?} after the start", started.elapsed());
    let is_pointer = |partition| topic.isolated(partition).is_some_and(|it| it.cursors.is_empty());
    first.wait("commit", |_| (0..2).all(is_pointer));

    let second = join(overflow.log);
    second.wait_for_partitions(1);
    (0..2).for_each(|partition| topic.append(partition, cold(100)));
    topic.wait_for_cold(&second, 10_200);
    assert!(first.leave().isolations >= 1_000);
    (0..2).for_each(|partition| topic.append(partition, cold(100)));
    assert_eq!(topic.wait_for_cold(&second, 10_400), 0);
    topic.speed_up();
    topic.is_down.store(false, Ordering::SeqCst);
    topic.catch_up(&second);
    second.leave();
    topic.assert_complete();
    assert!(
        !topic.state().warnings.iter().any(|it| matches!(it, Warning::IsolationDiscarded { .. }))
    );
}
