//! Goal: members of one group of Kafka keep order, lose nothing, and repeat only what they must.
//! Method: a recorder beside real members of a real group; its history is judged.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{Budget, Consumer, Error, ErrorKind, Turn, Warning};
use procession_kafka::{KafkaLog, Protocol};

use crate::support::{
    Member, PATIENCE, Site, Step, broker_has_consumer_protocol, sleep, supported,
};

const QUICK: Duration = Duration::from_millis(2);
const PROTOCOLS: [Protocol; 2] = [Protocol::Cooperative, Protocol::Eager];

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn the_consumer_protocol_works_or_names_the_version_that_it_needs() {
    let site = Site::new(&crate::support::broker(), "protocol", 1).protocol(Protocol::Consumer);
    let records = site.fill(1, 1);
    let result = site.run(site.builder("m1").until_end(), |_| async {}).end();
    if broker_has_consumer_protocol() {
        assert_eq!(result.unwrap().records_done, records as u64);
    } else {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        assert!(error.to_string().contains("needs Kafka 4.0"), "{error}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_is_handled_once_and_in_order_and_a_next_run_finds_nothing_left() {
    let brokers = crate::support::broker();
    for protocol in supported([Protocol::Cooperative, Protocol::Eager, Protocol::Consumer]) {
        let site = Site::new(&brokers, "once", 8).protocol(protocol);
        let records = site.fill(50, 20);
        let run = |name| {
            let consumer = site.builder(name).until_end().build().unwrap();
            block_on(consumer.run(|_| async { Ok::<_, Error>(()) })).unwrap()
        };
        let first = run("m1");
        assert_eq!(first.records_done, records as u64, "{protocol:?}");
        assert_eq!(run("m2").records_done, 0, "{protocol:?}");
        let report = site.judge(Some(0));
        assert!(report.is_sound(), "{protocol:?}: {report}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn members_that_come_and_go_by_plan_neither_overlap_nor_lose_nor_repeat() {
    let brokers = crate::support::broker();
    for protocol in PROTOCOLS {
        let site = Site::new(&brokers, "come-and-go", 8).protocol(protocol);
        let records = site.fill(100, 40);
        let first = site.join("m1", Duration::from_millis(20));
        first.wait_for_partitions(8);
        site.events.wait_for(200);
        let second = site.join("m2", Duration::from_millis(20));
        second.wait_for_partitions(4);
        site.events.wait_for(records / 2);
        first.leave();
        second.wait_for_partitions(8);
        site.events.wait_for(records);
        second.leave();
        assert_eq!(site.events.repeats(), 0, "{protocol:?}");
        let report = site.judge(Some(0));
        assert!(report.is_sound(), "{protocol:?}: {report}");
    }
}

/// Goal: a planned stop in the middle of a handoff repeats nothing. Method: real brokers, since the cluster inside
/// librdkafka takes no commits while a group forms, and can have it form for as long as a member waits.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_can_leave_while_its_partitions_move() {
    let brokers = crate::support::broker();
    for protocol in PROTOCOLS {
        let site = Site::new(&brokers, "moving", 4).protocol(protocol);
        let records = site.fill(100, 4);
        let first = site.join("m1", Duration::from_millis(100));
        site.events.wait_for(1);
        // Both are somewhere in the handoff when they are asked to leave.
        let second = site.join("m2", QUICK);
        site.events.wait("handoff", |steps| steps.iter().any(|s| matches!(s, Step::Revoked(_))));
        second.handle.request_shutdown();
        first.leave();
        second.leave();
        let done = site.events.done().len();
        let left = site.finish("m3");
        assert_eq!(left, (records - done) as u64, "what was finished is committed: {protocol:?}");
        let report = site.judge(Some(0));
        assert!(report.is_sound(), "{protocol:?}: {report}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_for_which_no_partition_is_left_is_warned_and_takes_over_when_another_leaves() {
    let brokers = crate::support::broker();
    // Others may drain for a third of that, and let go of something after all.
    let site = Site::new(&brokers, "too-many", 1).set("max.poll.interval.ms", 6000);
    let first = site.join("m1", Duration::ZERO);
    first.wait_for_partitions(1);
    let (warn, warned) = channel();
    let builder = site.builder("m2").on_warning(move |warning| {
        // On a busy machine it may wait for that answer.
        if !matches!(warning, Warning::MemberWaits { .. }) {
            drop(warn.send(warning.clone()));
        }
    });
    let second = site.run(builder, |_| async {});
    assert_eq!(warned.recv_timeout(PATIENCE), Ok(Warning::NothingAssigned));
    first.leave();
    second.wait_for_partitions(1);
    site.events.wait_for(site.fill(1, 1));
    second.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_session_that_the_broker_does_not_allow_ends_the_run_and_says_what_it_allows() {
    let brokers = crate::support::broker();
    // An hour, where half of it is the most that brokers allow by default.
    let site = Site::new(&brokers, "patient", 1)
        .set("session.timeout.ms", 3_600_000)
        .set("max.poll.interval.ms", 3_600_000);
    let error = site.join("m1", Duration::ZERO).end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
    assert!(format!("{error:?}").contains("group.max.session.timeout.ms"), "{error:?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn what_finished_behind_a_stuck_record_is_not_repeated_after_a_crash() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "stuck", 8);
    let records = site.fill(100, 20);
    // The first record of one group never ends; the run is dropped once all others are committed.
    let consumer = site.builder("m1").concurrency(1000).build().unwrap();
    let run = consumer.run(move |turn: Turn| async move {
        if turn.group().is_some_and(|group| group == "g7") {
            std::future::pending::<()>().await;
        }
        Ok::<_, Error>(())
    });
    let committed = async {
        while site.finished_total(8) < records as u64 - 20 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    block_on(async {
        futures::future::select(Box::pin(run), Box::pin(committed)).await;
    });
    let consumer = site.builder("m2").until_end().build().unwrap();
    let summary = block_on(consumer.run(|turn: Turn| async move {
        assert!(turn.group().is_some_and(|group| group == "g7"), "{turn:?} runs again");
        Ok::<_, Error>(())
    }));
    assert_eq!(summary.unwrap().records_done, 20);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_wait_for_room_are_handed_on_as_soon_as_there_is_some() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "room", 8);
    let records = site.fill(40, 8);
    // With Kafka's own session and no commits, nothing but the room itself wakes the member for seconds.
    let log = KafkaLog::connect(&brokers, &site.topic).connect_blocking().unwrap();
    let consumer = log.subscribe(&*site.subscription).budget(Budget::new(1, u64::MAX));
    let consumer = consumer.commit_every(PATIENCE).until_end();
    let started = Instant::now();
    let summary = block_on(consumer.run(|_| async { Ok::<_, Error>(()) })).unwrap();
    assert_eq!(summary.records_done, records as u64);
    assert!(started.elapsed() < PATIENCE / 2, "{:?}", started.elapsed());
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_is_idle_leaves_as_soon_as_it_is_asked_to() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "leave", 8);
    site.fill(1, 1);
    // It looks around every thirty seconds, and has heard of the ends long before the first commit.
    let options = KafkaLog::connect(&brokers, &site.topic)
        .set("session.timeout.ms", "240000")
        .set("fetch.wait.max.ms", "10");
    let log = options.connect_blocking().unwrap();
    let consumer = log.subscribe(&*site.subscription).build().unwrap();
    let run = |consumer: Consumer| block_on(consumer.run(|_| async { Ok::<_, Error>(()) }));
    let member = Member::start(consumer, run);
    member.wait("commit", |handle| handle.counts().commits > 0);
    let asked = Instant::now();
    member.leave();
    assert!(asked.elapsed() < PATIENCE / 4, "{:?}", asked.elapsed());
}
