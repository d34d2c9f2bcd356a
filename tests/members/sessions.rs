//! Members whose session may be over for a while.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::{Either, join, select};
use procession::membership::{Event, Inlet, Membership, Seat, Subscription};
use procession::{
    BoxFuture, Budget, Claim, ConsumerBuilder, Error, Offset, Summary, Turn, Warning,
};
use procession_memory::{MemoryLog, MemoryStore};
use procession_testkit::InletSpy;

use crate::support::{Effects, Virtual, fill, round_robin};

/// A membership whose member has no live session until [`Self::heard`] is called.
#[derive(Clone, Default)]
struct Disconnected {
    inner: InletSpy,
    live: Arc<AtomicBool>,
}

struct DisconnectedSeat {
    inner: Box<dyn Seat>,
    live: Arc<AtomicBool>,
}

impl Disconnected {
    /// The coordinator was heard from.
    fn heard(&self) {
        self.live.store(true, Ordering::SeqCst);
        self.inner.inlet().event(Event::Live);
    }
}

#[async_trait]
impl Membership for Disconnected {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        let inner = self.inner.join(subscription, inlet).await?;
        Ok(Box::new(DisconnectedSeat { inner, live: Arc::clone(&self.live) }))
    }
}

#[async_trait]
impl Seat for DisconnectedSeat {
    fn start(&self, claim: Claim, from: Offset) {
        self.inner.start(claim, from);
    }
    fn credit(&self, claim: Claim, window: Budget) {
        self.inner.credit(claim, window);
    }
    fn live(&self) -> bool {
        self.live.load(Ordering::SeqCst)
    }
    async fn drive(&self) -> Error {
        self.inner.drive().await
    }
    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        self.inner.leave(deadline).await
    }
}

/// Found by simulation (seed 3528): a member that was heard again slept with a full chain.
#[test]
fn a_member_that_is_heard_again_starts_the_turns_that_waited_for_it() {
    for workers in [None, Some(2)] {
        let (clock, effects, membership) =
            (Virtual::new(), Effects::default(), Disconnected::default());
        clock.block_on(async {
            let log = MemoryLog::new(2);
            fill(log.clone(), round_robin(3, 30)).await;
            let mut consumer = ConsumerBuilder::new("s", log.clone(), MemoryStore::new())
                .membership(membership.clone())
                .runtime(clock.clone())
                .until_end();
            if let Some(workers) = workers {
                consumer = consumer.workers(workers);
            }
            let seen = effects.clone();
            let handler = move |turn: Turn| {
                seen.add(&turn);
                async { Ok::<_, io::Error>(()) }
            };
            let run: BoxFuture<'static, Result<Summary, Error>> = match workers {
                None => Box::pin(consumer.run_local(handler)),
                Some(_) => Box::pin(consumer.run(handler)),
            };
            let waited = pin!(clock.sleep(Duration::from_secs(5)));
            let Either::Right(((), run)) = select(run, waited).await else {
                panic!("it ended without having been heard of");
            };
            assert_eq!(effects.len(), 0, "no turn starts beyond the session");
            membership.heard();
            run.await.unwrap();
        });
        effects.assert_ordered_and_complete(30);
    }
}

#[test]
fn a_lost_partition_and_a_drain_that_expires_reach_on_warning() {
    let (clock, membership, log) = (Virtual::new(), InletSpy::default(), MemoryLog::new(2));
    clock.block_on(fill(log.clone(), round_robin(20, 20)));
    let (report, reported) = std::sync::mpsc::channel();
    let builder = clock.block_on(log.subscribe_for_production("s")).unwrap();
    let builder = builder.membership(membership.clone()).runtime(clock.clone());
    let consumer = builder
        .drain_within(Duration::from_secs(1))
        .on_warning(move |warning| report.send(warning.clone()).unwrap())
        .build()
        .unwrap();
    let handle = consumer.handle();
    let script = async {
        clock.sleep(Duration::from_secs(1)).await;
        let partitions = handle.partitions();
        membership.inlet().event(Event::Lost(vec![partitions[0]]));
        handle.request_shutdown();
        partitions
    };
    let hang = |_| std::future::pending::<Result<(), Error>>();
    let (result, partitions) = clock.block_on(join(consumer.run_local(hang), script));
    result.unwrap();

    let warnings: Vec<_> = reported.try_iter().collect();
    let [Warning::PartitionLost { partition: lost, .. }, Warning::DrainExpired { partition, .. }] =
        &warnings[..]
    else {
        panic!("{warnings:?}");
    };
    assert_eq!([*lost, *partition], partitions[..]);
}
