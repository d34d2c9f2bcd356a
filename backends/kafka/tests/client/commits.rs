//! Goal: commits that other programs copy, move or read lose nothing and replay nothing silently.
//! Method: a plain client writes them as MirrorMaker 2 and Kafka's tools do.

use std::hash::Hasher;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use futures::executor::block_on;
use procession_core::{Error, ErrorKind, Offset, Progress, Record, Start};
use rdkafka::ClientConfig;
use rdkafka::TopicPartitionList;
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{CommitMode, Consumer};
use siphasher::sip::SipHasher13;

use crate::support::{Admin, Site, broker, collect_logs, take_logs};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_mirrored_commit_resumes_at_its_offset() {
    let (source, text) = handled_100();
    for text in [without_origin(&text), text] {
        for offset in [100, 95] {
            let mut mirror = site(110);
            mirror.subscription.clone_from(&source.subscription);
            commit(&mirror, offset, &text);
            let left = 110 - offset as u64;
            assert_eq!(block_on(mirror.log().lag(&mirror.subscription)).unwrap(), [left]);
            assert_eq!(mirror.finish("m"), left, "at {offset}: {text}");
            assert_logged(&mirror, "copied from another topic");
        }
    }
}

/// As on another cluster: the source topic is unknown, and the group has never had a member.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_mirrored_commit_resumes_at_its_offset_where_its_source_is_unknown() {
    let (source, text) = handled_100();
    Admin::new(&broker()).recreate(&broker(), &source.topic, 1);
    for text in [without_origin(&text), text] {
        let mirror = site(110);
        commit(&mirror, 100, &text);
        assert_eq!(mirror.finish("m"), 10, "{text}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_late_commit_for_a_deleted_topic_is_discarded_and_logged() {
    let (site, text) = handled_100();
    Admin::new(&broker()).recreate(&broker(), &site.topic, 1);
    site.fill(1, 110);
    for text in [text.clone(), without_origin(&text)] {
        commit(&site, 100, &text);
        assert_eq!(site.finish("m"), 110, "{text}");
    }
    assert_logged(&site, "recreated");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn metadata_that_is_ignored_is_logged() {
    let (site, text) = handled_100();
    for (text, said) in [(&*text, "was moved"), ("bAAAAAAAAAAB", "cannot be decoded")] {
        commit(&site, 40, text);
        assert_eq!(site.finish("m"), 60);
        assert_logged(&site, said);
    }
}

/// When the offsets of an empty group expire, the broker deletes the group.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_start_after_the_offsets_are_gone_is_logged_with_its_position() {
    let (site, _) = handled_100();
    site.fill(1, 10);
    let admin: AdminClient<DefaultClientContext> =
        ClientConfig::new().set("bootstrap.servers", broker()).create().unwrap();
    for (start, records, said) in
        [(Start::Latest, 0, "offset 110"), (Start::Earliest, 110, "offset 0")]
    {
        let deleted = block_on(admin.delete_groups(&[&site.subscription], &AdminOptions::new()));
        deleted.unwrap().remove(0).unwrap();
        let run = site.builder("m").start(start).until_end().run(|_| async { Ok::<_, Error>(()) });
        assert_eq!(block_on(run).unwrap().records_done, records);
        assert_logged(&site, said);
    }
}

/// Its position exists in the new topic too, so no fetch is out of range.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_running_member_stops_when_its_topic_is_recreated() {
    let site = site(0);
    let member = site.join("m1", Duration::ZERO);
    member.wait_for_partitions(1);
    Admin::new(&broker()).recreate(&broker(), &site.topic, 1);
    site.fill(1, 10);
    assert_eq!(member.end().unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(site.finish("m2"), 10);
}

/// Parallel Consumer ignores metadata that is not Base64, and fails on Base64 that it does not know.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn committed_metadata_is_not_valid_base64() {
    let (_, text) = handled_100();
    assert_eq!(text.len() % 4, 1, "{text}");
}

fn site(records: usize) -> Site {
    collect_logs();
    let site = Site::new(&broker(), "commits", 1);
    site.append(0, (0..records).map(|n| Record::new("a", n.to_string())));
    site
}

/// A subscription at offset 100, and the metadata of its commit.
fn handled_100() -> (Site, String) {
    let site = site(100);
    assert_eq!(site.finish("m"), 100);
    let (_, text) = site.committed(1).remove(0);
    (site, text)
}

/// The same commit as the first release wrote it.
fn without_origin(text: &str) -> String {
    let head = BASE64.decode(&text[3..]).unwrap();
    let body = [&head[4..17], &Progress::at(Offset::new(100)).to_bytes()].concat();
    let mut hasher = SipHasher13::new();
    hasher.write(&body);
    format!("pr1{}", BASE64.encode([&hasher.finish().to_le_bytes()[..4], &body].concat()))
}

fn commit(site: &Site, offset: i64, text: &str) {
    let mut list = TopicPartitionList::new();
    let mut element = list.add_partition(&site.topic, 0);
    element.set_offset(rdkafka::Offset::Offset(offset)).unwrap();
    element.set_metadata(text);
    site.outsider().commit(&list, CommitMode::Sync).unwrap();
}

/// Checks and removes what was logged for the subscription.
#[track_caller]
fn assert_logged(site: &Site, said: &str) {
    let lines = take_logs(&site.subscription);
    assert!(lines.iter().any(|line| line.contains(said)), "no {said:?} in {lines:?}");
}
