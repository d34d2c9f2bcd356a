//! A broker of its own goes away and comes back while records are sent, and while they are handled.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{Budget, Log, Offset, Partition, Position, Receipt, Record, Want};
use procession_kafka::KafkaLog;

use crate::support::{Brokers, Site, Step};

const GROUPS: u64 = 50;

/// What a record was told: its receipt, or whether it came back.
#[derive(Debug)]
enum Told {
    Stored(Receipt),
    Refused,
    Unknown,
}

/// Sends numbered records until `done`, and then some more. Says when they flow.
fn send(log: &KafkaLog, flows: &Sender<()>, done: &AtomicBool) -> Vec<Told> {
    let producer = log.producer();
    let (mut underway, mut told) = (VecDeque::new(), Vec::new());
    let mut left = 5000;
    for n in 0.. {
        if done.load(Ordering::SeqCst) {
            left -= 1;
        }
        if left > 0 {
            underway
                .push_back(producer.send(Record::new(format!("{}", n % GROUPS), n.to_string())));
        }
        if underway.len() < 2000 && left > 0 {
            continue;
        }
        let Some(oldest) = underway.pop_front() else { break };
        if told.len() == 5000 {
            flows.send(()).unwrap();
        }
        told.push(match block_on(oldest) {
            Ok(receipt) => Told::Stored(receipt),
            Err(error) if error.record().is_some() => Told::Refused,
            Err(_) => Told::Unknown,
        });
    }
    told
}

/// The number of every record, by its place.
fn read(log: &KafkaLog) -> Vec<(Partition, Offset, usize)> {
    let ends = block_on(log.ends(Position::End)).unwrap();
    let mut all = Vec::new();
    for (partition, end) in (0..).map(Partition::new).zip(ends) {
        let mut next = Offset::ZERO;
        while next < end {
            let want = Want { partition, from: next, max: Budget::MAX };
            for chunk in block_on(log.read(&[want], Budget::MAX)).unwrap() {
                next = chunk.next;
                for stored in chunk.records {
                    let number = str::from_utf8(stored.payload()).unwrap().parse().unwrap();
                    all.push((partition, stored.offset, number));
                }
            }
        }
    }
    all
}

/// Goal: an outcome is true whatever happens to the broker. Method: send without a pause while the broker
/// restarts, then compare what each record was told with what lies in the topic.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_restart_of_the_broker_makes_no_outcome_false() {
    let broker = Brokers::start(1);
    let log = KafkaLog::connect(&broker.servers, "outage").create(NonZeroU32::new(3).unwrap(), 1);
    let log = log.connect_blocking().unwrap();
    let done = AtomicBool::new(false);
    let (flows, flowing) = channel();
    let told = thread::scope(|scope| {
        let sender = scope.spawn(|| send(&log, &flows, &done));
        flowing.recv().unwrap();
        broker.operate(&["restart"]);
        done.store(true, Ordering::SeqCst);
        sender.join().unwrap()
    });

    let found = read(&log);
    let places: HashMap<_, _> = found.iter().map(|(p, offset, n)| (*n, (*p, *offset))).collect();
    assert_eq!(places.len(), found.len(), "a record is there twice");
    let mut last = HashMap::new();
    for (partition, offset, n) in &found {
        let before = last.insert(*n as u64 % GROUPS, *n);
        assert!(before.is_none_or(|before| before < *n), "{n} lies behind {before:?}");
        let receipt = &told[*n];
        assert!(
            !matches!(receipt, Told::Refused),
            "{n} came back, yet it is at {partition}/{offset}"
        );
    }
    for (n, told) in told.iter().enumerate() {
        if let Told::Stored(receipt) = told {
            assert_eq!(places.get(&n), Some(&(receipt.partition, receipt.offset)), "{n}");
        }
    }
    let unknown = told.iter().filter(|told| matches!(told, Told::Unknown)).count();
    println!("{} sent, {} found, {unknown} unknown", told.len(), found.len());
    assert!(matches!(told.last(), Some(Told::Stored(_))), "it goes on after the restart");
}

/// Goal: a broker that is gone for long costs time, and neither order nor records, nor does anything run twice that was
/// finished meanwhile. Method: it hangs for longer than the session, which is over by then, and nobody else is there.
/// `PROCESSION_OUTAGE` is for how many seconds; the session grows with it.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_broker_that_is_gone_for_longer_than_the_session_costs_no_record_no_order_and_no_repeat() {
    let broker = Brokers::start(1);
    let outage = std::env::var("PROCESSION_OUTAGE").map_or(9, |seconds| seconds.parse().unwrap());
    let site = Site::at(broker.servers.clone(), "gone").set("session.timeout.ms", outage * 667);
    let log = site.options().create(NonZeroU32::new(4).unwrap(), 1).connect_blocking().unwrap();
    let mut records = site.fill_by(&log, 20, 100);
    let member = site.join("m1", Duration::from_millis(20));
    site.events.wait_for(records / 4);
    broker.operate(&["pause"]);
    block_on(crate::support::sleep(Duration::from_secs(outage)));
    broker.operate(&["resume"]);
    // By a client that connects now, to whom the broker may say that there is none yet.
    records += site.fill(20, 10);
    site.wait_for_commits(4, records);
    member.leave();
    assert_eq!(site.events.done().len(), records);
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

/// librdkafka sends the commit that waited for the broker without a member id, which the broker refuses as fenced.
/// It keeps a commit for one session. The session is long enough that the member makes another before it ends.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_static_member_continues_after_the_broker_was_down_for_longer_than_its_session() {
    let broker = Brokers::start(1);
    let site = Site::at(broker.servers.clone(), "static")
        .set("group.instance.id", "one")
        .set("session.timeout.ms", 17_000);
    let log = site.options().create(NonZeroU32::new(4).unwrap(), 1).connect_blocking().unwrap();
    let records = site.fill_by(&log, 10, 100);
    let member = site.join("m1", Duration::from_millis(100));
    site.events.wait_for(records / 20);
    broker.operate(&["halt"]);
    site.events.wait("the end of the session", |steps| {
        steps.iter().any(|step| matches!(step, Step::Revoked(_)))
    });
    broker.operate(&["restart"]);
    site.wait_for_commits(4, records);
    member.leave();
    assert_eq!(site.events.done().len(), records);
    site.assert_sound(Some(0));
}
