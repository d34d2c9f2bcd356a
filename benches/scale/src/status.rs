//! Measures `Handle::status` while the consumer holds many groups.

use std::future::pending;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use procession::{Budget, Error, FileLog, Handle};

use crate::records::{Keys, Records};

const SNAPSHOTS: usize = 200;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The groups in memory; each has two records
    #[arg(long, value_delimiter = ',', default_value = "10000,1000000")]
    groups: Vec<u64>,
    /// The partitions of the file log
    #[arg(long, default_value_t = 32)]
    partitions: u32,
}

/// Times the whole call, which is an upper bound for the time under the engine's lock.
pub(crate) fn run(args: &Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    println!("| Groups | Median, ms | Maximum, ms |\n|--:|--:|--:|");
    for &groups in &args.groups {
        let mut times = runtime.block_on(measure(groups, args.partitions))?;
        times.sort();
        let [median, max] = [SNAPSHOTS / 2, SNAPSHOTS - 1].map(|at| times[at].as_secs_f64() * 1e3);
        println!("| {groups} | {median:.2} | {max:.2} |");
    }
    Ok(())
}

async fn measure(groups: u64, partitions: u32) -> Result<Vec<Duration>> {
    let dir = tempfile::tempdir()?;
    let log = FileLog::open(dir.path().join("log")).partitions(partitions).await?;
    let records = Records { count: 2 * groups, payload_bytes: 8, keys: Keys::Cycle(groups) };
    let producer = log.producer();
    for first in (0..records.count).step_by(10_000) {
        let numbers = first..records.count.min(first + 10_000);
        try_join_all(numbers.map(|number| producer.send(records.get(number)))).await?;
    }
    let budget = Budget::new(4 * records.count, 4 << 30);
    let consumer = log.subscribe("status").budget(budget).build()?;
    let handle = consumer.handle();
    let running = tokio::spawn(consumer.run(|_| pending::<Result<(), Error>>()));
    let deadline = Instant::now() + Duration::from_secs(30);
    while (handle.load().groups as u64) < groups {
        ensure!(
            Instant::now() < deadline,
            "the log was not read: {:?}",
            handle.status().await.partitions
        );
        ensure!(!running.is_finished(), "the consumer stopped: {:?}", running.await?);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let times = time_snapshots(&handle, groups).await;
    running.abort();
    times
}

async fn time_snapshots(handle: &Handle, groups: u64) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for _ in 0..SNAPSHOTS {
        let start = Instant::now();
        let status = handle.status().await;
        times.push(start.elapsed());
        ensure!(
            status.groups.active as u64 == groups,
            "{} groups are active",
            status.groups.active
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(times)
}
