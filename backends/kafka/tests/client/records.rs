//! Goal: whatever others have written, records and commits, is taken for what it is.
//! Method: the cluster inside librdkafka, and records that no producer of ours would send.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::executor::block_on;
use procession_core::{AbsentKey, Budget, Error, ErrorKind, Record, Turn};
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{CommitMode, Consumer};

use crate::support::{Cluster, Site, Step, sleep};

const QUICK: Duration = Duration::from_millis(2);

fn numbered(n: usize) -> Record {
    Record::from_parts(None, Some(n.to_string().into()), Default::default(), None)
}

fn partition(step: &Step) -> Option<u32> {
    match step {
        Step::Done((partition, _)) => Some(partition.partition.get()),
        _ => None,
    }
}

#[test]
fn records_without_a_key_go_by_the_declared_policy() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "keyless", 1);
    site.append(0, (0..20).map(numbered));
    let consumer = |name: &str, policy| {
        let builder = site.log().subscribe(name).absent_key(policy).until_end();
        builder.build().unwrap()
    };

    let refused =
        block_on(consumer("reject", AbsentKey::Reject).run(|_| async { Ok::<_, Error>(()) }));
    let error = refused.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("offset 0"), "it names the record: {error}");

    // Serial: one after the other, in order.
    let running = std::cell::Cell::new(0);
    let serial = block_on(consumer("serial", AbsentKey::Serial).run_local(|turn| {
        let running = &running;
        async move {
            assert_eq!(running.replace(turn.offset().get() + 1), turn.offset().get());
            sleep(Duration::from_millis(1)).await;
            assert_eq!(running.get(), turn.offset().get() + 1, "another one has begun");
            Ok::<_, Error>(())
        }
    }));
    assert_eq!(serial.unwrap().records_done, 20);

    // Spread: none waits for another, so all of them can wait for each other.
    let begun = std::cell::Cell::new(0);
    let spread = block_on(consumer("spread", AbsentKey::Spread).run_local(|_| {
        begun.set(begun.get() + 1);
        let begun = &begun;
        async move {
            while begun.get() < 20 {
                sleep(Duration::from_millis(1)).await;
            }
            Ok::<_, Error>(())
        }
    }));
    assert_eq!(spread.unwrap().records_done, 20);
}

#[test]
fn a_record_without_a_value_is_not_one_with_an_empty_value() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "tombstone", 1);
    let key = || Some("a".into());
    let tombstone = Record::from_parts(key(), None, Default::default(), None);
    let empty = Record::from_parts(key(), Some(Vec::new().into()), Default::default(), None);
    site.append(0, [tombstone, empty]);
    let payloads = std::cell::RefCell::new(Vec::new());
    block_on(site.builder("m1").until_end().run_local(|turn: Turn| {
        payloads.borrow_mut().push(turn.record().record.payload().map(|payload| payload.len()));
        async { Ok::<_, Error>(()) }
    }))
    .unwrap();
    assert_eq!(payloads.into_inner(), [None, Some(0)]);
}

#[test]
fn a_record_larger_than_every_budget_passes() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "large", 1)
        .set("fetch.message.max.bytes", 1000)
        .set("queued.max.messages.kbytes", 1);
    let large = || Record::new("a", vec![7; 900_000]);
    site.append(0, [Record::new("a", "small"), large(), large(), Record::new("a", "small")]);
    let builder = site.builder("m1").budget(Budget::new(1, 1)).until_end();
    let summary = block_on(builder.run(|_| async { Ok::<_, Error>(()) })).unwrap();
    assert_eq!(summary.records_done, 4);
    site.assert_sound(Some(0));
}

/// What others leave beside an offset: nothing, a host, Parallel Consumer's formats (base64 of a
/// letter for the encoding, and a body), and what only looks like ours.
fn foreign() -> Vec<String> {
    let body: [u8; 12] = [0, 0, 0, 64, 255, 255, 255, 255, 255, 255, 255, 255];
    let encodings = [b'L', 0xee, b'l', b'a', b'n', b'J', b'o', b's', b'e', b'p'];
    let theirs = encodings.map(|letter| BASE64.encode([&[letter], &body[..]].concat()));
    let others = ["", "consumer-1-host", "pr1", "pr1AAAAAAAAAAAAAAAAAAAA", "pr2bfxrgBQXBijAQ"];
    others.map(str::to_owned).into_iter().chain(theirs).collect()
}

#[test]
fn metadata_of_other_clients_is_ignored_and_their_offset_counts() {
    let cluster = Cluster::new(1);
    let texts = foreign();
    let site = Site::mocked(&cluster, "foreign", texts.len() as i32);
    let mut list = TopicPartitionList::new();
    for (number, text) in texts.iter().enumerate() {
        site.append(number as u32, (0..10).map(numbered));
        let mut element = list.add_partition(&site.topic, number as i32);
        element.set_offset(rdkafka::Offset::Offset(4)).unwrap();
        element.set_metadata(text);
    }
    site.outsider().commit(&list, CommitMode::Sync).unwrap();
    let member = site.join("m1", QUICK);
    site.wait_for_commits(texts.len() as i32, 10 * texts.len());
    member.leave();
    let done: HashSet<_> = site.events.done().into_keys().collect();
    assert_eq!(done.len(), 6 * texts.len());
    assert!(done.iter().all(|(_, offset)| offset.get() >= 4));
}

#[test]
fn a_record_that_is_held_for_ever_holds_a_share_of_the_budget_and_no_more() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "held", 4);
    for partition in 0..4 {
        site.append(partition, (0..1000).map(|n| Record::new(format!("g{}", n % 50), "")));
    }
    let budget = Budget::new(400, 64 << 20);
    let member = site.run(site.builder("m1").budget(budget), |turn| async move {
        if (turn.partition().partition.get(), turn.offset().get()) == (2, 7) {
            std::future::pending::<()>().await;
        }
    });
    // A quarter of the budget is the partition's: what is held behind the record, and it.
    let done = |steps: &[Step], of| steps.iter().filter(|step| partition(step) == Some(of)).count();
    site.events.wait("flow of the others", |steps| {
        [0, 1, 3].iter().all(|of| done(steps, *of) == 1000) && done(steps, 2) >= 90
    });
    let load = member.handle.load();
    assert!(load.held.records <= 400, "{load:?}");
    member.wait("commit of what is finished", |_| site.committed_total(4) == 3007);
    drop(member);
}

#[test]
fn what_is_known_of_finished_records_never_outgrows_the_metadata_that_the_broker_takes() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "holes", 1);
    site.append(0, (0..400).map(|n| Record::new(n.to_string(), "")));
    let open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&open);
    // Every second record waits: the most holes that there can be.
    let log = site.options().progress_bytes_max(200).connect_blocking().unwrap();
    let builder = log.subscribe(&*site.subscription).commit_every(QUICK).concurrency(400);
    let member = site.run(builder, move |turn: Turn| {
        let gate = Arc::clone(&gate);
        async move {
            while turn.offset().get().is_multiple_of(2) && !gate.load(Ordering::SeqCst) {
                sleep(QUICK).await;
            }
        }
    });
    let longest = || site.committed(1)[0].1.len();
    member.wait("map of holes", |_| longest() > 80);
    for _ in 0..20 {
        assert!(longest() <= 200, "{} characters", longest());
    }
    assert!(site.events.done().len() < 200, "it went on without room for what it finishes");
    open.store(true, Ordering::SeqCst);
    site.wait_for_commits(1, 400);
    member.leave();
    assert_eq!(site.events.repeats(), 0);
}

#[test]
fn equal_keys_of_two_topics_and_of_two_partitions_are_groups_of_their_own() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "one", 2);
    let other = Site::mocked(&cluster, "two", 2);
    for partition in 0..2 {
        site.append(partition, (0..10).map(|n| Record::new("a", n.to_string())));
        other.append(partition, (0..10).map(|n| Record::new("a", n.to_string())));
    }
    // Each of the four waits for the other three: together, or never.
    let begun = Arc::new(AtomicUsize::new(0));
    let member = site.run(site.builder("m1").log(other.log()), move |turn| {
        let begun = Arc::clone(&begun);
        async move {
            let round = turn.offset().get() as usize + 1;
            begun.fetch_add(1, Ordering::SeqCst);
            while begun.load(Ordering::SeqCst) < 4 * round {
                sleep(Duration::from_millis(1)).await;
            }
        }
    });
    site.events.wait_for(40);
    member.leave();
    assert_eq!(site.events.repeats(), 0);
}
