//! Goal: a backlog stays on the brokers, whatever its shape. Method: handlers wait until the consumer has stopped
//! reading, while the bytes allocated with `malloc` are counted, librdkafka's included.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on should panic")]

mod support;

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::executor::block_on;
use procession_core::{Error, Turn};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use support::{Admin, Member, PATIENCE, topic_name};

const MIB: u64 = 1 << 20;

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_larger_than_a_partitions_share_do_not_multiply_the_budget() {
    Backlog { partitions: 64, each: 3, bytes: 5_000_000 }.stays_on_the_brokers("snappy", &[]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn buffered_records_do_not_grow_with_the_number_of_partitions() {
    Backlog { partitions: 300, each: 6, bytes: 200_000 }.stays_on_the_brokers("none", &[]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_compressed_backlog_is_not_decompressed_at_once() {
    Backlog { partitions: 16, each: 2_000, bytes: 10_000 }.stays_on_the_brokers("snappy", &[]);
}

/// Snappy compresses these payloads about 20 times, zstd thousands of times.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_small_fetch_size_bounds_a_highly_compressed_backlog() {
    let backlog = Backlog { partitions: 4, each: 100, bytes: 900_000 };
    backlog.stays_on_the_brokers("zstd", &[("fetch.max.bytes", "1000")]);
}

struct Backlog {
    partitions: i32,
    /// Records in each partition, all with one key.
    each: i32,
    bytes: usize,
}

impl Backlog {
    fn stays_on_the_brokers(&self, codec: &str, properties: &[(&str, &str)]) {
        // The allocator's counters are those of the whole process.
        static ALONE: Mutex<()> = Mutex::new(());
        let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        let (brokers, topic) = (support::broker(), topic_name("memory"));
        self.produce(&brokers, &topic, codec);
        let options = KafkaLog::connect(&brokers, &topic);
        let options = properties.iter().fold(options, |all, (name, value)| all.set(*name, *value));
        let log = options.connect_blocking().unwrap();
        let before = allocated();
        let (release, released) = oneshot::channel::<()>();
        let (released, next) = (released.shared(), Mutex::new(HashMap::new()));
        let handler = move |turn: Turn| {
            let offset = turn.offset().get();
            let expected = next.lock().unwrap().insert(turn.partition(), offset + 1);
            assert_eq!(offset, expected.unwrap_or(0), "in {}", turn.partition());
            released.clone().map(|_| Ok::<_, Error>(()))
        };
        let consumer = log.subscribe(topic_name("memory")).build().unwrap();
        let member = Member::start(consumer, |consumer| block_on(consumer.run(handler)));

        let mut peak = 0;
        let mut sample = || {
            thread::park_timeout(Duration::from_millis(5));
            let now = allocated().saturating_sub(before);
            peak = peak.max(now);
            now
        };
        member.wait("turn", |handle| handle.load().open > 0);
        let (mut at_rest, mut since) = (0, Instant::now());
        while since.elapsed() < Duration::from_secs(2) {
            let now = sample();
            if now.abs_diff(at_rest) > MIB {
                (at_rest, since) = (now, Instant::now());
            }
        }
        // librdkafka frees what it fetched for paused partitions when the current poll ends.
        let reported = loop {
            let reported = member.handle.load().held.bytes;
            at_rest = sample();
            if at_rest <= reported + 16 * MIB || since.elapsed() > PATIENCE {
                break reported;
            }
        };
        drop(release);
        while member.handle.counts().records_done < (self.partitions * self.each) as u64 {
            assert!(since.elapsed() < 3 * PATIENCE, "{:?}", member.handle.counts());
            sample();
        }
        member.leave();
        block_on(Admin::new(&brokers).delete(&topic));

        let [peak, at_rest, reported] = [peak, at_rest, reported].map(|bytes| bytes / MIB);
        println!("peak {peak} MiB; at rest {at_rest} MiB, of which load() reports {reported}");
        assert!(peak <= 200, "{peak} MiB were allocated");
        assert!(at_rest <= reported + 16, "load() reports {reported} of {at_rest} MiB");
    }

    fn produce(&self, brokers: &str, topic: &str, codec: &str) {
        let limit = [("max.message.bytes", "6000000")];
        block_on(Admin::new(brokers).create(topic, self.partitions, &limit));
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", brokers)
            .set("enable.idempotence", "true")
            // A new partition may refuse the first batch and accept the second.
            .set("max.in.flight", "1")
            .set("message.max.bytes", "6000000")
            .set("compression.type", codec)
            .create()
            .unwrap();
        let payload = vec![b'x'; self.bytes];
        for partition in 0..self.partitions {
            for _ in 0..self.each {
                let record = BaseRecord::to(topic).partition(partition).key("k").payload(&payload);
                producer.send(record).map_err(|(error, _)| error).unwrap();
            }
            while producer.in_flight_count() > 4 * self.each {
                producer.poll(Duration::from_millis(2));
            }
        }
        producer.flush(PATIENCE).unwrap();
    }
}

/// Bytes in use, by glibc's count.
#[expect(unsafe_code, reason = "a Rust allocator would not see librdkafka's memory")]
fn allocated() -> u64 {
    #[repr(C)]
    struct Mallinfo([u32; 10]);
    // SAFETY: it takes no arguments and returns ten `int`s.
    unsafe extern "C" {
        safe fn mallinfo() -> Mallinfo;
    }
    let Mallinfo([_, _, _, _, mapped, _, _, in_arenas, _, _]) = mallinfo();
    u64::from(mapped) + u64::from(in_arenas)
}
