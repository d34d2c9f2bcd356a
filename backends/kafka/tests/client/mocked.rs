//! On the cluster inside librdkafka, which needs nothing installed and fails when told to.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU32;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use procession_core::production::{Role, Setup};
use procession_core::{
    Batch, Budget, Epoch, Error, ErrorKind, Key, Log, Offset, OffsetStore, Outcome, Partition,
    Position, Record, Want,
};
use procession_kafka::{KafkaLog, KafkaOptions};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};

const P0: Partition = Partition::new(0);

#[test]
fn connecting_says_that_no_broker_answers() {
    let cluster = crate::support::mock("there", 3);
    KafkaLog::connect(cluster.bootstrap_servers(), "there").connect_blocking().unwrap();
    // Nothing listens at port 1.
    let options = KafkaLog::connect("127.0.0.1:1", "there");
    let error = options.connect_within(Duration::from_millis(200)).connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("refused"), "the reason is missing: {error}");
}

#[test]
fn settings_that_cannot_work_are_named() {
    let refused = |options: KafkaOptions| {
        let error = options.connect_blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        error.to_string()
    };
    let misspelt = KafkaLog::connect("127.0.0.1:1", "there").set("sesion.timeout.ms", "1");
    let error = refused(misspelt);
    assert!(error.contains("sesion.timeout.ms"), "{error}");
    let error = refused(KafkaLog::connect(" ", "there"));
    assert!(error.contains("the broker list is empty"), "{error}");
}

/// Goal: what would only fail later, at the first record or as a member that comes and goes, is said at once.
/// Method: no broker is there to ask.
#[test]
fn settings_that_cannot_work_with_the_others_are_refused_when_connecting() {
    let pairs: [(&[(&str, &str)], &str); 8] = [
        (&[("max.in.flight", "6")], "<= 5"),
        (&[("max.in.flight.requests.per.connection", "6")], "<= 5"),
        (&[("retries", "0")], "retries"),
        (&[("queuing.strategy", "lifo")], "fifo"),
        (&[("linger.ms", "1000"), ("message.timeout.ms", "1000")], "linger.ms"),
        (&[("heartbeat.interval.ms", "45000")], "a third"),
        (&[("session.timeout.ms", "6000"), ("heartbeat.interval.ms", "6000")], "a third"),
        (&[("session.timeout.ms", "3000")], "a third"),
    ];
    for (settings, why) in pairs {
        let options = KafkaLog::connect("127.0.0.1:1", "there");
        let set = |options: KafkaOptions, (name, value): &(&str, &str)| options.set(*name, *value);
        let error = settings.iter().fold(options, set).connect_blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{settings:?}: {error:?}");
        assert!(error.to_string().contains(why), "{error}");
    }
}

/// Goal: what can never exist is not to be tried again. Method: no broker is there, so an error that says what
/// is wrong has asked none.
#[test]
fn names_that_nothing_can_have_are_refused_before_a_broker_is_asked() {
    #[track_caller]
    fn refused<T>(connected: Result<T, Error>, why: &str) {
        let error = connected.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains(why), "{error}");
    }
    let connect = |topic: &str| KafkaLog::connect("127.0.0.1:1", topic);
    for name in ["", ".", "..", "bad name!", "a\0", &"a".repeat(250)] {
        refused(connect(name).connect_blocking(), "topic");
        refused(connect(name).create(NonZeroU32::MIN, 1).connect_blocking(), "topic");
    }
    refused(block_on(connect("").matching()), "empty pattern");
    refused(block_on(connect("a\0.*").matching()), "zero byte");
    refused(KafkaLog::connect("127.0.0.1:1\0", "there").connect_blocking(), "zero byte");
    refused(connect("there").set("client.rack", "a\0").connect_blocking(), "zero byte");
    refused(connect("there").set("client.rack\0", "a").connect_blocking(), "zero byte");
}

#[test]
fn a_subscription_without_a_name_is_refused_wherever_it_is_asked_for() {
    let cluster = crate::support::mock("there", 1);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "there").connect_blocking().unwrap();
    for name in ["", "a\0"] {
        let key = Key { subscription: name.into(), log: log.info().uuid, partition: P0 };
        let store = log.store();
        let errors = [
            block_on(log.lag(name)).unwrap_err(),
            block_on(store.claim(&key, Epoch::FIRST, None)).unwrap_err(),
            block_on(store.forget(&key)).unwrap_err(),
            block_on(store.list_of(name, &[log.info()])).unwrap_err(),
            log.subscribe(name).build().unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
            assert!(error.to_string().contains("subscription"), "{error}");
        }
    }
}

#[test]
fn what_this_build_cannot_do_is_said_with_the_feature_that_can() {
    let needs = [
        (cfg!(feature = "ssl"), "security.protocol", "ssl", "`kafka-ssl`"),
        (cfg!(feature = "ssl"), "security.protocol", "SASL_SSL", "`kafka-ssl`"),
        (cfg!(feature = "ssl"), "ssl.ca.location", "/ca.pem", "`kafka-ssl`"),
        // Nobody has asked for Kerberos here, and it is meant.
        (cfg!(feature = "gssapi"), "security.protocol", "sasl_plaintext", "`kafka-gssapi`"),
    ];
    for (is_there, name, value, feature) in needs {
        if is_there {
            continue;
        }
        let options = KafkaLog::connect("127.0.0.1:1", "there").set(name, value);
        let error = options.connect_blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains(feature), "{error}");
    }
}

#[test]
fn a_password_is_in_no_error() {
    for misspelt in ["sasl.pasword", "sasl.password\0"] {
        let options = KafkaLog::connect("127.0.0.1:1", "there").set(misspelt, "secret");
        let error = options.connect_blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
    }
}

/// Answers which requests there are: this one, and logging in. Hangs up on whoever logs in.
fn hang_up_at_login(mut client: TcpStream) -> io::Result<()> {
    const LOGIN: i16 = 17;
    const VERSIONS: i16 = 18;
    loop {
        let mut head = [0; 12];
        client.read_exact(&mut head)?;
        let [_, size, request, id_high, id_low] =
            [0, 2, 4, 8, 10].map(|at| i16::from_be_bytes([head[at], head[at + 1]]));
        io::copy(&mut (&client).take(size as u64 - 8), &mut io::sink())?;
        if request != VERSIONS {
            return Ok(());
        }
        // In the first format, which who asks in another one is told to use (35).
        let error = if head[7] == 0 { 0 } else { 35 };
        let known = [0, 2, LOGIN, 0, 0, VERSIONS, 0, 0];
        let answer = [0, 22, id_high, id_low, error].into_iter().chain(known);
        client.write_all(&answer.flat_map(i16::to_be_bytes).collect::<Vec<_>>())?;
    }
}

/// Goal: an outage is not taken for a wrong password. Method: a broker that goes away at that very moment.
#[test]
fn a_broker_that_goes_away_while_somebody_logs_in_is_away_and_refuses_nobody() {
    let broker = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = broker.local_addr().unwrap().to_string();
    thread::spawn(move || broker.incoming().flatten().for_each(|to| drop(hang_up_at_login(to))));
    let options = KafkaLog::connect(address, "there")
        .set("security.protocol", "SASL_PLAINTEXT")
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", "somebody")
        .set("sasl.password", "secret");
    let error = options.connect_within(Duration::from_secs(1)).connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

/// Each has its own key, so none fails because of another.
fn numbered(n: usize) -> Record {
    Record::new(n.to_string(), n.to_string())
}

/// The numbers in the partition, in order.
fn stored(log: &KafkaLog) -> Vec<usize> {
    block_on(async {
        let end = log.ends(Position::End).await.unwrap()[0];
        let (mut next, mut numbers) = (Offset::ZERO, Vec::new());
        while next < end {
            let want = Want { partition: P0, from: next, max: Budget::MAX };
            for chunk in log.read(&[want], Budget::MAX).await.unwrap() {
                next = chunk.next;
                let payloads = chunk.records.iter().map(|stored| stored.payload());
                numbers
                    .extend(payloads.map(|p| str::from_utf8(p).unwrap().parse::<usize>().unwrap()));
            }
        }
        numbers
    })
}

/// Appends a wave of records for each of `waves`, while the brokers give these answers, and checks
/// that each outcome is true. Returns how many records ended stored, refused and unknown.
fn append_under(waves: &[&[Answer]]) -> [usize; 3] {
    let cluster = crate::support::mock("topic", 1);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic");
    // Small batches, so that several are under way.
    let log = log.set("batch.num.messages", "7").set("retry.backoff.ms", "1");
    let log = log.connect_blocking().unwrap();
    let mut count = 0;
    let mut append = || {
        count += 1;
        log.append(Batch::one(P0, numbered(count - 1)))
    };
    let mut outcomes: Vec<Outcome> = block_on(append()).into_iter().collect();
    let mut underway = VecDeque::new();
    for answers in waves {
        cluster.request_errors(Api::Produce, answers);
        underway.extend((0..100).map(|_| append()));
        // One outcome is known, the others are still coming in when the next wave is sent.
        outcomes.extend(underway.pop_front().map(block_on).into_iter().flatten());
    }
    outcomes.extend(underway.into_iter().flat_map(block_on));
    // The client is whole again, whatever happened.
    cluster.clear_request_errors(Api::Produce);
    let last = block_on(append());
    assert!(matches!(last.as_slice(), [Outcome::Stored(_)]), "{last:?}");

    let found = stored(&log);
    assert!(found.is_sorted_by(|a, b| a < b), "out of order, or twice: {found:?}");
    let mut counts = [0; 3];
    for (n, outcome) in outcomes.into_iter().enumerate() {
        let place = found.iter().position(|found| *found == n);
        match outcome {
            Outcome::Stored(receipt) => {
                assert_eq!(place, Some(receipt.offset.get() as usize), "the receipt of {n}");
                counts[0] += 1;
            }
            Outcome::Refused(record, error) => {
                assert_eq!(place, None, "{n} was refused ({error}), yet it is stored");
                assert_eq!(record, numbered(n), "a refused record comes back as it was");
                counts[1] += 1;
            }
            Outcome::Unknown(error) => {
                assert!(place.is_some() || error.kind() == ErrorKind::Unknown, "{n}: {error:?}");
                counts[2] += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    counts
}

#[test]
fn retries_lose_nothing_and_swap_nothing() {
    let trouble = [
        Answer::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
        Answer::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT,
        Answer::RD_KAFKA_RESP_ERR_NO_ERROR,
        Answer::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
    ];
    assert_eq!(append_under(&[&trouble, &[], &trouble]), [301, 0, 0]);
}

#[test]
fn a_fatal_error_replaces_the_client_and_keeps_the_order() {
    let fatal: &[_] = &[Answer::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER];
    let [stored, refused, unknown] = append_under(&[fatal, &[], &[], fatal, &[], fatal, &[]]);
    assert_eq!((stored + unknown, refused), (701, 0), "other keys go to the next client");
    assert!((3..=21).contains(&unknown), "one batch each time, not {unknown} records");
}

#[test]
fn a_refusal_by_the_broker_hands_the_record_back() {
    let counts = append_under(&[&[Answer::RD_KAFKA_RESP_ERR_INVALID_RECORD], &[]]);
    assert!(counts[1] > 0 && counts[2] == 0, "{counts:?}");
}

/// Goal: who is refused knows by how much, and what to raise. Method: more than brokers take unless they were told
/// otherwise, and one that takes less than it said.
#[test]
fn a_record_that_is_too_large_is_told_its_size_the_limit_and_the_setting() {
    let cluster = crate::support::mock("topic", 1);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let refused = |record: Record| match block_on(log.append(Batch::one(P0, record))).as_slice() {
        [Outcome::Refused(_, error)] => {
            assert_eq!(error.kind(), ErrorKind::TooLarge, "{error:?}");
            error.to_string()
        }
        other => panic!("{other:?}"),
    };
    let (max, large) = (log.info().record_bytes_max, Record::new("a", vec![0; 2_000_000]));
    let error = refused(large);
    for part in ["2000001 bytes", &format!("limit is {max}"), "`max.message.bytes`"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    for (code, setting) in [
        (Answer::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE, "`max.message.bytes`"),
        (Answer::RD_KAFKA_RESP_ERR_RECORD_LIST_TOO_LARGE, "`segment.bytes`"),
    ] {
        cluster.request_errors(Api::Produce, &[code]);
        let error = refused(numbered(0));
        assert!(error.contains(setting), "{error}");
    }
    let too_long = [Answer::RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE];
    cluster.request_errors(Api::OffsetCommit, &too_long);
    let key = Key { subscription: "audit".into(), log: log.info().uuid, partition: P0 };
    let error = block_on(log.store().claim(&key, Epoch::FIRST, Some(Offset::ZERO))).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TooLarge, "{error:?}");
    assert!(error.to_string().contains("`offset.metadata.max.bytes`"), "{error}");
}

/// The mock does not store such a batch.
#[test]
fn a_late_repeat_has_no_receipt_rather_than_a_wrong_one() {
    let counts = append_under(&[&[Answer::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER], &[]]);
    assert!(counts[2] > 1, "{counts:?}");
}

#[test]
fn a_record_that_is_acknowledged_without_an_offset_is_told_the_cause() {
    let cluster = crate::support::mock("topic", 1);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    cluster.request_errors(Api::Produce, &[Answer::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER]);
    let outcomes = block_on(log.append(Batch::one(P0, numbered(0))));
    let [Outcome::Unknown(error)] = outcomes.as_slice() else { panic!("{outcomes:?}") };
    let text = error.to_string();
    assert!(text.contains("not confirmed it with an offset"), "{text}");
}

#[test]
fn without_the_right_to_write_records_come_back() {
    let cluster = crate::support::mock("topic", 1);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    let denied = [Answer::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED];
    cluster.request_errors(Api::InitProducerId, &denied);
    match block_on(log.append(Batch::one(P0, numbered(0)))).as_slice() {
        [Outcome::Refused(record, error)] => {
            assert_eq!((record, error.kind()), (&numbered(0), ErrorKind::Denied));
        }
        other => panic!("{other:?}"),
    }
    // The right was given: the next record needs no new log.
    let outcomes = block_on(log.append(Batch::one(P0, numbered(1))));
    assert!(matches!(outcomes.as_slice(), [Outcome::Stored(_)]), "{outcomes:?}");
}

#[test]
fn dropping_the_log_sends_what_was_taken() {
    let cluster = crate::support::mock("topic", 1);
    let connect = || KafkaLog::connect(cluster.bootstrap_servers(), "topic");
    // Without a hurry at the end this would take a minute.
    let log = connect().set("linger.ms", "60000").connect_blocking().unwrap();
    let appends: Vec<_> = (0..100).map(|n| log.append(Batch::one(P0, numbered(n)))).collect();
    drop(log);
    for append in appends {
        let outcomes = append.now_or_never().expect("every outcome is known by then");
        assert!(matches!(outcomes.as_slice(), [Outcome::Stored(_)]), "{outcomes:?}");
    }
    assert_eq!(stored(&connect().connect_blocking().unwrap()), (0..100).collect::<Vec<_>>());
}

#[test]
fn reading_needs_no_right_to_a_group() {
    let cluster = crate::support::mock("topic", 1);
    let denied = [Answer::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 100];
    cluster.request_errors(Api::FindCoordinator, &denied);
    let log = KafkaLog::connect(cluster.bootstrap_servers(), "topic").connect_blocking().unwrap();
    block_on(log.append(Batch::one(P0, numbered(0))));
    assert_eq!(stored(&log), [0]);
}

/// Kafka answers with no offsets instead.
#[test]
fn a_group_that_the_broker_does_not_find_has_no_progress() {
    let cluster = crate::support::Cluster::new(1);
    let site = crate::support::Site::mocked(&cluster, "new-group", 2);
    site.fill(4, 1);
    let not_found = [Answer::RD_KAFKA_RESP_ERR_GROUP_ID_NOT_FOUND; 1000];
    cluster.faults().request_errors(Api::OffsetFetch, &not_found);
    let log = site.log();
    assert_eq!(block_on(log.store().list_of(&site.subscription, &[log.info()])).unwrap(), []);
    assert_eq!(block_on(log.lag(&site.subscription)).unwrap().iter().sum::<u64>(), 4);
    let member = site.join("m1", Duration::ZERO);
    site.events.wait_for(4);
    assert_eq!(member.leave().records_done, 4);
}

/// A new cluster answers like this until it has loaded its topic of offsets.
#[test]
fn the_set_up_of_a_subscription_waits_for_the_group_coordinator() {
    let cluster = crate::support::Cluster::new(1);
    let log = crate::support::Site::mocked(&cluster, "new-cluster", 1).log();
    let faults = cluster.faults();
    faults.topic_error("parked", Answer::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART).unwrap();
    faults.request_errors(Api::OffsetFetch, &[Answer::RD_KAFKA_RESP_ERR_NOT_COORDINATOR; 8]);
    let mut setup = Setup::new("billing").unwrap();
    let options = KafkaLog::connect(cluster.brokers(), "new-cluster");
    let names = [(Role::Parked, "parked".to_owned())];
    block_on(options.check_own_topics(&[log], &[], &names, false, &mut setup)).unwrap();
    assert!(setup.to_string().contains("\"parked\" does not exist"), "{setup}");
}
