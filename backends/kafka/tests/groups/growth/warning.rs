//! Growth is reported once, and only to a subscription that ran before it.

use procession_core::ConsumerBuilder;
use procession_memory::MemoryStore;

use super::Topic;

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn growth_while_the_consumer_was_down_is_reported_once() {
    grow_between_runs(|builder| builder);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn growth_is_reported_with_progress_in_a_store_of_the_user() {
    let store = MemoryStore::new();
    grow_between_runs(|builder| builder.store(store.clone()));
}

fn grow_between_runs(configure: impl Fn(ConsumerBuilder) -> ConsumerBuilder) {
    let topic = Topic::new(1);
    let run = |partitions| {
        let member = topic.start(configure(topic.builder()));
        member.wait_for_partitions(partitions);
        member.leave();
        topic.changes()
    };
    topic.grow(4);
    assert_eq!(run(4), []);
    topic.grow(6);
    assert_eq!(run(6), [(4, 6, true)]);
    assert_eq!(run(6), [(4, 6, true)]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn each_growth_is_reported() {
    let topic = Topic::new(2);
    let member = topic.start(topic.builder());
    member.wait_for_partitions(2);
    for partitions in [4, 6] {
        topic.grow(partitions);
        member.wait_for_partitions(partitions);
    }
    member.leave();
    assert_eq!(topic.changes(), [(2, 4, true), (4, 6, true)]);
}
