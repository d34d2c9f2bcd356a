//! Error codes injected by librdkafka's mock cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{
    Epoch, Error, ErrorKind, Failure, Key, LETTER_HEADER, Letters, Log, Offset, OffsetStore,
    Outcome, Policy, Position, Record, Version,
};
use procession_kafka::{KafkaLog, KafkaOptions};
use procession_spool::Spool;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

use crate::support::{Cluster, PATIENCE, Site, proxy, sleep};
use crate::{P0, append, consume, read_all, refusal, store};

/// A cluster whose topic has one record.
fn setup(configure: impl FnOnce(KafkaOptions) -> KafkaOptions) -> (Cluster, KafkaLog) {
    let cluster = Cluster::new(1);
    cluster.create("topic", 1);
    let options = KafkaLog::connect(cluster.brokers(), "topic");
    store(&options.clone().connect_blocking().unwrap(), Record::new("a", "1"));
    (cluster, configure(options).connect_blocking().unwrap())
}

#[test]
fn permanent_broker_errors_are_not_retryable() {
    let (cluster, log) = setup(|options| options);
    for code in [
        Answer::RD_KAFKA_RESP_ERR_INVALID_RECORD,
        Answer::RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP,
        Answer::RD_KAFKA_RESP_ERR_TOPIC_EXCEPTION,
        Answer::RD_KAFKA_RESP_ERR_INVALID_REQUEST,
        Answer::RD_KAFKA_RESP_ERR_UNSUPPORTED_FOR_MESSAGE_FORMAT,
    ] {
        cluster.faults().request_errors(Api::Produce, &[code]);
        let error = refusal(append(&log, Record::new("a", "2")));
        assert!(!error.is_retryable(), "{error:?}");
    }
}

const THROTTLED: Answer = Answer::RD_KAFKA_RESP_ERR_POLICY_VIOLATION;

/// The kinds for which the outbox and the spool set a record aside.
fn blames_the_record(error: &Error) -> bool {
    use ErrorKind::{Config, Corrupt, TooLarge, Unsupported};
    matches!(error.kind(), TooLarge | Corrupt | Config | Unsupported)
}

#[test]
fn only_errors_about_a_record_blame_it() {
    let (cluster, log) = setup(|options| {
        options.set("retry.backoff.ms", "1").set("retry.backoff.max.ms", "1").set("linger.ms", "0")
    });
    let mut blaming = Vec::new();
    // librdkafka refuses all sends after TOPIC_AUTHORIZATION_FAILED, and takes a second for each change of leader.
    for code in (1..=133).filter(|code| ![3, 5, 6, 8, 9, 15, 16, 29, 56].contains(code)) {
        cluster.fail_next(Api::Produce, code);
        if let Outcome::Refused(_, error) = append(&log, Record::new("a", "2")) {
            blaming.extend(blames_the_record(&error).then_some(code));
        }
    }
    // INVALID_MSG_SIZE, MESSAGE_TOO_LARGE, RECORD_LIST_TOO_LARGE, INVALID_TIMESTAMP and INVALID_RECORD.
    assert_eq!(blaming, [4, 10, 18, 32, 87]);
}

#[test]
fn throttling_is_retryable_for_sends_and_reads() {
    let (cluster, log) = setup(|options| options);
    for code in [THROTTLED, Answer::RD_KAFKA_RESP_ERR_THROTTLING_QUOTA_EXCEEDED] {
        cluster.faults().request_errors(Api::Produce, &[code]);
        let error = refusal(append(&log, Record::new("a", "2")));
        assert!(error.is_retryable(), "{error:?}");
        cluster.faults().request_errors(Api::Fetch, &[code]);
        assert_eq!(read_all(&log).unwrap().len(), 1);
    }
}

#[test]
fn a_throttled_dead_letter_is_written_again() {
    let (cluster, log) = setup(|options| options);
    cluster.create("dead", 1);
    let dead = KafkaLog::connect(cluster.brokers(), "dead").park_retention(Duration::MAX);
    let dead = dead.connect_blocking().unwrap();
    // The claim's record, and then the dead letter.
    let errors = [THROTTLED, Answer::RD_KAFKA_RESP_ERR_NO_ERROR, THROTTLED];
    cluster.faults().request_errors(Api::Produce, &errors);
    let consumer = log.subscribe("audit").on_exhausted(Policy::dead_letter(dead)).until_end();
    let summary = block_on(consumer.run(|_| async { Err::<(), _>(Failure::permanent("invalid")) }));
    assert_eq!(summary.unwrap().records_dead, 1);
}

/// The mock reports no size limit, and with `message.max.bytes` none is assumed. So a letter of this size is
/// first sent compressed.
#[test]
fn a_dead_letter_is_stored_uncompressed_if_the_broker_refuses_compression() {
    let (cluster, log) = setup(|options| options);
    let unsupported = [Answer::RD_KAFKA_RESP_ERR_UNSUPPORTED_COMPRESSION_TYPE];
    cluster.faults().request_errors(Api::Produce, &unsupported);
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&sizes);
    let brokers = proxy(&cluster.brokers(), move |request, _| {
        noted.lock().unwrap().extend(request.is(Api::Produce).then_some(request.0.len()));
    });
    let options = KafkaLog::connect(brokers, "topic").set("message.max.bytes", "1000000");
    let letters = options.connect_blocking().unwrap();
    for _ in 0..2 {
        store(&letters, Record::new("a", vec![7; 20_000]).with_header(LETTER_HEADER, "dead"));
    }
    assert!(matches!(sizes.lock().unwrap()[..], [..1000, (20_000..), (20_000..)]), "{sizes:?}");
    assert_eq!(read_all(&log).unwrap().len(), 3);
}

#[test]
fn a_spool_parks_nothing_while_the_broker_refuses_every_record() {
    for code in [THROTTLED, Answer::RD_KAFKA_RESP_ERR_UNSUPPORTED_FOR_MESSAGE_FORMAT] {
        let ((cluster, log), folder) = (setup(|options| options), tempfile::tempdir().unwrap());
        let spool = Spool::open(folder.path()).open_blocking().unwrap();
        block_on(spool.send(Record::new("a", "2"))).unwrap();
        cluster.faults().request_errors(Api::Produce, &[code; 2]);
        let options = KafkaLog::connect(cluster.brokers(), "topic");
        block_on(spool.subscribe().until_end().run(spool.handler(move || options.clone())))
            .unwrap();
        assert!(block_on(Letters::new(spool.park_log().clone()).list()).unwrap().is_empty());
        assert_eq!(read_all(&log).unwrap().len(), 2);
    }
}

/// A leader that is replaced while it waits for its followers sends this error for a record it has appended.
#[test]
fn a_timeout_after_a_leader_change_has_an_unknown_outcome() {
    let (cluster, log) = setup(|options| options.set("delivery.timeout.ms", "5000"));
    store(&log, Record::new("a", "2"));
    let moved = [Answer::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION; 10_000];
    cluster.faults().request_errors(Api::Produce, &moved);
    let outcome = append(&log, Record::new("a", "3"));
    assert!(matches!(outcome, Outcome::Unknown(_)), "{outcome:?}");
}

/// A broker also sends this error for a new topic that the metadata already lists.
#[test]
fn an_offset_query_waits_for_a_new_leader() {
    let (cluster, log) = setup(|options| options);
    let moved = [Answer::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION; 5];
    cluster.faults().request_errors(Api::ListOffsets, &moved);
    assert_eq!(block_on(log.ends(Position::End)).unwrap(), [Offset::new(1)]);
}

/// librdkafka may never reconnect after it was told that there is no broker. To the caller, that is a connection that
/// stays silent while a new one works.
#[test]
fn an_offset_query_without_a_response_continues_on_a_new_client() {
    let (cluster, _) = setup(|options| options);
    let is_first = AtomicBool::new(true);
    let brokers = proxy(&cluster.brokers(), move |request, _| {
        if request.is(Api::ListOffsets) && is_first.swap(false, Ordering::Relaxed) {
            std::thread::sleep(PATIENCE);
        }
    });
    let options = KafkaLog::connect(brokers, "topic").connect_within(Duration::from_secs(6));
    let log = options.connect_blocking().unwrap();
    assert_eq!(block_on(log.ends(Position::End)).unwrap(), [Offset::new(1)]);
}

/// A member describes its group a second after an assignment, and waits 5 s for the answer.
#[test]
fn a_member_survives_an_outage_that_outlasts_a_request_to_its_coordinator() {
    let cluster = Cluster::new(1);
    let site = Site::at(cluster.brokers(), "describe");
    cluster.create(&site.topic, 1);
    let member = site.join("m1", Duration::ZERO);
    member.wait_for_partitions(1);
    cluster.faults().broker_down(-1).unwrap();
    block_on(sleep(Duration::from_secs(8)));
    cluster.faults().broker_up(-1).unwrap();
    site.events.wait_for(site.fill(1, 1));
    assert_eq!(member.leave().records_done, 1);
}

#[test]
fn a_record_that_times_out_unsent_is_handed_back() {
    let (cluster, log) = setup(|options| options.set("delivery.timeout.ms", "500"));
    cluster.faults().broker_down(-1).unwrap();
    assert_eq!(refusal(append(&log, Record::new("a", "2"))).kind(), ErrorKind::Timeout);
}

#[test]
fn codes_unknown_to_the_bindings_are_ordinary_errors() {
    // One in a gap of the enum, and one far beyond its end.
    for code in [106, 30_000] {
        let (cluster, log) = setup(|options| options);
        let key = Key { subscription: "other".into(), log: log.info().uuid, partition: P0 };
        cluster.fail_next(Api::Produce, code);
        let outcome = append(&log, Record::new("a", "2"));
        assert!(matches!(outcome, Outcome::Unknown(_)), "{outcome:?}");
        // A query makes two attempts.
        cluster.fail_next(Api::ListOffsets, code);
        cluster.fail_next(Api::ListOffsets, code);
        assert!(block_on(log.ends(Position::End)).unwrap_err().is_retryable());
        for api in [Api::OffsetFetch, Api::OffsetCommit] {
            cluster.fail_next(api, code);
            let claimed = block_on(log.store().claim(&key, Epoch::FIRST, Some(Offset::ZERO)));
            assert!(claimed.unwrap_err().is_retryable());
        }
        cluster.fail_next(Api::Fetch, code);
        assert_eq!(read_all(&log).unwrap().len(), 1);
        for api in [Api::JoinGroup, Api::Fetch, Api::OffsetCommit] {
            cluster.fail_next(api, code);
        }
        assert_eq!(consume(&log).unwrap(), 1);
    }
}

#[test]
fn waiting_for_changes_without_a_right_to_the_topic_fails() {
    let (cluster, log) = setup(|options| options);
    let denied = [Answer::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 10_000];
    cluster.faults().request_errors(Api::ListOffsets, &denied);
    let (sender, failure) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut seen = Version::default();
        loop {
            match block_on(log.changed(seen)) {
                Ok(version) => seen = version,
                Err(error) => break sender.send(error),
            }
        }
    });
    assert_eq!(failure.recv_timeout(Duration::from_secs(30)).unwrap().kind(), ErrorKind::Denied);
}

/// The bundled librdkafka has every codec; a dynamically linked one may not.
#[test]
fn a_topic_that_this_build_cannot_decompress_ends_the_run_and_says_what_is_missing() {
    let (cluster, log) = setup(|options| options);
    let unsupported = [Answer::RD_KAFKA_RESP_ERR_UNSUPPORTED_COMPRESSION_TYPE; 100];
    cluster.faults().request_errors(Api::Fetch, &unsupported);
    let error = consume(&log).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error:?}");
    assert!(error.to_string().contains("compression type"), "{error}");
}
