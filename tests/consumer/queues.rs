//! How many serial queues a load needs, as consumers in production are sized: a queue is a partition whose
//! records run one at a time, and each turn takes 40 ms.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use procession::consumer::Order;
use procession::executor::{Chains, ChainsOptions};
use procession::{ConsumerBuilder, Error, ErrorKind, Policy, Producer, Record, Turn};
use procession_memory::{MemoryLog, MemoryStore};

use crate::support::Virtual;

const WORK: Duration = Duration::from_millis(40);
const PLACES: usize = 64;

/// The peak of two million orders a day, for five seconds.
const PER_SECOND: u32 = 500;
const ORDERS: u32 = 5 * PER_SECOND;

/// Sends them at an even pace. Returns how far behind the queues are at the end of it, and how many places were
/// ever busy.
fn handle_peak(queues: u32) -> (Duration, usize) {
    let world = Virtual::new();
    let log = MemoryLog::new(queues);
    let consumer = ConsumerBuilder::new("orders", log.clone(), MemoryStore::new())
        .runtime(world.clone())
        .order(Order::PerPartition)
        .concurrency(PLACES)
        .build()
        .unwrap();
    let (handle, clock) = (consumer.handle(), world.clone());
    let (done, busy) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let most = Arc::clone(&busy);
    let run = consumer.run(move |_: Turn| {
        most.fetch_max(handle.load().open, Ordering::SeqCst);
        let (handle, clock, done) = (handle.clone(), clock.clone(), Arc::clone(&done));
        async move {
            clock.sleep(WORK).await;
            if done.fetch_add(1, Ordering::SeqCst) + 1 == ORDERS as usize {
                handle.request_shutdown();
            }
            Ok::<_, Error>(())
        }
    });
    let send = async {
        let producer = Producer::new(log);
        for order in 0..ORDERS {
            producer.send(Record::new(format!("order-{order}"), "")).await.unwrap();
            world.sleep(Duration::from_secs(1) / PER_SECOND).await;
        }
        world.elapsed()
    };
    let (summary, sent) = world.block_on(async { futures::join!(run, send) });
    assert_eq!(summary.unwrap().turns_done, u64::from(ORDERS));
    (world.elapsed() - sent, busy.load(Ordering::SeqCst))
}

/// Twenty are the exact quotient, 500 a second over 25 a second and queue: nothing is left for queues that
/// get more than their share.
#[test]
fn thirty_two_queues_keep_up_with_500_orders_a_second_and_twenty_do_not() {
    let (behind, _) = handle_peak(20);
    assert!(behind > Duration::from_millis(500), "twenty are only {behind:?} behind");
    let (behind, _) = handle_peak(32);
    assert!(behind < Duration::from_millis(250), "thirty-two are {behind:?} behind");
}

#[test]
fn places_beyond_the_number_of_serial_queues_sit_idle_and_the_gauge_says_so() {
    assert_eq!(handle_peak(8).1, 8, "of {PLACES} places");
}

/// An unordered executor can park offset 1 before offset 0, which would then be dropped as a duplicate.
#[test]
fn an_unordered_executor_is_refused_for_policies_that_hold_a_group() {
    let log = || MemoryLog::new(1);
    let unordered = || {
        let executor = Chains::new(ChainsOptions::new().order(Order::Unordered));
        ConsumerBuilder::new("test", log(), MemoryStore::default()).executor(executor)
    };
    for builder in [
        unordered().on_exhausted(Policy::park(log())),
        unordered().on_exhausted(Policy::cascade(log())),
        unordered().park_when_full(log()),
    ] {
        let error = builder.build().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("unordered executor"), "{error}");
    }
    assert!(unordered().on_exhausted(Policy::dead_letter(log())).build().is_ok());
}
