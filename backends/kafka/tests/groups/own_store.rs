//! Goal: members whose progress lies in somebody else's store hand over as by plan. Method: a store that is as
//! those of databases are: its futures need the runtime that the consumer is polled in.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::executor::block_on;
use procession_core::{
    Commit, Committed, ConsumerBuilder, Epoch, Error, ErrorKind, Key, Log, Offset, OffsetStore,
    Partition, Progress, Record, Turn,
};
use procession_kafka::{KafkaLog, Protocol};
use procession_memory::MemoryStore;

use crate::support::{
    Admin, Cluster, Member, PATIENCE, Site, Step, broker, broker_has, proxy, sleep,
};
use crate::{Gate, QUICK, revoked};

thread_local! {
    /// As the context of a runtime: only the threads that run consumers are in it.
    pub(super) static AT_HOME: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Debug, Default)]
pub(super) struct Database(Arc<Mutex<HashMap<Key, (Epoch, Progress)>>>);

#[async_trait]
impl OffsetStore for Database {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        assert!(AT_HOME.get(), "there is no reactor running");
        let mut all = self.0.lock().unwrap();
        let known = all.get(key).cloned();
        let epoch =
            known.as_ref().and_then(|(epoch, _)| epoch.next()).map_or(floor, |e| e.max(floor));
        let progress = known.map(|(_, progress)| progress).or_else(|| start.map(Progress::at));
        let Some(progress) = progress else { return Ok(None) };
        all.insert(key.clone(), (epoch, progress.clone()));
        Ok(Some((epoch, progress)))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        assert!(AT_HOME.get(), "there is no reactor running");
        let mut all = self.0.lock().unwrap();
        let commit = |commit: &Commit<'_>| {
            let (epoch, progress) = all.get_mut(commit.key).expect("it was claimed");
            if *epoch > commit.epoch {
                return Committed::Fenced(*epoch);
            }
            *progress = commit.progress.clone();
            Committed::Done
        };
        Ok(batch.iter().map(commit).collect())
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        Ok(self.0.lock().unwrap().get(key).map(|(_, progress)| progress.clone()))
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        Ok(self.0.lock().unwrap().keys().cloned().collect())
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.0.lock().unwrap().remove(key);
        Ok(())
    }
}

#[test]
fn what_is_finished_is_committed_to_a_store_of_the_user_before_a_partition_is_let_go() {
    let cluster = Cluster::new(1);
    let site = Site::mocked(&cluster, "database", 4);
    let records = site.fill(40, 5);
    let database = Database::default();
    let join = |name| {
        // Nothing is committed but what the handoff commits.
        let builder = site.builder(name).commit_every(PATIENCE).store(database.clone());
        let events = site.events.clone();
        Member::start(builder.build().unwrap(), move |consumer| {
            AT_HOME.set(true);
            block_on(consumer.run(move |turn: Turn| {
                let (events, place) = (events.clone(), (turn.partition(), turn.offset()));
                async move {
                    sleep(Duration::from_millis(2)).await;
                    events.tell(Step::Done(place));
                    Ok::<_, Error>(())
                }
            }))
        })
    };
    let first = join("m1");
    site.events.wait_for(records);
    let second = join("m2");
    second.wait_for_partitions(1);
    let more = site.fill(40, 1);
    site.events.wait_for(records + more);
    first.leave();
    second.leave();
    assert_eq!(site.events.repeats(), 0);
    site.assert_sound(Some(0));
}

/// Goal: the progress of a deleted topic is not taken for that of the next one of its name. Method: a log that was
/// connected before, by which a store of the user finds it.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn whoever_keeps_a_log_does_not_join_another_topic_with_it() {
    let brokers = broker();
    let site = Site::new(&brokers, "kept", 1);
    let database = Database::default();
    let run = |log: &KafkaLog| {
        AT_HOME.set(true);
        let builder = log.subscribe(&*site.subscription).store(database.clone()).until_end();
        block_on(builder.run(|_: Turn| async { Ok::<_, Error>(()) }))
    };
    let fill = |records| site.append(0, (0..records).map(|n: u32| Record::new("a", n.to_string())));
    fill(10);
    let kept = site.log();
    assert_eq!(run(&kept).unwrap().records_done, 10);
    Admin::new(&brokers).recreate(&brokers, &site.topic, 1);
    fill(30);
    let error = run(&kept).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error:?}");
    assert!(format!("{error:?}").contains("connect again"), "{error:?}");
    assert_eq!(run(&site.log()).unwrap().records_done, 30);
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_new_store_continues_from_copied_progress_and_is_refused_without_it() {
    AT_HOME.set(true);
    let site = Site::new(&broker(), "moved", 1);
    let fill = |records| site.append(0, (0..records).map(|n: u32| Record::new("a", n.to_string())));
    let log = site.log();
    let subscribe = || log.subscribe(&*site.subscription).until_end();
    let run = |builder: ConsumerBuilder| {
        let summary = block_on(builder.run(|_: Turn| async { Ok::<_, Error>(()) }));
        summary.map(|summary| summary.records_done).map_err(|error| error.kind())
    };
    fill(500);
    assert_eq!(run(subscribe()), Ok(500));
    fill(7);
    let database = Database::default();
    assert_eq!(run(subscribe().store(database.clone())), Err(ErrorKind::Mismatch));
    assert_eq!(block_on(log.offsets(&*site.subscription).copy_to(database.clone())).unwrap(), 1);
    assert_eq!(run(subscribe().store(database)), Ok(7));
}

/// The member commits to its group to find out whether the coordinator can write.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_with_its_own_store_leaves_the_progress_in_its_group_as_it_is() {
    let site = Site::new(&broker(), "beside", 1);
    let fill = |records| site.append(0, (0..records).map(|n: u32| Record::new("a", n.to_string())));
    let start = |store: MemoryStore| site.run(site.builder("own").store(store), |_| async {});
    fill(10);
    let member = start(MemoryStore::new());
    site.wait_for_commits(1, 10);
    member.leave();
    assert_eq!(site.finish("plain"), 10, "those offsets are no progress");

    let store = MemoryStore::new();
    block_on(site.log().offsets(&*site.subscription).copy_to(store.clone())).unwrap();
    let before = site.committed(1);
    fill(5);
    let member = start(store);
    site.events.wait_for(15);
    // Time for several repeats.
    block_on(sleep(Duration::from_secs(2)));
    member.leave();
    assert_eq!(site.committed(1), before);
}

/// One member's connection to a store that ignores the names of subscriptions.
#[derive(Clone, Debug)]
struct Connection {
    store: MemoryStore,
    /// Commits wait while this is set.
    is_cut: Arc<AtomicBool>,
}

impl Connection {
    fn to(store: &MemoryStore) -> Self {
        Self { store: store.clone(), is_cut: Arc::default() }
    }

    fn unnamed(key: &Key) -> Key {
        Key { subscription: "any".into(), ..key.clone() }
    }
}

#[async_trait]
impl OffsetStore for Connection {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.store.claim(&Self::unnamed(key), floor, start).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        while self.is_cut.load(SeqCst) {
            sleep(QUICK).await;
        }
        let keys: Vec<_> = batch.iter().map(|commit| Self::unnamed(commit.key)).collect();
        let batch = batch.iter().zip(&keys).map(|(commit, key)| Commit { key, ..*commit });
        self.store.commit(&Vec::from_iter(batch)).await
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.store.read(&Self::unnamed(key)).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.store.list().await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.store.forget(&Self::unnamed(key)).await
    }
}

/// Under KIP-848, a member that is cut off does not notice its eviction, so the store's refusal comes first.
#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_member_that_was_cut_off_and_fenced_by_its_store_rejoins_without_fencing_the_owner() {
    if !broker_has("KIP-848", [4, 0]) {
        return;
    }
    let site = Site::new(&broker(), "fenced", 1).protocol(Protocol::Consumer);
    let (store, gate, is_cut) =
        (MemoryStore::new(), Gate::default(), Arc::new(AtomicBool::new(false)));
    let (holds, inside) = (Arc::clone(&is_cut), gate.clone());
    let remote = site.clone().through(proxy(&broker(), move |_, _| {
        if holds.load(SeqCst) {
            inside.pass();
        }
    }));
    let connection = Connection::to(&store);
    let store_is_cut = Arc::clone(&connection.is_cut);
    let first = site.run(remote.builder("m1").store(connection.clone()), move |turn| {
        store_is_cut.fetch_or(turn.offset() == Offset::ZERO, SeqCst);
        async {}
    });
    site.events.wait_for(site.fill(1, 1));
    is_cut.store(true, SeqCst);
    let second = site.run(site.builder("m2").store(Connection::to(&store)), |_| async {});
    second.wait("the repeat", |handle| handle.counts().records_done == 1);

    connection.is_cut.store(false, SeqCst);
    first.wait("the refusal", |handle| handle.partitions().is_empty());
    gate.open();
    first.wait("its return", |handle| handle.health().ready);
    site.events.wait_for(1 + site.fill(1, 1));
    assert_eq!(second.leave().records_done, 2);
    site.events.wait_for(2 + site.fill(1, 1));
    assert_eq!(first.leave().records_done, 2);
    assert_eq!(revoked(&site.events.steps()), 3);
}

/// The claim of an evicted member can reach the store after that of the next owner.
#[test]
fn an_owner_that_a_late_claim_has_fenced_claims_its_partition_again() {
    let cluster = Cluster::new(1);
    let (site, store) = (Site::mocked(&cluster, "late", 1), MemoryStore::new());
    let member = site.run(site.builder("m1").store(store.clone()), |_| async {});
    member.wait_for_partitions(1);
    let (subscription, log) = (site.subscription.as_str().into(), site.log().info().uuid);
    let key = Key { subscription, log, partition: Partition::new(0) };
    block_on(store.claim(&key, Epoch::FIRST, None)).unwrap();
    site.fill(2, 5);
    member.wait("the commit of all records", |_| {
        block_on(store.read(&key)).unwrap().is_some_and(|progress| progress.next.get() == 10)
    });
    member.leave();
}

#[test]
fn one_of_two_consumer_groups_that_share_their_progress_stops() {
    let cluster = Cluster::new(1);
    let (site, store) = (Site::mocked(&cluster, "shared", 1), MemoryStore::new());
    let members = ["one", "other"].map(|name| {
        let mut site = site.clone();
        site.subscription = name.to_owned();
        site.run(site.builder(name).store(Connection::to(&store)), |_| async {})
    });
    let (log, deadline) = (site.log(), Instant::now() + PATIENCE);
    while !members.iter().any(Member::has_ended) {
        assert!(Instant::now() < deadline, "both still run");
        site.fill_by(&log, 1, 1);
    }
    let errors = members.into_iter().filter_map(|member| {
        member.handle.request_shutdown();
        member.end().err()
    });
    let errors: Vec<_> = errors.collect();
    assert!(!errors.is_empty());
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Fenced, "{error}");
        assert!(error.to_string().contains("must share a membership"), "{error}");
    }
}
