//! A consumer resumes from commits written by each release. See `tests/compat/README.md` in the
//! repository root.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use futures::executor::block_on;
use procession_core::{Log, Policy, Record, Turn};
use procession_kafka::KafkaLog;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use siphasher::sip::SipHasher13;

use crate::support::{self, Admin, Cluster, PATIENCE, topic_name};

/// One commit per line: label, offset, metadata. The topic had ten records.
const COMMITS: &str = include_str!("../../fixtures/commits-0.1.0.txt");

/// The topic had 120 records of the key "blocked", which failed at offset 2, and then ten of other keys.
const ISOLATED: &str = include_str!("../../fixtures/commits-6162ec9.txt");

#[test]
fn a_released_commit_with_an_isolated_group_resumes() {
    let cluster = Cluster::new(1);
    cluster.create("orders", 1);
    let log = KafkaLog::connect(cluster.brokers(), "orders").connect_blocking().unwrap();
    let key = |n: u32| if n < 120 { "blocked".to_owned() } else { n.to_string() };
    let sent = log.producer().send_many_blocking((0..131).map(|n| Record::new(key(n), "payload")));
    assert!(sent.iter().all(Result::is_ok));
    let expected: Vec<_> = (2..120).chain([130]).collect();
    assert_eq!(resume(&cluster.brokers(), &log, ISOLATED, "isolated"), expected);
}

#[test]
fn released_commits_resume_on_the_mock_cluster() {
    let cluster = Cluster::new(1);
    cluster.create("orders", 1);
    check_commits(&cluster.brokers(), "orders");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn released_commits_resume_on_a_broker() {
    let (brokers, topic) = (support::broker(), topic_name("compat"));
    block_on(Admin::new(&brokers).create(&topic, 1, &[]));
    check_commits(&brokers, &topic);
}

fn check_commits(brokers: &str, topic: &str) {
    let log = KafkaLog::connect(brokers, topic).connect_blocking().unwrap();
    for n in 0..11 {
        block_on(log.producer().send(Record::new(n.to_string(), "payload"))).unwrap();
    }
    for (label, expected) in [
        ("crashed", vec![2, 5, 6, 10]),
        ("holes", vec![2, 5, 6, 10]),
        ("finished", vec![10]),
        ("forgotten", (0..11).collect()),
    ] {
        assert_eq!(resume(brokers, &log, COMMITS, label), expected, "{label}");
    }
}

/// Commits the line with this label for a new group, and returns the offsets that the group then handles.
fn resume(brokers: &str, log: &KafkaLog, commits: &str, label: &str) -> Vec<u64> {
    let topic = &log.info().name;
    let line = commits.lines().find_map(|line| line.strip_prefix(label)).unwrap();
    let (offset, metadata) = line.trim().split_once(' ').unwrap();
    let mut list = TopicPartitionList::new();
    let mut commit = list.add_partition(topic, 0);
    commit.set_offset(Offset::Offset(offset.parse().unwrap())).unwrap();
    commit.set_metadata(with_topic_id(metadata, topic_id(brokers, topic)));
    let group = topic_name(label);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", brokers).set("group.id", &group);
    config.create::<BaseConsumer>().unwrap().commit(&list, CommitMode::Sync).unwrap();

    let (sender, handled) = mpsc::channel();
    let handler = move |turn: Turn| std::future::ready(sender.send(turn.record().offset.get()));
    block_on(log.subscribe(group).on_exhausted(Policy::Block).until_end().run(handler)).unwrap();
    let mut handled: Vec<_> = handled.try_iter().collect();
    handled.sort_unstable();
    handled
}

/// Replaces the topic id in `pr1` metadata, since a broker gives every new topic a random one.
fn with_topic_id(metadata: &str, id: u32) -> String {
    let checksum = |bytes: &[u8]| (SipHasher13::new().hash(bytes) as u32).to_le_bytes();
    let mut bytes = BASE64.decode(metadata.strip_prefix("pr1").unwrap()).unwrap();
    let (sum, body) = bytes.split_at_mut(4);
    assert_eq!(sum, checksum(body));
    // The id follows the epoch (8 bytes) and the state (1 byte).
    body[9..13].copy_from_slice(&id.to_le_bytes());
    sum.copy_from_slice(&checksum(body));
    format!("pr1{}", BASE64.encode(bytes))
}

/// The topic's UUID, folded to 32 bits as in `pr1`. The rdkafka crate does not expose it.
fn topic_id(brokers: &str, topic: &str) -> u32 {
    let name = [&[topic.len() as u8 + 1], topic.as_bytes()].concat();
    // Metadata (key 3) version 11, correlation id 1, no client id, no tags.
    let header = [0, 3, 0, 11, 0, 0, 0, 1, 0xff, 0xff, 0];
    // One topic, by name, with all flags off.
    let request = [&header[..], &[2], &[0; 16], &name, &[0; 4]].concat();
    let mut stream = TcpStream::connect(brokers.split(',').next().unwrap()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(&[&(request.len() as u32).to_be_bytes(), &request[..]].concat()).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).unwrap();
    // In the response, the UUID follows the name.
    let at = response.windows(name.len()).position(|bytes| bytes == name).unwrap() + name.len();
    let uuid = u128::from_be_bytes(*response[at..].first_chunk().unwrap());
    (uuid ^ (uuid >> 64)) as u32
}
