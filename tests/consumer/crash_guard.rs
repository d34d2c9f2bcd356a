//! Records that end the process.
//!
//! Most of it by dropping a run with everything it spawned, which is a crash as far as anything durable
//! can tell; once by processes that abort.

mod healthy_keys;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::future::pending;
use std::io::Write;
use std::path::Path;
use std::process::{Command, abort};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::mpsc;
use futures::executor::block_on;
use futures::future::{Either, join_all, select};
use futures::{FutureExt, StreamExt};
use procession::membership::LocalMembership;
use procession::{
    ConsumerBuilder, Epoch, Error, ErrorKind, FileLog, Key, Log, Offset, OffsetStore, Partition,
    Progress, Retry, Stored, Summary, Turn,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::support::{Ledger, SimulatedProcess, Virtual, fill, round_robin};

const ATTEMPTS: u32 = 4;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// What outlives the processes, and what their handlers did.
struct Disk {
    log: MemoryLog,
    store: MemoryStore,
    /// How often each record ran, by partition and offset.
    runs: Arc<Mutex<BTreeMap<(u32, u64), u32>>>,
    ledger: Ledger,
}

/// Where the record is that ends the process.
type Poison = (u32, u64);

impl Disk {
    fn new(partitions: u32, groups: usize, count: usize) -> Self {
        let log = MemoryLog::new(partitions);
        block_on(fill(log.clone(), round_robin(groups, count)));
        Self { log, store: MemoryStore::new(), runs: Arc::default(), ledger: Ledger::default() }
    }

    fn builder(&self) -> ConsumerBuilder {
        ConsumerBuilder::new("test", self.log.clone(), self.store.clone())
            .count_attempts()
            .retry(Retry::exponential().attempts(ATTEMPTS))
            .until_end()
            .guarded()
    }

    /// A process with these consumers: what the first came to that ended, or nothing if the process did.
    fn live(
        &self,
        poison: Option<Poison>,
        consumers: Vec<ConsumerBuilder>,
    ) -> Option<Vec<Result<Summary, Error>>> {
        let world = Virtual::new();
        let (died, mut dies) = mpsc::unbounded();
        let process = SimulatedProcess::on(world.clone());
        let runs = consumers.into_iter().map(|builder| {
            let (runs, ledger) = (Arc::clone(&self.runs), self.ledger.clone());
            let (died, clock) = (died.clone(), world.clone());
            let run = builder.runtime(process.clone()).workers(2).run(move |turn: Turn| {
                let of = |stored: &Stored| (turn.partition().partition.get(), stored.offset.get());
                let places: Vec<_> = turn.records().iter().map(of).collect();
                for place in &places {
                    *runs.lock().unwrap().entry(*place).or_default() += 1;
                }
                let running = ledger.begin(&turn);
                let (clock, died) = (clock.clone(), died.clone());
                async move {
                    clock.sleep(ms(1 + places[0].1 % 3)).await;
                    if poison.is_some_and(|poison| places.contains(&poison)) {
                        died.unbounded_send(()).unwrap();
                        pending::<()>().await;
                    }
                    running.done(&turn);
                    Ok::<_, Error>(())
                }
            });
            run.boxed()
        });
        let all = join_all(runs);
        // What it has spawned goes with the world.
        world.block_on(async {
            match select(all, dies.next()).await {
                Either::Left((results, _)) => Some(results),
                Either::Right(_) => None,
            }
        })
    }

    fn progress(&self, partition: u32) -> Progress {
        let (log, partition) = (self.log.info().uuid, Partition::new(partition));
        let key = Key { subscription: "test".into(), log, partition };
        block_on(self.store.claim(&key, Epoch::FIRST, None)).unwrap().unwrap().1
    }
}

/// That the run was ended by the policy, because of this record.
fn assert_given_up(result: &Result<Summary, Error>, poison: Poison) {
    let error = result.as_ref().unwrap_err();
    let cause = std::error::Error::source(error).unwrap().to_string();
    assert_eq!((error.kind(), error.offset()), (ErrorKind::Exhausted, Some(Offset::new(poison.1))));
    assert!(cause.contains("the process ended 4 times while this record ran"), "{cause}");
}

#[test]
fn a_record_that_ends_the_process_goes_to_the_policy_once_its_attempts_are_used_up() {
    let kinds: [fn(ConsumerBuilder) -> ConsumerBuilder; 4] = [
        |builder| builder,
        |builder| builder.batch(10, ms(0)),
        |builder| builder.progress_bytes_max(400),
        |builder| builder.executor(Slots::new(SlotsOptions::new())),
    ];
    for kind in kinds {
        let disk = Disk::new(3, 40, 600);
        let poison = (1, 77);
        let live = || disk.live(Some(poison), vec![kind(disk.builder())]);
        let (mut deaths, mut ended) = (0, live());
        while ended.is_none() {
            deaths += 1;
            assert!(deaths < 20, "it ends the process for ever");
            ended = live();
        }
        assert_given_up(&ended.unwrap()[0], poison);
        // No record was marked at the first two crashes.
        assert_eq!(deaths, ATTEMPTS + 2);
        let runs = disk.runs.lock().unwrap().clone();
        assert_eq!(runs[&poison], ATTEMPTS + 2, "and it never ran again");
        // The handler is fixed.
        let builder = ConsumerBuilder::new("test", disk.log.clone(), disk.store.clone());
        disk.live(None, vec![builder.until_end()]).unwrap()[0].as_ref().unwrap();
        assert_eq!(disk.ledger.done(), 600);
    }
}

#[test]
fn members_of_one_process_do_not_answer_for_the_record_of_another() {
    let disk = Disk::new(4, 80, 800);
    let poison = (2, 50);
    let live = || {
        let membership = LocalMembership::new();
        let member = || disk.builder().membership(membership.clone());
        disk.live(Some(poison), vec![member(), member()])
    };
    let mut deaths = 0;
    let ended = loop {
        match live() {
            Some(ended) => break ended,
            None => deaths += 1,
        }
        assert!(deaths < 20, "it ends the process for ever");
    };
    let failed: Vec<_> = ended.iter().filter(|result| result.is_err()).collect();
    assert_eq!(failed.len(), 1, "{ended:?}");
    assert_given_up(failed[0], poison);
    assert_eq!(deaths, ATTEMPTS + 2);
}

#[test]
fn after_an_end_in_order_nothing_is_left_of_it_and_everything_runs_at_once() {
    let disk = Disk::new(2, 100, 200);
    let summary = {
        let world = Virtual::new();
        world.block_on(async {
            let consumer = disk.builder().runtime(world.clone()).build().unwrap();
            let handle = consumer.handle();
            let ledger = disk.ledger.clone();
            let run = consumer.run(move |turn: Turn| {
                let running = ledger.begin(&turn);
                async move {
                    // One that never ends is dropped by the shutdown, which is in order, too.
                    if turn.offset() == Offset::new(60) {
                        pending::<()>().await;
                    }
                    running.done(&turn);
                    Ok::<_, Error>(())
                }
            });
            let end = async {
                world.sleep(ms(500)).await;
                handle.shutdown().await;
            };
            futures::join!(run, end).0.unwrap()
        })
    };
    assert!(summary.turns_done >= 190, "{summary:?}");
    assert!((0..2).all(|partition| disk.progress(partition).marks.is_empty()));
    let ended = disk.live(None, vec![disk.builder()]).unwrap();
    // The claims of the run, and that turns were begun; the records; that it ended.
    assert!(ended[0].as_ref().unwrap().commits <= 6, "{ended:?}");
}

#[test]
fn after_a_crash_a_stream_gets_its_suspects_one_by_one_and_everything_in_the_end() {
    let disk = Disk::new(1, 20, 100);
    let deliver = |deliveries_max: usize| {
        let world = Virtual::new();
        world.block_on(async {
            let mut stream = disk.builder().runtime(world.clone()).stream().unwrap();
            let mut held = Vec::new();
            while held.len() < deliveries_max {
                let Some(delivery) = stream.next().await else { return };
                held.push(delivery.unwrap());
            }
        });
    };
    // Dropped three times with twenty deliveries, which were marked the third time.
    deliver(20);
    deliver(20);
    deliver(20);
    let world = Virtual::new();
    let mut offsets = world.block_on(async {
        let stream = disk.builder().runtime(world.clone()).stream().unwrap();
        let seen = stream.map(|delivery| {
            let delivery = delivery.unwrap();
            let offset = delivery.offset().get();
            delivery.ack().unwrap();
            offset
        });
        seen.collect::<Vec<_>>().await
    });
    offsets.sort_unstable();
    assert!(offsets.into_iter().eq(0..100));
}

/// Goal: what cannot be marked runs without. Method: a store that has room for an offset, for the mark
/// that turns were begun, and for no other.
#[test]
fn after_a_crash_no_turn_waits_for_a_mark_that_its_store_cannot_keep() {
    let disk = Disk::new(1, 20_001, 20_001);
    let (log, partition, last) = (disk.log.info().uuid, Partition::new(0), Offset::new(20_000));
    let key = Key { subscription: "test".into(), log, partition };
    block_on(disk.store.claim(&key, Epoch::FIRST, Some(last))).unwrap();
    let died = disk.live(Some((0, last.get())), vec![disk.builder().progress_bytes_max(12)]);
    assert!(died.is_none());
    let world = Virtual::new();
    let consumer = ConsumerBuilder::new("test", disk.log.clone(), disk.store.clone())
        .guarded()
        .progress_bytes_max(12)
        .runtime(world.clone())
        .build()
        .unwrap();
    let handle = consumer.handle();
    world.block_on(async {
        let watch = async {
            for done in 1..4 {
                world.sleep(ms(1000)).await;
                assert_eq!(handle.counts().records_done, done);
                // And so do those that come when all is quiet.
                fill(disk.log.clone(), round_robin(1, 1)).await;
            }
            handle.shutdown().await;
        };
        futures::join!(consumer.run(|_| async { Ok::<_, Error>(()) }), watch).0.unwrap();
    });
}

// ---- Processes that abort ----------------------------------------------------------------------

const FOLDER: &str = "PROCESSION_POISON_FOLDER";

/// Goal: the promise holds where it counts, on a disk and with a process that is gone at once. Method:
/// this test runs itself again as a process of its own, until that ends by itself.
#[test]
fn a_process_that_aborts_at_a_record_gives_it_up_after_its_attempts() {
    if let Ok(folder) = std::env::var(FOLDER) {
        return abort_at_a_record(Path::new(&folder));
    }
    let folder = tempfile::tempdir().unwrap();
    block_on(async {
        let log = FileLog::open(folder.path().join("log")).partitions(2).await.unwrap();
        fill(log.clone(), round_robin(30, 301)).await;
        log.close().await.unwrap();
    });
    let mut aborts = 0;
    loop {
        let this = "crash_guard::a_process_that_aborts_at_a_record_gives_it_up_after_its_attempts";
        let mut process = Command::new(std::env::current_exe().unwrap());
        let process = process.args([this, "--exact"]).env(FOLDER, folder.path());
        let output = process.output().unwrap();
        if output.status.success() {
            break;
        }
        aborts += 1;
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(aborts < 20 && !said.contains("panicked"), "{said}");
    }
    assert_eq!(aborts, ATTEMPTS + 2);
    let effects = fs::read_to_string(folder.path().join("effects")).unwrap();
    let mut next: BTreeMap<&str, u64> = BTreeMap::new();
    for line in effects.lines() {
        let (group, number) = line.split_once(' ').unwrap();
        let (next, number) = (next.entry(group).or_default(), number.parse::<u64>().unwrap());
        assert!(number <= *next, "group {group}: {number} before {next}");
        *next = (*next).max(number + 1);
    }
    assert_eq!(next["g7"], 4, "nothing of the group passed the record");
}

fn abort_at_a_record(folder: &Path) {
    let effects = OpenOptions::new().create(true).append(true).open(folder.join("effects"));
    let effects = effects.unwrap();
    let error = block_on(async {
        let log = FileLog::open(folder.join("log")).await.unwrap();
        let builder = log
            .subscribe("test")
            .circuit_breaker(None)
            .retry(Retry::exponential().attempts(ATTEMPTS));
        let run = builder.until_end().guarded().run_local(|turn: Turn| {
            let mut effects = &effects;
            async move {
                let number = std::str::from_utf8(turn.payload()).unwrap();
                let group = turn.group().unwrap().to_string();
                if (&*group, number) == ("g7", "4") {
                    abort();
                }
                writeln!(effects, "{group} {number}")
            }
        });
        run.await.unwrap_err()
    });
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains("the process ended 4 times while this record ran"), "{error}: {cause}");
}
