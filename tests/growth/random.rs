//! Seeded runs with stale producers, restarts, crashes, parked keys, seeks and small budgets.

#![allow(clippy::future_not_send, reason = "the virtual runtime has one thread")]

use std::cell::{Cell, RefCell};
use std::pin::pin;

use futures::future::{Either, join, join_all, select};
use procession::{ConsumerBuilder, Failure, Letters, Policy, Retry, SeekTo, Turn};
use procession_memory::MemoryLog;

use crate::interfaces::{PER_PARTITION, SETUPS};
use crate::site::{Partitioner, Site, key, ms, secs};
use crate::support::scale;

#[test]
fn members_that_come_and_go_keep_the_order_through_two_growths_and_a_replay() {
    let first = scale("PROCESSION_SEED", 0);
    for seed in first..first + scale("PROCESSION_SEEDS", 4) {
        println!("PROCESSION_SEED={seed}");
        Run::new(seed).check();
    }
}

struct Run {
    seed: u64,
    site: Site,
    counts: [u32; 3],
    parked: MemoryLog,
    random: RefCell<fastrand::Rng>,
    is_over: Cell<bool>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let counts = random.choice([[4, 6, 9], [1, 2, 3], [2, 4, 5], [3, 5, 6]]).unwrap();
        let site = Site::new(counts[0], random.choice(Partitioner::ALL).unwrap());
        Self {
            seed,
            site,
            counts,
            parked: MemoryLog::new(2),
            random: random.into(),
            is_over: false.into(),
        }
    }

    fn below(&self, limit: u64) -> u64 {
        self.random.borrow_mut().u64(..limit)
    }

    fn check(&self) {
        let site = &self.site;
        site.start(1, SETUPS[self.seed as usize % SETUPS.len()]);
        self.beside_members(self.produce());
        site.assert_in_order();
        site.world.block_on(site.offsets().seek(SeekTo::Earliest).execute()).unwrap();
        site.forget_effects();
        self.beside_members(async {});
        site.assert_in_order();
        assert!(!site.changes().contains(&false), "true timestamps were taken for a cycle");
    }

    /// Each of three producers learns a new count at its own time, but not in the second in which no member has.
    async fn produce(&self) {
        let keys = [5, 60][self.below(2) as usize];
        let mut known = [self.counts[0]; 3];
        for count in self.counts {
            self.site.topic.grow(count);
            self.site.world.sleep(secs(1)).await;
            for _ in 0..300 {
                let producer = &mut known[self.below(3) as usize];
                if self.below(20) == 0 {
                    *producer = count;
                }
                self.site.send(&key(self.below(keys) as usize), *producer).await;
                self.site.world.sleep(ms(self.below(2) * self.below(400))).await;
            }
            // The first change may end before the second begins.
            if self.below(8) == 0 {
                known = [count; 3];
                self.site.world.sleep(secs(910)).await;
            }
        }
    }

    fn beside_members(&self, script: impl Future<Output = ()>) {
        let (site, letters) = (&self.site, Letters::new(self.parked.clone()));
        self.is_over.set(false);
        let script = async {
            script.await;
            let deadline = site.world.elapsed() + secs(3_600);
            while site.unfinished() > 0 {
                assert!(site.world.elapsed() < deadline, "{} keys are stuck", site.unfinished());
                site.world.sleep(secs(1)).await;
                letters.redrive_all().await.unwrap();
            }
            self.is_over.set(true);
        };
        site.world.block_on(join(script, join_all([self.member(), self.member(), self.member()])));
        // A crash may have lost the last commits.
        let last = self.builder().until_end().run_local(|turn| site.handle(turn, ms(1)));
        site.world.block_on(last).unwrap();
    }

    fn builder(&self) -> ConsumerBuilder {
        let builder = SETUPS[self.seed as usize % SETUPS.len()](self.site.member().seed(self.seed));
        let builder = builder.retry(Retry::unlimited());
        if self.parks() { builder.on_exhausted(Policy::park(self.parked.clone())) } else { builder }
    }

    /// An order per partition cannot park.
    const fn parks(&self) -> bool {
        self.seed as usize % SETUPS.len() != PER_PARTITION
    }

    async fn member(&self) {
        let world = &self.site.world;
        while !self.is_over.get() {
            let consumer = self.builder().build().unwrap();
            let handle = consumer.handle();
            let mut run = Box::pin(consumer.run_local(|turn| self.handle(turn)));
            if let Either::Left((result, _)) =
                select(&mut run, pin!(world.sleep(ms(200 + self.below(60_000))))).await
            {
                panic!("stopped: {result:?}");
            }
            if self.below(2) == 0 {
                handle.request_shutdown();
                run.await.unwrap();
            } else {
                drop(run);
            }
            world.sleep(ms(self.below(2) * self.below(20_000))).await;
        }
    }

    async fn handle(&self, turn: Turn) -> Result<(), Failure> {
        let slowest = [40, 1_500][usize::from(self.seed.is_multiple_of(3))];
        self.site.world.sleep(ms(self.below(slowest))).await;
        match self.below(80) {
            0 if self.parks() => Err(Failure::permanent("parked")),
            1 | 2 => Err(Failure::transient("retried")),
            _ => self.site.handle(turn, ms(0)).await,
        }
    }
}
