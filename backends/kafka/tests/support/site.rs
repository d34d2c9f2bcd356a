//! A topic, its subscription, and what its members were seen to do.

use std::collections::{HashMap, HashSet};
use std::future::{Future, poll_fn};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use futures::executor::block_on;
use procession_core::{
    AbsentKey, Bare, Batch, Consumer, ConsumerBuilder, Error, Handle, Log, Offset, Partition,
    PartitionId, Progress, Record, Runtime, Summary, Turn,
};
use procession_kafka::{KafkaLog, KafkaOptions, Protocol};
use procession_ordercheck::{Checker, Options, Recorder, Report};
use procession_testkit::CountAttempts;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{ClientConfig, TopicPartitionList};

use super::{Admin, Cluster, topic_name};

/// Long enough for a group to form on a busy machine; nothing waits for it where all is well.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn sleep(duration: Duration) {
    let (mut timer, at) = (Bare.timer(), Instant::now() + duration);
    poll_fn(|cx| timer.poll_at(at, cx)).await;
}

/// The progress in commit metadata, if this library wrote it.
pub(crate) fn progress_in(metadata: &str) -> Option<Progress> {
    // After the version: checksum, epoch, state, the topic id if the state says so, and the progress.
    let bytes = BASE64.decode(metadata.strip_prefix("pr1")?).unwrap();
    let start = if bytes[12] & 2 == 0 { 13 } else { 17 };
    Some(Progress::from_bytes(&bytes[start..]).unwrap())
}

/// A record of a partition.
pub(crate) type Place = (PartitionId, Offset);

/// What a member was seen to do, in one order for all members of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Begun(Place),
    Done(Place),
    Assigned(PartitionId),
    Revoked(PartitionId),
}

/// The steps that were recorded so far. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Events(Arc<(Mutex<Vec<Step>>, Condvar)>);

impl Events {
    pub(crate) fn tell(&self, step: Step) {
        self.0.0.lock().unwrap().push(step);
        self.0.1.notify_all();
    }

    pub(crate) fn steps(&self) -> Vec<Step> {
        self.0.0.lock().unwrap().clone()
    }

    /// Waits until `wanted` says yes to all steps so far, and returns them.
    #[track_caller]
    pub(crate) fn wait(&self, what: &str, mut wanted: impl FnMut(&[Step]) -> bool) -> Vec<Step> {
        let steps = self.0.0.lock().unwrap();
        let (steps, late) =
            self.0.1.wait_timeout_while(steps, PATIENCE, |steps| !wanted(steps)).unwrap();
        let last = &steps[steps.len().saturating_sub(20)..];
        assert!(!late.timed_out(), "no {what} after {PATIENCE:?}; the last steps: {last:?}");
        steps.clone()
    }

    /// Waits until so many different records were handled.
    #[track_caller]
    pub(crate) fn wait_for(&self, records: usize) {
        let (mut looked_at, mut done) = (0, HashSet::new());
        self.wait(&format!("{records} records"), |steps| {
            done.extend(steps[looked_at..].iter().filter_map(|step| match step {
                Step::Done(place) => Some(*place),
                _ => None,
            }));
            looked_at = steps.len();
            done.len() >= records
        });
    }

    /// How often each record was handled to the end.
    pub(crate) fn done(&self) -> HashMap<Place, u32> {
        let mut done = HashMap::new();
        for step in self.steps() {
            if let Step::Done(place) = step {
                *done.entry(place).or_default() += 1;
            }
        }
        done
    }

    pub(crate) fn repeats(&self) -> u32 {
        self.done().values().map(|times| times - 1).sum()
    }
}

/// A topic and a subscription that no other test has.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) brokers: String,
    pub(crate) topic: String,
    pub(crate) subscription: String,
    protocol: Protocol,
    properties: Vec<(&'static str, String)>,
    pub(crate) recorder: Recorder,
    pub(crate) events: Events,
}

impl Site {
    /// On real brokers.
    pub(crate) fn new(brokers: &str, purpose: &str, partitions: i32) -> Self {
        let site = Self::at(brokers.to_owned(), purpose);
        block_on(Admin::new(brokers).create(&site.topic, partitions, &[]));
        site
    }

    /// On the cluster inside librdkafka.
    pub(crate) fn mocked(cluster: &Cluster, purpose: &str, partitions: i32) -> Self {
        let site = Self::at(cluster.brokers(), purpose);
        cluster.create(&site.topic, partitions);
        // Whoever is not the first to join waits there for the session less one second.
        site.set("session.timeout.ms", 3000)
    }

    /// Where nothing is there yet.
    pub(crate) fn at(brokers: String, purpose: &str) -> Self {
        Self {
            brokers,
            topic: topic_name(purpose),
            subscription: topic_name("members"),
            protocol: Protocol::default(),
            properties: Vec::new(),
            recorder: Recorder::in_memory(),
            events: Events::default(),
        }
        .set("session.timeout.ms", 6000)
        .set("heartbeat.interval.ms", 200)
        .set("reconnect.backoff.max.ms", 200)
    }

    /// The same brokers at other addresses.
    pub(crate) fn through(self, brokers: String) -> Self {
        Self { brokers, ..self }
    }

    pub(crate) fn set(mut self, name: &'static str, value: impl ToString) -> Self {
        self.properties.retain(|(known, _)| *known != name);
        self.properties.push((name, value.to_string()));
        self
    }

    /// A member repeats a commit after a ninth of its session, and that repeat could meet a fault that is meant for
    /// another commit. With this session, which is the longest that all brokers allow, it needs 33 idle seconds.
    pub(crate) fn without_repeated_commits(self) -> Self {
        self.set("session.timeout.ms", 300_000)
    }

    pub(crate) fn protocol(mut self, protocol: Protocol) -> Self {
        self.protocol = protocol;
        if protocol == Protocol::Consumer {
            // They are the broker's there.
            self.properties.retain(|(name, _)| !name.ends_with("session.timeout.ms"));
            self.properties.retain(|(name, _)| !name.ends_with("heartbeat.interval.ms"));
        }
        self
    }

    pub(crate) fn options(&self) -> KafkaOptions {
        let options = KafkaLog::connect(&self.brokers, &self.topic);
        let options = options.protocol(self.protocol).connect_within(PATIENCE);
        self.properties.iter().fold(options, |options, (name, value)| options.set(*name, value))
    }

    pub(crate) fn log(&self) -> KafkaLog {
        self.options().connect_blocking().unwrap()
    }

    /// So many records of each of these groups, `g0` and on.
    pub(crate) fn fill(&self, groups: usize, each: usize) -> usize {
        self.fill_by(&self.log(), groups, each)
    }

    pub(crate) fn fill_by(&self, log: &KafkaLog, groups: usize, each: usize) -> usize {
        let producer = log.producer();
        let sends: Vec<_> = (0..groups * each)
            .map(|n| producer.send(Record::new(format!("g{}", n % groups), n.to_string())))
            .collect();
        block_on(async {
            for send in sends {
                send.await.unwrap();
            }
        });
        groups * each
    }

    /// These records, as they are, in this order.
    pub(crate) fn append(&self, partition: u32, records: impl IntoIterator<Item = Record>) {
        let log = self.log();
        let partition = Partition::new(partition);
        let appends: Vec<_> =
            records.into_iter().map(|record| log.append(Batch::one(partition, record))).collect();
        for append in appends {
            let outcomes = block_on(append);
            assert!(matches!(outcomes.as_slice(), [procession_core::Outcome::Stored(_)]));
        }
    }

    /// A consumer whose assignments are recorded in `events`.
    pub(crate) fn builder(&self, member: &str) -> ConsumerBuilder {
        let (assigned, revoked) = (self.events.clone(), self.events.clone());
        let mut builder = self.log().subscribe(&*self.subscription).count_attempts();
        // The default drain would raise a short poll interval.
        if let Some((_, ms)) = self.properties.iter().find(|it| it.0 == "max.poll.interval.ms") {
            let third = Duration::from_millis(ms.parse().unwrap()) / 3;
            builder = builder.drain_within(third.min(Duration::from_secs(30)));
        }
        builder
            .absent_key(AbsentKey::Spread)
            .commit_every(Duration::from_millis(5))
            .observer(self.recorder.member(member))
            .on_assigned(move |claims| {
                claims.iter().for_each(|claim| assigned.tell(Step::Assigned(claim.partition)));
            })
            .on_revoked(move |claims| {
                claims.iter().for_each(|claim| revoked.tell(Step::Revoked(claim.partition)));
            })
    }

    /// A member on a thread of its own, whose turns take so long.
    pub(crate) fn join(&self, member: &str, work: Duration) -> Member {
        self.run(self.builder(member), move |_| sleep(work))
    }

    /// A member on a thread of its own, whose turns do this.
    pub(crate) fn run<F: Future<Output = ()> + Send + 'static>(
        &self,
        builder: ConsumerBuilder,
        work: impl Fn(Turn) -> F + Send + Sync + 'static,
    ) -> Member {
        let events = self.events.clone();
        let handler = move |turn: Turn| {
            let (events, place) = (events.clone(), (turn.partition(), turn.offset()));
            events.tell(Step::Begun(place));
            let work = work(turn);
            async move {
                work.await;
                events.tell(Step::Done(place));
                Ok::<_, Error>(())
            }
        };
        Member::start(builder.build().unwrap(), |consumer| block_on(consumer.run(handler)))
    }

    /// Runs once over what is there, and says how many records there were to handle.
    pub(crate) fn finish(&self, member: &str) -> u64 {
        let consumer = self.builder(member).until_end().build().unwrap();
        block_on(consumer.run(|_| async { Ok::<_, Error>(()) })).unwrap().records_done
    }

    /// What is committed of the first partitions, as anybody sees it: the offset, and the metadata.
    pub(crate) fn committed(&self, partitions: i32) -> Vec<(i64, String)> {
        let found = self.committed_list(partitions);
        let committed = |element: TopicPartitionListElem<'_>| {
            (element.offset().to_raw().unwrap(), element.metadata().to_owned())
        };
        found.elements().into_iter().map(committed).collect()
    }

    /// Asks again after an error: a broker that has just started is not yet the group's coordinator.
    pub(crate) fn committed_list(&self, partitions: i32) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        list.add_partition_range(&self.topic, 0, partitions - 1);
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.outsider().committed_offsets(list.clone(), PATIENCE) {
                Ok(found) => return found,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// A plain client that names the group and has not joined it.
    pub(crate) fn outsider(&self) -> BaseConsumer {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers).set("group.id", &self.subscription);
        config.set("enable.auto.commit", "false").create().unwrap()
    }

    /// Everything below was committed, in all of the first partitions together.
    pub(crate) fn committed_total(&self, partitions: i32) -> usize {
        let committed = self.committed(partitions);
        committed.into_iter().map(|(offset, _)| usize::try_from(offset).unwrap_or(0)).sum()
    }

    /// How many records are known to be finished, below the committed offsets and above them.
    pub(crate) fn finished_total(&self, partitions: i32) -> u64 {
        let finished = |(offset, text): (i64, String)| {
            let progress = progress_in(&text);
            let above = progress.iter().flat_map(|progress| progress.done.iter());
            let above: u64 = above.map(|(from, to)| to.get() - from.get()).sum();
            above + u64::try_from(offset).unwrap_or(0)
        };
        self.committed(partitions).into_iter().map(finished).sum()
    }

    /// Waits until as much is committed.
    #[track_caller]
    pub(crate) fn wait_for_commits(&self, partitions: i32, total: usize) {
        let deadline = Instant::now() + PATIENCE;
        while self.committed_total(partitions) < total {
            assert!(Instant::now() < deadline, "{:?}", self.committed(partitions));
        }
    }

    /// What the history of all members is worth; `replays_max` is what one crash or handoff may cost.
    pub(crate) fn judge(&self, replays_max: Option<u64>) -> Report {
        self.recorder.finish();
        let max_replay = replays_max;
        let options = Options { partition_scope: true, max_replay, ..Options::default() };
        let mut checker = Checker::new(options);
        self.recorder.lines().lines().for_each(|line| checker.line(line).unwrap());
        checker.finish()
    }

    #[track_caller]
    pub(crate) fn assert_sound(&self, replays_max: Option<u64>) {
        let report = self.judge(replays_max);
        assert!(report.is_sound(), "{report}");
    }
}

/// A member that runs on a thread of its own.
pub(crate) struct Member {
    pub(crate) handle: Handle,
    thread: JoinHandle<Result<Summary, Error>>,
}

impl Member {
    pub(crate) fn start(
        consumer: Consumer,
        run: impl FnOnce(Consumer) -> Result<Summary, Error> + Send + 'static,
    ) -> Self {
        let handle = consumer.handle();
        Self { handle, thread: thread::spawn(move || run(consumer)) }
    }

    pub(crate) fn leave(self) -> Summary {
        self.handle.request_shutdown();
        self.end().unwrap()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// What it ends with, by itself or because it was asked to.
    #[track_caller]
    pub(crate) fn end(self) -> Result<Summary, Error> {
        let deadline = Instant::now() + PATIENCE;
        while !self.thread.is_finished() {
            assert!(Instant::now() < deadline, "the run does not end: {:?}", self.handle.counts());
            thread::park_timeout(Duration::from_millis(5));
        }
        self.thread.join().unwrap()
    }

    #[track_caller]
    pub(crate) fn wait_for_partitions(&self, at_least: usize) {
        self.wait("partitions", |handle| handle.partitions().len() >= at_least);
    }

    /// Waits until the run is as `wanted` says.
    #[track_caller]
    pub(crate) fn wait(&self, what: &str, wanted: impl Fn(&Handle) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !wanted(&self.handle) {
            let (counts, has) = (self.handle.counts(), self.handle.partitions());
            assert!(Instant::now() < deadline, "no {what}: {counts:?}, {has:?}");
            assert!(!self.thread.is_finished(), "the run is over; no {what}: {counts:?}");
            thread::park_timeout(Duration::from_millis(5));
        }
    }
}
