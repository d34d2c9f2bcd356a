//! Measures the memory and the delay of healthy keys beside failing keys with large records, with the default budget.
//!
//! `scripts/soak stuck_keys` drives it. It needs Linux.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use procession::{AnyLog, BoxError, Failure, Record, Retry};

const HEALTHY_KEYS: usize = 1_000;
/// The other keys fail for this long after the healthy ones have finished.
const STUCK_FOR: Duration = Duration::from_secs(15);

#[derive(Parser)]
struct Args {
    log: String,
    stuck_keys: usize,
    record_kib: usize,
    /// Send the records instead of consuming them
    #[arg(long)]
    fill: bool,
    #[arg(long)]
    overflow: Option<String>,
    #[arg(long, default_value_t = 200)]
    rss_mib_max: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let args = Args::parse();
    let log = open(&args.log).await?;
    match args.fill {
        true => fill(&args, &log).await?,
        false => consume(&args, &log).await?,
    }
    Ok(log.close().await?)
}

async fn open(location: &str) -> Result<AnyLog, BoxError> {
    let partitions = NonZeroU32::try_from(8)?;
    Ok(AnyLog::open(location).kafka(move |it| it.create(partitions, 1)).await?)
}

/// Each payload starts with its key, and cannot be compressed.
async fn fill(args: &Args, log: &AnyLog) -> Result<(), BoxError> {
    let (producer, mut noise) = (log.producer(), vec![0; args.record_kib << 10]);
    fastrand::fill(&mut noise);
    let stuck = (0..args.stuck_keys).map(|n| format!("stuck-{n:08}"));
    let sends = stuck.chain((0..HEALTHY_KEYS).map(|n| format!("healthy-{n:08}"))).map(|key| {
        let payload = [key.as_bytes(), &noise[key.len()..]].concat();
        producer.send(Record::new(key, payload))
    });
    Ok(stream::iter(sends).buffered(128).map_ok(drop).try_collect().await?)
}

#[expect(clippy::future_not_send, reason = "it runs on the main thread")]
async fn consume(args: &Args, log: &AnyLog) -> Result<(), BoxError> {
    let mut builder =
        log.subscribe("stuck").retry(Retry::unlimited()).circuit_breaker(None).until_end();
    if let Some(location) = &args.overflow {
        builder = builder.progress_overflow(open(location).await?);
    }
    let (started, calls) = (Instant::now(), RefCell::new(HashMap::new()));
    let (finished, passed_after) = (Cell::new(0), Cell::new(None));
    let handle = |turn: procession::Turn| {
        let key = turn.group().map(|it| it.as_bytes().to_vec()).unwrap_or_default();
        assert!(turn.payload().starts_with(&key) && turn.payload().len() == args.record_kib << 10);
        let is_repaired = passed_after.get().is_some_and(|it| started.elapsed() > it + STUCK_FOR);
        let fails = key.starts_with(b"stuck") && !is_repaired;
        let attempt = *calls.borrow_mut().entry(key).and_modify(|it| *it += 1).or_insert(1);
        assert_eq!(turn.attempt(), attempt);
        if fails {
            return Err(Failure::transient("stuck"));
        }
        finished.set(finished.get() + 1);
        if finished.get() == HEALTHY_KEYS {
            passed_after.set(Some(started.elapsed()));
        }
        Ok(())
    };
    builder.run_local(|turn| std::future::ready(handle(turn))).await?;
    assert_eq!(finished.get(), args.stuck_keys + HEALTHY_KEYS);
    let (rss, calls) = (peak_rss_mib()?, calls.take().values().sum::<u32>());
    let healthy = passed_after.get().unwrap_or_default();
    println!("healthy={healthy:.1?} all={:.1?} calls={calls} rss_mib={rss}", started.elapsed());
    if rss > args.rss_mib_max {
        return Err(format!("the peak RSS is above {} MiB", args.rss_mib_max).into());
    }
    Ok(())
}

fn peak_rss_mib() -> Result<u64, BoxError> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(peak.ok_or("no VmHWM")?.parse::<u64>()? >> 10)
}
