//! Shutting down while the brokers are unreachable or the group rebalances.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::QUICK;
use crate::support::{Cluster, PATIENCE, Site, broker, collect_logs, sleep, take_logs};

#[test]
fn a_shutdown_without_brokers_takes_drain_within_and_logs_little() {
    collect_logs();
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "down", 1)
        .set("session.timeout.ms", 45_000)
        .set("reconnect.backoff.max.ms", 10_000);
    let within = Duration::from_secs(4);
    let builder = site.builder("m1").drain_within(within);
    site.fill(1, 1);
    let (finish, finished) = oneshot::channel::<()>();
    let finished = finished.shared();
    let member = site.run(builder, move |_| finished.clone().map(drop));
    member.wait("the turn", |handle| handle.counts().turns_open == 1);
    cluster.faults().broker_down(-1).unwrap();
    drop(finish);
    let begun = Instant::now();
    member.handle.request_shutdown();
    let error = member.end().unwrap_err();
    assert!(begun.elapsed() < 3 * within, "took {:?}", begun.elapsed());
    assert!(error.is_retryable(), "{error:?}");
    let mut lines = take_logs(&cluster.brokers());
    lines.retain(|line| line.starts_with("WARN") || line.starts_with("ERROR"));
    assert!((1..=10).contains(&lines.len()), "{} lines: {:?}", lines.len(), lines.first());
}

#[test]
fn the_last_commit_waits_for_a_rebalance_even_with_a_short_drain() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "rebalancing", 1).without_repeated_commits();
    let builder = site.builder("m1").commit_every(PATIENCE).drain_within(QUICK);
    let member = site.run(builder, |_| async {});
    for records in 1..=2 {
        site.fill(1, 1);
        member.wait("the record", |handle| handle.counts().records_done == records);
    }
    let rebalancing = [Answer::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS; 3];
    cluster.faults().request_errors(Api::OffsetCommit, &rebalancing);
    member.leave();
    assert_eq!(site.committed_total(1), 2);
}

#[test]
fn a_shutdown_succeeds_when_its_last_commit_meets_a_new_generation() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "generation", 1);
    let builder = site.builder("m1").commit_every(PATIENCE).drain_within(QUICK);
    let member = site.run(builder, |_| async {});
    for records in 1..=2 {
        site.fill(1, 1);
        member.wait("the record", |handle| handle.counts().records_done == records);
    }
    let illegal = [Answer::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION];
    cluster.faults().request_errors(Api::OffsetCommit, &illegal);
    assert_eq!(member.leave().records_done, 2);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn members_that_shut_down_during_each_others_rebalances_succeed() {
    let site = Site::new(&broker(), "churn", 6);
    site.fill(60, 500);
    let join = |n: u64| {
        let builder = site.builder(&format!("m{n}")).concurrency(4);
        let builder = if n.is_multiple_of(2) { builder.drain_within(20 * QUICK) } else { builder };
        site.run(builder, |_| sleep(5 * QUICK))
    };
    let mut members = vec![join(0), join(1)];
    for n in 2..12 {
        members[0].wait_for_partitions(1);
        members.push(join(n));
        // Varies the phase of the rebalance in which the shutdown begins.
        futures::executor::block_on(sleep(Duration::from_millis(n * 137 % 700)));
        members.remove(0).leave();
    }
    members.iter().for_each(|member| member.handle.request_shutdown());
    for member in members {
        member.end().unwrap();
    }
}
