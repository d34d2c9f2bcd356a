//! What an ordinary service needs: a shutdown by a future, a runtime that keeps polling its I/O, and a production call
//! for its tests.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use futures::channel::oneshot;
use procession::{
    BoxError, Bulk, CircuitBreaker, ConsumerBuilder, Error, FileLog, Letters, Log, Producer,
    Record, Retry, Turn,
};
use procession_memory::MemoryLog;
use procession_tokio::Tokio;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

async fn send(log: &(impl Log + Clone + 'static), keys: u64) {
    let producer = Producer::new(log.clone());
    for key in 0..keys {
        producer.send(Record::new(key.to_string(), "")).await.unwrap();
    }
}

async fn production(log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe_for_production("billing").await.unwrap().runtime(Tokio::current())
}

async fn work(_: Turn) -> Result<(), Error> {
    sleep(2 * SECOND).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_future_lets_running_turns_finish_and_commits_them_through_every_interface() {
    for interface in ["run", "run_local", "stream", "bulk"] {
        let log = MemoryLog::new(1);
        send(&log, 10).await;
        let builder = production(&log).await.concurrency(4);
        // The first future that resolves counts.
        let builder = builder.shutdown_on(sleep(SECOND)).shutdown_on(pending());
        match interface {
            "run" => drop(builder.run(work).await.unwrap()),
            "run_local" => drop(builder.run_local(work).await.unwrap()),
            "stream" => {
                let stream = builder.stream().unwrap();
                let each = stream.try_for_each_concurrent(None, |delivery| async move {
                    delivery.run(work).await;
                    Ok(())
                });
                each.await.unwrap();
            }
            _ => {
                let write = |_: Vec<Turn>| async {
                    sleep(2 * SECOND).await;
                    Ok::<_, Error>(())
                };
                Bulk::new(4).run(builder.build().unwrap(), write).await.unwrap();
            }
        }
        let rest = production(&log).await.until_end().run(work).await.unwrap();
        assert_eq!(rest.records_done, 6, "{interface}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_future_that_has_resolved_starts_no_turn_and_one_that_has_not_is_dropped() {
    let log = MemoryLog::new(1);
    send(&log, 3).await;
    let stopped = log.subscribe("billing").shutdown_on(ready(())).run(work).await.unwrap();
    assert_eq!(stopped.turns_done, 0);

    let (stop, stopping) = oneshot::channel::<()>();
    let builder = production(&log).await.shutdown_on(async { _ = stopping.await });
    assert_eq!(builder.until_end().run(work).await.unwrap().records_done, 3);
    assert!(stop.is_canceled());
}

/// By default, tokio polls its I/O and its timers only after 61 polls of tasks.
#[test]
fn a_handler_that_blocks_lets_tokio_poll_its_io_after_a_few_turns() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_time().build().unwrap();
    let turns = Arc::new(AtomicU64::new(0));
    let longest_gap = Arc::new(AtomicU64::new(0));
    let (seen, gap) = (Arc::clone(&turns), Arc::clone(&longest_gap));
    runtime.spawn(async move {
        loop {
            let before = seen.load(Ordering::SeqCst);
            sleep(Duration::from_millis(1)).await;
            gap.fetch_max(seen.load(Ordering::SeqCst) - before, Ordering::SeqCst);
        }
    });
    let block = move |_| {
        std::thread::sleep(Duration::from_millis(3));
        turns.fetch_add(1, Ordering::SeqCst);
        ready(Ok::<_, Error>(()))
    };
    runtime.block_on(async {
        let log = MemoryLog::new(1);
        send(&log, 70).await;
        production(&log).await.workers(1).until_end().run(block).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    });
    let gap = longest_gap.load(Ordering::SeqCst);
    assert!((1..=6).contains(&gap), "{gap} turns ran between two timers");
}

#[tokio::test(start_paused = true)]
async fn a_memory_log_retries_parks_and_redrives_as_in_production() {
    let log = MemoryLog::new(1);
    for (key, payload) in [("a", "1"), ("a", "2"), ("b", "3")] {
        log.producer().send(Record::new(key, payload)).await.unwrap();
    }
    let handled = Mutex::new(Vec::new());
    let run = async |is_fixed: bool| {
        let handler = async |turn: Turn| {
            if turn.payload() == b"1" && !is_fixed {
                return Err::<(), BoxError>("no such account".into());
            }
            handled.lock().unwrap().push(turn.payload()[0]);
            Ok(())
        };
        let builder = production(&log).await.hand_over_after(2 * SECOND);
        builder.until_end().run_local(handler).await.unwrap()
    };
    let began = Instant::now();
    assert_eq!(run(false).await.records_parked, 2);
    assert!(began.elapsed() >= 600 * SECOND, "{:?}", began.elapsed());

    assert_eq!(Letters::new(log.park_log("billing")).redrive("a").await.unwrap(), 2);
    run(true).await;
    assert_eq!(*handled.lock().unwrap(), b"312");
}

#[tokio::test(start_paused = true)]
async fn no_setting_of_a_consumer_panics_at_the_longest_duration() {
    const MAX: Duration = Duration::MAX;
    type Set = fn(ConsumerBuilder) -> ConsumerBuilder;
    let settings: [Set; 11] = [
        |builder| builder.batch(2, MAX),
        |builder| builder.group_interval(MAX),
        |builder| builder.delay_by(MAX),
        |builder| builder.turn_timeout(MAX),
        |builder| builder.commit_every(MAX),
        |builder| builder.drain_within(MAX),
        |builder| builder.drain_within(MAX).hand_over_after(MAX - SECOND),
        |builder| builder.retry(Retry::for_up_to(MAX)),
        |builder| builder.retry(Retry::for_up_to(MAX).initial(MAX).max(MAX)),
        |builder| builder.circuit_breaker(CircuitBreaker::default().probe_every(MAX)),
        |builder| builder.circuit_breaker(CircuitBreaker::default().give_up_after(MAX)),
    ];
    let fail_at_first = async |turn: Turn| {
        sleep(SECOND).await;
        if turn.attempt() == 1 { Err("not yet") } else { Ok(()) }
    };
    let filled = async || {
        let log = MemoryLog::new(1);
        send(&log, 30).await;
        send(&log, 30).await;
        production(&log).await.shutdown_on(sleep(60 * SECOND))
    };
    // A setting may be refused.
    let accept = |result: Result<_, Error>| {
        if let Err(error) = result {
            assert_eq!(error.kind(), procession::ErrorKind::Config, "{error}");
        }
    };
    for set in settings {
        accept(set(filled().await).run(fail_at_first).await);
    }
    for bulk in [Bulk::window(100, MAX), Bulk::new(100).linger(MAX)] {
        let consumer = filled().await.drain_within(MAX).build().unwrap();
        accept(bulk.run(consumer, |_: Vec<Turn>| ready(Ok::<_, Error>(()))).await);
    }
    let slots =
        procession_slots::Slots::new(procession_slots::SlotsOptions::new().batch_within(MAX));
    accept(filled().await.executor(slots).run(fail_at_first).await);
}

#[tokio::test]
async fn no_setting_of_a_file_log_panics_at_the_longest_duration() {
    let folder = tempfile::tempdir().unwrap();
    let options = FileLog::open(folder.path()).durability(procession::Durability::Buffered);
    let options = options.sync_lag(Duration::MAX).retain_for(Duration::MAX);
    let options = options.expire_subscriptions_after(Duration::MAX);
    #[cfg(unix)]
    let options = options.shared().timeout(Duration::MAX);
    let first = options.clone().await.unwrap();
    #[cfg(unix)]
    let log = options.await.unwrap();
    #[cfg(not(unix))]
    let log = first.clone();
    send(&log, 3).await;
    let done = log.subscribe("billing").until_end().run(|_| ready(Ok::<_, Error>(()))).await;
    assert_eq!(done.unwrap().records_done, 3);
    first.close().await.unwrap();
}
