//! The consumer's interfaces, outputs, parking and redrives.

use std::future::ready;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use procession::{AnyLog, Bulk, ConsumerBuilder, Failure, Letters, Output, Policy, Record, Turn};

use crate::meter::{Meter, Timing};
use crate::site::{Amount, Backend, Case, exceeds};
use crate::{Feature, bare};

pub(crate) const FEATURES: &[Feature] = &[
    Feature::new("run", |case| run(case, |it| it), bare::read),
    Feature::new("stream", stream, bare::read),
    Feature::new("batch", |case| run(case, |it| it.batch(100, Duration::ZERO)), bare::read),
    Feature::new("bulk", |case| bulk(case, Bulk::new(500)), bare::read),
    Feature::new("window", window, bare::read),
    Feature::new("tenants", tenants, bare::read),
    Feature::new("emit", |case| emit(case, |it| it), bare::copy),
    Feature::timed("emit-delay", delay_beside_hot_key),
    Feature::new("exactly_once", |case| emit(case, ConsumerBuilder::exactly_once), bare::copy)
        .on(&[Backend::Postgres, Backend::Kafka]),
    Feature::new("park", park, bare::copy),
    Feature::new("redrive", redrive, bare::read),
];

/// Runs `step` with a new subscription that ends with its source.
pub(crate) fn subscribed(
    case: &Case,
    amount: Amount,
    step: impl AsyncFnOnce(ConsumerBuilder, &'static Meter) -> Result<Timing>,
) -> Result<Timing> {
    let source = case.source(amount)?;
    case.with_log(&source.url, async |log| {
        let builder = log.subscribe_for_production(case.new_name()).await?;
        step(builder.until_end(), Meter::start(source.records)).await
    })
}

pub(crate) fn see(meter: &Meter, turn: &Turn) -> Result<(), Failure> {
    let seen = turn.records().iter().try_for_each(|stored| meter.see(stored.payload()));
    seen.map_err(|error| Failure::permanent(error.to_string()))
}

fn run(case: &Case, set: fn(ConsumerBuilder) -> ConsumerBuilder) -> Result<Timing> {
    subscribed(case, Amount::All, async |builder, meter| {
        set(builder).run(move |turn| ready(see(meter, &turn))).await?;
        meter.timing()
    })
}

fn tenants(case: &Case) -> Result<Timing> {
    run(case, |it| it.tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into())))
}

fn stream(case: &Case) -> Result<Timing> {
    subscribed(case, Amount::All, async |builder, meter| {
        let each = builder.stream()?.try_for_each_concurrent(None, |delivery| async move {
            delivery.run(|turn| ready(see(meter, &turn))).await;
            Ok(())
        });
        each.await?;
        meter.timing()
    })
}

fn bulk(case: &Case, bulk: Bulk) -> Result<Timing> {
    subscribed(case, Amount::All, async |builder, meter| {
        let write = move |turns: Vec<Turn>| ready(turns.iter().try_for_each(|it| see(meter, it)));
        bulk.run(builder.build()?, write).await?;
        meter.timing()
    })
}

fn window(case: &Case) -> Result<Timing> {
    bulk(case, Bulk::window(case.size.page(), Duration::from_secs(1)))
}

fn emit(case: &Case, set: fn(ConsumerBuilder) -> ConsumerBuilder) -> Result<Timing> {
    let (target, records) = (case.warm_target()?, case.items(Amount::All).len());
    let output = Output::new(target.clone());
    subscribed(case, Amount::All, async |builder, meter| {
        let copy = set(builder.output(&output)).run(move |turn| {
            let emitted =
                see(meter, &turn).and_then(|()| turn.emit(&output, turn.record().original()));
            ready(emitted)
        });
        meter.until(try_join(copy.err_into(), exceeds(&target, records)).await?.1)
    })
}

/// From a send to its turn, at the 99th percentile, while another key emits 500 records a second.
fn delay_beside_hot_key(case: &Case) -> Result<Timing> {
    let (source, output) = (case.warm_target()?, Output::new(case.warm_target()?));
    let (ran, mut runs) = futures::channel::mpsc::unbounded();
    case.block_on(async {
        let builder = source.subscribe_for_production(case.new_name()).await?;
        let consumer = builder.output(&output).build()?;
        let (handle, producer) = (consumer.handle(), source.producer());
        let run = consumer.run(move |turn| {
            if turn.payload() != b"hot" {
                let _ = ran.unbounded_send((turn.payload().to_vec(), Instant::now()));
            }
            ready(turn.emit(&output, turn.record().original()))
        });
        let send = async {
            // The source's first record shows that the consumer has started.
            runs.next().await;
            let (mut ticks, mut sent) =
                (tokio::time::interval(Duration::from_millis(10)), Vec::new());
            for number in 0..500 {
                ticks.tick().await;
                let hot = std::iter::repeat_n(Record::new("hot", "hot"), 5);
                let other = Record::new(number.to_string(), number.to_string());
                sent.push((Instant::now(), producer.send_many(hot.chain([other]))));
            }
            let mut delays = Vec::new();
            for _ in &sent {
                let (number, at) = runs.next().await.context("records are missing")?;
                delays.push(at - sent[str::from_utf8(&number)?.parse::<usize>()?].0);
            }
            handle.shutdown().await;
            delays.sort_unstable();
            Ok(Timing { start: Duration::ZERO, work: delays[delays.len() * 99 / 100] })
        };
        Ok(try_join(run.err_into::<anyhow::Error>(), send).await?.1)
    })
}

/// The first record of each key fails, and the others follow it.
async fn park_all(
    builder: ConsumerBuilder,
    parked: &AnyLog,
    meter: &'static Meter,
    records: usize,
) -> Result<Timing> {
    let run = builder.on_exhausted(Policy::park(parked.clone())).run(move |_| {
        meter.mark_first();
        ready(Err::<(), _>(Failure::permanent("unknown currency")))
    });
    let (summary, end) = try_join(run.err_into(), exceeds(parked, records)).await?;
    ensure!(summary.records_parked == records as u64, "{summary:?}");
    meter.until(end)
}

/// Its URL, and the log.
fn park_log(case: &Case) -> Result<(String, AnyLog)> {
    let url = case.target(&case.new_name())?;
    let log = case.block_on(async { Ok(AnyLog::open(&url).await?) })?;
    Ok((url, log))
}

fn park(case: &Case) -> Result<Timing> {
    let (parked, records) = (park_log(case)?.1, case.items(Amount::All).len());
    subscribed(case, Amount::All, async |builder, meter| {
        park_all(builder, &parked, meter, records).await
    })
}

/// Parks the whole source under this subscription.
pub(crate) fn parked(case: &Case, name: &str) -> Result<(String, AnyLog)> {
    let ((url, parked), source) = (park_log(case)?, case.source(Amount::All)?);
    case.with_log(&source.url, async |log| {
        let builder = log.subscribe_for_production(name).await?.until_end();
        park_all(builder, &parked, Meter::start(0), source.records).await
    })?;
    Ok((url, parked))
}

fn redrive(case: &Case) -> Result<Timing> {
    let (source, name) = (case.source(Amount::All)?, case.new_name());
    let (_, parked) = parked(case, &name)?;
    case.with_log(&source.url, async |log| {
        Letters::new(parked.clone()).redrive_all().await?;
        let builder = log.subscribe_for_production(name).await?.until_end();
        let meter = Meter::start(source.records);
        let builder = builder.on_exhausted(Policy::park(parked.clone()));
        builder.run(move |turn| ready(see(meter, &turn))).await?;
        meter.timing()
    })
}
