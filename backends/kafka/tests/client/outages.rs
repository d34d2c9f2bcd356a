//! Goal: brokers that are away, move or refuse cost time, and little else.
//! Method: the cluster inside librdkafka fails on request, under members that go on working.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{
    Budget, Commit, Committed, Epoch, ErrorKind, Key, Log, Offset, OffsetStore, Partition,
    Progress, Ranges, Record, Warning,
};
use rdkafka::mocking::MockCoordinator;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Cluster, PATIENCE, Site, Step};

const QUICK: Duration = Duration::from_millis(2);

#[test]
fn a_broken_connection_repeats_nothing() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "broken", 4);
    let records = site.fill(50, 20);
    let member = site.join("m1", QUICK);
    for part in 1..4 {
        site.events.wait_for(records * part / 4);
        cluster.faults().broker_down(-1).unwrap();
        cluster.faults().broker_up(-1).unwrap();
    }
    site.events.wait_for(records);
    member.leave();
    assert_eq!(site.committed_total(4), records);
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

#[test]
fn leaders_that_move_repeat_nothing() {
    let cluster = Cluster::new(3);
    let site =
        Site::mocked(&cluster, "leaders", 4).set("topic.metadata.refresh.fast.interval.ms", 20);
    let records = site.fill(50, 20);
    let member = site.join("m1", QUICK);
    for part in 1..4 {
        site.events.wait_for(records * part / 4);
        for partition in 0..4 {
            let leader = 1 + (partition + part as i32) % 3;
            cluster.faults().partition_leader(&site.topic, partition, Some(leader)).unwrap();
        }
    }
    site.events.wait_for(records);
    member.leave();
    assert_eq!(site.committed_total(4), records);
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

/// Goal: a partition that cannot be read costs the others nothing. Method: one without a leader, of which
/// something is finished above its offset: whoever claims it asks where its log ends.
#[test]
fn a_partition_without_a_leader_keeps_no_other_waiting_and_is_claimed_when_it_has_one() {
    let cluster = Cluster::new(1);
    let site =
        Site::mocked(&cluster, "leaderless", 2).set("topic.metadata.refresh.fast.interval.ms", 20);
    for partition in 0..2 {
        let record = |n: u32| Record::new(format!("g{partition}"), n.to_string());
        site.append(partition, (0..10).map(record));
    }
    block_on(async {
        let log = site.log();
        let (store, subscription) = (log.store(), site.subscription.as_str().into());
        let key = Key { subscription, log: log.info().uuid, partition: Partition::new(0) };
        // A last partition without progress would count as added, and its keys would wait for the first.
        let last = Key { partition: Partition::new(1), ..key.clone() };
        store.claim(&last, Epoch::FIRST, Some(Offset::ZERO)).await.unwrap();
        let (epoch, _) =
            store.claim(&key, Epoch::FIRST, Some(Offset::ZERO)).await.unwrap().unwrap();
        let mut done = Ranges::default();
        done.push(Offset::new(5), Offset::new(10));
        let progress = &Progress::with_done(Offset::ZERO, done);
        let commit = Commit { key: &key, epoch, progress };
        assert!(matches!(store.commit(&[commit]).await.unwrap()[..], [Committed::Done]));
    });
    let builder = site.builder("m1");
    cluster.faults().partition_leader(&site.topic, 0, None).unwrap();
    let member = site.run(builder, |_| crate::support::sleep(QUICK));
    site.events.wait_for(10);
    cluster.faults().partition_leader(&site.topic, 0, Some(1)).unwrap();
    site.events.wait_for(15);
    assert_eq!(member.leave().records_done, 15);
}

#[test]
fn a_member_without_its_coordinator_starts_nothing_once_its_session_is_over() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "session", 4).set("session.timeout.ms", 1000);
    let records = site.fill(100, 20);
    let member = site.join("m1", QUICK);
    site.events.wait_for(100);
    cluster.faults().broker_down(-1).unwrap();
    let revoked = |steps: &[Step]| steps.iter().filter(|s| matches!(s, Step::Revoked(_))).count();
    site.events.wait("end of the session", |steps| revoked(steps) == 4);
    cluster.faults().broker_up(-1).unwrap();
    site.wait_for_commits(4, records);
    member.leave();
    assert_eq!(site.committed_total(4), records);

    let mut owned = [false; 4];
    for step in site.events.steps() {
        match step {
            Step::Assigned(of) => owned[of.partition.get() as usize] = true,
            Step::Revoked(of) => owned[of.partition.get() as usize] = false,
            Step::Begun((of, offset)) => {
                assert!(owned[of.partition.get() as usize], "{of} {offset} began without a claim");
            }
            Step::Done(_) => {}
        }
    }
    site.assert_sound(None);
}

/// Goal: who may have been given up starts nothing, though it still reaches the leaders of its partitions. Method:
/// the group is formed again, during which librdkafka looks at no session, and its coordinator takes nothing.
#[test]
fn a_member_whose_coordinator_is_away_during_a_rebalance_starts_nothing_after_a_while() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "apart", 4).set("session.timeout.ms", 2000);
    let records = site.fill(20, 500);
    let (warn, warned) = channel();
    let builder = site.builder("m1").on_warning(move |warning| drop(warn.send(warning.clone())));
    let member = site.run(builder, |_| crate::support::sleep(Duration::from_millis(10)));
    site.wait_for_commits(4, 100);
    let away = [Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE; 10_000];
    let apis = [Api::JoinGroup, Api::OffsetCommit];
    for api in apis {
        cluster.faults().request_errors(api, &away);
    }
    let rebalance = [Answer::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS];
    cluster.faults().request_errors(Api::Heartbeat, &rebalance);
    member.wait("end of the turns", |handle| handle.counts().turns_open == 0);
    assert!(site.events.done().len() < records, "it went on to the end");
    let waits =
        |warning| matches!(warning, Warning::MemberWaits { why } if why.contains("no turn"));
    let mut warnings = std::iter::from_fn(|| warned.recv_timeout(PATIENCE).ok());
    let warning = warnings.find(|warning| !matches!(warning, Warning::CommitFailed { .. }));
    assert!(waits(warning.unwrap()), "and says so");
    for api in apis {
        cluster.faults().clear_request_errors(api);
    }
    site.wait_for_commits(4, records);
    member.leave();
    site.assert_sound(None);
}

#[test]
fn commits_that_are_refused_or_unanswered_are_made_again() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "refused", 4);
    let records = site.fill(50, 20);
    let member = site.join("m1", QUICK);
    let trouble = [
        Answer::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS,
        Answer::RD_KAFKA_RESP_ERR__TRANSPORT,
        Answer::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT,
        Answer::RD_KAFKA_RESP_ERR_NOT_COORDINATOR,
        Answer::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS,
        Answer::RD_KAFKA_RESP_ERR_UNKNOWN,
    ];
    // Before the claims have gone through, and later.
    cluster.faults().request_errors(Api::OffsetCommit, &trouble);
    cluster.faults().request_errors(Api::OffsetFetch, &trouble[..4]);
    site.events.wait_for(records / 2);
    cluster.faults().request_errors(Api::OffsetCommit, &trouble);
    site.events.wait_for(records);
    member.leave();
    assert_eq!(site.committed_total(4), records);
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

#[test]
fn a_commit_whose_connection_breaks_does_not_cost_the_session() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "livelock", 4);
    let member = site.join("m1", QUICK);
    member.wait_for_partitions(4);
    let mut records = 0;
    for _ in 0..3 {
        cluster.faults().request_errors(Api::OffsetCommit, &[Answer::RD_KAFKA_RESP_ERR__TRANSPORT]);
        records += site.fill(4, 10);
        site.wait_for_commits(4, records);
    }
    let steps = site.events.steps();
    assert!(!steps.iter().any(|step| matches!(step, Step::Revoked(_))), "the session was lost");
    member.leave();
}

#[test]
fn a_member_that_the_group_has_forgotten_comes_back() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "forgotten", 4).set("session.timeout.ms", 1500);
    let records = site.fill(50, 20);
    let member = site.join("m1", QUICK);
    for (part, api, answer) in [
        (1, Api::Heartbeat, Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID),
        (2, Api::OffsetCommit, Answer::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION),
        (3, Api::OffsetCommit, Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID),
    ] {
        site.events.wait_for(records * part / 4);
        cluster.faults().request_errors(api, &[answer]);
    }
    site.wait_for_commits(4, records);
    member.leave();
    site.assert_sound(None);
}

/// Goal: what comes back is read on, though it was paused when it was lost. Method: no turn ends until the member
/// has no room and asks for nothing more; then the group forgets it.
#[test]
fn partitions_that_were_paused_when_they_were_lost_are_read_on_when_they_come_back() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "paused", 4).set("session.timeout.ms", 1500);
    // More than finds room in the reserves, 16 MiB.
    for partition in 0..4 {
        site.append(partition, (0..12).map(|n| Record::new(n.to_string(), vec![7; 500_000])));
    }
    let open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&open);
    let member = site.run(site.builder("m1").budget(Budget::new(4, 1 << 20)), move |_| {
        let gate = Arc::clone(&gate);
        async move {
            while !gate.load(Ordering::SeqCst) {
                crate::support::sleep(QUICK).await;
            }
        }
    });
    site.events.wait("turn of each partition", |steps| steps.len() == 8);
    let deadline = Instant::now() + PATIENCE;
    while cluster.is_read_within(Duration::from_millis(500)) {
        assert!(Instant::now() < deadline, "nothing is paused: {:?}", member.handle.load());
    }
    cluster.faults().request_errors(Api::Heartbeat, &[Answer::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID]);
    let assigned = |steps: &[Step]| steps.iter().filter(|s| matches!(s, Step::Assigned(_))).count();
    site.events.wait("return of the partitions", |steps| assigned(steps) == 8);
    open.store(true, Ordering::SeqCst);
    site.wait_for_commits(4, 48);
    member.leave();
    site.assert_sound(None);
}

#[test]
fn a_commit_that_may_not_be_made_ends_the_run_and_says_why() {
    for (answer, kind) in [
        (Answer::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED, ErrorKind::Denied),
        (Answer::RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE, ErrorKind::TooLarge),
    ] {
        let cluster = Cluster::new(1);
        let site = Site::mocked(&cluster, "denied", 1).without_repeated_commits();
        let member = site.join("m1", QUICK);
        member.wait_for_partitions(1);
        cluster.faults().request_errors(Api::OffsetCommit, &[answer; 8]);
        site.fill(1, 1);
        assert_eq!(member.end().unwrap_err().kind(), kind);
    }
}

// ---- Closing -------------------------------------------------------------------------------

/// Far below any time-out of Kafka's, far above what a busy machine needs.
const SOON: Duration = Duration::from_secs(10);

#[test]
fn a_member_can_leave_before_it_has_joined() {
    let cluster = Cluster::with_slow_groups(1);
    let site = Site::mocked(&cluster, "early", 1);
    // The coordinator of the second group is nowhere to be found.
    for coordinator in [1, 7] {
        let group = MockCoordinator::Group(site.subscription.clone());
        cluster.faults().coordinator(group, coordinator).unwrap();
        let member = site.join("m1", QUICK);
        let begun = Instant::now();
        member.leave();
        assert!(begun.elapsed() < SOON, "took {:?}", begun.elapsed());
    }
}

/// Goal: whoever starts a killed program again is not left in silence for the rest of its session. Method: a group
/// that answers late.
#[test]
fn a_member_that_is_given_nothing_for_long_says_why_that_may_be() {
    let cluster = Cluster::with_slow_groups(1);
    let site = Site::mocked(&cluster, "patient", 1);
    let (warn, warned) = channel();
    let builder = site.builder("m1").on_warning(move |warning| drop(warn.send(warning.clone())));
    let member = site.run(builder, |_| async {});
    let Ok(Warning::MemberWaits { why }) = warned.recv_timeout(PATIENCE) else { panic!("silence") };
    assert!(why.contains("killed") && why.contains("3s"), "{why}");
    member.wait_for_partitions(1);
    member.leave();
    assert_eq!(warned.try_iter().count(), 0, "told once");
}

#[test]
fn leaving_does_not_wait_for_a_coordinator_that_is_away() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "away", 1);
    site.fill(1, 10);
    let builder = site.builder("m1").drain_within(Duration::from_secs(1));
    let member = site.run(builder, |_| crate::support::sleep(QUICK));
    site.events.wait_for(10);
    cluster.faults().broker_down(-1).unwrap();
    let begun = Instant::now();
    member.handle.request_shutdown();
    // Whether the last commit came through in time is chance; if not, it is said.
    if let Err(error) = member.end() {
        assert!(error.is_retryable(), "{error:?}");
    }
    assert!(begun.elapsed() < SOON, "took {:?}", begun.elapsed());
}
