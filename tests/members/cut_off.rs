//! A member that cannot renew its lease of 10 s cancels its turns before the lease ends.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::executor::block_on;
use futures::future::join;
use procession::membership::LeaseMembership;
use procession::status::HealthProblem;
use procession::{Bulk, ConsumerBuilder, Error, ErrorKind, Failure, Handle, Turn, Warning};
use procession_core::{Coordinator, Leaseholder, LogUuid, Partition, Renewal};
use procession_memory::{MemoryLog, MemoryStore};
use procession_slots::{Slots, SlotsOptions};
use procession_testkit::CountAttempts;

use crate::support::{Virtual, fill};

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// The coordinator of one member, which cannot reach it during `outage`.
struct Connection {
    world: Virtual,
    outage: Range<Duration>,
    /// Requests wait for the end of the outage, and otherwise fail at once.
    hangs: bool,
}

#[async_trait]
impl Coordinator for Connection {
    async fn renew(
        &self,
        _: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        let now = self.world.elapsed();
        if self.outage.contains(&now) {
            if self.hangs {
                self.world.sleep(self.outage.end - now).await;
            }
            return Err(Error::new(ErrorKind::Unavailable, "reach the coordinator"));
        }
        let mut member = member.clone();
        member.partitions.extend(wanted);
        Ok(Renewal::Members(vec![member]))
    }

    async fn leave(&self, _: &str, _: u64) -> Result<(), Error> {
        Ok(())
    }

    async fn members(&self, _: &str) -> Result<Vec<Leaseholder>, Error> {
        Ok(Vec::new())
    }
}

/// The key `a` has a record that takes 24 s, and a quick one behind it.
#[derive(Clone)]
struct Site {
    world: Virtual,
    log: MemoryLog,
    /// Each call as `offset #attempt from-to`, in whole seconds. One that was cancelled has ended too.
    calls: Arc<Mutex<Vec<String>>>,
    cancellations: Arc<Mutex<Vec<String>>>,
}

struct Call {
    site: Site,
    start: String,
}

impl Drop for Call {
    fn drop(&mut self) {
        let call = format!("{}-{}", self.start, self.site.world.elapsed().as_secs());
        self.site.calls.lock().unwrap().push(call);
    }
}

impl Site {
    fn new() -> Self {
        let log = MemoryLog::new(1);
        block_on(fill(log.clone(), ["24", "0"].map(|seconds| ("a".into(), seconds.into()))));
        Self { world: Virtual::new(), log, calls: Arc::default(), cancellations: Arc::default() }
    }

    /// Its last renewal before the outage is at about 2 s.
    fn builder(&self, outage_s: u64, hangs: bool) -> ConsumerBuilder {
        let from = Duration::from_millis(2_250);
        let outage = from..from + secs(outage_s);
        let connection = Connection { world: self.world.clone(), outage, hangs };
        let cancellations = Arc::clone(&self.cancellations);
        ConsumerBuilder::new("test", self.log.clone(), MemoryStore::new())
            .count_attempts()
            .membership(LeaseMembership::new(connection).runtime(self.world.clone()))
            .runtime(self.world.clone())
            .workers(1)
            .turn_timeout(secs(25))
            .until_end()
            .on_warning(move |warning| {
                if matches!(warning, Warning::TurnsCancelled { .. }) {
                    cancellations.lock().unwrap().push(warning.to_string());
                }
            })
    }

    async fn handle(self, turn: Turn) -> Result<(), Failure> {
        let from = self.world.elapsed().as_secs();
        let start = format!("{} #{} {from}", turn.offset(), turn.attempt());
        let _call = Call { site: self.clone(), start };
        let seconds = std::str::from_utf8(turn.payload()).unwrap().parse().unwrap();
        self.world.sleep(secs(seconds)).await;
        Ok(())
    }

    fn run(&self, builder: ConsumerBuilder, script: impl AsyncFnOnce(Handle)) {
        let (site, consumer) = (self.clone(), builder.build().unwrap());
        let script = script(consumer.handle());
        let run = consumer.run(move |turn| site.clone().handle(turn));
        self.world.block_on(join(run, script)).0.unwrap();
    }

    /// After an outage of 30 s.
    #[track_caller]
    fn assert_cancelled_once(&self) {
        assert_eq!(*self.calls.lock().unwrap(), ["0 #1 0-11", "0 #1 32-56", "1 #1 56-56"]);
        let [warning] = &self.cancellations.lock().unwrap()[..] else { panic!("not one warning") };
        assert!(warning.contains(r#"key "a" at offset 0"#) && warning.contains("lease of 10s"));
    }
}

#[test]
fn a_turn_is_cancelled_before_the_lease_ends_and_spends_no_attempt() {
    for hangs in [false, true] {
        let site = Site::new();
        site.run(site.builder(30, hangs), async |handle| {
            site.world.sleep(secs(15)).await;
            assert!(handle.health().problems.contains(&HealthProblem::SessionLost));
            let explained = handle.explain_group("a").await.unwrap()[0].to_string();
            assert!(explained.contains("could not renew its lease"), "{explained}");
            assert_eq!((handle.counts().turns_open, handle.counts().turns_cancelled), (0, 1));
        });
        site.assert_cancelled_once();
    }
}

#[test]
fn an_outage_of_most_of_the_lease_cancels_nothing() {
    for hangs in [false, true] {
        let site = Site::new();
        site.run(site.builder(8, hangs), async |_| {});
        assert_eq!(*site.calls.lock().unwrap(), ["0 #1 0-24", "1 #1 24-24"]);
        assert!(site.cancellations.lock().unwrap().is_empty());
    }
}

#[test]
fn a_turn_is_cancelled_during_the_drain_of_a_shutdown() {
    let site = Site::new();
    site.run(site.builder(30, true), async |handle| {
        site.world.sleep(secs(3)).await;
        handle.request_shutdown();
    });
    assert_eq!(*site.calls.lock().unwrap(), ["0 #1 0-11"]);
}

#[test]
fn the_turn_of_a_slot_is_cancelled() {
    let site = Site::new();
    let slots = Slots::new(SlotsOptions::new().slots(2).batch(1, 1));
    site.run(site.builder(30, true).executor(slots), async |_| {});
    site.assert_cancelled_once();
}

#[test]
fn a_delivery_that_runs_is_cancelled() {
    let site = Site::new();
    site.world.block_on(async {
        let mut deliveries = site.builder(30, true).stream().unwrap();
        while let Some(delivery) = deliveries.next().await {
            delivery.unwrap().run(|turn| site.clone().handle(turn)).await;
        }
    });
    site.assert_cancelled_once();
}

#[test]
fn the_call_of_a_bulk_is_cancelled() {
    let site = Site::new();
    let (sink, consumer) = (site.clone(), site.builder(30, true).build().unwrap());
    let write = move |mut turns: Vec<Turn>| sink.clone().handle(turns.remove(0));
    site.world.block_on(Bulk::new(10).run(consumer, write)).unwrap();
    site.assert_cancelled_once();
}
