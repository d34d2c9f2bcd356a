//! Logs that a membership adds and removes while a consumer runs, and the names that turns give them.

use std::future::pending;
use std::sync::{Arc, Mutex};

use futures::StreamExt;
use procession::consumer::Start;
use procession::membership::{Event, Inlet};
use procession::{
    Budget, ConsumerBuilder, ErrorKind, Failure, GroupCondition, Handle, Log, LogId, Offset,
    Partition, PartitionId, Policy, Turn, Want, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::ManualMembership;

use crate::site::ms;
use crate::support::{Virtual, fill};

/// A consumer on a pattern, whose logs the test adds and removes.
struct Pattern {
    world: Virtual,
    membership: ManualMembership,
    /// The log's name and the payload of each turn that has succeeded.
    done: Arc<Mutex<Vec<(String, String)>>>,
    removed: Arc<Mutex<Vec<String>>>,
}

impl Pattern {
    fn new() -> Self {
        let membership = ManualMembership::assigning(Vec::new());
        Self { world: Virtual::new(), membership, done: Arc::default(), removed: Arc::default() }
    }

    fn builder(&self, logs: Vec<Arc<dyn Log>>) -> ConsumerBuilder {
        let removed = Arc::clone(&self.removed);
        ConsumerBuilder::following("test", logs, MemoryStore::new(), self.membership.clone())
            .runtime(self.world.clone())
            .on_warning(move |warning| {
                if let Warning::LogRemoved { log, .. } = warning {
                    removed.lock().unwrap().push(log.clone());
                }
            })
    }

    /// Runs the consumer until `script` is over. The payloads `fails` and `hangs` do that.
    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(&Handle)) {
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let handler = async |turn: Turn| match str::from_utf8(turn.payload()).unwrap() {
            "fails" => Err(Failure::permanent("on purpose")),
            "hangs" => pending().await,
            text => {
                self.done.lock().unwrap().push((turn.log_name().to_string(), text.to_owned()));
                Ok(())
            }
        };
        let script = async {
            self.world.sleep(ms(10)).await;
            script(&handle).await;
            handle.request_shutdown();
        };
        let run = consumer.run_local(handler);
        self.world.block_on(futures::future::join(run, script)).0.unwrap();
    }

    fn inlet(&self) -> Arc<dyn Inlet> {
        self.membership.inlet(0)
    }

    /// Adds a log, assigns its partition and delivers its records.
    async fn add(&self, log: &MemoryLog) -> PartitionId {
        let id = self.inlet().add_log(Arc::new(log.clone())).unwrap().unwrap();
        let partition = PartitionId::new(id, Partition::new(0));
        self.inlet().event(Event::Assigned(vec![partition]));
        self.world.sleep(ms(10)).await;
        let (claim, from) = self.membership.started().pop().unwrap();
        assert_eq!(claim.partition, partition);
        let want = Want { partition: partition.partition, from, max: Budget::new(100, 1 << 20) };
        for chunk in log.read(&[want], want.max).await.unwrap() {
            self.inlet().event(Event::Records(claim, chunk));
        }
        self.world.sleep(ms(500)).await;
        partition
    }

    fn take_done(&self) -> Vec<(String, String)> {
        std::mem::take(&mut *self.done.lock().unwrap())
    }
}

/// A log of one partition whose records all have the key `a`. The first payload is its name.
async fn log_of(payloads: &[&str]) -> MemoryLog {
    let log = MemoryLog::builder().name(payloads[0]).partitions(1).build().unwrap();
    fill(log.clone(), payloads.iter().map(|it| ("a".to_owned(), (*it).to_owned()))).await;
    log
}

fn of(log: &MemoryLog, payloads: &[&str]) -> Vec<(String, String)> {
    payloads.iter().map(|it| (log.info().name.clone(), (*it).to_owned())).collect()
}

#[test]
fn added_logs_are_read_whole_and_appear_in_the_status_and_in_explanations() {
    let pattern = Pattern::new();
    let parked = MemoryLog::new(1);
    let builder = pattern.builder(Vec::new()).on_exhausted(Policy::park(parked));
    pattern.run(builder, async |handle| {
        assert!(handle.health().ready, "{:?}", handle.health());
        let (first, second) = (log_of(&["1", "fails", "3"]).await, log_of(&["4", "5"]).await);
        let ids = [pattern.add(&first).await, pattern.add(&second).await];
        assert_eq!(pattern.take_done(), [of(&first, &["1"]), of(&second, &["4", "5"])].concat());
        let status = handle.status().await;
        let shown = status.partitions.iter().map(|it| (it.partition, it.end, it.dead_letters));
        let expected = [(ids[0], Some(Offset::new(3)), 2), (ids[1], Some(Offset::new(2)), 0)];
        assert_eq!(shown.collect::<Vec<_>>(), expected);
        let groups = handle.explain_group("a").await.unwrap();
        let states: Vec<_> = groups.iter().map(|it| (it.partition, it.state)).collect();
        assert_eq!(states, [(ids[0], GroupCondition::Parked), (ids[1], GroupCondition::Idle)]);
        assert_eq!(handle.letters()[0].discard("a").await.unwrap(), 2);
        pattern.world.sleep(ms(500)).await;
        assert_eq!((status.groups.parked, handle.status().await.groups.parked), (1, 0));
    });
}

#[test]
fn a_removed_log_is_reported_and_nothing_of_it_applies_to_its_successor() {
    for stuck in ["fails", "hangs"] {
        let pattern = Pattern::new();
        let parked = MemoryLog::new(1);
        let builder = pattern.builder(Vec::new()).on_exhausted(Policy::park(parked));
        pattern.run(builder, async |handle| {
            let (old, new) = (log_of(&["1", stuck]).await, log_of(&["2", "3", "4"]).await);
            pattern.inlet().remove_log(pattern.add(&old).await.log);
            assert_eq!(*pattern.removed.lock().unwrap(), [old.info().name.clone()]);
            let partition = pattern.add(&new).await;
            assert_eq!(
                pattern.take_done(),
                [of(&old, &["1"]), of(&new, &["2", "3", "4"])].concat()
            );
            let status = handle.status().await;
            assert_eq!((status.groups.running, status.groups.parked), (0, 0), "{stuck}");
            assert_eq!(handle.partitions(), [partition]);
            assert_eq!(handle.explain_group("a").await.unwrap().len(), 1);
        });
    }
}

#[test]
fn a_log_that_returns_has_its_id_and_its_progress() {
    let pattern = Pattern::new();
    pattern.run(pattern.builder(Vec::new()), async |_| {
        let log = log_of(&["1"]).await;
        let partition = pattern.add(&log).await;
        pattern.inlet().remove_log(partition.log);
        fill(log.clone(), [("a".to_owned(), "2".to_owned())]).await;
        assert_eq!(pattern.add(&log).await, partition);
        assert_eq!(pattern.take_done(), of(&log, &["1", "2"]));
    });
}

#[test]
fn ids_are_reused_without_their_pauses_when_logs_come_and_go() {
    let pattern = Pattern::new();
    pattern.run(pattern.builder(Vec::new()), async |handle| {
        let mut highest = LogId::new(0);
        for _ in 0..600 {
            let log = log_of(&["1"]).await;
            let partition = pattern.add(&log).await;
            assert_eq!(pattern.take_done(), of(&log, &["1"]));
            handle.pause_partition(partition);
            pattern.inlet().remove_log(partition.log);
            highest = highest.max(partition.log);
        }
        assert_eq!(highest, LogId::new(256));
    });
}

#[test]
fn the_consumers_own_logs_are_never_sources() {
    let pattern = Pattern::new();
    let [parked, dead, overflow] = [(); 3].map(|()| MemoryLog::new(1));
    let own = [&parked, &dead, &overflow].map(|log| Arc::new(log.clone()) as Arc<dyn Log>);
    let builder = (pattern.builder(own.to_vec()).park_when_full(parked))
        .on_exhausted(Policy::dead_letter(dead))
        .progress_overflow(overflow);
    pattern.run(builder, async |handle| {
        for log in own {
            assert_eq!(pattern.inlet().add_log(log).unwrap(), None);
        }
        assert!(handle.explain_group("a").await.unwrap().is_empty());
    });
}

#[test]
fn settings_that_need_fixed_logs_are_refused() {
    let builder = || Pattern::new().builder(Vec::new());
    for (name, builder) in [
        ("`log`", builder().log(MemoryLog::new(1))),
        ("`membership`", builder().membership(ManualMembership::default())),
        ("`until_end`", builder().until_end()),
        ("`global_order`", builder().global_order()),
        ("`start`", builder().start(Start::Latest)),
    ] {
        let error = builder.build().unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(name), "{error}");
    }
}

#[test]
fn batches_and_deliveries_name_their_log_also_after_the_consumer_has_ended() {
    let world = Virtual::new();
    world.block_on(async {
        let logs = [log_of(&["1", "2"]).await, log_of(&["3", "4"]).await];
        let builder = ConsumerBuilder::new("test", logs[0].clone(), MemoryStore::new());
        let builder = builder.log(logs[1].clone()).runtime(world.clone()).batch(2, ms(0));
        let (mut deliveries, mut turns) = (builder.until_end().stream().unwrap(), Vec::new());
        while let Some(delivery) = deliveries.next().await {
            let delivery = delivery.unwrap();
            assert_eq!(delivery.records().len(), 2);
            turns.push((delivery.log_name(), delivery.turn().clone()));
            delivery.ack().unwrap();
        }
        drop(deliveries);
        assert_eq!(turns.len(), 2);
        for (name, turn) in turns {
            assert_eq!(*name, logs[turn.partition().log.get() as usize].info().name);
            assert_eq!((turn.log_name(), turn.records().len()), (name, 2));
        }
    });
}
