//! A run to the end, beside others that have not finished their part.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use async_trait::async_trait;
use futures::future::{Either, select};
use procession::membership::{Inlet, LocalMembership, Membership, Seat, Subscription};
use procession::{
    Batch, Budget, Claim, Error, Failure, Log, Offset, Partition, PartitionId, Policy, Record, Turn,
};

use crate::site::{Site, ms};
use crate::support::Virtual;

/// A membership of the library that takes its time to find out how far the others are.
#[derive(Clone)]
struct Slow {
    inner: LocalMembership,
    world: Virtual,
    asked: Arc<AtomicU32>,
}

impl Slow {
    fn of(site: &Site) -> Self {
        let (inner, world) = (site.membership.clone(), site.world.clone());
        Self { inner, world, asked: Arc::default() }
    }
}

struct SlowSeat(Box<dyn Seat>, Slow);

#[async_trait]
impl Membership for Slow {
    async fn join(&self, to: &Subscription, inlet: Arc<dyn Inlet>) -> Result<Box<dyn Seat>, Error> {
        Ok(Box::new(SlowSeat(self.inner.join(to, inlet).await?, self.clone())))
    }
}

#[async_trait]
impl Seat for SlowSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.0.start(claim, from);
    }
    fn credit(&self, claim: Claim, window: Budget) {
        self.0.credit(claim, window);
    }
    fn live(&self) -> bool {
        self.0.live()
    }
    async fn drive(&self) -> Error {
        self.0.drive().await
    }
    async fn others_end(&self, _: &[(PartitionId, Offset)]) {
        self.1.asked.fetch_add(1, Ordering::SeqCst);
        self.1.world.sleep(ms(100)).await;
    }
    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        self.0.leave(deadline).await
    }
}

/// Goal: a run to the end ends, however much is written meanwhile. Method: a group that is blocked, so that its
/// partition is done with only in moments when nothing else runs; and a record in every other moment.
#[test]
fn a_run_to_the_end_waits_for_the_others_once_and_not_for_what_is_written_since() {
    let site = Site::new(2);
    let slow = Slow::of(&site);
    let write = |group: &'static str| {
        let log = site.log.clone();
        async move {
            for partition in 0..2 {
                log.append(Batch::one(Partition::new(partition), Record::new(group, "x"))).await;
            }
        }
    };
    let world = site.world.clone();
    let handler = move |turn: Turn| {
        let world = world.clone();
        async move {
            world.sleep(ms(1)).await;
            match turn.group().is_some_and(|group| group == "bad") {
                true => Err(Failure::permanent("on purpose")),
                false => Ok(()),
            }
        }
    };
    site.world.block_on(async {
        write("bad").await;
        let builder = || site.builder().on_exhausted(Policy::Block);
        let other = builder().build().unwrap();
        let handle = other.handle();
        let story = async {
            while site.owned(&handle) < 2 {
                site.world.sleep(ms(1)).await;
            }
            let run = pin!(builder().membership(slow.clone()).until_end().run(handler.clone()));
            let busy = pin!(async {
                for _ in 0..1000 {
                    write("good").await;
                    site.world.sleep(ms(1)).await;
                }
            });
            match select(run, busy).await {
                Either::Left((ended, _)) => drop(ended.unwrap()),
                Either::Right(_) => panic!("it goes on after a thousand more records"),
            }
            handle.shutdown().await;
        };
        futures::join!(other.run(handler.clone()), story).0.unwrap();
    });
    assert_eq!(slow.asked.load(Ordering::SeqCst), 1);
}

/// Goal: what a person lets go while a run to the end waits for the others is done before it ends. Method: two records,
/// of which the first takes until the others have finished.
#[test]
fn a_group_that_is_released_while_a_run_to_the_end_waits_is_its_part_again() {
    let site = Site::new(2);
    let slow = Slow::of(&site);
    let fixed = Arc::new(AtomicBool::new(false));
    let (world, is_fixed) = (site.world.clone(), Arc::clone(&fixed));
    let handler = move |_: Turn| {
        let (world, is_fixed) = (world.clone(), is_fixed.load(Ordering::SeqCst));
        async move {
            if !is_fixed {
                return Err(Failure::permanent("on purpose"));
            }
            world.sleep(ms(80)).await;
            Ok(())
        }
    };
    site.world.block_on(async {
        for partition in [0, 0, 1, 1] {
            let record = Record::new("bad", "x");
            site.log.append(Batch::one(Partition::new(partition), record)).await;
        }
        let builder = || site.builder().on_exhausted(Policy::Block);
        let other = builder().build().unwrap();
        let stays = other.handle();
        let story = async {
            while site.owned(&stays) < 2 {
                site.world.sleep(ms(1)).await;
            }
            let run = builder().membership(slow.clone()).until_end().build().unwrap();
            let handle = run.handle();
            let fix = async {
                while slow.asked.load(Ordering::SeqCst) == 0 {
                    site.world.sleep(ms(1)).await;
                }
                site.world.sleep(ms(50)).await;
                fixed.store(true, Ordering::SeqCst);
                assert!(handle.retry_blocked("bad"));
            };
            let ended = futures::join!(run.run(handler.clone()), fix).0.unwrap();
            assert_eq!(ended.records_done, 2);
            stays.shutdown().await;
        };
        futures::join!(other.run(handler.clone()), story).0.unwrap();
    });
}
