//! A spool in front of a broker that no other test uses.

use std::collections::{BTreeMap, HashSet};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{
    Budget, EVENT_ID_HEADER, Letters, Log, Offset, Partition, Position, Record, Timestamp, Want,
};
use procession_kafka::KafkaLog;
use procession_spool::Spool;

use crate::support::{Admin, Brokers};

const KEYS: u64 = 20;
const SENT_AT: Timestamp = Timestamp::from_millis(1_700_000_000_000);

#[track_caller]
fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition was not reached");
        thread::sleep(Duration::from_millis(20));
    }
}

fn record(n: u64) -> Record {
    Record::new(&[0xff, (n % KEYS) as u8], n.to_string()).with_timestamp(SENT_AT)
}

/// The numbers in the topic by key, deduplicated by event id.
fn read(log: &KafkaLog) -> BTreeMap<u64, Vec<u64>> {
    let (mut seen, mut keys) = (HashSet::new(), BTreeMap::<_, Vec<_>>::new());
    for (partition, end) in
        (0..).map(Partition::new).zip(block_on(log.ends(Position::End)).unwrap())
    {
        let mut from = Offset::ZERO;
        while from < end {
            let want = Want { partition, from, max: Budget::MAX };
            for chunk in block_on(log.read(&[want], Budget::MAX)).unwrap() {
                from = chunk.next;
                for stored in chunk.records {
                    let n = str::from_utf8(stored.payload()).unwrap().parse().unwrap();
                    let id = stored.headers().get(EVENT_ID_HEADER).unwrap();
                    let sent = record(n).with_header(EVENT_ID_HEADER, id);
                    assert_eq!(stored.record, sent.with_generated_event_id(id));
                    if seen.insert(id.to_vec()) {
                        keys.entry(n % KEYS).or_default().push(n);
                    }
                }
            }
        }
    }
    keys
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_spool_keeps_every_record_in_order_while_the_broker_is_down_and_restarts() {
    let (broker, folder) = (Brokers::start(1), tempfile::tempdir().unwrap());
    let properties = [("max.message.bytes", "10000")];
    block_on(Admin::new(&broker.servers).create("spooled", 3, &properties));
    let options = KafkaLog::connect(&broker.servers, "spooled");

    // The broker does not answer when the application starts.
    broker.operate(&["pause"]);
    let spool = Spool::open(folder.path()).open_blocking().unwrap();
    let half = spool.half_messages().open_blocking().unwrap();
    let forwarder = spool.subscribe().build().unwrap();
    let (handle, connect) = (forwarder.handle(), options.clone());
    let handler = spool.handler(move || connect.clone());
    let forwarding = thread::spawn(move || block_on(forwarder.run(handler)));
    let send = |n| match n % 7 {
        0 => block_on(async { half.commit(half.prepare(record(n), "").await?).await }).unwrap(),
        _ => block_on(spool.send(record(n))).map(drop).unwrap(),
    };
    (0..200).for_each(send);
    block_on(spool.send(Record::new("refused", vec![7; 500_000]))).unwrap();
    wait_until(|| handle.is_circuit_open());
    broker.operate(&["resume"]);
    let letters = Letters::new(spool.park_log().clone());
    wait_until(|| !handle.is_circuit_open() && !block_on(letters.list()).unwrap().is_empty());

    // It stops and starts while records are sent.
    let mut sent = 200;
    thread::scope(|scope| {
        let restart = scope.spawn(|| broker.operate(&["restart"]));
        while !restart.is_finished() {
            send(sent);
            sent += 1;
            thread::sleep(Duration::from_millis(10));
        }
    });
    wait_until(|| block_on(spool.log().subscriptions()).unwrap()[0].lag() == 0);
    handle.request_shutdown();
    forwarding.join().unwrap().unwrap();

    let expected = (0..KEYS).map(|key| (key, (key..sent).step_by(KEYS as usize).collect()));
    assert_eq!(read(&options.connect_blocking().unwrap()), expected.collect());
    let parked = block_on(letters.list()).unwrap();
    assert_eq!(
        parked.iter().map(|group| group.group.clone()).collect::<Vec<_>>(),
        [Some("refused".into())]
    );
}
