//! `Log::resize` on a topic, and the producer's change of routes.

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::{ErrorKind, Log, Record};
use procession_kafka::KafkaLog;
use rdkafka::types::RDKafkaApiKey as Api;

use super::{Topic, key_in};
use crate::support::{broker, proxy};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn resize_grows_a_topic_and_refuses_what_kafka_cannot_do() {
    let topic = Topic::new(2);
    let (log, stale) = (topic.log(), topic.log());
    for log in [&log, &stale] {
        block_on(log.resize(4)).unwrap();
        assert_eq!(log.info().partitions.get(), 4);
    }
    let plain = topic.site.log();
    for (log, partitions, why) in
        [(&log, 0, "cannot remove"), (&log, 2, "cannot remove"), (&plain, u32::MAX, "range")]
    {
        let error = block_on(log.resize(partitions)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(why), "{error}");
    }
    assert_eq!(topic.log().info().partitions.get(), 4);
}

/// A lone record lingers in the old partition, while a full batch for the new one could be sent at once.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_completes_its_sends_in_flight_before_it_changes_routes() {
    let site = Topic::new(1).site.set("linger.ms", 3_000).set("batch.num.messages", 2);
    let (log, key) = (site.log(), key_in(3, 4));
    let producer = log.producer();
    let send = || producer.send(Record::new(key.clone(), ""));
    let first = send();
    block_on(log.resize(2)).unwrap();
    let [second, _, lingering] = [send(), send(), send()];
    // This change finds the earlier records still held.
    block_on(log.resize(4)).unwrap();
    let [last, _] = [send(), send()];
    for (earlier, later, partition) in [(first, second, 1), (lingering, last, 3)] {
        assert_eq!(block_on(later).unwrap().partition.get(), partition);
        let earlier = earlier.now_or_never().expect("the earlier record was overtaken");
        assert_eq!(earlier.unwrap().partition.get(), partition / 2);
    }
}

/// Brokers report no operation on the cluster to a user without the Describe permission on it.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_list_of_subscriptions_is_complete_only_with_the_permission_to_describe_the_cluster() {
    let topic = Topic::new(1);
    assert!(block_on(topic.log().store().lists_all()));
    let brokers = proxy(&broker(), |request, response| {
        if request.is(Api::Metadata) && request.version() == 10 {
            let end = response.len() - 1;
            response[end - 4..end].fill(0);
        }
    });
    let log = KafkaLog::connect(brokers, &topic.site.topic).connect_blocking().unwrap();
    assert!(!block_on(log.store().lists_all()));
}
