//! Subscriptions on a pattern, while topics are created and deleted. All use the default settings, unless they say so.

use std::collections::BTreeMap;
use std::future::ready;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use procession_core::{
    Budget, ConsumerBuilder, Control, ErrorKind, Failure, GroupCondition, Letter, Log, Offset,
    Partition, Policy, Record, RecordId, Turn, Want, Warning,
};
use procession_kafka::{KafkaLog, KafkaOptions, Protocol};

use crate::support::{Admin, Member, broker, broker_has_consumer_protocol, topic_name};

/// The topics whose names begin with one prefix, and what the members of their subscription have seen.
struct Topics {
    prefix: String,
    admin: Admin,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// The payloads of the turns that have succeeded, by the end of the topic's name.
    done: BTreeMap<String, Vec<String>>,
    ids: Vec<RecordId>,
    removed: Vec<String>,
    revocations: usize,
}

impl Topics {
    fn new() -> Self {
        Self {
            prefix: topic_name("pattern") + "-",
            admin: Admin::new(&broker()),
            seen: Arc::default(),
        }
    }

    fn name(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.prefix)
    }

    fn log(&self, suffix: &str) -> KafkaLog {
        KafkaLog::connect(broker(), self.name(suffix)).connect_blocking().unwrap()
    }

    fn create(&self, suffix: &str, partitions: i32, payloads: &[&str]) {
        block_on(self.admin.create(&self.name(suffix), partitions, &[]));
        self.send(suffix, payloads);
    }

    /// All records have one key.
    fn send(&self, suffix: &str, payloads: &[&str]) {
        let producer = self.log(suffix).producer();
        let sends = payloads.iter().map(|it| producer.send(Record::new("key", (*it).to_owned())));
        block_on(futures::future::try_join_all(sends.collect::<Vec<_>>())).unwrap();
    }

    fn delete(&self, suffix: &str) {
        block_on(self.admin.delete(&self.name(suffix)));
    }

    fn options(&self) -> KafkaOptions {
        KafkaLog::connect(broker(), self.name(".*"))
    }

    fn builder(&self, options: KafkaOptions) -> ConsumerBuilder {
        let (warned, revoked) = (Arc::clone(&self.seen), Arc::clone(&self.seen));
        let start = self.prefix.len();
        block_on(options.subscribe_matching(&*self.prefix))
            .unwrap()
            .on_revoked(move |_| revoked.lock().unwrap().revocations += 1)
            .on_warning(move |warning| {
                if let Warning::LogRemoved { log, .. } = warning {
                    warned.lock().unwrap().removed.push(log[start..].to_owned());
                }
            })
    }

    /// A record with the payload `fails` does that, unless it is redriven.
    fn run(&self, builder: ConsumerBuilder) -> Member {
        let (seen, start) = (Arc::clone(&self.seen), self.prefix.len());
        let handler = move |turn: Turn| {
            let payload = String::from_utf8_lossy(turn.payload()).into_owned();
            if payload == "fails" && !turn.is_redriven() {
                return ready(Err(Failure::permanent("on purpose")));
            }
            let mut seen = seen.lock().unwrap();
            seen.done.entry(turn.log_name()[start..].to_owned()).or_default().push(payload);
            seen.ids.push(turn.record_id());
            ready(Ok(()))
        };
        Member::start(builder.build().unwrap(), |consumer| block_on(consumer.run(handler)))
    }

    /// Waits for so many turns of a topic, and compares them.
    #[track_caller]
    fn expect(&self, member: &Member, suffix: &str, payloads: &[&str]) {
        let done = || self.seen.lock().unwrap().done.get(suffix).cloned().unwrap_or_default();
        member.wait(&format!("{payloads:?} in {suffix}"), |_| done().len() >= payloads.len());
        assert_eq!(done(), payloads);
    }

    #[track_caller]
    fn expect_removed(&self, member: &Member, suffixes: &[&str]) {
        let removed = || self.seen.lock().unwrap().removed.clone();
        member.wait("removal", |_| removed().len() >= suffixes.len());
        assert_eq!(removed(), suffixes);
    }
}

fn follows_topics(choose: impl Fn(KafkaOptions) -> KafkaOptions) {
    let topics = Topics::new();
    let member = topics.run(topics.builder(choose(topics.options())));
    member.wait("readiness without topics", |handle| handle.health().ready);
    topics.create("a", 2, &["1", "2"]);
    topics.expect(&member, "a", &["1", "2"]);
    topics.create("b", 1, &["3"]);
    topics.expect(&member, "b", &["3"]);
    topics.delete("a");
    topics.expect_removed(&member, &["a"]);
    topics.send("b", &["4"]);
    topics.expect(&member, "b", &["3", "4"]);
    topics.create("a", 1, &["5"]);
    topics.expect(&member, "a", &["1", "2", "5"]);
    topics.delete("a");
    topics.delete("b");
    member.wait("removals", |_| topics.seen.lock().unwrap().removed.len() == 3);
    member.wait("readiness without topics", |it| it.health().ready && it.partitions().is_empty());
    topics.create("c", 1, &["6"]);
    topics.expect(&member, "c", &["6"]);
    assert_eq!(member.leave().records_done, 6);
}

fn searching_often(options: KafkaOptions) -> KafkaOptions {
    options.set("topic.metadata.refresh.interval.ms", "500")
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_follows_topics_that_come_and_go() {
    follows_topics(|options| options);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_static_eager_member_follows_topics_that_come_and_go() {
    follows_topics(|it| {
        searching_often(it).protocol(Protocol::Eager).set("group.instance.id", "one")
    });
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_static_cooperative_member_follows_topics_that_come_and_go() {
    follows_topics(|options| searching_often(options).set("group.instance.id", "one"));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_of_the_consumer_protocol_follows_topics_that_come_and_go() {
    if broker_has_consumer_protocol() {
        follows_topics(|options| searching_often(options).protocol(Protocol::Consumer));
    }
}

/// The topic is replaced between two searches, and its successor is longer than the old position.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_recreated_topic_is_read_whole_although_its_key_was_parked() {
    let topics = Topics::new();
    topics.create("parked", 1, &[]);
    topics.create("a", 1, &["1", "fails", "2"]);
    topics.create("other", 1, &["x"]);
    let policy = Policy::park(topics.log("parked"));
    let member = topics.run(topics.builder(topics.options()).on_exhausted(policy));
    member.wait("parked records", |handle| handle.counts().records_parked == 2);
    topics.admin.recreate(&broker(), &topics.name("a"), 1);
    topics.send("a", &["3", "4", "5", "6", "fails", "7"]);
    topics.expect(&member, "a", &["1", "3", "4", "5", "6"]);
    topics.expect_removed(&member, &["a"]);
    member.wait("parked records", |handle| handle.counts().records_parked == 4);

    let groups = block_on(member.handle.explain_group("key")).unwrap();
    let mut states: Vec<_> = groups.into_iter().map(|it| (it.log, it.state)).collect();
    states.sort_by(|a, b| a.0.cmp(&b.0));
    assert_eq!(states[0], (topics.name("a"), GroupCondition::Parked));
    assert_eq!((states.len(), &states[1].0), (2, &topics.name("other")));
    member.wait("itself as the owner of the new topic", |handle| {
        let listed = block_on(handle.status()).members.into_iter().flat_map(|it| it.partitions);
        let mut listed: Vec<_> = listed.collect();
        listed.sort_unstable();
        listed == handle.partitions()
    });
    block_on(member.handle.letters()[0].redrive_all()).unwrap();
    topics.expect(&member, "a", &["1", "3", "4", "5", "6", "fails", "7"]);
    topics.send("other", &["y"]);
    topics.expect(&member, "other", &["x", "y"]);
    member.leave();
    // The inbox deduplicates by these ids.
    let ids = topics.seen.lock().unwrap().ids.clone();
    assert_eq!(ids.iter().collect::<std::collections::HashSet<_>>().len(), ids.len());
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_topic_takes_no_partition_away_and_a_foreign_park_topic_is_left_out() {
    let topics = Topics::new();
    topics.create("a", 1, &["1"]);
    let member = topics.run(topics.builder(topics.options()));
    topics.expect(&member, "a", &["1"]);
    topics.create("parked", 1, &[]);
    member.wait_for_partitions(2);
    assert_eq!(topics.seen.lock().unwrap().revocations, 0);
    park_elsewhere(&topics.log("a"), topics.log("parked"));
    topics.expect_removed(&member, &["parked"]);
    topics.send("a", &["2"]);
    topics.expect(&member, "a", &["1", "2"]);
    assert_eq!(member.leave().records_done, 2);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_foreign_controls_topic_is_left_out() {
    let topics = Topics::new();
    topics.create("a", 1, &["1"]);
    block_on(topics.admin.create(&topics.name("controls"), 1, &[("cleanup.policy", "compact")]));
    let other = topics.log("a").subscribe(topic_name("other")).controls(topics.log("controls"));
    let succeed = |_| ready(Ok::<_, Failure>(()));
    let other =
        Member::start(other.build().unwrap(), move |consumer| block_on(consumer.run(succeed)));
    block_on(other.handle.store_control(Control::PauseGroup("paused".into()))).unwrap();
    other.leave();

    let member = topics.run(topics.builder(topics.options()));
    member.wait("the controls topic", |_| {
        let seen = topics.seen.lock().unwrap();
        !seen.removed.is_empty() || seen.done.contains_key("controls")
    });
    topics.expect(&member, "a", &["1"]);
    assert_eq!(member.leave().records_done, 1);
    assert_eq!(block_on(topics.options().matching()).unwrap().len(), 1);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_emptied_topic_runs_on_after_its_letters_were_copied_back() {
    let (topics, others) = (Topics::new(), Topics::new());
    topics.create("a", 1, &["1", "2", "3"]);
    others.create("parked", 1, &[]);
    let (source, parked) = (topics.log("a"), others.log("parked"));
    park_elsewhere(&source, parked.clone());
    let first = Partition::new(0);
    block_on(topics.admin.trim(&topics.name("a"), first, Offset::new(3)));
    let want = Want { partition: first, from: Offset::ZERO, max: Budget::MAX };
    let stored = block_on(parked.read(&[want], Budget::MAX)).unwrap().remove(0).records;
    let producer = source.producer();
    for letter in stored.into_iter().filter(|stored| Letter::read(stored).is_some()) {
        block_on(producer.send(letter.record)).unwrap();
    }
    let member = topics.run(topics.builder(topics.options()));
    topics.expect(&member, "a", &["1", "2", "3"]);
    topics.send("a", &["4"]);
    topics.expect(&member, "a", &["1", "2", "3", "4"]);
    member.leave();
}

/// Has another subscription park all records of `source`.
fn park_elsewhere(source: &KafkaLog, parked: KafkaLog) {
    let builder = source.subscribe(topic_name("other")).on_exhausted(Policy::park(parked));
    let fail = |_| ready(Err::<(), _>(Failure::permanent("on purpose")));
    block_on(builder.until_end().run(fail)).unwrap();
}

/// The backlog of an isolated key is read by name, outside the group.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_isolated_key_of_an_added_topic_catches_up_and_never_reads_from_its_successor() {
    let topics = Topics::new();
    let member = topics.run(topics.builder(topics.options()).budget(Budget::new(100, 1 << 20)));
    let numbered = |word| (0..1000).map(|number| format!("{word}{number}")).collect::<Vec<_>>();
    let [old, new] = ["old", "new"].map(numbered);
    let [old, new] = [&old, &new].map(|all| all.iter().map(String::as_str).collect::<Vec<_>>());
    let isolate = || {
        member.handle.pause_group("key");
        topics.send("a", &old);
        member.wait("isolation", |handle| block_on(handle.status()).groups.isolated == 1);
    };
    topics.create("a", 1, &[]);
    isolate();
    member.handle.resume_group("key");
    topics.expect(&member, "a", &old);
    member.wait("rejoin", |handle| block_on(handle.status()).groups.isolated == 0);
    isolate();
    topics.admin.recreate(&broker(), &topics.name("a"), 1);
    let new = new.repeat(3);
    topics.send("a", &new);
    member.handle.resume_group("key");
    let done = || {
        let mut done = topics.seen.lock().unwrap().done["a"].clone();
        done.retain(|payload| payload.starts_with("new"));
        done
    };
    member.wait("the new records", |_| done().len() >= new.len());
    member.leave();
    assert_eq!(done(), new);
}

/// One member sees the new topic at once and the other only after seconds, while its records keep coming.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn members_that_see_a_topic_at_different_times_keep_its_order() {
    let topics = Topics::new();
    topics.create("a", 2, &[]);
    let members = [topics.options(), searching_often(topics.options())]
        .map(|it| topics.run(topics.builder(it)));
    members.iter().for_each(|member| member.wait_for_partitions(1));
    topics.create("b", 8, &[]);
    let producer = topics.log("b").producer();
    let (keys, sent) = (16, std::cell::Cell::new(0));
    for member in members.iter().rev() {
        member.wait("a share of the new topic", |handle| {
            let number = sent.replace(sent.get() + 1);
            block_on(producer.send(Record::new((number % keys).to_string(), number.to_string())))
                .unwrap();
            handle.partitions().len() >= 3
        });
    }
    let done = || topics.seen.lock().unwrap().done.get("b").cloned().unwrap_or_default();
    members[0].wait("all records", |_| done().len() >= sent.get());
    members.into_iter().for_each(|member| _ = member.leave());
    let mut numbers: Vec<usize> = done().iter().map(|it| it.parse().unwrap()).collect();
    let mut expected: Vec<_> = (0..sent.get()).collect();
    // The sort is stable, so it keeps the order within each key.
    [&mut numbers, &mut expected]
        .into_iter()
        .for_each(|all| all.sort_by_key(|number| number % keys));
    assert_eq!(numbers, expected);
}

#[test]
fn invalid_patterns_and_settings_for_one_topic_are_refused() {
    let options = |pattern: &str| KafkaLog::connect("127.0.0.1:1", pattern);
    let is_static = options(".*").protocol(Protocol::Consumer).set("group.instance.id", "one");
    for (options, reason) in [
        (options(""), "empty"),
        (options("("), "regular expression"),
        (options("a)|(b"), "regular expression"),
        (options(".*").create(NonZeroU32::MIN, 1), "`create`"),
        (is_static, "`group.instance.id`"),
    ] {
        let error = block_on(options.subscribe_matching("test")).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(reason), "{error}");
    }
}
