//! An isolated group changes its owner, is reset, or is parked.

use std::sync::atomic::Ordering;

use futures::executor::block_on;
use procession_core::{Letters, Policy};
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::{Offset as KafkaOffset, TopicPartitionList};

use super::topic::{COLD, HOT, Topic, cold};

/// A topic whose member has finished the cold records, isolated the hot key and left.
pub(crate) fn left_isolated(purpose: &str, config: &[(&str, &str)]) -> Topic {
    let topic = Topic::new(purpose, 1, config);
    topic.append_backlog(0);
    let member = topic.join();
    topic.wait_for_cold(&member, COLD);
    member.leave();
    assert_eq!(topic.isolated(0).unwrap().cursors.len(), 1);
    topic
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_restart_repeats_nothing_and_new_records_do_not_wait_for_the_backlog() {
    let topic = left_isolated("restart", &[]);
    topic.append(0, cold(100));
    let member = topic.join();
    assert!(topic.wait_for_cold(&member, COLD + 100) < HOT / 3);
    topic.catch_up(&member);
    member.leave();
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_rebalance_moves_the_cursors_with_their_partition() {
    let topic = Topic::new("rebalance", 2, &[]);
    (0..2).for_each(|partition| topic.append_backlog(partition));
    let first = topic.join();
    topic.wait_for_cold(&first, 2 * COLD);
    let second = topic.join();
    second.wait("turn of the moved hot key", |handle| handle.counts().records_done > 0);
    assert!((0..2).all(|partition| topic.isolated(partition).is_some()));
    (0..2).for_each(|partition| topic.append(partition, cold(100)));
    assert!(topic.wait_for_cold(&second, 2 * (COLD + 100)) < HOT);
    // The other partition moves during its catch-up.
    topic.speed_up();
    first.leave();
    topic.catch_up(&second);
    second.leave();
    topic.assert_complete();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_offset_that_another_client_has_set_replaces_the_cursors() {
    // Kafka's tools write no metadata. Other clients may keep it.
    for (offset, keeps_metadata) in [(0, false), (16_000, true)] {
        let topic = left_isolated("reset", &[]);
        let mut list = TopicPartitionList::new();
        let mut element = list.add_partition(&topic.site.topic, 0);
        element.set_offset(KafkaOffset::Offset(offset)).unwrap();
        if keeps_metadata {
            element.set_metadata(&topic.site.committed(1)[0].1);
        }
        topic.site.outsider().commit(&list, CommitMode::Sync).unwrap();
        topic.state().done.clear();
        topic.state().sent.values_mut().for_each(|sent| sent.retain(|at| *at >= offset as u64));
        topic.speed_up();
        let member = topic.join();
        topic.catch_up(&member);
        member.leave();
        topic.assert_complete();
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_isolated_group_is_parked_with_its_backlog_and_redriven_in_order() {
    let (topic, park) = (Topic::new("parked", 1, &[]), Topic::new("park", 1, &[]).log);
    topic.append_backlog(0);
    let member = topic.run(topic.builder().on_exhausted(Policy::park(park.clone())));
    topic.wait_for_cold(&member, COLD);
    assert!(member.handle.explain("hot").unwrap().cursor.is_some());
    topic.fails.store(true, Ordering::SeqCst);
    topic.catch_up(&member);
    let parked = HOT - topic.state().hot_done;
    assert_eq!(member.handle.counts().records_parked, parked as u64);
    topic.fails.store(false, Ordering::SeqCst);
    block_on(Letters::new(park).redrive("hot")).unwrap();
    member.wait("redrive", |handle| handle.counts().records_redriven == parked as u64);
    member.leave();
    topic.assert_complete();
}
