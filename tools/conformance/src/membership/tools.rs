//! What the checks of a membership share.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::{RemoteHandle, join_all};
use procession_core::{
    Bare, ConsumerBuilder, Error, Handle, Log, PartitionId, Producer, Record, Runtime, Summary,
    Turn,
};

use super::MembershipFactory;
use crate::log::LogSetup;
use crate::patience::soon;
use crate::threads::spawn;

pub(super) const PARTITIONS: usize = 4;
/// Enough to reach every partition.
pub(super) const KEYS: usize = 32;

/// A log, and what the members of one subscription have done with it.
pub(super) struct Site<'a> {
    factory: &'a dyn MembershipFactory,
    pub(super) log: Arc<dyn Log>,
    subscription: String,
    pub(super) turns: Arc<Turns>,
}

#[derive(Default)]
pub(super) struct Turns {
    /// The numbers of the records that were started, by key.
    started: Mutex<BTreeMap<String, Vec<usize>>>,
    /// Each turn takes 200 ms.
    is_slow: AtomicBool,
}

/// Dropping it drops the consumer.
pub(super) struct Member {
    pub(super) handle: Handle,
    run: RemoteHandle<Result<Summary, Error>>,
}

impl<'a> Site<'a> {
    pub(super) async fn new(factory: &'a dyn MembershipFactory) -> Self {
        let log = new_log(factory).await;
        let subscription = format!("s-{}", log.info().uuid);
        Self { factory, log, subscription, turns: Arc::default() }
    }

    pub(super) fn other_subscription(&self) -> Self {
        let (log, subscription) = (Arc::clone(&self.log), format!("{}-2", self.subscription));
        Self { factory: self.factory, log, subscription, turns: Arc::default() }
    }

    pub(super) async fn start(&self) -> Member {
        self.start_with(|builder| builder).await
    }

    pub(super) async fn start_with(
        &self,
        configure: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder + Send,
    ) -> Member {
        let builder = self.factory.subscribe(&self.log, &self.subscription);
        let builder = expect(soon(builder, "the factory did not subscribe").await, "subscribe");
        let consumer = expect(configure(builder).concurrency(4 * KEYS).build(), "build a consumer");
        let (handle, turns) = (consumer.handle(), Arc::clone(&self.turns));
        let handler = move |turn: Turn| {
            let is_slow = turns.start(&turn);
            async move {
                if is_slow {
                    sleep(Duration::from_millis(200)).await;
                }
                Ok::<_, Error>(())
            }
        };
        Member { handle, run: spawn(consumer.run(handler)) }
    }
}

impl Turns {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Vec<usize>>> {
        self.started.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(&self, turn: &Turn) -> bool {
        let text = String::from_utf8_lossy(turn.payload());
        let (key, number) = text.split_once(' ').expect("a key and a number");
        self.lock().entry(key.to_owned()).or_default().push(number.parse().expect("a number"));
        self.is_slow.load(Ordering::SeqCst)
    }

    pub(super) fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::SeqCst);
    }

    pub(super) fn count(&self) -> usize {
        self.lock().values().map(Vec::len).sum()
    }

    /// Waits until `keys` keys have started their record `last`.
    pub(super) async fn reach(&self, keys: usize, last: usize) {
        let reached = || self.lock().values().filter(|it| it.contains(&last)).count() == keys;
        eventually(reached, "not every record was delivered").await;
    }

    /// Waits for the records, and checks that each has started once, in the order of its key.
    pub(super) async fn assert_exactly(&self, keys: usize, numbers: Range<usize>) {
        self.reach(keys, numbers.end - 1).await;
        for (key, started) in self.lock().iter() {
            let is_exact = started.iter().copied().eq(numbers.clone());
            assert!(is_exact, "each record must run once and in order; key {key} ran {started:?}");
        }
    }

    /// Like [`assert_exactly`](Self::assert_exactly), but a key may go back to an earlier record.
    pub(super) async fn assert_without_gaps(&self, keys: usize, count: usize) {
        self.reach(keys, count - 1).await;
        for (key, started) in self.lock().iter() {
            let has_no_gap = started[0] == 0 && started.windows(2).all(|it| it[1] <= it[0] + 1);
            assert!(has_no_gap, "no record may be left out; key {key} ran {started:?}");
        }
    }
}

impl Member {
    pub(super) async fn ended(self) -> Result<Summary, Error> {
        soon(self.run, "a consumer did not end").await
    }

    pub(super) async fn stop(self) {
        self.handle.request_shutdown();
        expect(self.ended().await, "run a consumer");
    }
}

pub(super) async fn new_log(factory: &dyn MembershipFactory) -> Arc<dyn Log> {
    let setup = LogSetup { partitions: PARTITIONS as u32, ..LogSetup::default() };
    expect(soon(factory.create(setup), "the factory did not create a log").await, "create a log")
}

/// Sends these numbers for each of [`KEYS`] keys that start with `prefix`.
pub(super) async fn send(log: &Arc<dyn Log>, prefix: &str, numbers: Range<usize>) {
    let producer = Producer::new(Arc::clone(log));
    let records =
        numbers.flat_map(|n| (0..KEYS).map(move |key| record(&format!("{prefix}{key}"), n)));
    let sends: Vec<_> = records.map(|record| producer.send(record)).collect();
    for result in soon(join_all(sends), "a send did not complete").await {
        assert!(result.is_ok(), "send a record: {result:?}");
    }
}

pub(super) fn record(key: &str, number: usize) -> Record {
    Record::new(key.to_owned(), format!("{key} {number}"))
}

/// Waits until the members own `total` different partitions, in equal shares.
pub(super) async fn balanced(members: &[&Member], total: usize) {
    let handles: Vec<_> = members.iter().map(|member| &member.handle).collect();
    let is_balanced = || {
        let shares: Vec<_> = handles.iter().map(|handle| handle.partitions()).collect();
        let mut all: Vec<PartitionId> = shares.concat();
        all.sort_unstable();
        all.dedup();
        all.len() == total && shares.iter().all(|share| share.len() * shares.len() == total)
    };
    let rule = format!("{} members must own equal shares of {total} partitions", members.len());
    eventually(is_balanced, &rule).await;
}

pub(super) async fn eventually(condition: impl Fn() -> bool + Send + Sync, rule: &str) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    soon(wait, rule).await;
}

pub(super) async fn sleep(duration: Duration) {
    let (mut timer, at) = (Bare.timer(), Instant::now() + duration);
    poll_fn(|cx| timer.poll_at(at, cx)).await;
}

#[track_caller]
pub(super) fn expect<T>(result: Result<T, Error>, doing: &str) -> T {
    result.unwrap_or_else(|error| panic!("{doing}: {error:?}"))
}
