//! Runs one step of a case, alone in a process.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::{Either, select};
use procession::{
    Budget, Consumer, ConsumerBuilder, Failure, FileLog, KafkaLog, Log, Policy, Producer, Record,
    Retry, Turn,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::cases::Handler;
use crate::meter::{Limits, Measurement, Meter};
use crate::recorder;
use crate::records::{CYCLE_PREFIX, Checker, Records};
use crate::site::Location;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Job {
    pub(crate) location: Location,
    pub(crate) records: Records,
    pub(crate) step: Step,
    pub(crate) limits: Limits,
    #[serde(default)]
    pub(crate) metrics: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Step {
    /// Owns every partition of the empty log, without a park topic.
    Idle,
    Append(Range<u64>),
    Consume(Range<u64>, Handler),
    BackOff {
        healthy: Records,
        budget_factor: u64,
    },
}

const IN_FLIGHT_RECORDS: usize = 8_192;
const IN_FLIGHT_BYTES: usize = 16 << 20;
const DEFAULT_BUDGET: Budget = Budget::new(100_000, 64 << 20);
const HEALTHY_EVERY: Duration = Duration::from_millis(20);
const BACK_OFF: Duration = Duration::from_secs(3_600);
/// Time for a consumer to finish starting before its steady state is measured.
const SETTLE: Duration = Duration::from_millis(300);

/// Runs the step and prints its measurement.
pub(crate) fn run(job: &Job) -> Result<()> {
    if job.metrics {
        recorder::install()?;
    }
    let meter = Meter::start(job.limits)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(open_and_run(job, &meter))?.print()
}

async fn open_and_run(job: &Job, meter: &Arc<Meter>) -> Result<Measurement> {
    let is_idle = matches!(job.step, Step::Idle);
    let name = if is_idle { "idle" } else { "measured" };
    match &job.location {
        Location::File(path) => {
            let log = FileLog::open(path).await?;
            let mut builder = log.subscribe(name);
            if let Step::Consume(_, Handler { fails: true, .. }) = job.step {
                let dead = FileLog::open(path.join(".dead-letters")).await?;
                builder = builder.on_exhausted(Policy::dead_letter(dead));
            }
            meter.file_log_opened()?;
            let measurement = step(job, log.clone(), builder, meter).await?;
            log.close().await?;
            Ok(measurement)
        }
        Location::Kafka { brokers, topic, park_topic } => {
            let log = KafkaLog::connect(brokers, topic).await?;
            let mut builder = log.subscribe(format!("{topic}-{name}"));
            if !is_idle && let Some(park_topic) = park_topic {
                let park_log = KafkaLog::connect(brokers, park_topic).await?;
                builder = builder.on_exhausted(Policy::park(park_log));
            }
            step(job, log, builder, meter).await
        }
    }
}

async fn step(
    job: &Job,
    log: impl Log + 'static,
    mut builder: ConsumerBuilder,
    meter: &Arc<Meter>,
) -> Result<Measurement> {
    let build = |builder: ConsumerBuilder| {
        builder.build().inspect(|consumer| meter.sample_load(consumer.handle()))
    };
    match &job.step {
        Step::Idle => idle(build(builder)?, log.info().partitions.get() as usize, meter).await,
        Step::Append(numbers) => {
            let records = numbers.clone().map(|number| job.records.get(number));
            append(Producer::new(log), records, job.records.payload_bytes, meter).await
        }
        Step::Consume(numbers, handler) => {
            let checker = Checker::new(job.records, numbers.clone());
            consume(build(builder.until_end())?, checker, *handler, meter).await
        }
        &Step::BackOff { healthy, budget_factor: factor } => {
            if factor > 1 {
                let Budget { records, bytes } = DEFAULT_BUDGET;
                builder = builder.budget(Budget::new(records * factor, bytes * factor));
            }
            // The backoff is longer than the default retries.
            let consumer = build(builder.retry(Retry::unlimited()))?;
            back_off(consumer, Producer::new(log), job.records, healthy, meter).await
        }
    }
}

async fn idle(consumer: Consumer, partitions: usize, meter: &Meter) -> Result<Measurement> {
    let handle = consumer.handle();
    let handler = |_| Err(Failure::permanent("the idle consumer received a record"));
    run_during(consumer, handler, async {
        until(|| handle.partitions().len() == partitions).await;
        sleep(SETTLE).await;
        meter.finish()
    })
    .await
}

pub(crate) async fn append(
    producer: Producer,
    records: impl Iterator<Item = Record>,
    payload_bytes: usize,
    meter: &Meter,
) -> Result<Measurement> {
    let in_flight = (IN_FLIGHT_BYTES / payload_bytes).clamp(1, IN_FLIGHT_RECORDS);
    let mut sends = records.map(|record| producer.send(record));
    let mut pending: VecDeque<_> = sends.by_ref().take(in_flight).collect();
    while let Some(send) = pending.pop_front() {
        send.await?;
        meter.count_record();
        pending.extend(sends.next());
    }
    meter.finish()
}

async fn consume(
    consumer: Consumer,
    checker: Checker,
    handler: Handler,
    meter: &Meter,
) -> Result<Measurement> {
    let (handle, checker, first_turn) = (&consumer.handle(), &checker, &OnceCell::new());
    let run = consumer.run_local(|turn| async move {
        let number = checker.start(turn.payload()).map_err(Failure::permanent)?;
        if handler.pause_ms > 0 {
            let pause = Duration::from_millis(handler.pause_ms);
            let resume = *first_turn.get_or_init(Instant::now) + pause;
            if Instant::now() < resume {
                sleep_until(resume).await;
            }
        }
        if handler.turn_ms > 0 {
            sleep(Duration::from_millis(handler.turn_ms)).await;
        }
        checker.end(number);
        meter.count_record();
        if handler.stop_after == Some(checker.handled()) {
            handle.request_shutdown();
        }
        if handler.fails { Err(Failure::permanent("planned failure")) } else { Ok(()) }
    });
    let summary = run.await?;
    let done = if handler.fails { summary.records_dead } else { summary.records_done };
    let (handled, missing) = (checker.handled(), checker.missing());
    let stopped = handler.stop_after.is_some_and(|records| handled >= records);
    ensure!(stopped || missing == 0, "the consumer ended with {missing} records not handled");
    ensure!(done == handled, "the consumer reports {done} records, but {handled} were handled");
    meter.finish()
}

async fn back_off(
    consumer: Consumer,
    producer: Producer,
    failing: Records,
    healthy: Records,
    meter: &Meter,
) -> Result<Measurement> {
    let failed = Checker::new(failing, 0..failing.count);
    let succeeded = Checker::new(healthy, 0..healthy.count);
    let handler = |turn: Turn| {
        let key: &[u8] = turn.group().map_or(&[], AsRef::as_ref);
        let is_healthy = key.starts_with(CYCLE_PREFIX.as_bytes());
        let checker = if is_healthy { &succeeded } else { &failed };
        checker.end(checker.start(turn.payload()).map_err(Failure::permanent)?);
        if !is_healthy {
            return Err(Failure::transient("planned failure").retry_after(BACK_OFF));
        }
        meter.count_record();
        Ok(())
    };
    run_during(consumer, handler, async {
        until(|| failed.missing() == 0).await;
        sleep(SETTLE).await;
        meter.restart()?;
        // Receipts are awaited last, so that slow syncs do not lower the rate.
        let (mut ticks, mut sends) = (interval(HEALTHY_EVERY), Vec::new());
        for number in 0..healthy.count {
            ticks.tick().await;
            sends.push(producer.send(healthy.get(number)));
        }
        for send in sends {
            send.await?;
        }
        until(|| succeeded.missing() == 0).await;
        meter.finish()
    })
    .await
}

/// Runs the consumer until `measure` completes, then shuts it down.
async fn run_during(
    consumer: Consumer,
    handler: impl Fn(Turn) -> Result<(), Failure>,
    measure: impl Future<Output = Result<Measurement>>,
) -> Result<Measurement> {
    let handle = consumer.handle();
    let run = consumer.run_local(|turn| std::future::ready(handler(turn)));
    match select(pin!(run), pin!(measure)).await {
        Either::Left((summary, _)) => bail!("the consumer ended early: {:?}", summary?),
        Either::Right((measurement, run)) => {
            handle.request_shutdown();
            run.await?;
            measurement
        }
    }
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(10)).await;
    }
}
