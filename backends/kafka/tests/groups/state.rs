//! What a service with state needs of a topic: restores, reads beside open transactions, and several topics.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use futures::executor::block_on;
use futures::future::{Either, select};
use procession_core::{ClaimEnd, Error, Handle, HealthProblem, Record, Stored};
use procession_kafka::Protocol;
use rdkafka::consumer::Consumer;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::QUICK;
use crate::support::{PATIENCE, Site, broker, sleep};

fn open_transaction(site: &Site) -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &site.brokers).set("transactional.id", &site.topic);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    producer.begin_transaction().unwrap();
    producer
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_read_to_the_end_waits_for_an_open_transaction() {
    let site = Site::new(&broker(), "behind", 2);
    site.append(0, [Record::new("a", "before")]);
    let producer = open_transaction(&site);
    producer.send(BaseRecord::to(&site.topic).partition(0).key("b").payload("aborted")).unwrap();
    producer.flush(PATIENCE).unwrap();
    site.append(0, [Record::new("a", "behind")]);

    let sibling = block_on(Site::new(&broker(), "beside", 1).log().sibling(&site.topic)).unwrap();
    let all = sibling.records().try_collect::<Vec<Stored>>();
    let Either::Right(((), all)) = block_on(select(all, Box::pin(sleep(Duration::from_secs(1)))))
    else {
        panic!("it has ended in front of the transaction");
    };
    producer.abort_transaction(PATIENCE).unwrap();
    let all = block_on(all).unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(Stored::payload)), [b"before", b"behind"]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn progress_can_be_read_while_a_transaction_has_an_offset_pending() {
    let site = Site::new(&broker(), "pending", 1);
    let records = site.fill(2, 2) as u64;
    site.finish("m1");
    site.fill(2, 2);
    let (producer, mut offsets) = (open_transaction(&site), TopicPartitionList::new());
    offsets.add_partition_offset(&site.topic, 0, Offset::Offset(8)).unwrap();
    let group = site.outsider().group_metadata().unwrap();
    producer.send_offsets_to_transaction(&offsets, &group, PATIENCE).unwrap();

    let log = site.log();
    assert_eq!(block_on(log.lag(&site.subscription)).unwrap(), [records]);
    let progress = block_on(log.offsets(&*site.subscription).all_progress()).unwrap();
    assert_eq!(progress[0].as_ref().unwrap().next.get(), records);
    producer.abort_transaction(PATIENCE).unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_restore_holds_neither_other_partitions_nor_a_rebalance_nor_a_shutdown() {
    let site = Site::new(&broker(), "restore", 4);
    let ends = Arc::new(Mutex::new(Vec::new()));
    let join = |name| {
        let ends = Arc::clone(&ends);
        let builder = site.builder(name).on_claim(async |claim| {
            if claim.partition.number() == 0 {
                pending::<()>().await;
            }
            Ok::<_, Error>(())
        });
        let builder = builder.on_claim_end(move |claim, end| {
            ends.lock().unwrap().push((claim.partition.number(), end));
        });
        site.run(builder, |_| sleep(QUICK))
    };
    (0..4).for_each(|partition| site.append(partition, [Record::new(partition.to_string(), "")]));
    let first = join("m1");
    site.events.wait_for(3);
    let health = first.handle.health();
    assert!(health.ready, "{health:?}");
    assert!(matches!(health.problems[..], [HealthProblem::Restoring { partitions: 1, .. }]));
    let second = join("m2");
    second.wait_for_partitions(1);
    first.leave();
    second.wait_for_partitions(3);
    second.leave();
    for (partition, end) in ends.lock().unwrap().iter() {
        assert_eq!(*end, if *partition == 0 { ClaimEnd::Lost } else { ClaimEnd::HandedOver });
    }
    assert_eq!(site.events.done().len(), 3);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_eager_protocol_shares_each_topic_evenly() {
    let site = Site::new(&broker(), "busy", 2).protocol(Protocol::Eager);
    let quiet = Site::new(&broker(), "quiet", 2).protocol(Protocol::Eager);
    let join = |name| site.run(site.builder(name).log(quiet.log()), |_| async {});
    let first = join("m1");
    first.wait_for_partitions(4);
    let members = [first, join("m2")];
    let has_one_of_each = |handle: &Handle| {
        Vec::from_iter(handle.partitions().iter().map(|id| id.log.get())) == [0, 1]
    };
    members.iter().for_each(|member| member.wait("a partition of each topic", has_one_of_each));
    members.into_iter().for_each(|member| _ = member.leave());
}
