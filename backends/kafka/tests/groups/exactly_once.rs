//! Under `exactly_once`, a `read_committed` reader finds each output once and in order, whatever happens to a
//! transaction. A proxy holds back or changes the broker's responses.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use futures::executor::block_on;
use procession_core::{
    Budget, Chains, ChainsOptions, ConsumerBuilder, ErrorKind, Failure, Letters, Log, Offset,
    Output, Partition, Policy, Position, Record, SeekTo, Stored, Turn, Want,
};
use procession_kafka::{KafkaLog, Protocol};
use procession_memory::{MemoryLog, MemoryStore};
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, Producer};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Answer};
use rdkafka::{ClientConfig, TopicPartitionList};

use crate::support::{
    Admin, Cluster, Member, PATIENCE, Site, Step, broker, broker_has, proxy, sleep, supported,
};
use crate::{Gate, QUICK};

const KEYS: usize = 20;
const PARTITIONS: i32 = 4;

/// A source topic whose payloads are numbers, and a topic that gets two outputs of each.
#[derive(Clone)]
struct Pipe {
    site: Site,
    target: Site,
    output: Output,
    sent: Arc<Mutex<Vec<(String, usize)>>>,
}

impl Pipe {
    fn new(purpose: &str) -> Self {
        let target = Site::new(&broker(), "outputs", 3);
        let (site, output) = (Site::new(&broker(), purpose, PARTITIONS), Output::new(target.log()));
        Self { site, target, output, sent: Arc::default() }
    }

    fn set(mut self, name: &'static str, value: impl ToString) -> Self {
        self.site = self.site.set(name, value);
        self
    }

    fn without_repeated_commits(self) -> Self {
        Self { site: self.site.without_repeated_commits(), ..self }
    }

    /// The same for a member whose responses pass through `change`, with their request's type.
    fn behind(&self, change: impl Fn(Api, &mut [u8]) + Send + Sync + 'static) -> Self {
        let proxy = proxy(&broker(), move |request, response| {
            let known = STEPS.into_iter().chain([Api::Heartbeat]).find(|api| request.is(*api));
            change(known.unwrap_or(Api::Metadata), response);
        });
        Self { site: self.site.clone().through(proxy), ..self.clone() }
    }

    /// Sends `each` records of every key.
    fn fill(&self, each: usize) {
        self.send((0..KEYS * each).map(|n| format!("g{}", n % KEYS)));
    }

    fn send(&self, keys: impl IntoIterator<Item = String>) {
        let (producer, mut sent) = (self.site.log().producer(), self.sent.lock().unwrap());
        let send = |key: String| {
            let number = sent.len();
            sent.push((key.clone(), number));
            producer.send(Record::new(key, number.to_string()))
        };
        let sends: Vec<_> = keys.into_iter().map(send).collect();
        block_on(futures::future::try_join_all(sends)).unwrap();
    }

    fn builder(&self, member: &str) -> ConsumerBuilder {
        self.site.builder(member).output(&self.output).exactly_once()
    }

    fn join(&self, member: &str) -> Member {
        self.start(self.builder(member), |_, _| async {
            sleep(QUICK).await;
            Ok(())
        })
    }

    /// The handler emits, and then calls `rest`.
    fn start<F: Future<Output = Result<(), Failure>> + Send + 'static>(
        &self,
        builder: ConsumerBuilder,
        rest: impl Fn(Turn, Output) -> F + Send + Sync + 'static,
    ) -> Member {
        let (events, output) = (self.site.events.clone(), self.output.clone());
        let handler = move |turn: Turn| {
            let emitted = turn.records().iter().try_for_each(|stored| {
                let key = stored.key().unwrap().to_string();
                let record = |part| Record::new(key.clone(), format!("{}{part}", number(stored)));
                ["a", "b"].into_iter().try_for_each(|it| turn.emit_for(stored, &output, record(it)))
            });
            let (events, place) = (events.clone(), (turn.partition(), turn.offset()));
            let rest = rest(turn, output.clone());
            async move {
                emitted?;
                rest.await?;
                events.tell(Step::Done(place));
                Ok::<_, Failure>(())
            }
        };
        Member::start(builder.build().unwrap(), |consumer| block_on(consumer.run(handler)))
    }

    /// The committed outputs of each key.
    fn outputs(&self) -> BTreeMap<String, Vec<String>> {
        let (log, mut found) = (self.target.log(), BTreeMap::<_, Vec<_>>::new());
        let (ends, max) = (block_on(log.ends(Position::End)).unwrap(), Budget::MAX);
        let want = |number| Want { partition: Partition::new(number), from: Offset::ZERO, max };
        let mut wants: Vec<_> = (0..ends.len() as u32).map(want).collect();
        loop {
            wants.retain(|want| want.from < ends[want.partition.get() as usize]);
            if wants.is_empty() {
                return found;
            }
            for chunk in block_on(log.read(&wants, max)).unwrap() {
                wants.iter_mut().find(|it| it.partition == chunk.partition).unwrap().from =
                    chunk.next;
                for stored in chunk.records {
                    let payload = String::from_utf8_lossy(stored.payload()).into_owned();
                    found.entry(stored.key().unwrap().to_string()).or_default().push(payload);
                }
            }
        }
    }

    /// Waits for the outputs of the sent records that `keep` selects, and asserts that there are no others.
    #[track_caller]
    fn expect(&self, keep: impl Fn(usize) -> bool) {
        let mut expected = BTreeMap::<_, Vec<_>>::new();
        for (key, number) in self.sent.lock().unwrap().iter().filter(|(_, number)| keep(*number)) {
            expected
                .entry(key.clone())
                .or_default()
                .extend(["a", "b"].map(|it| format!("{number}{it}")));
        }
        let (count, deadline) = (expected.values().flatten().count(), Instant::now() + PATIENCE);
        let mut found = self.outputs();
        while found.values().flatten().count() < count && Instant::now() < deadline {
            block_on(sleep(QUICK * 50));
            found = self.outputs();
        }
        assert_eq!(found, expected);
    }

    /// The members leave once every output is there, and the next one finds nothing to repeat.
    #[track_caller]
    fn finish(&self, members: impl IntoIterator<Item = Member>) {
        self.expect(|_| true);
        members.into_iter().for_each(|member| _ = member.leave());
        assert_eq!(self.site.committed_total(PARTITIONS), self.sent.lock().unwrap().len());
        self.expect(|_| true);
    }
}

/// The requests of a transaction, in order.
const STEPS: [Api; 5] = [
    Api::AddOffsetsToTxn,
    Api::TxnOffsetCommit,
    Api::AddPartitionsToTxn,
    Api::Produce,
    Api::EndTxn,
];

fn number(stored: &Stored) -> usize {
    str::from_utf8(stored.payload()).unwrap().parse().unwrap()
}

/// Writes an error into a response. For `TxnOffsetCommit`, it is that of the last partition.
fn refuse(api: Api, response: &mut [u8], answer: Answer) {
    let at = if api == Api::TxnOffsetCommit { response.len() - 5 } else { 12 };
    response[at..at + 2].copy_from_slice(&(answer as i16).to_be_bytes());
}

/// Returns whether a response ends a transaction with outputs, which a repeated commit has not. Pass it every response.
fn ends_outputs() -> impl Fn(Api) -> bool {
    let has_outputs = AtomicBool::new(false);
    move |api| {
        has_outputs.fetch_or(api == Api::Produce, SeqCst);
        api == Api::EndTxn && has_outputs.swap(false, SeqCst)
    }
}

/// Once it is armed, the next response of one type and all later ones wait until the gate opens.
#[derive(Clone, Default)]
struct Freezer {
    is_armed: Arc<AtomicBool>,
    is_frozen: Arc<AtomicBool>,
    gate: Gate,
}

impl Freezer {
    fn before(&self, pipe: &Pipe, step: Api) -> Pipe {
        let Self { is_armed, is_frozen, gate } = self.clone();
        let ends_outputs = ends_outputs();
        let frozen = pipe.behind(move |api, _| {
            let is_step = if step == Api::EndTxn { ends_outputs(api) } else { api == step };
            is_frozen.fetch_or(is_step && is_armed.load(SeqCst), SeqCst);
            if is_frozen.load(SeqCst) {
                gate.pass();
            }
        });
        frozen.set("transaction.timeout.ms", 4000).set("session.timeout.ms", 3000)
    }
}

/// To the others, a frozen member is a killed one. It then returns as a zombie.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_stops_at_any_step_of_a_transaction_and_returns_adds_no_output() {
    let run = |step| {
        let (pipe, freezer) = (Pipe::new("frozen"), Freezer::default());
        let is_armed = Arc::clone(&freezer.is_armed);
        let first = pipe.start(freezer.before(&pipe, step).builder("m1"), move |turn, _| {
            is_armed.fetch_or(number(turn.record()) >= KEYS * 5, SeqCst);
            async { Ok(()) }
        });
        pipe.fill(5);
        pipe.expect(|_| true);
        pipe.fill(20);
        first.wait("freeze", |_| freezer.is_frozen.load(SeqCst));
        let second = pipe.join("m2");
        pipe.expect(|_| true);
        freezer.gate.open();
        second.wait("return of the first", |handle| handle.partitions().len() < 4);
        pipe.fill(5);
        pipe.finish([first, second]);
    };
    thread::scope(|scope| STEPS.into_iter().for_each(|step| _ = scope.spawn(move || run(step))));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_redrive_finishes_only_in_the_transaction_of_its_outputs() {
    let run = |step| {
        let (pipe, freezer) = (Pipe::new("redrive"), Freezer::default());
        let parked = Site::new(&broker(), "parked", 1).log();
        let parking = |builder: ConsumerBuilder| builder.on_exhausted(Policy::park(parked.clone()));
        let is_armed = Arc::clone(&freezer.is_armed);
        let builder = parking(freezer.before(&pipe, step).builder("m1"));
        let first = pipe.start(builder, move |turn, _| {
            is_armed.fetch_or(turn.is_redriven(), SeqCst);
            let fails = number(turn.record()) == KEYS && !turn.is_redriven();
            async move { if fails { Err(Failure::permanent("closed")) } else { Ok(()) } }
        });
        pipe.fill(5);
        pipe.expect(|number| number == 0 || number % KEYS != 0);
        pipe.site.wait_for_commits(PARTITIONS, KEYS * 5);
        block_on(Letters::new(parked.clone()).redrive_all()).unwrap();
        first.wait("freeze", |_| freezer.is_frozen.load(SeqCst));
        let second = pipe.start(parking(pipe.builder("m2")), |_, _| async { Ok(()) });
        second.wait_for_partitions(4);
        // These follow the redriven records, so they show that the redrive has ended.
        pipe.fill(1);
        pipe.expect(|_| true);
        freezer.gate.open();
        pipe.finish([first, second]);
    };
    thread::scope(|scope| {
        [Api::Produce, Api::EndTxn].into_iter().for_each(|step| _ = scope.spawn(move || run(step)));
    });
}

fn transactional_producer(id: &str) -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker()).set("transactional.id", id);
    let producer: BaseProducer = config.create().unwrap();
    producer.init_transactions(PATIENCE).unwrap();
    producer
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_claim_waits_for_the_open_transaction_of_the_last_owner() {
    let pipe = Pipe::new("stable");
    pipe.fill(5);
    let mut ends = TopicPartitionList::new();
    for (partition, end) in (0..).zip(block_on(pipe.site.log().ends(Position::End)).unwrap()) {
        let end = rdkafka::Offset::Offset(end.get().cast_signed());
        ends.add_partition_offset(&pipe.site.topic, partition, end).unwrap();
    }
    let (owner, outsider) = (transactional_producer(&pipe.site.topic), pipe.site.outsider());
    owner.begin_transaction().unwrap();
    owner
        .send_offsets_to_transaction(&ends, &outsider.group_metadata().unwrap(), PATIENCE)
        .unwrap();
    let member = pipe.join("m1");
    // Longer than one request of a claim, and than librdkafka's retries.
    block_on(sleep(Duration::from_secs(5)));
    assert_eq!(member.handle.partitions(), []);
    owner.commit_transaction(PATIENCE).unwrap();
    pipe.fill(1);
    pipe.expect(|number| number >= KEYS * 5);
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn finished_records_of_a_lost_partition_run_again_for_their_outputs() {
    let (pipe, evicts) = (Pipe::new("lost"), Arc::new(AtomicBool::new(false)));
    let armed = Arc::clone(&evicts);
    let behind = pipe.behind(move |api, response| {
        if api == Api::Heartbeat && armed.swap(false, SeqCst) {
            refuse(api, response, Answer::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION);
        }
    });
    let builder = behind.builder("m1").commit_every(PATIENCE * 10);
    let member = pipe.start(builder, |_, _| async { Ok(()) });
    // The first commit may include these.
    pipe.fill(1);
    pipe.site.events.wait_for(KEYS);
    pipe.fill(5);
    pipe.site.events.wait_for(KEYS * 6);
    evicts.store(true, SeqCst);
    member.wait("repeats", |_| pipe.site.events.repeats() as usize >= KEYS * 5);
    pipe.fill(1);
    pipe.site.events.wait_for(KEYS * 7);
    member.leave();
    pipe.finish([]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn unreadable_commit_metadata_stops_the_member_until_a_seek() {
    let pipe = Pipe::new("foreign");
    pipe.fill(2);
    let mut list = TopicPartitionList::new();
    let mut element = list.add_partition(&pipe.site.topic, 0);
    element.set_offset(rdkafka::Offset::Offset(0)).unwrap();
    element.set_metadata("bgAQAAE=");
    pipe.site.outsider().commit(&list, CommitMode::Sync).unwrap();
    let error = pipe.join("m1").end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
    assert!(error.to_string().contains("seek partition 0"), "{error}");
    let offsets = pipe.site.log().offsets(&*pipe.site.subscription);
    let seek = offsets.seek(SeekTo::Offset(Offset::ZERO)).partition(Partition::new(0));
    assert_eq!(block_on(seek.execute()).unwrap().len(), 1);
    pipe.finish([pipe.join("m2")]);
}

#[test]
fn a_combination_that_one_transaction_cannot_cover_is_refused() {
    let (cluster, other) = (Cluster::new(1), Cluster::new(1));
    let site = Site::mocked(&cluster, "source", 1);
    let (near, far) =
        (Site::mocked(&cluster, "near", 1).log(), Site::mocked(&other, "far", 1).log());
    let to =
        |source: KafkaLog, output: Output| source.subscribe("s").output(&output).exactly_once();
    let valid = || to(site.log(), Output::new(near.clone()));
    let uncommitted = site.clone().set("isolation.level", "read_uncommitted").log();
    assert!(valid().build().is_ok());
    for (builder, hint) in [
        (to(site.log(), Output::new(far)), "is not a topic in the Kafka cluster"),
        (to(site.log(), Output::new(MemoryLog::new(1))), "is not a topic in the Kafka cluster"),
        (valid().on_exhausted(Policy::park(MemoryLog::new(1))), "the dead letters"),
        (to(uncommitted, Output::new(near.clone())), "isolation.level"),
        (valid().store(MemoryStore::new()), "store"),
        (valid().executor(Chains::new(ChainsOptions::new())), "executor"),
    ] {
        let error = builder.build().map(drop).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(hint), "{error}");
    }
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_revocation_during_a_slow_commit_evicts_no_member() {
    let pipe = Pipe::new("slow-commit").set("session.timeout.ms", 3000);
    let (pipe, freezer) = (pipe.set("max.poll.interval.ms", 3000), Freezer::default());
    let Freezer { is_armed, is_frozen, .. } = freezer.clone();
    let ends_outputs = ends_outputs();
    let behind = pipe.behind(move |api, _| {
        if ends_outputs(api) && is_armed.swap(false, SeqCst) {
            is_frozen.store(true, SeqCst);
            thread::sleep(Duration::from_millis(3500));
        }
    });
    let first = behind.join("m1");
    first.wait_for_partitions(4);
    freezer.is_armed.store(true, SeqCst);
    pipe.fill(20);
    first.wait("a slow commit", |_| freezer.is_frozen.load(SeqCst));
    let second = pipe.join("m2");
    second.wait_for_partitions(2);
    assert_eq!((crate::revoked(&pipe.site.events.steps()), pipe.site.events.repeats()), (2, 0));
    pipe.finish([first, second]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn handoffs_commit_outputs_with_their_offsets_under_every_protocol() {
    let run = |protocol| {
        let mut pipe = Pipe::new("handoffs");
        pipe.site = pipe.site.protocol(protocol);
        // Only a handoff or a shutdown commits.
        let join = |name| {
            pipe.start(pipe.builder(name).commit_every(PATIENCE), |_, _| async {
                sleep(QUICK * 10).await;
                Ok(())
            })
        };
        let first = join("m0");
        for guest in ["m1", "m2"] {
            first.wait_for_partitions(4);
            pipe.fill(30);
            let guest = join(guest);
            guest.wait_for_partitions(1);
            pipe.fill(10);
            guest.leave();
        }
        pipe.site.events.wait_for(KEYS * 80);
        first.leave();
        pipe.finish([]);
        assert_eq!(pipe.site.events.repeats(), 0, "{protocol:?}");
    };
    let protocols = supported([Protocol::Cooperative, Protocol::Eager, Protocol::Consumer]);
    thread::scope(|scope| protocols.for_each(|it| _ = scope.spawn(move || run(it))));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_aborted_transaction_is_sent_again_and_its_offsets_never_count() {
    let pipe = Pipe::new("aborted").without_repeated_commits();
    let refusals = Arc::new(AtomicU32::new(0));
    let left = Arc::clone(&refusals);
    let behind = pipe.behind(move |api, response| {
        let counts = |left: u32| left.checked_sub(1);
        if api == Api::TxnOffsetCommit && left.try_update(SeqCst, SeqCst, counts).is_ok() {
            refuse(api, response, Answer::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION);
        }
    });
    let member = behind.join("m1");
    member.wait_for_partitions(4);
    refusals.store(u32::MAX, SeqCst);
    pipe.fill(5);
    pipe.site.events.wait_for(KEYS * 5);
    let before = refusals.load(SeqCst);
    member.wait("aborts", |_| refusals.load(SeqCst) < before - 3);
    assert_eq!((pipe.site.committed_total(PARTITIONS), pipe.outputs().len()), (0, 0));
    refusals.store(0, SeqCst);
    pipe.finish([member]);
    assert_eq!(pipe.site.events.repeats(), 0);
}

/// The last is an unknown outcome: the broker has committed, and the producer takes itself for fenced.
const INVALID_PRODUCERS: [(Api, Answer); 3] = [
    (Api::AddOffsetsToTxn, Answer::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_ID_MAPPING),
    (Api::TxnOffsetCommit, Answer::RD_KAFKA_RESP_ERR_INVALID_TXN_STATE),
    (Api::EndTxn, Answer::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH),
];

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_with_an_invalid_id_or_epoch_is_replaced() {
    let run = |(step, answer)| {
        let pipe = Pipe::new("invalid").without_repeated_commits();
        let fails = Arc::new(AtomicBool::new(false));
        let armed = Arc::clone(&fails);
        let behind = pipe.behind(move |api, response| {
            if api == step && armed.swap(false, SeqCst) {
                refuse(api, response, answer);
            }
        });
        let arms = Arc::clone(&fails);
        let member = pipe.start(behind.builder("m1"), move |turn, _| {
            arms.fetch_or(number(turn.record()) == KEYS * 5 && turn.attempt() == 1, SeqCst);
            async { Ok(()) }
        });
        pipe.fill(5);
        pipe.expect(|_| true);
        pipe.send(["g0".to_owned()]);
        pipe.expect(|_| true);
        member.wait("the failure", |handle| handle.counts().commits_failed > 0);
        pipe.fill(5);
        pipe.finish([member]);
        assert_eq!(pipe.site.events.repeats(), 0, "{step:?}");
    };
    thread::scope(|scope| INVALID_PRODUCERS.map(|case| _ = scope.spawn(move || run(case))));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_that_fails_in_a_repeated_commit_is_replaced() {
    let run = |(step, answer)| {
        let (pipe, fails) = (Pipe::new("invalid-idle"), Arc::new(AtomicBool::new(false)));
        let armed = Arc::clone(&fails);
        let behind = pipe.behind(move |api, response| {
            if api == step && armed.swap(false, SeqCst) {
                refuse(api, response, answer);
            }
        });
        let member = behind.join("m1");
        pipe.fill(5);
        pipe.expect(|_| true);
        member.wait("the commit", |handle| handle.counts().outputs_sent == 10 * KEYS as u64);
        fails.store(true, SeqCst);
        member.wait("a repeated commit", |_| !fails.load(SeqCst));
        pipe.fill(5);
        pipe.finish([member]);
    };
    thread::scope(|scope| INVALID_PRODUCERS.map(|case| _ = scope.spawn(move || run(case))));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_fenced_producer_stops_no_member_and_repeats_no_handler() {
    let pipe = Pipe::new("fenced").set("group.instance.id", "one").without_repeated_commits();
    let member = pipe.join("m1");
    pipe.fill(5);
    pipe.expect(|_| true);
    drop(transactional_producer(&format!("{}/one", pipe.site.subscription)));
    pipe.fill(5);
    pipe.expect(|_| true);
    assert!(member.handle.counts().commits_failed > 0);
    pipe.finish([member]);
    assert_eq!(pipe.site.events.repeats(), 0);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_output_that_the_broker_refuses_fails_its_record_and_publishes_none_of_its_outputs() {
    let mut pipe = Pipe::new("refused");
    pipe.target = Site::at(broker(), "small").set("compression.type", "lz4");
    let time_limit = match broker_has("a limit for future timestamps alone", [3, 6]) {
        true => "message.timestamp.after.max.ms",
        false => "message.timestamp.difference.max.ms",
    };
    let limits = [("max.message.bytes", "50000"), (time_limit, "600000")];
    block_on(Admin::new(&broker()).create(&pipe.target.topic, 3, &limits));
    // With compression, only the broker knows whether a record fits.
    pipe.output = Output::new(pipe.target.log());
    let member =
        pipe.start(pipe.builder("m1").on_exhausted(Policy::Skip), |turn, output| async move {
            let key = turn.group().unwrap().to_string();
            let noise =
                (0..50_000_u32).flat_map(|n| crc32fast::hash(&n.to_be_bytes()).to_be_bytes());
            let record = match number(turn.record()) {
                21 => Record::new(key, noise.collect::<Vec<_>>()),
                42 => Record::new(key, "").with_timestamp(SystemTime::now() + PATIENCE * 100),
                63 => Record::new(key, "").with_header("a\0b", "c"),
                _ => return Ok(()),
            };
            turn.emit(&output, record)
        });
    pipe.fill(5);
    pipe.site.wait_for_commits(PARTITIONS, KEYS * 5);
    pipe.expect(|number| ![21, 42, 63].contains(&number));
    member.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn refused_outputs_all_over_a_backlog_are_found_in_few_repeats() {
    let mut pipe = Pipe::new("scattered");
    pipe.target = Site::at(broker(), "strict");
    let time_limit = match broker_has("a limit for future timestamps alone", [3, 6]) {
        true => "message.timestamp.after.max.ms",
        false => "message.timestamp.difference.max.ms",
    };
    block_on(Admin::new(&broker()).create(&pipe.target.topic, 3, &[(time_limit, "600000")]));
    pipe.output = Output::new(pipe.target.log());
    pipe.send((0..10_000).map(|n| format!("g{n}")));
    let (is_bad, turns) = (|number| number % 10 == 5, Arc::new(AtomicU32::new(0)));
    let (counted, started) = (Arc::clone(&turns), Instant::now());
    let member = pipe.start(pipe.builder("m1").on_exhausted(Policy::Skip), move |turn, output| {
        counted.fetch_add(1, SeqCst);
        let bad = Record::new(turn.group().unwrap().clone(), "")
            .with_timestamp(SystemTime::now() + PATIENCE * 100);
        std::future::ready(if is_bad(number(turn.record())) {
            turn.emit(&output, bad)
        } else {
            Ok(())
        })
    });
    pipe.site.wait_for_commits(PARTITIONS, 10_000);
    let turns = turns.load(SeqCst);
    println!("{turns} turns in {:?}", started.elapsed());
    pipe.expect(|number| !is_bad(number));
    member.leave();
    assert!(turns <= 50_000, "{turns}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn many_refused_outputs_are_parked_after_few_repeats() {
    let mut pipe = Pipe::new("many-refused");
    pipe.target = Site::at(broker(), "small").set("compression.type", "lz4");
    let limit = [("max.message.bytes", "20000")];
    block_on(Admin::new(&broker()).create(&pipe.target.topic, 3, &limit));
    pipe.output = Output::new(pipe.target.log());
    pipe.send((0..160).map(|n| format!("g{n}")));
    let parked = Site::new(&broker(), "parked", PARTITIONS).log();
    let (warn, warnings) = channel();
    let builder = pipe.builder("m1").on_exhausted(Policy::park(parked.clone()));
    let builder = builder.on_warning(move |it| drop(warn.send(it.to_string())));
    // Built once, so that a round's outputs are emitted before its commit. Only those of one commit are tested together.
    let noise: Vec<_> =
        (0..8_000_u32).flat_map(|n| crc32fast::hash(&n.to_be_bytes()).to_be_bytes()).collect();
    let member = pipe.start(builder, move |turn, output| {
        let noise = number(turn.record()).is_multiple_of(4).then(|| noise.clone());
        async move {
            let Some(noise) = noise else { return Ok(()) };
            turn.emit(&output, Record::new(turn.group().unwrap().to_string(), noise))
        }
    });
    // After each refusal librdkafka takes half a second to get a new producer epoch, and several rounds of repeats can
    // pass without a letter. So each step has its own deadline, and the rounds are counted.
    let reached = std::cell::Cell::new((0, 0));
    while reached.get().0 < 40 {
        let before = reached.get();
        member.wait("letter or repeat", |handle| {
            let counts = handle.counts();
            reached.set((counts.records_parked, counts.turns_done));
            reached.get() != before
        });
        assert!(reached.get().1 <= 40 * 160, "the repeats do not end");
    }
    pipe.site.wait_for_commits(PARTITIONS, 160);
    pipe.expect(|number| !number.is_multiple_of(4));
    member.leave();
    assert_eq!(block_on(Letters::new(parked).list()).unwrap().len(), 40);
    let warnings: Vec<_> = warnings.try_iter().collect();
    let count = |text| warnings.iter().filter(|it| it.contains(text)).count();
    assert_eq!((count("the process ended"), count("unclean stops")), (0, 0));
    assert!(count("dropping its unsent outputs") < 40, "{warnings:#?}");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_batch_that_fails_halfway_keeps_the_outputs_of_its_finished_records() {
    let pipe = Pipe::new("batches");
    pipe.fill(12);
    let member = pipe.start(pipe.builder("m1").batch(4, QUICK), |turn, _| async move {
        match turn.records().len() {
            3.. => Err(Failure::transient("busy").after_first(2).retry_after(QUICK)),
            _ => Ok(()),
        }
    });
    member.wait("a failure", |handle| handle.counts().turns_failed > 0);
    pipe.finish([member]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_missing_output_topic_is_named_and_nothing_is_committed_until_it_exists() {
    let pipe = Pipe::new("missing").set("transaction.timeout.ms", 3000);
    let (admin, (warn, warnings)) = (Admin::new(&broker()), channel());
    let builder = pipe.builder("m1").on_warning(move |it| drop(warn.send(it.to_string())));
    let member = pipe.start(builder, |_, _| async { Ok(()) });
    member.wait_for_partitions(4);
    block_on(admin.delete(&pipe.target.topic));
    while pipe.target.options().connect_blocking().is_ok() {}
    pipe.fill(2);
    let mut warnings = std::iter::from_fn(|| warnings.recv_timeout(PATIENCE).ok());
    assert!(warnings.any(|warning| warning.contains(&pipe.target.topic)));
    assert_eq!(pipe.site.committed_total(PARTITIONS), 0);
    block_on(admin.create(&pipe.target.topic, 3, &[]));
    pipe.finish([member]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn outputs_reach_the_added_partitions_of_their_topic() {
    let mut pipe = Pipe::new("grown");
    let log = pipe.target.clone().set("topic.metadata.refresh.interval.ms", 200).log();
    pipe.output = Output::new(log.clone());
    let member = pipe.join("m1");
    member.wait_for_partitions(4);
    block_on(Admin::new(&broker()).widen(&pipe.target.topic, 6));
    member.wait("new partitions", |_| log.info().partitions.get() == 6);
    pipe.fill(2);
    pipe.finish([member]);
    assert!(block_on(log.ends(Position::End)).unwrap()[3..].iter().any(|end| *end > Offset::ZERO));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_slow_key_outlasts_the_transaction_timeout_and_holds_back_no_other_output() {
    let (pipe, is_open) = (Pipe::new("slow").set("transaction.timeout.ms", 2000), Arc::default());
    let seen: Arc<AtomicBool> = Arc::clone(&is_open);
    let member = pipe.start(pipe.builder("m1"), move |turn, _| {
        let is_open = Arc::clone(&seen);
        async move {
            if number(turn.record()) == 0 {
                sleep(Duration::from_secs(3)).await;
                while !is_open.load(SeqCst) {
                    sleep(QUICK).await;
                }
            }
            Ok(())
        }
    });
    pipe.fill(3);
    pipe.expect(|number| number % KEYS != 0);
    is_open.store(true, SeqCst);
    pipe.finish([member]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_isolated_tenant_keeps_its_place_in_transactions_across_a_restart() {
    let pipe = Pipe::new("tenants");
    pipe.send((0..2000).map(|n| format!("big/{}", n % 100)));
    pipe.fill(1);
    let builder = |name| {
        let builder = pipe.builder(name).budget(Budget::new(400, 1 << 20));
        builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
    };
    let first = pipe.start(builder("m1"), |turn, _| async move {
        if number(turn.record()) < 2000 { Err(Failure::postpone(PATIENCE)) } else { Ok(()) }
    });
    pipe.expect(|number| number >= 2000);
    assert!(first.leave().isolations > 0);
    pipe.finish([pipe.start(builder("m2"), |_, _| async { Ok(()) })]);
}

/// Sending the outputs of one commit takes 12 s, as behind a quota.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn outputs_that_outlast_the_default_timeout_get_more_time() {
    let pipe = Pipe::new("throttled");
    pipe.send(vec!["g0".to_owned(); 30]);
    let slow = pipe.behind(|api, _| {
        if api == Api::Produce {
            thread::sleep(Duration::from_millis(200));
        }
    });
    let builder = slow.set("batch.num.messages", 1).builder("m1").commit_every(PATIENCE);
    let member = pipe.start(builder.until_end(), |_, _| async { Ok(()) });
    pipe.expect(|_| true);
    assert!(member.end().unwrap().commits_failed > 0);
    pipe.finish([]);
    assert_eq!(pipe.site.events.repeats(), 0);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_long_transaction_timeout_works_and_an_unusable_setting_stops_the_member() {
    let pipe = Pipe::new("timeouts");
    pipe.fill(2);
    // Only the transactional producer refuses this: it exceeds the transaction's timeout.
    let error = pipe.clone().set("linger.ms", 20_000).join("m1").end().unwrap_err();
    assert!(
        error.kind() == ErrorKind::Config && error.to_string().contains("linger.ms"),
        "{error}"
    );
    pipe.finish([pipe.clone().set("transaction.timeout.ms", 600_000).join("m2")]);
}

/// A single broker with Kafka's default settings cannot create the transaction log.
#[test]
fn a_cluster_without_a_transaction_coordinator_is_reported_with_the_settings_to_check() {
    let (cluster, (warn, warnings)) = (Cluster::new(1), channel());
    let site = Site::mocked(&cluster, "source", 1).set("transaction.timeout.ms", 1000);
    let output = Output::new(Site::mocked(&cluster, "target", 1).log());
    cluster.faults().request_errors(
        Api::InitProducerId,
        &[Answer::RD_KAFKA_RESP_ERR_COORDINATOR_NOT_AVAILABLE; 10_000],
    );
    // librdkafka retries this error without a backoff, and must not use up the list before the claim fails.
    cluster.faults().broker_round_trip_time(1, Duration::from_millis(10)).unwrap();
    let builder = site.builder("m1").output(&output).exactly_once();
    let builder = builder.on_warning(move |it| drop(warn.send(it.to_string())));
    let _member = Member::start(builder.build().unwrap(), |consumer| {
        block_on(consumer.run(|_| async { Ok::<_, Failure>(()) }))
    });
    let warnings = std::iter::from_fn(|| warnings.recv_timeout(PATIENCE).ok());
    let mut warnings = warnings.inspect(|it| println!("warning: {it}"));
    assert!(warnings.any(|it| it.contains("transaction.state.log.replication.factor")));
}

/// The mock does not store such a batch, like a broker that refuses a producer's first batch and accepts its second.
#[test]
fn an_output_that_is_acknowledged_without_an_offset_is_sent_again() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "source", 1);
    // The mock writes its commit markers with a checksum of zero.
    let target = Site::mocked(&cluster, "target", 1).set("check.crcs", false).log();
    block_on(site.log().producer().send(Record::new("a", "1"))).unwrap();
    let duplicate = [Answer::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER];
    cluster.faults().request_errors(Api::Produce, &duplicate);
    let output = Output::new(target.clone());
    let consumer = site.builder("m1").output(&output).exactly_once().build().unwrap();
    let handler = move |turn: Turn| std::future::ready(turn.emit(&output, Record::new("a", "2")));
    let member = Member::start(consumer, |consumer| block_on(consumer.run(handler)));
    member.wait("commit of the output", |handle| handle.counts().outputs_sent > 0);
    let want = Want { partition: Partition::new(0), from: Offset::ZERO, max: Budget::MAX };
    let chunks = block_on(target.read(&[want], Budget::MAX)).unwrap();
    assert_eq!(Vec::from_iter(chunks.iter().flat_map(|it| &it.records).map(number)), [2]);
}

/// The producer sends a request again after its connection breaks. The first copy then reaches the broker in the
/// middle of a later transaction, as in KIP-890.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_commit_request_that_arrives_late_does_not_end_the_next_transaction() {
    let pipe = Pipe::new("late-commit");
    let (late, has_produced) = (Mutex::new(None), AtomicBool::new(false));
    let steps = Arc::new(AtomicU32::new(0));
    let step = Arc::clone(&steps);
    let brokers = proxy(&broker(), move |request, response| {
        let begins = |n| step.compare_exchange(n, n + 1, SeqCst, SeqCst).is_ok();
        if request.is(Api::EndTxn) && has_produced.load(SeqCst) && begins(0) {
            *late.lock().unwrap() = Some(request.0.clone());
            response.clear();
        } else if request.is(Api::Produce) && has_produced.swap(true, SeqCst) && begins(1) {
            let request = late.lock().unwrap().take().unwrap();
            for address in broker().split(',') {
                let mut connection = TcpStream::connect(address).unwrap();
                connection.write_all(&request).unwrap();
                connection.read_exact(&mut [0; 4]).unwrap();
            }
        }
    });
    let site = pipe.site.clone().through(brokers).set("batch.num.messages", 1);
    let behind = Pipe { site, ..pipe.clone() }.set("max.in.flight", 1);
    let builder = behind.builder("m1").commit_every(QUICK * 100);
    let member = pipe.start(builder, |_, _| async { Ok(()) });
    for _ in 0..3 {
        pipe.fill(1);
        pipe.expect(|_| true);
    }
    assert_eq!(steps.load(SeqCst), 2);
    pipe.finish([member]);
}

/// A late copy of any of these would change the next transaction, if that had the same producer epoch.
#[test]
fn a_producer_is_replaced_after_any_request_of_a_transaction_was_sent_again() {
    let run = |step| {
        let cluster = Cluster::new(1);
        let site = Site::mocked(&cluster, "source", 1);
        let output = Output::new(Site::mocked(&cluster, "target", 1).log());
        let producers = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&producers);
        let brokers = proxy(&cluster.brokers(), move |request, _| {
            count.fetch_add(request.is(Api::InitProducerId).into(), SeqCst);
        });
        site.fill(1, 1);
        let builder = site.through(brokers).set("session.timeout.ms", 45_000).builder("m1");
        let consumer = builder.output(&output).exactly_once().build().unwrap();
        cluster.faults().request_errors(step, &[Answer::RD_KAFKA_RESP_ERR__TRANSPORT]);
        let handler =
            move |turn: Turn| std::future::ready(turn.emit(&output, Record::new("a", "1")));
        let member = Member::start(consumer, |consumer| block_on(consumer.run(handler)));
        member.wait("second producer", |handle| {
            handle.counts().outputs_sent == 1 && producers.load(SeqCst) > 1
        });
        member.leave();
    };
    thread::scope(|scope| STEPS.into_iter().for_each(|step| _ = scope.spawn(move || run(step))));
}

/// The transaction's own coordinator stays, so no connection of its producer changes after the first has broken.
#[test]
#[cfg(unix)]
fn a_transaction_follows_the_group_to_its_next_coordinator() {
    use rdkafka::mocking::MockCoordinator;

    let cluster = Cluster::new(2);
    let site = Site::mocked(&cluster, "source", 1).set("group.instance.id", "one");
    let (site, target) = (site.without_repeated_commits(), Site::mocked(&cluster, "target", 1));
    let faults = cluster.faults();
    let group = || MockCoordinator::Group(site.subscription.clone());
    let transactions = MockCoordinator::Transaction(format!("{}/one", site.subscription));
    faults.coordinator(transactions, 1).unwrap();
    faults.coordinator(group(), 2).unwrap();
    for topic in [&site.topic, &target.topic] {
        faults.partition_leader(topic, 0, Some(1)).unwrap();
    }
    let begun = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&begun);
    let brokers = proxy(&cluster.brokers(), move |request, _| {
        count.fetch_add(request.is(Api::AddOffsetsToTxn).into(), SeqCst);
    });
    let (source, output) = (site.log(), Output::new(target.log()));
    let builder = site.clone().through(brokers).builder("m1").output(&output).exactly_once();
    let handler = move |turn: Turn| std::future::ready(turn.emit(&output, Record::new("a", "1")));
    let member = Member::start(builder.build().unwrap(), |it| block_on(it.run(handler)));
    site.fill_by(&source, 1, 1);
    member.wait("the first commit", |handle| handle.counts().outputs_sent == 1);

    faults.broker_down(2).unwrap();
    let before = begun.load(SeqCst);
    site.fill_by(&source, 1, 1);
    member.wait("the next transaction", |_| begun.load(SeqCst) > before);
    // An election takes time. The test is weaker, but still passes, if the producer is searching until then.
    block_on(sleep(Duration::from_secs(2)));
    faults.coordinator(group(), 1).unwrap();
    member.wait("its commit", |handle| handle.counts().outputs_sent == 2);
    assert_eq!(member.leave().records_done, 2);
}

/// Before Kafka 2.5, a transaction's offsets do not name their member, so no broker can refuse those of a zombie.
#[test]
fn brokers_that_cannot_fence_a_transaction_are_refused() {
    let cluster = Cluster::new(1);
    cluster.faults().apiversion(Api::TxnOffsetCommit, Some(0), Some(2)).unwrap();
    let site = Site::mocked(&cluster, "source", 1);
    let output = Output::new(Site::mocked(&cluster, "target", 1).log());
    site.fill(1, 1);
    let builder = site.builder("m1").output(&output).exactly_once().until_end();
    let error = site.run(builder, |_| async {}).end().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert!(error.to_string().contains("Kafka 2.5"), "{error}");
    assert_eq!(site.events.steps(), []);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn exactly_once_accepts_the_topics_of_the_production_call_at_the_longest_connect_time() {
    let site = Site::new(&broker(), "own-topics", 1);
    let output = Site::new(&broker(), "own-topics-out", 1).log();
    site.fill(2, 1);
    let log = site.options().connect_within(Duration::MAX).connect_blocking().unwrap();
    let (report, reported) = channel();
    let builder = block_on(log.subscribe_for_production(&*site.subscription)).unwrap();
    let builder = builder.output(&Output::new(output)).exactly_once().until_end();
    let builder = builder.on_warning(move |warning| report.send(warning.clone()).unwrap());
    let summary = block_on(builder.run(|_| async { Ok::<_, procession_core::Error>(()) })).unwrap();
    assert_eq!(summary.records_done, 2);
    assert_eq!(Vec::from_iter(reported.try_iter()), []);
}
