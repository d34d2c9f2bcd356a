//! `subscribe_for_production`: its topics, and the checks of a subscription's own topics.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::production::Setup;
use procession_core::{
    ConsumerBuilder, Error, Failure, Log, Policy, Record, SeekTo, Summary, Turn,
};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, ConfigSource, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::types::RDKafkaApiKey;

use crate::support::{
    Admin, Cluster, PATIENCE, broker, collect_logs, proxy, take_logs, topic_name,
};

/// A topic with one bad record and one good one. The subscription has the same name.
fn source(properties: &[(&str, &str)]) -> (KafkaLog, String) {
    let name = topic_name("production");
    block_on(Admin::new(&broker()).create(&name, 2, properties));
    let log = KafkaLog::connect(broker(), &name).connect_blocking().unwrap();
    for record in [Record::new("a", "bad"), Record::new("b", "good")] {
        block_on(log.producer().send(record)).unwrap();
    }
    (log, name)
}

fn subscribe(log: &KafkaLog, name: &str) -> Result<ConsumerBuilder, Error> {
    block_on(log.subscribe_for_production(name))
}

fn run(builder: ConsumerBuilder) -> Summary {
    let handle = async |turn: Turn| match turn.payload() {
        b"bad" => Err(Failure::permanent("bad")),
        _ => Ok(()),
    };
    block_on(builder.until_end().run_local(handle)).unwrap()
}

/// The properties that a topic sets itself.
fn overrides(topic: &str) -> HashMap<String, String> {
    let client: AdminClient<DefaultClientContext> =
        ClientConfig::new().set("bootstrap.servers", broker()).create().unwrap();
    let asked = [ResourceSpecifier::Topic(topic)];
    let mut found = block_on(client.describe_configs(&asked, &AdminOptions::new())).unwrap();
    let entries = found.remove(0).unwrap().entries.into_iter();
    let own = entries.filter(|it| it.source == ConfigSource::DynamicTopic);
    own.map(|it| (it.name, it.value.unwrap_or_default())).collect()
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn replicas_that_start_together_create_the_topics_of_init() {
    let (_, name) = source(&[]);
    collect_logs();
    // Another client id gives each replica its own connections.
    let start = |replica: usize| {
        let options = KafkaLog::connect(broker(), &name).set("client.id", replica.to_string());
        subscribe(&options.connect_blocking().unwrap(), &name).unwrap()
    };
    let [builder, ..] = thread::scope(|scope| {
        [0, 1, 2].map(|it| scope.spawn(move || start(it))).map(|it| it.join().unwrap())
    });
    let logs = take_logs(&name);
    assert_eq!(logs.iter().filter(|it| it.contains("created the log")).count(), 3, "{logs:?}");
    let summary = run(builder);
    assert_eq!((summary.records_done, summary.records_parked), (1, 1));

    assert_eq!(overrides(&format!("{name}-controls"))["cleanup.policy"], "compact");
    let parked = overrides(&format!("{name}-parked"));
    assert_eq!(parked["retention.ms"], "-1");
    assert!(!parked.contains_key("min.insync.replicas"), "{parked:?}");
    let progress = KafkaLog::connect(broker(), format!("{name}-progress")).connect_blocking();
    let retention = progress.unwrap().cleanup_policy().retain_for;
    assert_eq!(retention, Some(Duration::from_secs(30 * 24 * 3600)));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_topics_that_version_0_1_6_created_are_accepted_unchanged() {
    let (log, name) = source(&[]);
    let topics = [
        ("parked", "delete", "-1", "1114124"),
        ("controls", "compact", "-1", "1048588"),
        ("progress", "delete", "2592000000", "1048588"),
    ];
    for (role, cleanup, retain_ms, size) in topics {
        let properties =
            [("cleanup.policy", cleanup), ("retention.ms", retain_ms), ("max.message.bytes", size)];
        block_on(Admin::new(&broker()).create(&format!("{name}-{role}"), 1, &properties));
    }
    let limited = KafkaLog::connect(broker(), &name).park_retention(Duration::from_secs(3600));
    for log in [log, limited.connect_blocking().unwrap()] {
        let mut setup = Setup::new(&*name).unwrap();
        let [parked, ..] = block_on(log.set_up(&[], &mut setup)).unwrap().unwrap();
        assert!(setup.problems().is_empty() && setup.adaptations().is_empty(), "{setup:?}");
        assert_eq!(parked.cleanup_policy().retain_for, None);
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_in_sync_count_that_the_source_sets_is_copied() {
    let (log, name) = source(&[("min.insync.replicas", "1")]);
    drop(subscribe(&log, &name).unwrap());
    assert_eq!(overrides(&format!("{name}-parked"))["min.insync.replicas"], "1");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn each_error_about_a_deleted_park_topic_leads_to_steps_that_work() {
    const SECTION: &str = "After losing a park log";
    let (log, name) = source(&[]);
    run(subscribe(&log, &name).unwrap());
    let (admin, park_topic) = (Admin::new(&broker()), format!("{name}-parked"));
    let parked = KafkaLog::connect(broker(), &park_topic);
    block_on(log.producer().send(Record::new("b", "delete"))).unwrap();
    let running = subscribe(&log, &name).unwrap().run_local(async |_| {
        admin.delete(&park_topic).await;
        Ok::<_, Error>(())
    });
    let error = block_on(running).unwrap_err().to_string();
    assert!(error.contains(SECTION) && error.contains(&park_topic), "{error}");
    while parked.clone().connect_blocking().is_ok() {}

    let error = subscribe(&log, &name).unwrap_err().to_string();
    assert!(error.contains("keys are parked") && error.contains("kafka-topics.sh"), "{error}");
    assert!(error.contains(SECTION), "{error}");
    parked.connect_blocking().unwrap_err();

    block_on(admin.create(&park_topic, 1, &[("retention.ms", "-1")]));
    let start = subscribe(&log, &name).unwrap().run_local(async |_| Ok::<_, Error>(()));
    let error = block_on(start).unwrap_err().to_string();
    assert!(error.contains(SECTION), "{error}");
    block_on(log.offsets(&*name).seek(SeekTo::Earliest).execute()).unwrap();
    assert_eq!(run(subscribe(&log, &name).unwrap().abandon_letters()).records_parked, 1);
    assert_eq!(run(subscribe(&log, &name).unwrap()).records_parked, 0);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_consumer_that_parks_is_refused_while_another_client_is_in_its_group() {
    let (log, name) = source(&[]);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker()).set("group.id", &name);
    let old: BaseConsumer = config.set("client.id", "old-service").create().unwrap();
    old.subscribe(&[&name]).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while old.assignment().unwrap().count() == 0 {
        assert!(Instant::now() < deadline);
        old.poll(Duration::from_millis(50));
    }
    let error = subscribe(&log, &name).unwrap_err().to_string();
    assert!(error.contains("old-service@") && error.contains("stop them all"), "{error}");
    // `init` may run before the old members stop.
    let mut setup = Setup::new(&*name).unwrap();
    block_on(log.set_up(&[], &mut setup)).unwrap();
    assert!(setup.problems().is_empty(), "{setup}");

    drop(old);
    while !block_on(log.members(&name)).unwrap().is_empty() {
        assert!(Instant::now() < deadline);
    }
    // A member of procession refuses no other.
    let first = subscribe(&log, &name).unwrap().until_end();
    block_on(first.run_local(async |_| log.subscribe_for_production(&*name).await.map(drop)))
        .unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn only_a_setting_that_would_lose_records_refuses_the_consumer() {
    let (log, name) = source(&[]);
    let (admin, week) = (Admin::new(&broker()), [("retention.ms", "604800000")]);
    block_on(admin.create(&format!("{name}-a-parked"), 1, &week));
    let error = subscribe(&log, &format!("{name}-a")).unwrap_err().to_string();
    assert!(error.contains("--alter --add-config retention.ms=-1"), "{error}");

    collect_logs();
    block_on(admin.create(&format!("{name}-b-progress"), 1, &week));
    assert_eq!(run(subscribe(&log, &format!("{name}-b")).unwrap()).records_parked, 1);
    let logs = take_logs(&format!("{name}-b-progress"));
    assert!(logs.iter().any(|it| it.contains("but needs 2592000000")), "{logs:?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_first_claim_does_not_wait_for_the_producer_id_of_the_park_topic() {
    let (_, name) = source(&[]);
    let (sender, producer_ids) = mpsc::channel();
    let brokers = proxy(&broker(), move |request, _| {
        if request.is(RDKafkaApiKey::InitProducerId) {
            let _ = sender.send(());
        }
    });
    let log = KafkaLog::connect(brokers, &name).connect_blocking().unwrap();
    let builder = subscribe(&log, &name).unwrap();
    producer_ids.recv_timeout(PATIENCE).expect("no producer has started before the run");
    assert_eq!(run(builder).records_done, 1);
    // One more copies the offsets to the controls topic, which no claim waits for.
    assert_eq!(producer_ids.try_iter().count(), 1, "the claims have used another producer");
}

#[test]
fn a_park_topic_on_another_cluster_gets_a_warning() {
    collect_logs();
    let (production, staging) = (Cluster::new(1), Cluster::new(1));
    let topic = |cluster: &Cluster| {
        let name = topic_name("environment");
        cluster.create(&name, 1);
        KafkaLog::connect(cluster.brokers(), name).connect_blocking().unwrap()
    };
    let source = topic(&production);
    for (cluster, is_warned) in [(&production, false), (&staging, true)] {
        let parked = topic(cluster);
        let name = parked.info().name.clone();
        drop(source.subscribe("billing").on_exhausted(Policy::park(parked)).build().unwrap());
        let logs = take_logs(&name);
        assert_eq!(
            logs.iter().any(|it| it.contains("not in the source's Kafka cluster")),
            is_warned
        );
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_topic_that_a_broker_is_slow_to_show_is_a_reason_to_try_again() {
    let (_, name) = source(&[]);
    let hides = Arc::new(AtomicBool::new(true));
    let is_hiding = Arc::clone(&hides);
    let brokers = hiding_park_topic(&name, move || is_hiding.load(SeqCst));
    let options = KafkaLog::connect(brokers, &name).connect_within(Duration::from_secs(5));
    let log = options.connect_blocking().unwrap();
    let error = subscribe(&log, &name).err().unwrap();
    assert!(error.is_retryable(), "{error:?}");
    hides.store(false, SeqCst);
    assert_eq!(run(subscribe(&log, &name).unwrap()).records_done, 1);
}

/// Any of the first requests for the topic can reach a broker that has not learnt of it yet.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_topic_that_only_some_brokers_show_is_not_taken_for_missing() {
    let check = |first: usize| {
        let ((_, name), requests) = (source(&[]), AtomicUsize::new(0));
        let hides = move || (first..first + 4).contains(&requests.fetch_add(1, SeqCst));
        let log = KafkaLog::connect(hiding_park_topic(&name, hides), &name).connect_blocking();
        let error = subscribe(&log.unwrap(), &name).err();
        assert!(error.as_ref().is_none_or(Error::is_retryable), "from {first}: {error:?}");
    };
    thread::scope(|scope| (0..6).for_each(|first| _ = scope.spawn(move || check(first))));
}

/// A proxy whose metadata lacks the subscription's park topic whenever `hides` says so.
fn hiding_park_topic(name: &str, hides: impl Fn() -> bool + Send + Sync + 'static) -> String {
    const UNKNOWN_TOPIC: [u8; 2] = 3_i16.to_be_bytes();
    let parked = format!("{name}-parked");
    proxy(&broker(), move |request, response| {
        if request.is(RDKafkaApiKey::Metadata)
            && let Some(at) = response.windows(parked.len()).position(|it| it == parked.as_bytes())
            && hides()
        {
            // A topic's error precedes the length of its name, which takes one byte from version 9 on.
            let at = at - if request.version() >= 9 { 3 } else { 4 };
            response[at..at + 2].copy_from_slice(&UNKNOWN_TOPIC);
        }
    })
}
