//! A member whose brokers refuse logins or requests, or return no records.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use procession_core::{ConsumerBuilder, ErrorKind, HealthProblem, Record};
use procession_kafka::Protocol;
use procession_memory::MemoryStore;
use rdkafka::bindings::rd_kafka_topic_partition_get_leader_epoch;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::QUICK;
use crate::proxy::Proxy;
use crate::support::{Cluster, PATIENCE, Site, broker, sleep};

const CONSUMER_GROUP_HEARTBEAT: i16 = 68;

fn proxied(purpose: &str) -> (Cluster, Arc<Proxy>, Site) {
    let cluster = Cluster::new(1);
    cluster.faults().apiversion(Api::Fetch, Some(0), Some(4)).unwrap();
    let proxy = Proxy::before(&cluster.brokers());
    let site = Site::at(proxy.address.to_string(), purpose).set("session.timeout.ms", 3000);
    cluster.create(&site.topic, 1);
    (cluster, proxy, site)
}

fn with_login(site: Site) -> Site {
    site.set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "user")
        .set("sasl.password", "secret")
}

fn with_warnings(builder: ConsumerBuilder) -> (ConsumerBuilder, Receiver<String>) {
    let (warn, warnings) = channel();
    (builder.on_warning(move |warning| drop(warn.send(warning.to_string()))), warnings)
}

/// Waits for a warning that contains `part`.
#[track_caller]
fn warning(warnings: &Receiver<String>, part: &str) -> String {
    std::iter::from_fn(|| warnings.recv_timeout(PATIENCE).ok())
        .find(|warning| warning.contains(part))
        .expect("no such warning")
}

#[test]
fn refused_logins_are_retried_after_earlier_ones_succeeded() {
    let (cluster, proxy, site) = proxied("logins");
    let site = with_login(site);
    let member = site.join("m1", QUICK);
    site.events.wait_for(site.fill(2, 5));
    proxy.refusals.store(8, Ordering::SeqCst);
    cluster.faults().broker_down(-1).unwrap();
    cluster.faults().broker_up(-1).unwrap();
    member.wait("refusals", |_| proxy.refusals.load(Ordering::SeqCst) == 0);
    site.fill(2, 5);
    member.wait("records", |_| site.events.done().len() == 20);
    member.leave();
}

#[test]
fn a_restart_needs_few_logins() {
    let (cluster, proxy, site) = proxied("few");
    let mut direct = Site::at(cluster.brokers(), "few").set("session.timeout.ms", 3000);
    (direct.topic, direct.subscription) = (site.topic.clone(), site.subscription.clone());
    direct.fill(1, 1);
    assert_eq!(direct.finish("m1"), 1);
    let site = with_login(site);
    let member = site.join("m2", QUICK);
    site.events.wait_for(direct.fill(1, 1));
    member.leave();
    // Five without a retry: two for the log and three for the member.
    let logins = proxy.logins.load(Ordering::SeqCst);
    println!("{logins} logins");
    assert!(logins <= 7, "{logins} logins");
}

#[test]
fn a_full_group_or_a_throttled_request_is_retried() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "full", 1);
    let records = site.fill(2, 5);
    let throttled = Answer::RD_KAFKA_RESP_ERR_POLICY_VIOLATION;
    let full = Answer::RD_KAFKA_RESP_ERR_GROUP_MAX_SIZE_REACHED;
    cluster.faults().request_errors(Api::JoinGroup, &[full, throttled]);
    for api in [Api::Fetch, Api::OffsetCommit] {
        cluster.faults().request_errors(api, &[throttled]);
    }
    let (builder, warnings) = with_warnings(site.builder("m1"));
    let member = site.run(builder, |_| async {});
    member.wait("records", |_| site.events.done().len() == records);
    member.leave();
    let waits = warning(&warnings, "no partitions are assigned yet");
    assert!(waits.contains("JoinGroup failed"), "{waits}");
}

#[test]
fn a_request_that_can_never_succeed_ends_the_run() {
    for (api, answer, kind) in [
        (Api::JoinGroup, Answer::RD_KAFKA_RESP_ERR_UNSUPPORTED_VERSION, ErrorKind::Unsupported),
        (Api::JoinGroup, Answer::RD_KAFKA_RESP_ERR_INVALID_GROUP_ID, ErrorKind::Config),
        (Api::Fetch, Answer::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE, ErrorKind::TooLarge),
    ] {
        let cluster = Cluster::new(1);
        let site = Site::mocked(&cluster, "never", 1);
        cluster.faults().request_errors(api, &[answer; 1000]);
        assert_eq!(site.join("m1", QUICK).end().unwrap_err().kind(), kind, "{answer:?}");
    }
}

#[test]
fn refused_commit_metadata_is_reported_with_the_setting() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "metadata", 1);
    let too_large = [Answer::RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE; 8];
    cluster.faults().request_errors(Api::OffsetCommit, &too_large);
    let error = site.join("m1", QUICK).end().unwrap_err().to_string();
    for part in ["progress_bytes_max`", "1024"] {
        assert!(error.contains(part), "{error}");
    }
}

/// Before Kafka 3.8, a read from tiered storage is abandoned after the fetch's wait.
#[test]
fn the_fetch_wait_grows_while_fetches_return_nothing() {
    let (_cluster, proxy, site) = proxied("tiered");
    let records = site.fill(2, 5);
    proxy.storage_latency_ms.store(400, Ordering::SeqCst);
    let member = site.join("m1", QUICK);
    site.events.wait_for(records);
    member.leave();
    site.assert_sound(Some(0));
}

#[test]
fn a_chosen_fetch_wait_that_returns_nothing_is_reported() {
    let (_cluster, proxy, site) = proxied("chosen");
    let site = site.set("fetch.wait.max.ms", 50);
    let records = site.fill(2, 5);
    proxy.storage_latency_ms.store(400, Ordering::SeqCst);
    let (builder, warnings) = with_warnings(site.builder("m1"));
    let member = site.run(builder, |_| async {});
    assert!(warning(&warnings, "`fetch.wait.max.ms`").contains(&site.topic));
    assert!(!member.handle.health().ready);
    proxy.storage_latency_ms.store(0, Ordering::SeqCst);
    site.events.wait_for(records);
    member.wait("readiness", |handle| handle.health().ready);
    member.leave();
}

/// librdkafka would look for another coordinator forever, and says why only in a debug line.
#[test]
fn the_consumer_protocol_is_refused_before_kafka_4() {
    let cluster = Cluster::new(1);
    cluster.keep_first_version(CONSUMER_GROUP_HEARTBEAT);
    let site = Site::mocked(&cluster, "old", 1).protocol(Protocol::Consumer);
    let error = site.join("m1", QUICK).end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains("needs Kafka 4.0"), "{error}");
}

#[test]
fn a_member_that_has_lost_its_session_is_not_ready_until_it_has_joined_again() {
    for (protocol, heartbeat, join) in [
        (Protocol::Cooperative, Api::Heartbeat as i16, Api::JoinGroup as i16),
        (Protocol::Eager, Api::Heartbeat as i16, Api::JoinGroup as i16),
        (Protocol::Consumer, CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_HEARTBEAT),
    ] {
        let cluster = Cluster::new(1);
        let site = Site::mocked(&cluster, "evicted", 1).protocol(protocol);
        let member = site.join("m1", QUICK);
        member.wait("readiness", |handle| handle.health().ready);
        // The member is evicted, and then cannot join.
        let mut errors = [Answer::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS; 1_000];
        cluster.set_errors(join, &errors);
        errors[0] = Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID;
        cluster.set_errors(heartbeat, if heartbeat == join { &errors } else { &errors[..1] });
        member.wait("the loss", |handle| {
            handle.partitions().is_empty()
                && handle.health().problems == [HealthProblem::SessionLost]
        });
        cluster.set_errors(join, &[]);
        member.wait("readiness", |handle| handle.health().ready);
        site.events.wait_for(site.fill(1, 1));
        member.leave();
    }
}

/// librdkafka ignores the session timeout during a rebalance, and no commit goes to Kafka.
#[test]
fn a_member_with_its_own_store_starts_nothing_without_its_coordinator() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "own-store", 1);
    site.append(0, [Record::new("a", "1")]);
    let (builder, warnings) = with_warnings(site.builder("m1").store(MemoryStore::new()));
    let member = site.run(builder, |_| sleep(Duration::ZERO));
    site.events.wait_for(1);
    let apis = [Api::JoinGroup, Api::OffsetFetch];
    for api in apis {
        let away = [Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE; 10_000];
        cluster.faults().request_errors(api, &away);
    }
    let rebalance = [Answer::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS];
    cluster.faults().request_errors(Api::Heartbeat, &rebalance);
    warning(&warnings, "no turn starts");
    site.append(0, [Record::new("a", "2")]);
    member.wait("the record", |handle| handle.load().held.records == 1);
    assert_eq!(site.events.done().len(), 1);
    for api in apis {
        cluster.faults().clear_request_errors(api);
    }
    site.events.wait_for(2);
    member.leave();
}

/// The next owner compares it with the log, to detect truncation.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
#[expect(unsafe_code, reason = "the wrapper has no accessor for the leader epoch")]
fn commits_carry_the_leader_epoch_across_runs() {
    let site = Site::new(&broker(), "epochs", 1);
    for records in [3, 0, 2] {
        site.fill(1, records);
        assert_eq!(site.finish("m"), records as u64);
        let list = site.committed_list(1);
        // SAFETY: the list is alive, and has one element.
        let epoch = unsafe { rd_kafka_topic_partition_get_leader_epoch((*list.ptr()).elems) };
        assert_eq!(epoch, 0);
    }
}
