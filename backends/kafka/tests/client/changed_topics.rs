//! Goal: what happens to a topic under a subscription is handled or said, and never skipped in silence.
//! Method: topics of a real broker that are trimmed, compacted, widened, deleted and recreated.

use std::collections::HashSet;
use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{
    Budget, Error, ErrorKind, Failure, Log, Offset, OutOfRange, Partition, Policy, Position,
    Record, Turn, Want, Warning,
};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::{Admin, PATIENCE, Site, topic_name};

const QUICK: Duration = Duration::from_millis(2);

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_unknown_topic_is_an_error_unless_it_is_to_be_created() {
    let brokers = crate::support::broker();
    let topic = topic_name("unknown");
    let error = KafkaLog::connect(&brokers, &topic).connect_blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(format!("{error:?}").contains("KafkaOptions::create"), "{error:?}");
    let three = 3.try_into().unwrap();
    let log = KafkaLog::connect(&brokers, &topic).create(three, 1).connect_blocking().unwrap();
    assert_eq!(log.info().partitions, three);
    // One that exists is taken as it is.
    let log = KafkaLog::connect(brokers, topic).create(5.try_into().unwrap(), 1);
    assert_eq!(log.connect_blocking().unwrap().info().partitions, three);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_that_is_deleted_ends_its_run_and_a_recreated_one_is_read_from_its_start() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "recreated", 2).set("topic.metadata.refresh.interval.ms", 100);
    let records = site.fill(10, 10);
    let member = site.join("m1", QUICK);
    site.wait_for_commits(2, records);
    block_on(Admin::new(&brokers).delete(&site.topic));
    let error = member.end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error:?}");
    // The broker forgets the progress with the topic.
    let deadline = Instant::now() + PATIENCE;
    while KafkaLog::connect(&brokers, &site.topic).connect_blocking().is_ok() {
        assert!(Instant::now() < deadline, "the topic is still there");
    }
    block_on(Admin::new(&brokers).create(&site.topic, 2, &[]));
    let records = site.fill(10, 20);
    assert_eq!(site.finish("m2"), records as u64);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_recreated_under_a_running_member_ends_its_run_if_it_is_shorter() {
    let brokers = crate::support::broker();
    // So rarely looked at that the member does not see it missing.
    let site = Site::new(&brokers, "swapped", 1).set("topic.metadata.refresh.interval.ms", 600_000);
    let old = site.fill(10, 5);
    let member = site.join("m1", QUICK);
    site.wait_for_commits(1, old);
    Admin::new(&brokers).recreate(&brokers, &site.topic, 1);
    site.append(0, (0..20).map(|n| Record::new("new", n.to_string())));
    let error = member.end().unwrap_err();
    assert!([ErrorKind::NotFound, ErrorKind::NotYetWritten].contains(&error.kind()), "{error:?}");
    assert_eq!(site.finish("m2"), 20);
}

/// The member continues at offset 5, which the new topic has, so it would run that record before its predecessors.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn no_record_of_a_longer_topic_that_replaces_the_old_one_runs() {
    let brokers = crate::support::broker();
    // The member looks again only after the new topic has its records.
    let site = Site::new(&brokers, "longer", 1)
        .set("topic.metadata.refresh.interval.ms", 600_000)
        .set("fetch.error.backoff.ms", 3_000);
    let old = site.fill(1, 5);
    let member = site.join("m1", QUICK);
    site.wait_for_commits(1, old);
    Admin::new(&brokers).recreate(&brokers, &site.topic, 1);
    site.append(0, (0..20).map(|n| Record::new("new", n.to_string())));
    let error = member.end().unwrap_err();
    assert_eq!(site.events.done().len(), old, "{error}");
    assert_eq!(site.finish("m2"), 20);
}

/// Goal: what a member did of a deleted topic is not taken for done in the next one of that name. Method: it is busy,
/// and commits all the time, while the topic is recreated; that one has grown longer by the next run.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn no_record_of_a_recreated_topic_counts_as_done_although_a_member_kept_committing() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "busy", 1).set("topic.metadata.refresh.interval.ms", 600_000);
    site.fill(50, 20);
    let member = site.join("m1", Duration::from_millis(20));
    site.events.wait_for(300);
    Admin::new(&brokers).recreate(&brokers, &site.topic, 1);
    site.append(0, (0..100).map(|n| Record::new("new", n.to_string())));
    let error = member.end().unwrap_err();
    assert!([ErrorKind::NotFound, ErrorKind::NotYetWritten].contains(&error.kind()), "{error:?}");
    site.append(0, (100..1000).map(|n| Record::new("new", n.to_string())));
    assert_eq!(block_on(site.log().lag(&site.subscription)).unwrap(), [1000]);
    assert_eq!(site.finish("m2"), 1000);
}

/// A recreated topic or park log inherits no dead letters from its predecessor. The new records have the offsets of
/// the parked ones.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn letters_of_a_deleted_topic_are_not_taken_for_those_of_the_next_one() {
    let brokers = crate::support::broker();
    let (site, parked) = (Site::new(&brokers, "letters", 1), Site::new(&brokers, "parked", 1));
    let recreate = |topic: &str| Admin::new(&brokers).recreate(&brokers, topic, 1);
    let run = || {
        let builder = site.builder("m").on_exhausted(Policy::park(parked.log())).until_end();
        block_on(builder.run(|turn: Turn| async move {
            match turn.payload() == b"bad" {
                true => Err(Failure::permanent("on purpose")),
                false => Ok(()),
            }
        }))
    };
    let send = |keys: &[&str], payload| {
        site.append(0, keys.iter().map(|key| Record::new(*key, payload)));
    };
    send(&["a", "a", "a"], "bad");
    assert_eq!(run().unwrap().records_parked, 3);
    recreate(&site.topic);
    send(&["a", "b", "c", "d", "e"], "good");
    assert_eq!(run().unwrap().records_done, 5);
    send(&["a"], "bad");
    assert_eq!(run().unwrap().records_parked, 1);
    recreate(&parked.topic);
    send(&["a"], "good");
    let error = run().unwrap_err();
    assert_eq!(
        error.kind(),
        ErrorKind::Config,
        "its predecessor has a letter of the group: {error}"
    );
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_were_removed_end_the_run_or_are_skipped_as_chosen() {
    let brokers = crate::support::broker();
    for (choice, next) in [
        (OutOfRange::Fail, None),
        (OutOfRange::Earliest, Some(60)),
        (OutOfRange::Latest, Some(100)),
    ] {
        let site = Site::new(&brokers, "trimmed", 1);
        site.append(0, (0..30).map(|n| Record::new("a", n.to_string())));
        // The subscription stands at 30 when everything below 60 is removed.
        assert_eq!(site.finish("m1"), 30);
        site.append(0, (30..100).map(|n| Record::new("a", n.to_string())));
        block_on(Admin::new(&brokers).trim(&site.topic, Partition::new(0), Offset::new(60)));
        let warnings: Arc<Mutex<Vec<Warning>>> = Arc::default();
        let warned = Arc::clone(&warnings);
        let builder = site
            .builder("m2")
            .out_of_range(choice)
            .on_warning(move |warning| warned.lock().unwrap().push(warning.clone()));
        let member = site.run(builder, |_| crate::support::sleep(QUICK));
        let Some(next) = next else {
            let error = member.end().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Trimmed, "{error:?}");
            assert!(format!("{error:?}").contains("out_of_range"), "{error:?}");
            continue;
        };
        site.wait_for_commits(1, 100);
        site.append(0, [Record::new("a", "100")]);
        site.wait_for_commits(1, 101);
        member.leave();
        assert_eq!(site.events.done().len(), 101 - next);
        let skipped = |warning: &Warning| match warning {
            Warning::Skipped { from, to, .. } => Some((from.get(), to.get())),
            _ => None,
        };
        let skipped: Vec<_> = warnings.lock().unwrap().iter().filter_map(skipped).collect();
        assert_eq!(skipped, [(30, next as u64)], "{choice:?}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_are_removed_under_a_running_member_are_skipped_as_chosen() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "trimming", 1)
        .set("fetch.message.max.bytes", 1000)
        .set("queued.min.messages", 1)
        .set("queued.max.messages.kbytes", 1);
    // A member reads up to 20 MiB ahead, so it has not read the records in the middle when they are removed.
    for from in (0..100).step_by(25) {
        site.append(0, (from..from + 25).map(|n| Record::new(format!("{n}"), vec![b'x'; 400_000])));
    }
    let open = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let gate = Arc::clone(&open);
    let builder =
        site.builder("m1").budget(Budget::new(2, 64 << 20)).out_of_range(OutOfRange::Earliest);
    let member = site.run(builder, move |_| {
        let gate = Arc::clone(&gate);
        async move {
            while !gate.load(std::sync::atomic::Ordering::SeqCst) {
                crate::support::sleep(QUICK).await;
            }
        }
    });
    member.wait("turn", |handle| handle.load().open > 0);
    block_on(Admin::new(&brokers).trim(&site.topic, Partition::new(0), Offset::new(90)));
    open.store(true, std::sync::atomic::Ordering::SeqCst);
    site.wait_for_commits(1, 100);
    member.leave();
    let done: HashSet<_> = site.events.done().into_keys().map(|(_, offset)| offset.get()).collect();
    assert!((90..100).all(|offset| done.contains(&offset)), "{done:?}");
    assert!(done.len() < 100, "nothing was skipped");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn partitions_that_are_added_are_read_too() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "wider", 1).set("topic.metadata.refresh.interval.ms", 100);
    site.append(0, [Record::new("a", "")]);
    let member = site.join("m1", QUICK);
    site.events.wait_for(1);
    block_on(Admin::new(&brokers).widen(&site.topic, 3));
    for partition in 1..3 {
        site.append(partition, (0..10).map(|n| Record::new("a", n.to_string())));
    }
    site.events.wait_for(21);
    member.leave();
    assert_eq!(site.committed_total(3), 21);
    site.assert_sound(Some(0));
}

// ---- Records that cannot be read -------------------------------------------------------------

/// Goal: progress never passes a record that could not be read. Method: one byte of it is changed where the
/// broker has it, between others that are sound.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_damaged_record_ends_the_run_and_is_still_there_when_it_is_repaired() {
    let brokers = crate::support::broker();
    let state = crate::support::variable("PROCESSION_KAFKA_STATE").expect("scripts/kafka sets it");
    let site = Site::new(&brokers, "damaged", 1);
    for payload in ["sound", "brittle", "behind"] {
        site.append(0, (0..3).map(|n| Record::new(n.to_string(), payload)));
    }
    let log = find(Path::new(&state), &format!("{}-0", site.topic)).expect("the broker's folder");
    let log = log.join("00000000000000000000.log");
    let bytes = fs::read(&log).unwrap();
    let at = bytes.windows(7).position(|bytes| bytes == b"brittle").expect("it is written") as u64;
    let change = |byte: u8| {
        let mut file = fs::OpenOptions::new().write(true).open(&log).unwrap();
        file.seek(SeekFrom::Start(at)).unwrap();
        file.write_all(&[byte]).unwrap();
    };
    change(b'B');
    let error = site.join("m1", QUICK).end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error:?}");
    assert_eq!(error.offset(), Some(Offset::new(3)));
    change(b'b');
    let left = 9 - site.events.done().len() as u64;
    assert!(left >= 6, "{:?}", site.events.done());
    assert_eq!(site.finish("m2"), left);
}

/// The folder of this name, wherever it lies below.
fn find(below: &Path, name: &str) -> Option<PathBuf> {
    let folders = fs::read_dir(below).ok()?.flatten().map(|entry| entry.path());
    folders.filter(|path| path.is_dir()).find_map(|path| {
        if path.file_name().is_some_and(|found| found == name) {
            Some(path)
        } else {
            find(&path, name)
        }
    })
}

// ---- Gaps ----------------------------------------------------------------------------------

fn transactional(brokers: &str, id: &str) -> BaseProducer {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", brokers)
        .set("transactional.id", topic_name(id))
        .create()
        .unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    producer
}

fn send(producer: &BaseProducer, topic: &str, payload: &str) {
    producer.send(BaseRecord::to(topic).partition(0).key("a").payload(payload)).unwrap();
    producer.flush(PATIENCE).unwrap();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn only_committed_transactions_are_handled_and_the_lag_reaches_zero_behind_their_markers() {
    let brokers = crate::support::broker();
    let site = Site::new(&brokers, "transactions", 1);
    let payloads: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = Arc::clone(&payloads);
    let member = site.run(site.builder("m1"), move |turn: Turn| {
        seen.lock().unwrap().push(String::from_utf8_lossy(turn.payload()).into_owned());
        async {}
    });
    let end = || {
        let log = site.log();
        block_on(log.ends(Position::End)).unwrap()[0].get() as usize
    };
    let [one, two] = [transactional(&brokers, "one"), transactional(&brokers, "two")];
    // Committed, aborted, overlapping, with nothing in it, and a marker at the very end.
    one.begin_transaction().unwrap();
    send(&one, &site.topic, "committed");
    one.commit_transaction(PATIENCE).unwrap();
    site.wait_for_commits(1, 2);
    one.begin_transaction().unwrap();
    send(&one, &site.topic, "aborted");
    two.begin_transaction().unwrap();
    send(&two, &site.topic, "overlapping");
    send(&one, &site.topic, "aborted too");
    one.abort_transaction(PATIENCE).unwrap();
    send(&two, &site.topic, "behind an aborted one");
    two.commit_transaction(PATIENCE).unwrap();
    one.begin_transaction().unwrap();
    send(&one, &site.topic, "aborted at the end");
    one.abort_transaction(PATIENCE).unwrap();
    assert_eq!(end(), 10);
    site.wait_for_commits(1, 10);

    // One that stays open holds the end back, and nothing else.
    site.append(0, [Record::new("a", "before an open one")]);
    one.begin_transaction().unwrap();
    send(&one, &site.topic, "open");
    site.append(0, [Record::new("a", "behind an open one")]);
    site.wait_for_commits(1, 11);
    assert_eq!(end(), 11);
    one.commit_transaction(PATIENCE).unwrap();
    site.wait_for_commits(1, 14);
    member.leave();
    let expected = [
        "committed",
        "overlapping",
        "behind an aborted one",
        "before an open one",
        "open",
        "behind an open one",
    ];
    assert_eq!(*payloads.lock().unwrap(), expected);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_compaction_removes_above_an_unfinished_one_hold_nothing_up() {
    let brokers = crate::support::broker();
    let site = Site::at(brokers.clone(), "compacted");
    let compact = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "100"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("max.compaction.lag.ms", "100"),
    ];
    block_on(Admin::new(&brokers).create(&site.topic, 1, &compact));
    site.append(0, [Record::new("stuck", "0")]);
    site.append(0, (1..100).map(|n| Record::new(format!("{}", n % 10), n.to_string())));
    // Everything but the first is finished, and known to be, when the member ends.
    let consumer = site.builder("m1").build().unwrap();
    let events = site.events.clone();
    let run = consumer.run(move |turn: Turn| {
        let events = events.clone();
        async move {
            if turn.offset() == Offset::ZERO {
                std::future::pending::<()>().await;
            }
            events.tell(crate::support::Step::Done((turn.partition(), turn.offset())));
            Ok::<_, Error>(())
        }
    });
    let committed = async {
        while site.finished_total(1) < 99 {
            crate::support::sleep(QUICK).await;
        }
    };
    block_on(futures::future::select(Box::pin(run), Box::pin(committed)));
    // A new segment lets the old one be compacted; until its records are gone.
    let deadline = Instant::now() + PATIENCE;
    let log = site.log();
    let mut appended = 100;
    loop {
        site.append(0, [Record::new("roll", "")]);
        appended += 1;
        let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
        let chunks = block_on(log.read(&[want], Budget::MAX)).unwrap();
        let left = chunks.iter().flat_map(|chunk| &chunk.records);
        if left.filter(|stored| (1..90).contains(&stored.offset.get())).count() == 0 {
            break;
        }
        assert!(Instant::now() < deadline, "nothing was compacted");
        std::thread::sleep(Duration::from_millis(100));
    }
    let member = site.join("m2", QUICK);
    site.wait_for_commits(1, appended);
    member.leave();
    let repeated = site.events.done().into_iter().filter(|(_, times)| *times > 1).count();
    assert_eq!(repeated, 0, "what was finished above the gap runs again");
}
