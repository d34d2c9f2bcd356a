//! Handlers as users test them: on a `MemoryLog`, under tokio's paused clock.

use std::cell::RefCell;
use std::future::ready;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use procession::backend::{Runtime, Timer};
use procession::{
    BoxError, BoxFuture, Class, ConsumerBuilder, Failure, Policy, Record, Retry, Turn, Warning,
};
use procession_memory::MemoryLog;
use procession_testkit::CountAttempts;
use procession_tokio::Tokio;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test]
async fn subscriptions_of_a_memory_log_resume_independently() -> anyhow::Result<()> {
    let log = MemoryLog::new(4);
    for (name, expected) in [("billing", 1), ("billing", 1), ("audit", 3)] {
        let receipt = log.producer().send(Record::new("order-1", "paid")).await?;
        let handler = |turn: Turn| {
            assert_eq!(turn.partition().number(), receipt.partition.get());
            assert_eq!(log.membership().members(name), 1);
            ready(anyhow::Ok(()))
        };
        let summary = log.subscribe(name).until_end().run_local(handler).await?;
        assert_eq!(summary.records_done, expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failure_keeps_its_class_inside_anyhow() {
    let permanent = || Err::<(), _>(Failure::permanent("no such order"));
    assert_eq!(attempts(consumer(1).await, || anyhow::Ok(permanent()?)).await, 1);
    assert_eq!(attempts(consumer(1).await, || permanent().context("billing")).await, 1);
    assert_eq!(attempts(consumer(1).await, || Err(anyhow!("permanent failure"))).await, 8);

    let (sender, errors) = mpsc::channel();
    let consumer = consumer(1).await.on_warning(move |warning| {
        if let Warning::Failed { error, .. } = warning {
            sender.send(error.clone()).expect("the receiver is alive");
        }
    });
    attempts(consumer, || anyhow::Ok(permanent()?)).await;
    assert_eq!(errors.try_recv().as_deref(), Ok("permanent failure: no such order"));
}

#[tokio::test(start_paused = true)]
async fn an_anyhow_error_converts_into_a_failure() {
    let corrupt = Failure::from(anyhow!(Failure::corrupt("not JSON")).context("billing"));
    assert_eq!(corrupt.class(), Class::Corrupt);
    assert_eq!(corrupt.into_inner().to_string(), "billing");

    let handler = || -> Result<(), Failure> { Err(anyhow!(std::fmt::Error))? };
    assert_eq!(attempts(consumer(1).await, handler).await, 8);
    let classified = consumer(1).await.classify(|error| {
        if error.is::<std::fmt::Error>() { Class::Permanent } else { Class::Transient }
    });
    assert_eq!(attempts(classified, handler).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_is_per_record_and_includes_time_in_the_handler() -> anyhow::Result<()> {
    let retry = Retry::for_up_to(100 * SECOND).initial(30 * SECOND).without_jitter();
    let (start, starts) = (Instant::now(), RefCell::new(Vec::new()));
    let handler = |_| async {
        starts.borrow_mut().push(start.elapsed().as_secs());
        sleep(10 * SECOND).await;
        Err("unavailable")
    };
    consumer(2).await.retry(retry).run_local(handler).await?;
    assert_eq!(starts.into_inner(), [0, 40, 80, 110, 120, 160, 200, 230]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_combines_with_attempts_and_requested_delays() {
    let retry = Retry::for_up_to(600 * SECOND);
    for (retry, delay, expected) in [
        (retry.clone(), 35, 18),
        (retry.clone(), 601, 1),
        (retry.attempts(3), 1, 3),
        (Retry::for_up_to(Duration::ZERO), 0, 1),
    ] {
        let handler = || Err(Failure::transient("busy").retry_after(delay * SECOND));
        assert_eq!(attempts(consumer(1).await.retry(retry), handler).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn long_retries_are_reported_each_time_the_wait_doubles() -> anyhow::Result<()> {
    for (retry, expected, skipped) in [
        (Retry::unlimited(), vec![60, 120, 240, 480], 0),
        (Retry::for_up_to(20 * SECOND), vec![15], 1),
    ] {
        let (sender, reported) = mpsc::channel();
        let consumer = consumer(1).await.retry(retry).on_warning(move |warning| {
            if let Warning::KeepsFailing { attempts, .. } = warning {
                assert!(warning.to_string().ends_with(" times: transient failure: busy"));
                sender.send(*attempts).expect("the receiver is alive");
            }
        });
        let handler = |turn: Turn| match turn.attempt() {
            500 => ready(Ok(())),
            _ => ready(Err(Failure::transient("busy").retry_after(SECOND))),
        };
        assert_eq!(consumer.run(handler).await?.records_skipped, skipped);
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unlimited_retries_do_not_allow_a_crash_loop() -> anyhow::Result<()> {
    let log = MemoryLog::new(1);
    log.producer().send(Record::new("order-1", "paid")).await?;
    // The first two crashes precede the marks, and eight more are counted.
    for run in 1..=11 {
        let consumer =
            subscribe(&log).retry(Retry::unlimited()).runtime(Process(Tokio::current(), run));
        let running = consumer.run_local(|_| std::future::pending::<anyhow::Result<()>>());
        // To another process, a dropped run looks like a crash.
        let ended = tokio::time::timeout(60 * SECOND, running).await.ok().transpose()?;
        assert_eq!(ended.map(|summary| summary.records_skipped), (run == 11).then_some(1));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn other_threads_read_the_paused_clock() {
    let runtime = Tokio::current();
    sleep(3600 * SECOND).await;
    let now = std::thread::spawn(move || runtime.now()).join().expect("no panic");
    assert_eq!(now, Instant::now().into_std());
}

/// A consumer of a new log with this many records of one group.
async fn consumer(records: usize) -> ConsumerBuilder {
    let log = MemoryLog::new(1);
    for _ in 0..records {
        log.producer().send(Record::new("order-1", "paid")).await.expect("the record fits");
    }
    subscribe(&log)
}

fn subscribe(log: &MemoryLog) -> ConsumerBuilder {
    log.subscribe("billing")
        .count_attempts()
        .runtime(Tokio::current())
        .on_exhausted(Policy::Skip)
        .until_end()
}

/// Runs the consumer and counts the failed attempts.
async fn attempts<E: Into<BoxError> + Send>(
    consumer: ConsumerBuilder,
    handler: impl Fn() -> Result<(), E> + Send + Sync,
) -> u64 {
    consumer.run_local(|_| ready(handler())).await.expect("failures are skipped").turns_failed
}

/// The simulated process with this number.
struct Process(Tokio, u64);

impl Runtime for Process {
    fn now(&self) -> std::time::Instant {
        self.0.now()
    }
    fn wall(&self) -> SystemTime {
        self.0.wall()
    }
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }
    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }
    fn process(&self) -> u64 {
        self.1
    }
}
