//! How position errors from librdkafka affect the run, and what a member leaves in librdkafka's queue.

use procession_core::{
    Epoch, ErrorKind, Headers, LogId, Partition, Record, RoutingEpoch, Stored, Timestamp,
};
use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::RDKafkaRespErr;

use super::*;
use crate::cluster::{MetadataClient, log_uuid};
use crate::config::KafkaOptions;
use crate::group::driver::consumer_task::job_channel;
use crate::group::driver::testing::RecordingInlet;
use crate::group::state::DrainLimit;

const P: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));

/// A poll loop at offset 100 that the test drives.
fn driver(
    cluster: &MockCluster<'_, impl rdkafka::ClientContext>,
) -> (PollLoop, Arc<RecordingInlet>, Claim) {
    let options = KafkaOptions::new(cluster.bootstrap_servers(), "topic".to_owned());
    let (group, topics) = ("group".to_owned(), vec!["topic".to_owned()]);
    let metadata_client = Arc::new(MetadataClient::new(options.settings.client(&[], &[])).unwrap());
    let (uuids, cluster) = (vec![log_uuid("", "topic", None)], String::new());
    let join_config = JoinConfig {
        options,
        group,
        client_id: "test".to_owned(),
        topics,
        follows_pattern: false,
        partitions: vec![1],
        poll_interval: Duration::from_secs(300),
        fetch_wait: JoinConfig::FETCH_WAIT,
        uuids,
        cluster,
        metadata_client,
    };
    let (client, feed) = join_config.join().unwrap();
    let second = Duration::from_secs(1);
    let out_of_range = OutOfRange::Fail;
    let limit = DrainLimit::new(Some(second), join_config.poll_interval);
    let config = LoopConfig { out_of_range, session: second, limit };
    let recorder = Arc::new(RecordingInlet::default());
    let inlet = (Arc::clone(&recorder) as _, job_channel().0);
    let mut driver = PollLoop::new(client, feed, join_config, inlet, Arc::default(), config);
    let claim = Claim { partition: P, epoch: Epoch::FIRST };
    assert!(driver.buffers.start(claim, Offset::new(100)));
    (driver, recorder, claim)
}

/// New records would lie below the position and be skipped silently.
#[test]
fn a_log_that_was_truncated_and_rewritten_ends_the_run() {
    let cluster = crate::support::mock_cluster(1);
    let (mut driver, recorder, _) = driver(&cluster);
    // The text after an unclean leader election (`rdkafka_offset.c`).
    let reason = "Partition log truncation detected at offset 100: broker end offset is 90";
    let at = PartitionOffset { topic: "topic".to_owned(), partition: 0, offset: -1001 };
    driver.on_error(Code::AutoOffsetReset, reason, Some(&at));
    let Event::Failed(error) = recorder.next_event() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(Offset::new(100))));
    assert!(format!("{error:?}").contains("broker end offset is 90"), "{error:?}");
    // An offset that retention has deleted triggers a watermark lookup instead.
    driver.on_error(Code::AutoOffsetReset, "", Some(&PartitionOffset { offset: 100, ..at }));
    assert_eq!(driver.stalled.len(), 1);
}

#[test]
fn stale_watermarks_do_not_fail_a_position_that_has_advanced() {
    let cluster = crate::support::mock_cluster(1);
    let (mut driver, recorder, claim) = driver(&cluster);
    driver.buffers.advance(P, Offset::new(150));
    let watermarks = |high| Ok((Offset::ZERO, Offset::new(high)));
    driver.out_of_range((claim, Offset::new(100)), watermarks(120));
    assert_eq!(driver.buffers.position(P), Some((claim, Offset::new(150))));
    // This position really is above the end.
    driver.out_of_range((claim, Offset::new(150)), watermarks(149));
    let Event::Failed(error) = recorder.next_event() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(Offset::new(150))));
}

#[test]
fn deleted_records_end_the_run_only_if_the_consumer_needs_them() {
    let cluster = crate::support::mock_cluster(1);
    let (mut driver, recorder, claim) = driver(&cluster);
    *recorder.needs_from.lock().unwrap() = 130;
    let watermarks = |low| Ok((Offset::new(low), Offset::new(200)));
    driver.out_of_range((claim, Offset::new(100)), watermarks(130));
    assert_eq!(driver.buffers.position(P), Some((claim, Offset::new(130))));
    driver.out_of_range((claim, Offset::new(130)), watermarks(131));
    let Event::Failed(error) = recorder.next_event() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::Trimmed, Some(Offset::new(130))));
}

/// The only broker does not know the topic until the member has noticed that.
#[test]
fn a_topic_that_is_not_known_yet_is_read_as_soon_as_it_is() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    cluster.topic_error("topic", RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).unwrap();
    let (mut driver, recorder, _) = driver(&cluster);
    driver.mailbox.open(driver.client.queue());
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut until = |is_so: &dyn Fn(&PollLoop) -> bool| {
        while !is_so(&driver) {
            assert!(Instant::now() < deadline, "nothing has come of it");
            assert!(driver.iterate().is_continue());
        }
    };
    until(&|driver| driver.missing.request_at().is_some());
    cluster.topic_error("topic", RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).unwrap();
    until(&|driver| driver.assignment.owned().contains(&P));
    assert!(matches!(recorder.next_event(), Event::Assigned(partitions) if partitions == [P]));
}

/// With `Slots`, only the response opens the window that empties the buffer.
#[test]
fn a_commit_response_is_served_while_polling_has_stopped_for_a_full_buffer() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("topic", 1, 1).unwrap();
    let (mut driver, _recorder, _) = driver(&cluster);
    driver.mailbox.open(driver.client.queue());
    for offset in (100..2000).map(Offset::new) {
        let (log_time, routing) = (Timestamp::from_millis(0), RoutingEpoch::new(1));
        let record = Record::from_parts(None, None, Headers::EMPTY, None);
        driver.buffers.push(P, Stored { offset, sequence: None, log_time, routing, record }, 0);
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    driver.buffers.flow_control(deadline, &mut Vec::new());
    assert!(driver.buffers.full_until().is_some_and(|until| until > deadline));

    let (id, _) = driver.tracker.begin_epoch_commit(Vec::new(), Instant::now());
    let mut offsets = TopicPartitionList::new();
    driver.add(&mut offsets, P, Offset::new(100));
    driver.client.commit(&offsets, id, &waker_ref(&driver.mailbox)).unwrap();
    while driver.tracker.is_waiting() {
        driver.handle_commands();
        driver.serve_events();
        assert!(Instant::now() < deadline, "the response did not end the wait");
    }
}

/// The mock cluster stores no leader epoch with a commit, so the test supplies one.
#[test]
fn a_record_of_a_newer_leader_below_the_committed_offset_ends_the_run() {
    let cluster = crate::support::mock_cluster(2);
    cluster.create_topic("topic", 1, 2).unwrap();
    for leader in [1, 2] {
        cluster.partition_leader("topic", 0, Some(leader)).unwrap();
    }
    let mut config = ClientConfig::new();
    let producer: BaseProducer =
        config.set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
    for _ in 0..3 {
        producer.send(BaseRecord::to("topic").key("a").payload("1")).unwrap();
    }
    producer.flush(Duration::from_secs(60)).unwrap();
    let (mut driver, recorder, claim) = driver(&cluster);
    driver.buffers.stop(P);
    driver.mailbox.open(driver.client.queue());
    let deadline = Instant::now() + Duration::from_secs(60);
    let run_while = |driver: &mut PollLoop, is_owned| {
        while driver.assignment.owned().contains(&P) == is_owned {
            assert!(Instant::now() < deadline && driver.iterate().is_continue());
        }
    };
    run_while(&mut driver, false);
    assert!(matches!(recorder.next_event(), Event::Assigned(_)));
    driver.bounds.insert(P, EpochBound { end: Offset::new(3), epoch: 0 });
    driver.start(vec![(claim, Offset::new(3))]);
    run_while(&mut driver, true);
    let Event::Failed(error) = recorder.next_event() else { panic!("it reads on") };
    assert_eq!((error.kind(), error.offset()), (ErrorKind::NotYetWritten, Some(Offset::new(2))));
}

/// Assigns the partitions of a topic that the member does not subscribe to, so that no rebalance interferes. Returns
/// the length of the queue, a moment after it has reached `at_least`.
fn queued_unpolled(driver: &PollLoop, partitions: i32, at_least: usize) -> usize {
    let mut list = TopicPartitionList::new();
    for partition in 0..partitions {
        list.add_partition_offset("other", partition, KafkaOffset::Offset(0)).unwrap();
    }
    driver.client.incremental_assign(&list).unwrap();
    let (queue, deadline) = (driver.client.queue(), Instant::now() + Duration::from_secs(60));
    while queue.len() < at_least {
        assert!(Instant::now() < deadline, "only {} events", queue.len());
        thread::park_timeout(Duration::from_millis(10));
    }
    thread::park_timeout(Duration::from_millis(500));
    let queued = queue.len();
    driver.client.incremental_unassign(&list).unwrap();
    queued
}

/// Log lines are inserted by a linear search, so many of them make a restart quadratic in the partitions.
#[test]
fn starting_a_partition_queues_few_log_lines() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("other", 200, 1).unwrap();
    let queued = queued_unpolled(&driver(&cluster).0, 200, 200);
    assert!(queued < 10 * 200, "{queued} events");
}

#[test]
fn small_records_are_prefetched_by_their_number() {
    let cluster = crate::support::mock_cluster(1);
    cluster.create_topic("other", 1, 1).unwrap();
    let mut config = ClientConfig::new();
    let producer: BaseProducer =
        config.set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
    for _ in 0..60_000 {
        producer.send(BaseRecord::<(), str>::to("other").payload("x")).unwrap();
    }
    producer.flush(Duration::from_secs(60)).unwrap();
    // The mock cluster returns one batch of at most 10,000 records for each fetch.
    let queued = queued_unpolled(&driver(&cluster).0, 1, 16_384);
    assert!(queued < 30_000, "{queued} events");
}
