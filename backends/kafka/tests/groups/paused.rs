//! A member that starts no turns, because it is paused or its circuit breaker is open, stays in its group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use procession_core::{CircuitBreaker, Failure, Turn};

use crate::support::{Member, Site, Step, broker, sleep};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn a_paused_member_outlasts_its_poll_interval_and_then_hands_over() {
    // Short timeouts, so that a member that stopped polling would lose its partitions during the test.
    let site = Site::new(&broker(), "paused", 2)
        .set("session.timeout.ms", 6000)
        .set("max.poll.interval.ms", 6000);
    let total = site.fill(100, 5);
    let consumer = site.builder("paused").build().unwrap();
    consumer.handle().pause();
    let paused = Member::start(consumer, |it| block_on(it.run(async |_| Ok::<_, Failure>(()))));
    paused.wait("records", |handle| handle.load().held.records == total as u64);
    block_on(sleep(Duration::from_secs(8)));
    assert!(site.events.steps().iter().all(|step| matches!(step, Step::Assigned(_))));

    let other = site.join("other", Duration::ZERO);
    other.wait("a partition's records", |handle| handle.counts().records_done > 0);
    assert_eq!(paused.handle.counts().records_done, 0);
    paused.handle.resume();
    site.wait_for_commits(2, total);
    assert_eq!(paused.leave().records_done + other.leave().records_done, total as u64);
    site.assert_sound(Some(0));
}

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn an_outage_that_outlasts_all_retries_does_not_stop_the_member() {
    let site = Site::new(&broker(), "breaker", 4);
    let total = site.fill(5_000, 2);
    let is_down = Arc::new(AtomicBool::new(true));
    let down = Arc::clone(&is_down);
    let handler = move |_: Turn| {
        let result = if down.load(Ordering::SeqCst) { Err("connection refused") } else { Ok(()) };
        std::future::ready(result)
    };
    let consumer = site.builder("m").circuit_breaker(CircuitBreaker::default()).build().unwrap();
    let member = Member::start(consumer, move |consumer| block_on(consumer.run(handler)));
    member.wait("an open breaker", |handle| handle.is_circuit_open());
    // 70 probes take 14 s, and the default retries at most 12.7 s.
    let before = member.handle.counts().turns_failed;
    member.wait("probes", |handle| handle.counts().turns_failed >= before + 70);
    is_down.store(false, Ordering::SeqCst);
    site.wait_for_commits(4, total);
    assert_eq!(member.leave().records_done, total as u64);
    site.assert_sound(Some(0));
}
