//! Users without the DescribeConfigs and Create rights.

use std::iter::repeat_n;
use std::num::NonZeroU32;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{
    Batch, Budget, Error, ErrorKind, Failure, Log, Offset, Partition, Policy, Position, Record,
    Turn,
};
use procession_kafka::{KafkaOptions, Murmur2};

use crate::support::{Admin, broker, collect_logs, take_logs, topic_name};
use crate::{consume, minimal_topic, promptly, read, scram};

fn options(topic: &str) -> KafkaOptions {
    scram(topic, "writer", "writer-secret")
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn without_describe_configs_the_broker_enforces_the_size_limit() {
    let topic = minimal_topic(&[("max.message.bytes", "3000000")]);
    let log = options(&topic).connect_blocking().unwrap();
    let send = |bytes| {
        block_on(log.producer().send(Record::new("a", vec![7; bytes])))
            .map(drop)
            .map_err(|error| error.kind())
    };
    assert_eq!(send(2_000_000), Ok(()));
    assert_eq!(send(4_000_000), Err(ErrorKind::TooLarge));
    assert_eq!(send(1), Ok(()));
    assert!(log.cleanup_policy().is_unknown);
    assert!(read(&log).unwrap() > 0);
    assert_eq!(consume(&log).unwrap(), 2);
    assert_eq!(block_on(log.lag(&topic)).unwrap(), [0]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_consumer_without_describe_configs_logs_that_once() {
    collect_logs();
    let topics = [(); 4].map(|()| minimal_topic(&[]));
    // Logs with the same properties share the warning, so these must differ from those of other tests.
    let connect = |topic: &String| {
        let options = options(topic).set("client.rack", &topics[0]);
        options.park_retention(Duration::MAX).connect_blocking()
    };
    let [source, park, controls, progress] = topics.each_ref().map(|it| connect(it).unwrap());
    block_on(source.producer().send(Record::new("a", "1"))).unwrap();
    let builder = source.subscribe(topic_name("minimal")).on_exhausted(Policy::park(park));
    let builder = builder.controls(controls).progress_overflow(progress).until_end();
    assert_eq!(promptly(builder.run(|_| async { Ok::<_, Error>(()) })).unwrap().records_done, 1);
    let lines = topics.iter().flat_map(|topic| take_logs(topic));
    let lines: Vec<_> = lines.filter(|line| line.contains("uthoriz")).collect();
    assert!(matches!(&lines[..], [line] if line.contains("DescribeConfigs")), "{lines:?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn without_describe_configs_the_production_call_names_what_each_topic_needs() {
    collect_logs();
    let name = minimal_topic(&[]);
    let source = options(&name).set("client.rack", &name).park_retention(Duration::MAX);
    let source = source.connect_blocking().unwrap();
    let error = block_on(source.subscribe_for_production(&*name)).unwrap_err().to_string();
    assert!(error.contains("max.message.bytes=1114124 is a guess"), "{error}");
    let (user, read) = ("--add --allow-principal User:writer", "--operation Read");
    for grant in [
        format!(
            "--topic {name}-progress {user} {read} --operation Write --operation DescribeConfigs"
        ),
        format!("--topic {name} {user} {read} --operation DescribeConfigs"),
        format!("--group {name} {user} {read}"),
    ] {
        assert!(error.contains(&grant), "{grant}: {error}");
    }

    for role in ["parked", "controls", "progress"] {
        block_on(Admin::new(&broker()).create(&format!("{name}-{role}"), 1, &[]));
    }
    take_logs(&name);
    let builder = block_on(source.subscribe_for_production(&*name)).unwrap();
    promptly(builder.until_end().run(|_| async { Ok::<_, Error>(()) })).unwrap();
    let lines: Vec<_> = take_logs(&name).into_iter().filter(|it| it.contains("uthoriz")).collect();
    let [line] = &lines[..] else { panic!("{lines:?}") };
    for part in [
        "-parked\" needs cleanup.policy=delete, retention.ms=-1, retention.bytes=-1",
        "-controls\" needs cleanup.policy=compact",
        "-progress\" needs cleanup.policy=delete, retention.ms=2592000000",
        "is a guess",
    ] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn without_describe_configs_nothing_is_parked_until_the_retention_is_stated() {
    let name = minimal_topic(&[]);
    for role in ["parked", "controls", "progress"] {
        block_on(Admin::new(&broker()).create(&format!("{name}-{role}"), 1, &[]));
    }
    let source = options(&name).connect_blocking().unwrap();
    let parked = options(&format!("{name}-parked")).connect_blocking().unwrap();
    block_on(source.producer().send(Record::new("a", "1"))).unwrap();
    let fail = |_| async { Err::<(), _>(Failure::permanent("invalid")) };
    let plain = source.subscribe(&*name).on_exhausted(Policy::park(parked.clone())).until_end();
    assert_eq!(promptly(plain.run(fail)).unwrap_err().kind(), ErrorKind::Config);
    let refused = block_on(source.subscribe_for_production(&*name)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Config);
    assert_eq!(block_on(parked.ends(Position::End)).unwrap(), [Offset::ZERO]);

    let source = options(&name).park_retention(Duration::from_secs(3600));
    let source = source.connect_blocking().unwrap();
    assert_eq!(source.cleanup_policy().retain_for, None);
    let builder = block_on(source.subscribe_for_production(&*name)).unwrap();
    assert_eq!(promptly(builder.until_end().run(fail)).unwrap().records_parked, 1);
}

/// The user has no right on the group id of the client that reads the backlog.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_isolated_group_catches_up_with_the_rights_for_consuming() {
    let log = options(&minimal_topic(&[])).connect_blocking().unwrap();
    let keys = repeat_n("hot", 20_000).chain(["cold"]);
    block_on(log.append(Batch::many(keys.map(|key| (Partition::new(0), Record::new(key, ""))))));
    let builder = log.subscribe(topic_name("minimal")).budget(Budget::new(1_000, 1 << 20));
    let consumer = builder.until_end().build().unwrap();
    let handle = consumer.handle();
    handle.pause_group("hot");
    let run = consumer.run(move |turn: Turn| {
        if turn.group().is_some_and(|group| group == "cold") {
            handle.resume_group("hot");
        }
        async { Ok::<_, Error>(()) }
    });
    let summary = promptly(run).unwrap();
    assert_eq!((summary.records_done, summary.isolations), (20_001, 1));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_that_may_not_read_names_its_router_even_for_an_empty_topic() {
    let topic = topic_name("blind");
    block_on(Admin::new(&broker()).create(&topic, 4, &[]));
    let send = |options: KafkaOptions| {
        promptly(options.connect_blocking().unwrap().producer().send(Record::new("a", "1")))
    };
    let error = send(options(&topic)).unwrap_err().into_parts().1;
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert!(["grant Read", "router`"].iter().all(|it| error.to_string().contains(it)), "{error}");
    assert_eq!(send(options(&topic).router(Murmur2)).unwrap().offset, Offset::ZERO);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_existing_topic_needs_no_create_right() {
    let create = |topic: &str| options(topic).create(NonZeroU32::MIN, 1).connect_blocking();
    create(&minimal_topic(&[])).unwrap();
    assert_eq!(create(&topic_name("minimal")).unwrap_err().kind(), ErrorKind::Denied);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_compacted_park_topic_is_named_without_describe_configs() {
    let source = options(&minimal_topic(&[])).connect_blocking().unwrap();
    let park = options(&minimal_topic(&[("cleanup.policy", "compact")]));
    let park = park.park_retention(Duration::MAX).connect_blocking().unwrap();
    block_on(source.producer().send(Record::new("a", "1"))).unwrap();
    let consumer = source.subscribe(topic_name("minimal")).on_exhausted(Policy::park(park));
    let error = promptly(consumer.until_end().run(|_| async { Ok::<_, Error>(()) })).unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("compact"), "{error:?}");
}
