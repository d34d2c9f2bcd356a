//! Goal: threads and connections do not grow with the number of topics. Method: a child process consumes 100 topics,
//! and counts its own in `/proc/self`.
#![cfg(target_os = "linux")]

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::{ConsumerBuilder, Error};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::{Member, PATIENCE, broker, topic_name, variable};

const TOPICS: usize = 100;
/// Set in the child: how it finds the topics, and the start of their names.
const CHILD: &str = "PROCESSION_MANY_TOPICS";

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_subscription_on_100_topics_uses_few_threads_and_connections() {
    if let Some(task) = variable(CHILD) {
        let (how, prefix) = task.split_once(' ').unwrap();
        return consume_and_count(how, prefix);
    }
    let prefix = topic_name("many");
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker());
    let (admin, producer): (AdminClient<_>, BaseProducer) =
        (config.create().unwrap(), config.create().unwrap());
    let names = names(&prefix);
    let new: Vec<_> =
        names.iter().map(|it| NewTopic::new(it, 1, TopicReplication::Fixed(1))).collect();
    block_on(admin.create_topics(&new, &AdminOptions::new())).unwrap();
    for name in &names {
        producer.send(BaseRecord::to(name).key("key").payload("x")).unwrap();
    }
    producer.flush(PATIENCE).unwrap();
    let name = thread::current().name().unwrap().to_owned();
    let start = |how| {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args([&name, "--exact", "--ignored", "--nocapture"]);
        child.env(CHILD, format!("{how} {prefix}")).stdout(std::process::Stdio::piped());
        child.spawn().unwrap()
    };
    let outputs =
        ["names", "matching", "pattern"].map(|how| start(how).wait_with_output().unwrap());
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    block_on(admin.delete_topics(&names, &AdminOptions::new())).unwrap();
    for output in outputs {
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("threads"), "{text}");
        text.lines().filter(|line| line.contains("sockets")).for_each(|line| println!("{line}"));
    }
}

fn names(prefix: &str) -> Vec<String> {
    (0..TOPICS).map(|number| format!("{prefix}-{number}")).collect()
}

fn consume_and_count(how: &str, prefix: &str) {
    // The mock clusters of the parent's other tests do not close their sockets on exec.
    let inherited = sockets();
    let sockets = || sockets() - inherited;
    let is_started = AtomicBool::new(false);
    let (member, peak) = thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = 0;
            while !is_started.load(Ordering::SeqCst) {
                peak = peak.max(threads());
                thread::park_timeout(Duration::from_millis(2));
            }
            peak
        });
        let started = scope.spawn(|| start(how, prefix)).join();
        is_started.store(true, Ordering::SeqCst);
        (started.unwrap(), sampler.join().unwrap())
    });
    // Each client has a thread and a connection for each broker that it uses.
    let brokers = broker().split(',').count();
    let (idle_max, sockets_max) = (25 + 4 * (brokers - 1), 1 + 4 * brokers);
    member.wait("idle state", |_| threads() <= idle_max && sockets() <= sockets_max);
    println!(
        "{how}: {peak} threads while starting; then {} threads and {} sockets, beside {inherited} inherited",
        threads(),
        sockets()
    );
    assert!(peak <= 60 + 8 * (brokers - 1), "{peak} threads while starting");
    assert_eq!(member.leave().records_done, TOPICS as u64);
}

/// Returns when every record is done, and a status has shown the end of every topic.
fn start(how: &str, prefix: &str) -> Member {
    let (brokers, group) = (broker(), format!("{prefix}-{how}"));
    let pattern = KafkaLog::connect(&brokers, format!("{prefix}-.*"));
    let subscribe = |logs: Vec<KafkaLog>| {
        logs[1..].iter().cloned().fold(logs[0].subscribe(&*group), ConsumerBuilder::log)
    };
    let connect = |name| KafkaLog::connect(&brokers, name).into_future();
    let builder = match how {
        "names" => block_on(try_join_all(names(prefix).into_iter().map(connect))).map(subscribe),
        "matching" => block_on(pattern.matching()).map(subscribe),
        _ => block_on(pattern.subscribe_matching(&*group)),
    };
    let member = Member::start(builder.unwrap().build().unwrap(), |consumer| {
        block_on(consumer.run(|_| async { Ok::<_, Error>(()) }))
    });
    member.wait("records", |handle| handle.counts().records_done == TOPICS as u64);
    member.wait("ends", |handle| {
        block_on(handle.status()).partitions.iter().all(|it| it.end.is_some())
    });
    member
}

fn threads() -> usize {
    fs::read_dir("/proc/self/task").unwrap().count()
}

fn sockets() -> usize {
    let targets =
        fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|it| fs::read_link(it.path()));
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}
