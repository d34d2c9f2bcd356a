//! Acknowledged records that an open transaction keeps from readers.

use futures::executor::block_on;
use procession_core::{Log, Offset, Record, SeekTo, Timestamp};
use rdkafka::producer::{BaseProducer, Producer};

use super::Topic;
use super::barrier::{begin, transactional};
use crate::support::PATIENCE;

/// A drained subscription, then an open transaction at offset 0 and three records of the key `late`.
fn behind_a_transaction() -> (Topic, BaseProducer) {
    let topic = Topic::new(1);
    block_on(topic.log().offsets(&*topic.site.subscription).seek(SeekTo::Earliest).execute())
        .unwrap();
    let producer = transactional(&topic);
    begin(&producer, &topic, "0");
    topic.site.append(0, (1..=3).map(|number| Record::new("late", number.to_string())));
    (topic, producer)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_behind_an_open_transaction_count_as_lag_and_explain_names_it() {
    let (topic, producer) = behind_a_transaction();
    assert_eq!(block_on(topic.log().lag(&topic.site.subscription)).unwrap(), [4]);
    let member = topic.start(topic.builder());
    member.wait("the lag", |handle| {
        block_on(handle.status()).partitions.first().is_some_and(|it| it.lag == Some(4))
    });
    let groups = block_on(member.handle.explain_group("late")).unwrap();
    assert!(groups[0].to_string().contains("open transaction"), "{groups:?}");
    producer.abort_transaction(PATIENCE).unwrap();
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn resize_refuses_an_open_transaction_and_unfinished_records() {
    let (topic, producer) = behind_a_transaction();
    let log = topic.log();
    let refusal = || block_on(log.resize(2)).unwrap_err().to_string();
    assert!(refusal().contains("open transaction at offset 0"));
    producer.commit_transaction(PATIENCE).unwrap();
    super::wait("the end of the transaction", || !refusal().contains("open transaction"));
    assert!(refusal().contains("has a lag of 5 in partition 0"));
    topic.finish(topic.builder().allow_split_groups());
    topic.site.append(0, [Record::new("late", "4")]);
    assert!(refusal().contains("has a lag of 1 in partition 0"));
    // From now on, the subscription keeps the order itself.
    topic.finish(topic.builder());
    topic.site.append(0, [Record::new("late", "5")]);
    block_on(log.resize(2)).unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_seek_passes_the_records_behind_an_open_transaction() {
    let (topic, producer) = behind_a_transaction();
    let offsets = topic.log().offsets(&*topic.site.subscription);
    let future = SeekTo::Time(Timestamp::from_millis(i64::MAX / 2));
    for to in [SeekTo::Latest, future, SeekTo::Offset(Offset::new(4))] {
        assert_eq!(
            block_on(offsets.seek(to).drop_unfinished().execute()).unwrap()[0].to.get(),
            4,
            "{to:?}"
        );
    }
    topic.finish(topic.builder());
    producer.commit_transaction(PATIENCE).unwrap();
    topic.site.append(0, [Record::new("late", "4")]);
    let member = topic.start(topic.builder());
    super::wait("the later record", || topic.done("late").contains(&4));
    member.leave();
    assert_eq!(topic.done("late"), [4]);
}
