//! Goal: `explain` finds a key in whichever partition its producer chose.

use futures::executor::block_on;
use procession_core::{Failure, Policy, Turn};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::{Member, PATIENCE, Site, broker};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn explain_finds_keys_produced_with_librdkafkas_default_partitioner() {
    let site = Site::new(&broker(), "explain", 8);
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", broker()).create().unwrap();
    let keys: Vec<_> = (0..100).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        producer.send(BaseRecord::to(&site.topic).key(key).payload("")).unwrap();
    }
    producer.flush(PATIENCE).unwrap();
    let consumer = site.builder("m").on_exhausted(Policy::Block).build().unwrap();
    let fail = |_: Turn| async { Err::<(), _>(Failure::permanent("on purpose")) };
    let member = Member::start(consumer, move |consumer| block_on(consumer.run(fail)));
    member.wait("blocked groups", |handle| handle.counts().groups_blocked == 100);
    assert_eq!(keys.into_iter().filter_map(|key| member.handle.explain(key)).count(), 100);
    member.leave();
}
