//! Runs two replicas through an incident and a restart, under a virtual clock. Times are in seconds.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::pin::pin;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::{join, join3};
use metrics::with_local_recorder;
use metrics_exporter_prometheus::PrometheusBuilder;
use procession::{CircuitBreaker, ConsumerBuilder, Failure, Handle, Policy, Retry, Turn};
use procession_memory::MemoryLog;

use super::series::{SCRAPE_EVERY, Series};
use crate::support::{Virtual, fill};

pub(super) const MINUTE: f64 = 60.0;
/// When an incident begins. The service is healthy before and after it.
pub(super) const START: f64 = 5.0 * MINUTE;
const TENANTS: usize = 20;

/// How long a call takes, and its result.
pub(super) type Reply = (f64, Result<(), Failure>);

pub(super) const fn ok() -> Reply {
    (0.05, Ok(()))
}

/// A call to the service during the incident.
pub(super) struct Call {
    /// The time since the incident began.
    pub(super) since: f64,
    pub(super) key: usize,
    pub(super) tenant: usize,
    /// Its record is the first of the incident, whose key is `t0/0`.
    pub(super) is_first: bool,
    /// A random number from 0 to 1, which is the same for all calls of a record.
    pub(super) record: f64,
    /// A random number from 0 to 1 for this call.
    pub(super) call: f64,
}

pub(super) struct Incident {
    /// The subscription. Member numbers are per process, so each incident has its own.
    pub(super) name: String,
    /// Records per second, besides the first of the incident.
    pub(super) rate: f64,
    pub(super) keys: usize,
    pub(super) has_tenants: bool,
    pub(super) timeout: Option<Duration>,
    pub(super) lasts: f64,
    /// For how long the replicas are scraped after the incident.
    pub(super) aftermath: f64,
    /// No replica runs during this time.
    pub(super) restart: Range<f64>,
    /// Changes the settings, which are otherwise those of `procession init`.
    pub(super) configure: fn(ConsumerBuilder) -> ConsumerBuilder,
    /// Called for each replica when the incident begins, and after the restart.
    pub(super) prepare: fn(&Handle),
}

struct Run<'a> {
    incident: &'a Incident,
    service: &'a dyn Fn(&Call) -> Reply,
    world: Virtual,
    log: MemoryLog,
    park: MemoryLog,
    calls: Cell<u64>,
    series: RefCell<Series>,
}

impl Incident {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            rate: 2.0,
            keys: 100_000,
            has_tenants: false,
            timeout: Some(Duration::from_secs(25)),
            lasts: 35.0 * MINUTE,
            aftermath: 0.0,
            restart: START + 8.0 * MINUTE..START + 9.5 * MINUTE,
            configure: |it| it,
            prepare: |_| {},
        }
    }

    /// One that ends soon after the restart.
    pub(super) fn short(name: &str) -> Self {
        Self { lasts: 13.0 * MINUTE, ..Self::new(name) }
    }

    const fn last_scrape(&self) -> f64 {
        START + self.lasts + self.aftermath
    }

    pub(super) fn run(&self, service: impl Fn(&Call) -> Reply) -> Series {
        let world = Virtual::new();
        let log = |name: &str| {
            let clock = world.clone();
            let builder = MemoryLog::builder().name(name).partitions(4);
            builder.clock(move || UNIX_EPOCH + clock.elapsed()).build().unwrap()
        };
        let run = Run {
            incident: self,
            service: &service,
            log: log("orders"),
            park: log("parked"),
            world,
            calls: Cell::new(0),
            series: RefCell::new(Series::new(&self.name, START + self.lasts, self.last_scrape())),
        };
        // One replica keeps its address, so its counters are reset. The other starts new series.
        let replicas = async {
            let (before, after) =
                (0.0..self.restart.start, self.restart.end..self.last_scrape() + 1.0);
            join(run.replica("a", before.clone()), run.replica("b", before)).await;
            join(run.replica("a", after.clone()), run.replica("c", after)).await;
        };
        run.world.block_on(join3(Box::pin(replicas), run.send_first(), run.send_others()));
        run.series.into_inner()
    }
}

#[expect(clippy::future_not_send, reason = "the virtual clock has one thread")]
impl Run<'_> {
    async fn send_first(&self) {
        self.sleep_until(START + 1.0).await;
        fill(self.log.clone(), [("t0/0".to_owned(), "0".to_owned())]).await;
    }

    async fn send_others(&self) {
        let Incident { rate, keys, .. } = *self.incident;
        for number in 1..(rate * self.incident.last_scrape()) as u64 {
            self.sleep_until(number as f64 / rate).await;
            let key = (random(number, "key") * keys as f64) as usize;
            let record = (format!("t{}/{key}", key % TENANTS), number.to_string());
            fill(self.log.clone(), [record]).await;
        }
    }

    /// Runs a process with a recorder of its own, and scrapes it.
    async fn replica(&self, instance: &str, life: Range<f64>) {
        self.sleep_until(life.start).await;
        let recorder = PrometheusBuilder::new().set_buckets(&[1.0]).unwrap().build_recorder();
        let consumer = self.builder().build().unwrap();
        let handle = consumer.handle();
        let mut running = pin!(consumer.run_local(|turn| self.handle(turn)));
        let running = poll_fn(|cx| with_local_recorder(&recorder, || running.as_mut().poll(cx)));
        let scrapes = async {
            let mut at = life.start + SCRAPE_EVERY;
            while at < life.end {
                self.sleep_until(at).await;
                if at == START.max(life.start + SCRAPE_EVERY) {
                    (self.incident.prepare)(&handle);
                }
                self.series.borrow_mut().add(instance, at, &recorder.handle().render());
                at += SCRAPE_EVERY;
            }
            self.sleep_until(life.end).await;
            handle.request_shutdown();
        };
        join(running, scrapes).await.0.unwrap();
    }

    fn builder(&self) -> ConsumerBuilder {
        let mut builder = (self.log.subscribe(&*self.incident.name).runtime(self.world.clone()))
            .seed(1)
            .workers(1)
            .concurrency(64)
            .circuit_breaker(CircuitBreaker::default())
            .retry(Retry::for_up_to(Duration::from_secs(600)))
            .on_exhausted(Policy::park(self.park.clone()));
        if let Some(timeout) = self.incident.timeout {
            builder = builder.turn_timeout(timeout);
        }
        if self.incident.has_tenants {
            builder = builder.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()));
        }
        (self.incident.configure)(builder)
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let number: u64 = str::from_utf8(turn.payload()).unwrap().parse().unwrap();
        let key = turn.group().unwrap().as_str().unwrap().split_once('/').unwrap().1;
        let key: usize = key.parse().unwrap();
        let now = self.world.elapsed().as_secs_f64();
        self.calls.set(self.calls.get() + 1);
        let call = Call {
            since: now - START,
            key,
            tenant: key % TENANTS,
            is_first: number == 0,
            record: random(number, "record"),
            call: random(self.calls.get(), "call"),
        };
        let is_incident = (0.0..self.incident.lasts).contains(&call.since);
        let (time, result) = if is_incident { (self.service)(&call) } else { ok() };
        self.sleep_until(now + time).await;
        result
    }

    async fn sleep_until(&self, time: f64) {
        self.world.sleep(Duration::from_secs_f64(time).saturating_sub(self.world.elapsed())).await;
    }
}

/// A number from 0 to 1 that depends only on the arguments.
fn random(number: u64, purpose: &str) -> f64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((number, purpose)) as f64 / u64::MAX as f64
}
