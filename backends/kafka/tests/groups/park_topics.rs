//! Park topics: offset resets, retention and compaction.

use std::future::ready;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use futures::executor::block_on;
use futures::future::try_join_all;
use procession_core::{
    Budget, ConsumerBuilder, Error, ErrorKind, Failure, LETTER_HEADER, Letters, Log, Offset,
    Partition, Policy, Position, Record, Stored, Timestamp, Want,
};
use procession_kafka::KafkaLog;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, TopicPartitionList};

use crate::support::{Admin, Brokers, Member, PATIENCE, topic_name};

const FIRST: Partition = Partition::new(0);

struct Topics {
    brokers: String,
    source: KafkaLog,
    parked: KafkaLog,
    subscription: String,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl Topics {
    fn new(source: &[(&str, &str)], parked: &[(&str, &str)]) -> Self {
        let brokers = crate::support::broker();
        let topic = |purpose, properties: &[(&str, &str)]| {
            let name = topic_name(purpose);
            if !properties.is_empty() {
                block_on(Admin::new(&brokers).create(&name, 1, properties));
            }
            KafkaLog::connect(&brokers, name).create(NonZeroU32::MIN, 1).connect_blocking().unwrap()
        };
        let parked = if parked.is_empty() { &[("retention.ms", "-1")] } else { parked };
        let (source, parked) = (topic("source", source), topic("parked", parked));
        Self {
            brokers,
            source,
            parked,
            subscription: topic_name("group"),
            warnings: Arc::default(),
        }
    }

    /// Connects to the park topic again, and states its retention.
    fn accept(&mut self, retention: Duration) {
        let options = KafkaLog::connect(&self.brokers, &self.parked.info().name);
        self.parked = options.park_retention(retention).connect_blocking().unwrap();
    }

    fn send(&self, records: impl IntoIterator<Item = Record>) {
        let producer = self.source.producer();
        block_on(try_join_all(records.into_iter().map(|record| producer.send(record)))).unwrap();
    }

    fn builder(&self) -> ConsumerBuilder {
        let warnings = Arc::clone(&self.warnings);
        self.source
            .subscribe(&*self.subscription)
            .on_exhausted(Policy::park(self.parked.clone()))
            .on_warning(move |warning| warnings.lock().unwrap().push(warning.to_string()))
    }

    /// Commits offset 0 without metadata, as `kafka-consumer-groups --reset-offsets` does.
    fn reset(&self) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.brokers).set("group.id", &self.subscription);
        let mut offsets = TopicPartitionList::new();
        let start = rdkafka::Offset::Offset(0);
        offsets.add_partition_offset(&self.source.info().name, 0, start).unwrap();
        config.create::<BaseConsumer>().unwrap().commit(&offsets, CommitMode::Sync).unwrap();
    }

    fn redrive(&self) -> Vec<Stored> {
        block_on(Letters::new(self.parked.clone()).redrive_all()).unwrap();
        run(self.builder(), &[]).unwrap()
    }
}

/// Runs to the end, failing the records at `bad`. Returns the handled records.
fn run(builder: ConsumerBuilder, bad: &'static [u64]) -> Result<Vec<Stored>, Error> {
    let (sender, handled) = std::sync::mpsc::channel();
    block_on(builder.until_end().run(move |turn| {
        if bad.contains(&turn.offset().get()) {
            return ready(Err(Failure::permanent("rejected")));
        }
        sender.send(turn.record().clone()).unwrap();
        ready(Ok(()))
    }))?;
    Ok(handled.try_iter().collect())
}

fn read(log: &KafkaLog) -> Vec<Stored> {
    let (mut from, mut records) = (Offset::ZERO, Vec::new());
    let read = |from| {
        block_on(log.read(&[Want { partition: FIRST, from, max: Budget::MAX }], Budget::MAX))
    };
    while let Some(chunk) = read(from).unwrap().pop() {
        from = chunk.next;
        records.extend(chunk.records);
    }
    records
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_offset_reset_replays_records_that_were_parked_and_redriven() {
    let topics = Topics::new(&[], &[]);
    topics.send((0..100).map(|n| Record::new(format!("key-{}", n % 10), "")));
    assert_eq!(run(topics.builder(), &[60, 61, 62]).unwrap().len(), 88);
    assert_eq!(topics.redrive().len(), 12);
    topics.reset();
    assert_eq!(run(topics.builder(), &[]).unwrap().len(), 100);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_parked_record_that_was_compacted_away_survives_an_offset_reset() {
    let topics = Topics::new(&[("cleanup.policy", "compact"), ("segment.ms", "100")], &[]);
    topics.send([Record::new("other", ""), Record::new("key", "old")]);
    run(topics.builder(), &[1]).unwrap();
    topics.send([Record::new("key", "new")]);
    run(topics.builder(), &[]).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while read(&topics.source).iter().any(|stored| stored.payload() == b"old") {
        assert!(Instant::now() < deadline, "the topic was not compacted");
        topics.send([Record::new("filler", "")]);
    }
    topics.reset();
    assert!(run(topics.builder(), &[]).unwrap().iter().all(|stored| stored.payload().is_empty()));
    let redriven = topics.redrive();
    assert_eq!(redriven.iter().map(Stored::payload).collect::<Vec<_>>(), [b"old", b"new"]);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_topic_with_the_default_retention_gets_no_letter_until_that_limit_is_accepted() {
    const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
    let mut topics = Topics::new(&[], &[]);
    let options = KafkaLog::connect(&topics.brokers, topic_name("default"));
    topics.parked = options.create(NonZeroU32::MIN, 1).connect_blocking().unwrap();
    topics.send([Record::new("key", "old")]);
    for policy in [Policy::park, Policy::cascade, Policy::dead_letter] {
        let builder = topics.builder().on_exhausted(policy(topics.parked.clone()));
        assert_eq!(run(builder, &[0]).unwrap_err().kind(), ErrorKind::Config);
    }
    for too_long in [WEEK * 2, Duration::MAX] {
        topics.accept(too_long);
        assert_eq!(run(topics.builder(), &[0]).unwrap_err().kind(), ErrorKind::Config);
    }
    assert_eq!(read(&topics.parked), []);
    topics.accept(WEEK);
    run(topics.builder(), &[0]).unwrap();
    assert_eq!(topics.redrive()[0].payload(), b"old");
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_loss_of_parked_records_stops_the_consumer() {
    let topics = Topics::new(&[], &[]);
    topics.send([Record::new("key", "old")]);
    run(topics.builder(), &[0]).unwrap();
    let end = block_on(topics.parked.ends(Position::End)).unwrap()[0];
    block_on(Admin::new(&topics.brokers).trim(&topics.parked.info().name, FIRST, end));
    topics.send([Record::new("key", "new")]);
    assert_eq!(run(topics.builder(), &[]).unwrap_err().kind(), ErrorKind::Trimmed);
    assert_eq!(run(topics.builder().abandon_letters(), &[]).unwrap().len(), 1);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_parked_record_is_reported_before_the_broker_deletes_it_and_its_loss_stops_the_consumer() {
    let mut topics = Topics::new(&[], &[("retention.ms", "6000")]);
    topics.accept(Duration::from_secs(6));
    topics.send([Record::new("key", "old")]);
    let member = Member::start(topics.builder().build().unwrap(), |consumer| {
        block_on(consumer.run_local(async |_| Err::<(), _>(Failure::permanent("rejected"))))
    });
    let earliest = || block_on(topics.parked.ends(Position::Earliest)).unwrap()[0];
    let is_near = |text: &String| text.contains("the oldest parked record, of key \"key\"");
    member.wait("warning", |_| topics.warnings.lock().unwrap().iter().any(is_near));
    assert_eq!(earliest(), Offset::ZERO);
    let percent = block_on(member.handle.status()).partitions[0].park_retention_percent;
    assert!(percent >= Some(50), "{percent:?}");
    member.wait("deletion", |_| earliest() > Offset::ZERO);
    member.leave();
    assert_eq!(run(topics.builder(), &[]).unwrap_err().kind(), ErrorKind::Trimmed);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn retention_of_a_parked_record_counts_from_when_it_was_parked() {
    let topics = Topics::new(&[], &[]);
    let now = SystemTime::now();
    let original = Timestamp::from(now - Duration::from_secs(3600));
    topics.send([Record::new("key", "").with_timestamp(original)]);
    run(topics.builder(), &[0]).unwrap();
    for stored in read(&topics.parked) {
        assert!(stored.log_time >= Timestamp::from(now), "{stored:?}");
    }
    assert_eq!(topics.redrive()[0].record.timestamp(), Some(original));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_compacted_park_topic_is_refused_at_start() {
    let topics = Topics::new(&[], &[("cleanup.policy", "compact,delete")]);
    let error = run(topics.builder(), &[]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("compaction"), "{error}");
}

/// librdkafka's producers create topics by default, when they refresh their metadata.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_producer_brings_a_deleted_topic_back_unless_it_holds_letters() {
    let brokers = Brokers::with_property("auto.create.topics.enable=true");
    let admin = Admin::new(&brokers.servers);
    let options = |topic: &str| {
        KafkaLog::connect(&brokers.servers, topic).set("topic.metadata.refresh.interval.ms", "100")
    };
    let send_and_delete = |topic: &str, record: Record| {
        let log = options(topic).create(NonZeroU32::MIN, 1).connect_blocking().unwrap();
        block_on(log.producer().send(record)).unwrap();
        block_on(admin.delete(topic));
        log
    };
    let letter = Record::new("a", "1").with_header(LETTER_HEADER, "parked");
    let _parked = send_and_delete("parked", letter);
    // These give the first producer as much time as three others need.
    for topic in ["first", "second", "third"] {
        let log = send_and_delete(topic, Record::new("a", "1"));
        let deadline = Instant::now() + PATIENCE;
        while !options(topic).connect_blocking().is_ok_and(|new| new.info().uuid != log.info().uuid)
        {
            assert!(Instant::now() < deadline, "{topic} has not come back");
        }
    }
    assert_eq!(options("parked").connect_blocking().unwrap_err().kind(), ErrorKind::NotFound);
}
