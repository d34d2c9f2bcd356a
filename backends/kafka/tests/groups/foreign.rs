//! Other clients in the consumer group of a consumer that parks keys, and replicas that are no such clients.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;
use procession_core::{
    ConsumerBuilder, Failure, Handle, HealthProblem, SeekTo, SubscriptionOffsets, Turn, Warning,
};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::own_store::{AT_HOME, Database};
use crate::support::{Member, PATIENCE, Site, broker, collect_logs, take_logs};

const PARTITIONS: i32 = 4;
const KEYS: usize = 20;

/// A subscription that parks the first key of each partition.
struct Service {
    site: Site,
    warnings: Arc<Mutex<Vec<Warning>>>,
}

impl Service {
    /// The short session makes members check the commits every two seconds.
    fn new() -> Self {
        collect_logs();
        let site = Site::new(&broker(), "foreign", PARTITIONS).set("session.timeout.ms", 2_000);
        site.fill(KEYS, 1);
        Self { site, warnings: Arc::default() }
    }

    fn builder(&self, client_id: Option<&str>) -> ConsumerBuilder {
        let site = match client_id {
            Some(id) => self.site.clone().set("client.id", id),
            None => self.site.clone(),
        };
        block_on(site.log().subscribe_for_production(&*site.subscription)).unwrap()
    }

    fn start(&self, builder: ConsumerBuilder) -> Member {
        let warnings = Arc::clone(&self.warnings);
        let builder = builder.on_warning(move |warning| {
            if matches!(warning, Warning::ForeignCommits { .. }) {
                warnings.lock().unwrap().push(warning.clone());
            }
        });
        Member::start(builder.build().unwrap(), |consumer| {
            AT_HOME.set(true);
            block_on(consumer.run_local(async |turn: Turn| match turn.offset().get() {
                0 => Err(Failure::permanent("rejected")),
                _ => Ok(()),
            }))
        })
    }

    fn reports(&self) -> usize {
        self.warnings.lock().unwrap().len()
    }

    /// Waits until the members have checked the commits this often from now on.
    fn wait_for_checks(&self, member: &Member, count: usize) {
        let checks = Mutex::new(0);
        take_logs(&self.site.subscription);
        member.wait("checks", |_| {
            let logs = take_logs(&self.site.subscription);
            let mut checks = checks.lock().unwrap();
            *checks += logs.iter().filter(|line| line.contains("checked the group's")).count();
            *checks >= count
        });
    }

    /// Runs an rdkafka member of the group on `topic`, from its first assignment until `during` returns.
    fn beside_other_client(&self, topic: &str, during: impl FnOnce() + Send) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", broker()).set("group.id", &self.site.subscription);
        config.set("partition.assignment.strategy", "cooperative-sticky");
        config.set("heartbeat.interval.ms", "200").set("auto.commit.interval.ms", "100");
        let other: BaseConsumer = config.set("auto.offset.reset", "earliest").create().unwrap();
        other.subscribe(&[topic]).unwrap();
        let deadline = Instant::now() + PATIENCE;
        while other.assignment().unwrap().count() == 0 {
            assert!(Instant::now() < deadline);
            other.poll(Duration::from_millis(20));
        }
        thread::scope(|scope| {
            let script = scope.spawn(during);
            while !script.is_finished() {
                other.poll(Duration::from_millis(20));
            }
            script.join().unwrap();
        });
    }
}

fn has_foreign_member(handle: &Handle) -> bool {
    handle.health().problems.contains(&HealthProblem::ForeignMember)
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_client_that_joins_later_is_reported_until_it_has_left() {
    let service = Service::new();
    let member = service.start(service.builder(None));
    service.site.wait_for_commits(PARTITIONS, KEYS);
    service.wait_for_checks(&member, 1);
    service.beside_other_client(&service.site.topic, || {
        service.site.fill(KEYS, 1);
        member.wait("report", |handle| has_foreign_member(handle) && service.reports() == 1);
        // It is idle now, but still has its partitions.
        service.wait_for_checks(&member, 1);
        assert!(has_foreign_member(&member.handle) && member.handle.health().ready);
    });
    member.wait("recovery", |handle| !has_foreign_member(handle));
    member.leave();
    assert_eq!(service.reports(), 1);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_client_that_the_start_cannot_recognize_is_reported_also_with_another_store() {
    let service = Service::new();
    // The other client's commits would otherwise stop a store without progress.
    AT_HOME.set(true);
    let (site, database) = (&service.site, Database::default());
    let offsets = SubscriptionOffsets::new(&*site.subscription, site.log(), database.clone());
    block_on(offsets.seek(SeekTo::Earliest).execute()).unwrap();
    service.beside_other_client(&service.site.topic, || {
        let member = service.start(service.builder(Some("billing-1")).store(database));
        member.wait_for_partitions(2);
        service.wait_for_checks(&member, 1);
        service.site.fill(KEYS, 1);
        member.wait("report", |handle| has_foreign_member(handle) && service.reports() == 1);
        member.leave();
    });
}

/// Replaces two replicas one after the other while records arrive. The group has commits of an earlier client.
fn roll(builder: impl Fn(&Service, &str) -> ConsumerBuilder) {
    let service = Service::new();
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_range(&service.site.topic, 0, PARTITIONS - 1);
    offsets.set_all_offsets(Offset::Offset(0)).unwrap();
    service.site.outsider().commit(&offsets, CommitMode::Sync).unwrap();
    let mut replicas = Vec::new();
    for name in ["billing-1", "billing-2", "billing-3", "billing-4"] {
        let replica = service.start(builder(&service, name));
        replica.wait_for_partitions(1);
        service.site.fill(KEYS, 1);
        replicas.push(replica);
        if replicas.len() > 2 {
            replicas.remove(0).leave();
        }
    }
    service.wait_for_checks(&replicas[0], 3);
    for replica in replicas {
        assert!(!has_foreign_member(&replica.handle));
        replica.leave();
    }
    assert_eq!(service.reports(), 0);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn replicas_with_their_own_client_ids_roll_without_a_refusal_or_a_warning() {
    roll(|service, name| service.builder(Some(name)));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn replicas_with_their_own_store_roll_without_a_refusal_or_a_warning() {
    let database = Database::default();
    roll(|service, _| service.builder(None).store(database.clone()));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_client_that_reads_only_another_topic_is_neither_refused_nor_reported() {
    let service = Service::new();
    let mut other = Site::new(&broker(), "other", 1);
    other.subscription.clone_from(&service.site.subscription);
    service.beside_other_client(&other.topic, || {
        // The second start may find the group rebalancing for the first.
        let members = [(); 2].map(|()| service.start(service.builder(None)));
        service.site.wait_for_commits(PARTITIONS, KEYS);
        service.wait_for_checks(&members[0], 1);
        other.wait_for_commits(1, other.fill(KEYS, 1));
        service.wait_for_checks(&members[0], 3);
        assert_eq!(service.reports(), 0);

        let error = block_on(other.log().subscribe_for_production(&*other.subscription));
        assert!(error.unwrap_err().to_string().contains("rdkafka@"));
        for member in members {
            member.leave();
        }
    });
}
