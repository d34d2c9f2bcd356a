//! The order of keys when a topic gains partitions: the warning, barriers, the producer and `resize`.

mod barrier;
mod java;
mod resize;
mod splits;
mod stale;
mod transactions;
mod warning;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{ConsumerBuilder, Failure, Handle, Record, Router, Turn, Warning};
use procession_kafka::{KafkaLog, Murmur2};

use crate::support::{Admin, Member, PATIENCE, Site, sleep};

const KEYS: u64 = 200;

/// A topic whose payloads number the records of each key, and what its members have done.
#[derive(Clone)]
struct Topic {
    site: Site,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// The turn of a record with this number does not end.
    held: Option<u64>,
    /// A record with this number fails permanently.
    failing: Option<u64>,
    /// The turns of this key take 20 ms.
    slow: Option<String>,
    done: BTreeMap<String, Vec<u64>>,
    /// The fields of each `PartitionsChanged`, and its text.
    changes: Vec<((u32, u32, bool), String)>,
}

impl Topic {
    fn new(partitions: u32) -> Self {
        let site = Site::new(&crate::support::broker(), "growth", partitions.cast_signed());
        let site = site.set("topic.metadata.refresh.interval.ms", 200);
        Self { site, seen: Arc::default() }
    }

    /// A topic whose subscription has run.
    fn subscribed(partitions: u32) -> Self {
        let topic = Self::new(partitions);
        let member = topic.start(topic.builder());
        member.wait_for_partitions(partitions as usize);
        member.leave();
        topic
    }

    /// Sends these numbers for each of [`KEYS`] keys, at the present partition count.
    fn send_rounds(&self, numbers: Range<u64>) {
        let round = |number: u64| {
            (0..KEYS).map(move |key| Record::new(format!("k{key}"), number.to_string()))
        };
        assert!(
            self.log()
                .producer()
                .send_many_blocking(numbers.flat_map(round))
                .iter()
                .all(Result::is_ok)
        );
    }

    #[track_caller]
    fn assert_in_order(&self, rounds: u64) {
        for key in 0..KEYS {
            assert_eq!(self.done(&format!("k{key}")), Vec::from_iter(0..rounds), "k{key}");
        }
    }

    fn log(&self) -> KafkaLog {
        self.site.log()
    }

    /// Adds partitions from outside, as Kafka's tools do.
    fn grow(&self, partitions: usize) {
        block_on(Admin::new(&crate::support::broker()).widen(&self.site.topic, partitions));
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.seen.lock().unwrap()
    }

    fn builder(&self) -> ConsumerBuilder {
        let topic = self.clone();
        self.log().subscribe(&*self.site.subscription).on_warning(move |warning| {
            if let Warning::PartitionsChanged { from, to, ordered, .. } = warning {
                topic.seen().changes.push(((*from, *to, *ordered), warning.to_string()));
            }
        })
    }

    fn start(&self, builder: ConsumerBuilder) -> Member {
        let topic = self.clone();
        let handler = move |turn: Turn| {
            let topic = topic.clone();
            async move {
                let number = str::from_utf8(turn.payload()).unwrap().parse().unwrap();
                while topic.seen().held == Some(number) {
                    sleep(Duration::from_millis(10)).await;
                }
                if topic.seen().slow == turn.group().map(ToString::to_string) {
                    sleep(Duration::from_millis(20)).await;
                }
                let mut seen = topic.seen();
                if seen.failing == Some(number) {
                    return Err(Failure::permanent("not now"));
                }
                seen.done.entry(turn.group().unwrap().to_string()).or_default().push(number);
                Ok(())
            }
        };
        Member::start(builder.build().unwrap(), |consumer| block_on(consumer.run(handler)))
    }

    fn finish(&self, builder: ConsumerBuilder) {
        self.start(builder.until_end()).end().unwrap();
    }

    fn done(&self, key: &str) -> Vec<u64> {
        self.seen().done.get(key).cloned().unwrap_or_default()
    }

    fn changes(&self) -> Vec<(u32, u32, bool)> {
        self.seen().changes.iter().map(|(change, _)| *change).collect()
    }
}

/// A key that is in `partition` of `partitions`.
fn key_in(partition: u32, partitions: u32) -> String {
    let partitions = NonZeroU32::new(partitions).unwrap();
    let mut keys = (0..).map(|number: u32| format!("k{number}"));
    keys.find(|key| Murmur2.route(key.as_bytes(), partitions) == partition).unwrap()
}

fn waits_at_a_barrier(handle: &Handle) -> bool {
    block_on(handle.status()).partitions.iter().any(|partition| partition.at_barrier > 0)
}

#[track_caller]
fn wait(what: &str, mut is_there: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_there() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}
