//! A topic, its producers and members, and what their handlers have done.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, join_all};
use procession::offsets::SubscriptionOffsets;
use procession::{
    Batch, ConsumerBuilder, Failure, Handle, Log, Partition, Record, Router, SipRouter, Timestamp,
    Turn, Warning,
};
use procession_core::KnownHash;
use procession_testkit::CountAttempts;

use crate::support::Virtual;
use crate::topic::Topic;

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) type Setup = fn(ConsumerBuilder) -> ConsumerBuilder;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Partitioner {
    Java,
    Custom,
}

impl Partitioner {
    pub(crate) const ALL: [Self; 2] = [Self::Java, Self::Custom];

    pub(crate) fn route(self, key: &str, count: u32) -> u32 {
        let count = NonZeroU32::new(count).unwrap();
        match self {
            Self::Java => KnownHash::Murmur2.route(key.as_bytes(), count),
            Self::Custom => SipRouter::new(7).route(key.as_bytes(), count),
        }
    }
}

pub(crate) fn key(number: usize) -> String {
    format!("case-{number}")
}

#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) world: Virtual,
    pub(crate) topic: Topic,
    pub(crate) partitioner: Partitioner,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// The number of records of each key. Payloads count them.
    sent: BTreeMap<String, u64>,
    done: BTreeMap<String, Done>,
    warnings: Vec<Warning>,
}

#[derive(Default)]
struct Done {
    /// All lower numbers have run.
    next: u64,
    last: u64,
    effects: u64,
    is_reordered: bool,
}

impl Site {
    pub(crate) fn new(partitions: u32, partitioner: Partitioner) -> Self {
        let world = Virtual::new();
        Self { topic: Topic::new(&world, partitions), world, partitioner, seen: Arc::default() }
    }

    /// Sends the next record of a key, as a producer does that knows of `count` partitions. It takes a millisecond.
    pub(crate) async fn send(&self, key: &str, count: u32) {
        let time = self.world.elapsed().as_millis() as i64;
        self.send_to(key, self.partitioner.route(key, count), time).await;
    }

    pub(crate) async fn send_to(&self, key: &str, partition: u32, time: i64) {
        let number = {
            let mut seen = self.seen.lock().unwrap();
            let sent = seen.sent.entry(key.to_owned()).or_default();
            std::mem::replace(sent, *sent + 1)
        };
        let record = Record::new(key.to_owned(), number.to_string()).with_header("case", key);
        let record = record.with_timestamp(Timestamp::from_millis(time));
        self.topic.append(Batch::one(Partition::new(partition), record)).await;
        self.world.sleep(ms(1)).await;
    }

    /// Sends `each` records for so many keys, in turn.
    pub(crate) async fn send_rounds(&self, keys: usize, each: usize, count: u32) {
        for number in 0..keys * each {
            self.send(&key(number % keys), count).await;
        }
    }

    /// Only the keys of a known partitioner show a growth before the members have asked for the count.
    pub(crate) async fn wait_for_the_count(&self) {
        if matches!(self.partitioner, Partitioner::Custom) {
            self.world.sleep(secs(1)).await;
        }
    }

    pub(crate) fn member(&self) -> ConsumerBuilder {
        self.configure(ConsumerBuilder::new("test", self.topic.client(), self.topic.log.store()))
    }

    pub(crate) fn configure(&self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let seen = Arc::clone(&self.seen);
        let builder = builder.membership(self.topic.log.membership()).count_attempts();
        let builder = builder.runtime(self.world.clone()).workers(1);
        builder.on_warning(move |warning| seen.lock().unwrap().warnings.push(warning.clone()))
    }

    pub(crate) fn offsets(&self) -> SubscriptionOffsets {
        SubscriptionOffsets::new("test", self.topic.client(), self.topic.log.store())
    }

    /// Applies the records of the turn.
    pub(crate) fn apply(&self, turn: &Turn) {
        let mut seen = self.seen.lock().unwrap();
        for stored in turn.records() {
            let number = str::from_utf8(stored.payload()).unwrap().parse().unwrap();
            let done = seen.done.entry(stored.key().unwrap().to_string()).or_default();
            done.is_reordered |= number > done.next;
            done.next = done.next.max(number + 1);
            done.last = number;
            done.effects += 1;
        }
    }

    pub(crate) async fn handle(&self, turn: Turn, takes: Duration) -> Result<(), Failure> {
        self.world.sleep(takes).await;
        self.apply(&turn);
        Ok(())
    }

    /// Runs the members until the script ends, and shuts them down.
    pub(crate) fn during(
        &self,
        members: impl IntoIterator<Item = ConsumerBuilder>,
        handler: impl AsyncFn(Turn) -> Result<(), Failure>,
        script: impl AsyncFnOnce(&[Handle]),
    ) {
        let consumers: Vec<_> = members.into_iter().map(|member| member.build().unwrap()).collect();
        let handles: Vec<_> = consumers.iter().map(procession::Consumer::handle).collect();
        let runs = consumers
            .into_iter()
            .map(async |consumer| consumer.run_local(|turn| handler(turn)).await.unwrap());
        self.world.block_on(join(join_all(runs), async {
            script(&handles).await;
            join_all(handles.iter().map(Handle::shutdown)).await;
        }));
    }

    /// Two members run until every record has.
    pub(crate) fn finish(&self, setup: impl Fn(ConsumerBuilder) -> ConsumerBuilder) {
        let members = [setup(self.member()), setup(self.member())];
        self.during(
            members,
            async |turn| self.handle(turn, ms(10)).await,
            async |_| self.until_done().await,
        );
    }

    /// The subscription starts, and finishes a record of each of so many keys.
    pub(crate) fn start(&self, keys: usize, setup: impl Fn(ConsumerBuilder) -> ConsumerBuilder) {
        self.world.block_on(self.send_rounds(keys, 1, self.topic.count()));
        self.finish(setup);
    }

    pub(crate) async fn until_done(&self) {
        let deadline = self.world.elapsed() + secs(600);
        while self.unfinished() > 0 {
            assert!(self.world.elapsed() < deadline, "{} keys are stuck", self.unfinished());
            self.world.sleep(ms(100)).await;
        }
    }

    /// The number of keys that have records left.
    pub(crate) fn unfinished(&self) -> usize {
        let seen = self.seen.lock().unwrap();
        let is_done = |key, sent| {
            seen.done.get(key).is_some_and(|done| done.effects >= sent && done.next == sent)
        };
        seen.sent.iter().filter(|(key, sent)| !is_done(*key, **sent)).count()
    }

    /// How many of the key's records have run.
    pub(crate) fn done(&self, key: &str) -> u64 {
        self.seen.lock().unwrap().done.get(key).map_or(0, |done| done.next)
    }

    /// The keys in which a record has run before an earlier one, or that did not end on their newest record.
    pub(crate) fn reordered(&self) -> Vec<String> {
        let seen = self.seen.lock().unwrap();
        let wrong =
            seen.done.iter().filter(|(_, done)| done.is_reordered || done.last + 1 < done.next);
        wrong.map(|(key, _)| key.clone()).collect()
    }

    #[track_caller]
    pub(crate) fn assert_in_order(&self) {
        assert_eq!(
            (self.reordered(), self.unfinished()),
            (Vec::new(), 0),
            "{:?}",
            self.partitioner
        );
    }

    /// For records that the subscription will not read.
    pub(crate) fn forget_sends(&self) {
        self.seen.lock().unwrap().sent.clear();
    }

    /// For a replay from the earliest offsets.
    pub(crate) fn forget_effects(&self) {
        self.seen.lock().unwrap().done.clear();
    }

    /// Whether order was said to be kept, for each `PartitionsChanged`.
    pub(crate) fn changes(&self) -> Vec<bool> {
        let ordered = |warning: &Warning| match warning {
            Warning::PartitionsChanged { ordered, .. } => Some(*ordered),
            _ => None,
        };
        self.seen.lock().unwrap().warnings.iter().filter_map(ordered).collect()
    }
}

pub(crate) async fn is_growing(handles: &[Handle]) -> bool {
    let statuses = join_all(handles.iter().map(Handle::status)).await;
    statuses.iter().flat_map(|status| &status.partitions).any(|partition| partition.growing)
}
