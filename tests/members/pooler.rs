//! A member whose turns and renewals share the 20 connections of a pooler. Its lease is 10 s.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::executor::block_on;
use futures::future::join;
use procession::membership::LeaseMembership;
use procession::{ConsumerBuilder, Error, Failure, Handle, Turn};
use procession_core::{Coordinator, Leaseholder, LogUuid, Partition, Renewal};
use procession_memory::{MemoryLog, MemoryStore};

use crate::support::{Virtual, fill, round_robin};

const CONNECTIONS: usize = 20;
const RECORDS: usize = 360;
const TURN: Duration = secs(12);

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[derive(Clone)]
struct Pooler {
    world: Virtual,
    /// When each turn's statement ends, by its number.
    statements: Arc<Mutex<Vec<Duration>>>,
    /// A statement runs to its end although its turn was cancelled.
    outlives_turns: bool,
    /// No renewal is answered in this time.
    outage: Range<Duration>,
}

struct Statement<'a>(&'a Pooler, usize);

impl Drop for Statement<'_> {
    fn drop(&mut self) {
        if !self.0.outlives_turns {
            self.0.statements.lock().unwrap()[self.1] = Duration::ZERO;
        }
    }
}

impl Pooler {
    fn new() -> Self {
        let (statements, outage) = Default::default();
        Self { world: Virtual::new(), statements, outlives_turns: false, outage }
    }

    fn is_blocked(&self) -> bool {
        let (now, statements) = (self.world.elapsed(), self.statements.lock().unwrap());
        self.outage.contains(&now)
            || statements.iter().filter(|end| now < **end).count() >= CONNECTIONS
    }

    async fn handle(self, _: Turn) -> Result<(), Failure> {
        let _statement = {
            let mut statements = self.statements.lock().unwrap();
            statements.push(self.world.elapsed() + TURN);
            Statement(&self, statements.len() - 1)
        };
        self.world.sleep(TURN).await;
        Ok(())
    }

    /// Returns how long all records have taken.
    fn run(&self, concurrency: usize, script: impl AsyncFnOnce(Handle)) -> Duration {
        let log = MemoryLog::new(1);
        block_on(fill(log.clone(), round_robin(RECORDS as _, RECORDS as _)));
        let consumer = ConsumerBuilder::new("test", log, MemoryStore::new())
            .membership(LeaseMembership::new(self.clone()).runtime(self.world.clone()))
            .runtime(self.world.clone())
            .workers(1)
            .concurrency(concurrency)
            .until_end()
            .build()
            .unwrap();
        let (pooler, script) = (self.clone(), script(consumer.handle()));
        let run = consumer.run(move |turn| {
            assert!(pooler.world.elapsed() < secs(3600), "it makes no progress");
            pooler.clone().handle(turn)
        });
        self.world.block_on(join(run, script)).0.unwrap();
        self.world.elapsed()
    }
}

#[async_trait]
impl Coordinator for Pooler {
    async fn renew(
        &self,
        _: &str,
        member: &Leaseholder,
        wanted: &[(LogUuid, Partition)],
    ) -> Result<Renewal, Error> {
        while self.is_blocked() {
            self.world.sleep(Duration::from_millis(70)).await;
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

#[test]
fn a_member_whose_turns_block_its_renewals_runs_fewer_and_says_so() {
    for (concurrency, outlives_turns) in [(24, false), (24, true), (256, false)] {
        let pooler = Pooler { outlives_turns, ..Pooler::new() };
        let took = pooler.run(concurrency, async |handle| {
            let mut problems = String::new();
            for _ in 0..60 {
                pooler.world.sleep(secs(1)).await;
                problems.extend(handle.health().problems.iter().map(ToString::to_string));
            }
            assert!(problems.contains("connections of a pooler"), "{problems}");
        });
        let ideal = TURN * (RECORDS / CONNECTIONS) as u32;
        println!("concurrency {concurrency}: {took:?} instead of {ideal:?}");
        assert!(took < ideal * 5 / 2, "concurrency {concurrency}: {took:?}");
    }
}

#[test]
fn a_member_that_was_cut_off_gets_its_concurrency_back() {
    // It cancels its turns at 11 s. The shorter outage ends right then, as if they had been its cause.
    for (outage_ms, back_s) in [(30_000, 31), (11_500, 50)] {
        let outage = Duration::from_millis(2_250)..Duration::from_millis(outage_ms);
        let pooler = Pooler { outage, ..Pooler::new() };
        pooler.run(16, async |handle| {
            pooler.world.sleep(secs(back_s)).await;
            assert_eq!((handle.counts().turns_cancelled, handle.counts().turns_open), (16, 16));
            assert_eq!(handle.health().problems, []);
        });
    }
}
