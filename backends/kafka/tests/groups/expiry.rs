//! A subscription resumes where it was after its offsets have expired. The broker then deletes the consumer group, so
//! the tests do that.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use futures::future::{Either, select};
use procession_core::{
    CommitCopies, ConsumerBuilder, ErrorKind, Failure, Key, Log, Offset, OffsetStore, Output,
    Partition, Record, SeekTo, Start, Turn, Warning,
};
use procession_kafka::KafkaLog;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;

use crate::support::{Admin, PATIENCE, Site, broker, sleep};

const FIRST: Partition = Partition::new(0);

/// A job on a topic with one partition.
struct Job(Site);

impl Job {
    /// It has finished the offsets 0 to 2.
    fn after_a_run() -> Self {
        let job = Self(Site::new(&broker(), "expiry", 1));
        job.send(&["a"; 3]);
        assert_eq!(run(job.builder()), Ok(vec![0, 1, 2]));
        job
    }

    fn send(&self, keys: &[&'static str]) {
        self.0.append(0, keys.iter().map(|key| Record::new(*key, "")));
    }

    fn builder(&self) -> ConsumerBuilder {
        let builder = block_on(self.0.log().subscribe_for_production(&*self.0.subscription));
        builder.unwrap().on_warning(|warning| {
            assert!(!matches!(warning, Warning::ControlsUnread { .. }), "{warning}");
        })
    }

    fn key(&self) -> Key {
        let (subscription, log) = (self.0.subscription.as_str().into(), self.0.log().info().uuid);
        Key { subscription, log, partition: FIRST }
    }

    fn seek(&self, to: u64) {
        let offsets = self.0.log().offsets(&*self.0.subscription);
        block_on(offsets.seek(SeekTo::Offset(Offset::new(to))).execute()).unwrap();
    }

    /// Waits until the group is empty.
    fn expire(&self) {
        let admin: AdminClient<DefaultClientContext> =
            ClientConfig::new().set("bootstrap.servers", broker()).create().unwrap();
        let (deadline, options) = (Instant::now() + PATIENCE, AdminOptions::new());
        while let Err(refusal) =
            block_on(admin.delete_groups(&[&self.0.subscription], &options)).unwrap().remove(0)
        {
            assert!(Instant::now() < deadline, "{refusal:?}");
            block_on(sleep(Duration::from_millis(50)));
        }
    }

    /// Drops the consumer once the copy is at `next`.
    fn crash_at(&self, builder: ConsumerBuilder, next: u64) {
        let topic = format!("{}-controls", self.0.subscription);
        let controls = KafkaLog::connect(broker(), topic).connect_blocking().unwrap();
        let (copies, key) =
            (CommitCopies::new(Arc::new(controls), &self.0.subscription), self.key());
        let copied = async {
            let (deadline, before) =
                (Instant::now() + PATIENCE, copies.load().await.unwrap().get(&key));
            loop {
                let copy = copies.load().await.unwrap().get(&key);
                if copy != before && copy.is_some_and(|copy| copy.next == Some(Offset::new(next))) {
                    return;
                }
                assert!(Instant::now() < deadline, "no copy at offset {next}");
                sleep(Duration::from_millis(50)).await;
            }
        };
        let running = builder.run_local(|_| std::future::pending::<Result<(), Failure>>());
        assert!(matches!(block_on(select(Box::pin(copied), Box::pin(running))), Either::Left(_)));
    }
}

/// Runs to the end, and returns the offsets that have succeeded. The key "bad" fails.
fn run(builder: ConsumerBuilder) -> Result<Vec<u64>, ErrorKind> {
    let done = RefCell::new(Vec::new());
    let handler = async |turn: Turn| {
        if turn.group().is_some_and(|key| key.as_ref() == b"bad") {
            return Err(Failure::permanent("bad"));
        }
        done.borrow_mut().push(turn.offset().get());
        Ok(())
    };
    block_on(builder.until_end().run_local(handler)).map_err(|error| error.kind())?;
    Ok(done.into_inner())
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_job_resumes_where_it_was_whatever_its_start() {
    let job = Job::after_a_run();
    job.send(&["bad", "a", "a"]);
    let offsets = job.0.log().offsets(&*job.0.subscription);
    block_on(offsets.skip(FIRST, Offset::new(4)).execute()).unwrap();
    job.expire();
    assert_eq!(run(job.builder()), Ok(vec![5]), "a finished range is restored too");
    job.expire();
    job.send(&["a"]);
    assert_eq!(run(job.builder().start(Start::Latest)), Ok(vec![6]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn records_that_retention_took_meanwhile_stop_the_job() {
    let job = Job::after_a_run();
    job.send(&["a"; 3]);
    job.expire();
    block_on(Admin::new(&broker()).trim(&job.0.topic, FIRST, Offset::new(5)));
    assert_eq!(run(job.builder()), Err(ErrorKind::Trimmed));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn seeks_and_forgetting_work_before_and_after_the_expiry() {
    let job = Job::after_a_run();
    job.seek(1);
    job.expire();
    assert_eq!(run(job.builder()), Ok(vec![1, 2]));

    job.send(&["a"; 2]);
    job.expire();
    job.seek(4);
    assert_eq!(run(job.builder()), Ok(vec![3, 4]), "the seek keeps what the copy has not finished");

    job.expire();
    block_on(job.0.log().store().forget(&job.key())).unwrap();
    job.expire();
    assert_eq!(run(job.builder()), Ok(vec![0, 1, 2, 3, 4]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_recreated_topic_does_not_get_the_offsets_of_its_predecessor() {
    let job = Job::after_a_run();
    job.expire();
    Admin::new(&broker()).recreate(&broker(), &job.0.topic, 1);
    job.send(&["a"; 4]);
    assert_eq!(run(job.builder()), Ok(vec![0, 1, 2, 3]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_first_run_that_crashes_keeps_its_start() {
    let job = Job(Site::new(&broker(), "expiry", 1));
    job.send(&["a"; 2]);
    job.crash_at(job.builder().start(Start::Latest), 2);
    job.send(&["a"]);
    job.expire();
    assert_eq!(run(job.builder().start(Start::Latest)), Ok(vec![2]));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_joins_a_running_group_resumes_a_topic_whose_offsets_have_expired() {
    let job = Job::after_a_run();
    job.send(&["a"]);
    job.expire();
    let mut other = Site::new(&broker(), "other", 1);
    other.subscription.clone_from(&job.0.subscription);
    let running = other.join("other", Duration::ZERO);
    running.wait_for_partitions(1);
    assert_eq!(run(job.builder()), Ok(vec![3]));
    running.leave();
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn exactly_once_resumes_after_a_clean_shutdown_and_needs_a_seek_after_a_crash() {
    let (job, target) = (Job::after_a_run(), Site::new(&broker(), "outputs", 1));
    let output = Output::new(target.log());
    let builder = || job.builder().output(&output).exactly_once();
    for offset in [3, 4] {
        job.send(&["a"]);
        job.expire();
        assert_eq!(run(builder()), Ok(vec![offset]));
    }
    job.send(&["a"]);
    job.crash_at(builder(), 5);
    job.expire();
    assert_eq!(run(builder()), Err(ErrorKind::Mismatch));
    job.seek(5);
    assert_eq!(run(builder()), Ok(vec![5]));
}
