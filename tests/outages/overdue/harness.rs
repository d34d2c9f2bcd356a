//! A service that finishes a call even if its caller has given up, and members that call it. Times are in seconds.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join3;
use procession::{Bulk, Consumer, ConsumerBuilder, Failure, Handle, Turn};
use procession_memory::MemoryLog;

use crate::support::{Virtual, fill};

pub(super) const NEVER: f64 = 1e6;
pub(super) const QUICK: f64 = 0.05;
const BULK_TURNS: usize = 8;

/// One record's part of a call.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) record: usize,
    pub(super) key: usize,
    pub(super) is_first: bool,
    pub(super) now: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Interface {
    Run,
    /// With four workers.
    Workers,
    Stream,
    Bulk,
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    /// A new member starts as the old one shuts down.
    Deploy(f64),
    /// A second member joins.
    Join(f64),
}

#[derive(Clone, Copy)]
pub(super) struct Scenario {
    pub(super) backlog: usize,
    pub(super) rate: f64,
    pub(super) seconds: f64,
    pub(super) keys: usize,
    pub(super) tenants: usize,
    /// The time of a call's work, without its wait for a worker.
    pub(super) takes: fn(Call) -> f64,
    /// Its records can never succeed.
    pub(super) is_bad: fn(usize) -> bool,
    /// It does not count as healthy, even if none of its own calls is slow.
    pub(super) is_hit: fn(usize) -> bool,
    /// The service's workers, behind one queue.
    pub(super) workers: Option<usize>,
    pub(super) change: Option<Change>,
    pub(super) settings: fn(ConsumerBuilder) -> ConsumerBuilder,
    /// When an operator forces a retry of key 0.
    pub(super) force_at: Option<f64>,
}

pub(super) const STEADY: Scenario = Scenario {
    backlog: 0,
    rate: 5.0,
    seconds: 400.0,
    keys: 200,
    tenants: 0,
    takes: |_| QUICK,
    is_bad: |_| false,
    is_hit: |_| false,
    workers: None,
    change: None,
    settings: |builder| builder,
    force_at: None,
};
pub(super) const CONCURRENCY: usize = 64;

#[derive(Debug)]
pub(super) struct Outcome {
    /// The keys for which the service has applied a record after a later one.
    pub(super) reordered: usize,
    /// The good records that were parked, or had not run an hour after the last was sent.
    pub(super) unfinished: usize,
    /// The longest delay among the keys that never had a slow call.
    pub(super) healthy: u64,
    /// The same among the other good keys.
    pub(super) slow: u64,
    /// The most calls that the client has had open.
    pub(super) open_max: usize,
    /// How often a record has gone to the service again.
    pub(super) repeats: usize,
}

struct Sent {
    key: usize,
    at: f64,
    calls: usize,
    done_at: Option<f64>,
}

#[derive(Default)]
struct Ledger {
    records: Vec<Sent>,
    /// When the service has applied which record.
    applied: Vec<(f64, usize)>,
    slow_keys: BTreeSet<usize>,
    /// When each of the service's workers is free.
    free_at: Vec<f64>,
    open: usize,
    open_max: usize,
}

#[derive(Clone)]
struct Service {
    world: Virtual,
    scenario: Scenario,
    ledger: Arc<Mutex<Ledger>>,
}

struct Open<'a>(&'a Service);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.ledger().open -= 1;
    }
}

impl Service {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    fn now(&self) -> f64 {
        self.world.elapsed().as_secs_f64()
    }

    async fn call(self, turns: Vec<Turn>) -> Result<(), Failure> {
        let number = |turn: &Turn| str::from_utf8(turn.payload()).unwrap().parse().unwrap();
        let records: Vec<usize> = turns.iter().map(number).collect();
        let takes = self.begin(&records);
        let _open = Open(&self);
        self.world.sleep(Duration::from_secs_f64(takes)).await;
        for record in records {
            self.ledger().records[record].done_at = Some(self.now());
        }
        Ok(())
    }

    /// Returns when the service will have applied the records, whatever becomes of the caller.
    fn begin(&self, records: &[usize]) -> f64 {
        let (ledger, now) = (&mut *self.ledger(), self.now());
        ledger.open += 1;
        ledger.open_max = ledger.open_max.max(ledger.open);
        let mut takes = 0.0_f64;
        for &record in records {
            let sent = &mut ledger.records[record];
            sent.calls += 1;
            let call = Call { record, key: sent.key, is_first: sent.calls == 1, now };
            let is_bad = (self.scenario.is_bad)(sent.key);
            takes = takes.max(if is_bad { NEVER } else { (self.scenario.takes)(call) });
        }
        if let Some(free_at) = ledger.free_at.iter_mut().min_by(|a, b| f64::total_cmp(a, b)) {
            *free_at = now.max(*free_at) + takes;
            takes = *free_at - now;
        }
        if takes > 25.0 {
            ledger.slow_keys.extend(records.iter().map(|it| ledger.records[*it].key));
        }
        if takes < NEVER {
            ledger.applied.extend(records.iter().map(|record| (now + takes, *record)));
        }
        takes
    }

    async fn send(&self, log: &MemoryLog, count: usize) {
        let Scenario { keys, tenants, .. } = self.scenario;
        let batch = Vec::from_iter((0..count).map(|_| {
            let records = &mut self.ledger().records;
            let (record, key) = (records.len(), records.len() % keys);
            records.push(Sent { key, at: self.now(), calls: 0, done_at: None });
            (format!("t{}/{key}", key % tenants.max(1)), record.to_string())
        }));
        fill(log.clone(), batch).await;
    }

    fn unfinished(&self) -> usize {
        let is_open = |sent: &&Sent| sent.done_at.is_none() && !(self.scenario.is_bad)(sent.key);
        self.ledger().records.iter().filter(is_open).count()
    }

    async fn consume(&self, consumer: Consumer, interface: Interface) {
        let service = self.clone();
        let call = move |turns| service.clone().call(turns);
        match interface {
            Interface::Run | Interface::Workers => {
                consumer.run(move |turn| call(vec![turn])).await.unwrap();
            }
            Interface::Stream => {
                let run = consumer.stream().try_for_each_concurrent(None, async |delivery| {
                    delivery.run(|turn| call(vec![turn])).await;
                    Ok(())
                });
                run.await.unwrap();
            }
            Interface::Bulk => drop(Bulk::new(BULK_TURNS).run(consumer, call).await.unwrap()),
        }
    }

    fn outcome(&self) -> Outcome {
        let unfinished = self.unfinished();
        let Ledger { records, applied, slow_keys, open_max, .. } = &mut *self.ledger();
        applied.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (mut newest, mut reordered) = (HashMap::new(), BTreeSet::new());
        for &(_, record) in &*applied {
            let key = records[record].key;
            let newest = newest.entry(key).or_insert(record);
            reordered.extend((record < *newest).then_some(key));
            *newest = record.max(*newest);
        }
        let longest = |is_slow| {
            let is_of_kind = |it: &&Sent| {
                (slow_keys.contains(&it.key) || (self.scenario.is_hit)(it.key)) == is_slow
            };
            let delays =
                records.iter().filter(is_of_kind).filter_map(|it| Some(it.done_at? - it.at));
            delays.fold(0.0, f64::max) as u64
        };
        Outcome {
            reordered: reordered.len(),
            unfinished,
            healthy: longest(false),
            slow: longest(true),
            open_max: *open_max,
            repeats: records.iter().map(|it| it.calls.saturating_sub(1)).sum(),
        }
    }
}

/// Runs the scenario with the production call's settings.
pub(super) fn run(scenario: Scenario, interface: Interface) -> Outcome {
    let (world, log) = (Virtual::new(), MemoryLog::new(6));
    let (parked, controls) = (MemoryLog::new(1), MemoryLog::new(1));
    let ledger = Ledger { free_at: vec![0.0; scenario.workers.unwrap_or(0)], ..Ledger::default() };
    let service = Service { world: world.clone(), scenario, ledger: Arc::new(Mutex::new(ledger)) };
    let sleep = |seconds| world.sleep(Duration::from_secs_f64(seconds));
    let member = || {
        let mut builder = (log.subscribe("test").runtime(world.clone()).seed(1))
            .with_checked_park_log(parked.clone())
            .controls(controls.clone())
            .commit_every(Duration::from_secs(10))
            .workers(if interface == Interface::Workers { 4 } else { 1 })
            .concurrency(CONCURRENCY);
        if scenario.tenants > 0 {
            builder = builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
        }
        (scenario.settings)(builder).build().unwrap()
    };
    world.block_on(service.send(&log, scenario.backlog));
    let (old, new) = (member(), scenario.change.map(|_| member()));
    let handles = Vec::from_iter([&old].into_iter().chain(&new).map(Consumer::handle));
    let force_at = Cell::new(scenario.force_at);
    let script = async {
        while service.now() < scenario.seconds {
            service.send(&log, 1).await;
            sleep(1.0 / scenario.rate).await;
            if force_at.get().is_some_and(|at| at <= service.now()) {
                force_at.set(None);
                assert_eq!(handles[0].extension().cancel_turns(&"t0/0".into()).len(), 1);
            }
        }
        while service.now() < scenario.seconds + 3600.0 && service.unfinished() > 0 {
            sleep(5.0).await;
        }
        handles.iter().for_each(Handle::request_shutdown);
    };
    let run_new = async {
        let Some((change, new)) = scenario.change.zip(new) else { return };
        let (Change::Deploy(at) | Change::Join(at)) = change;
        sleep(at).await;
        if matches!(change, Change::Deploy(_)) {
            handles[0].request_shutdown();
        }
        service.consume(new, interface).await;
    };
    world.block_on(join3(service.consume(old, interface), run_new, script));
    service.outcome()
}
