//! `workers`: how a CPU-bound handler scales with the number of workers.

use std::convert::Infallible;
use std::future::ready;
use std::hint::black_box;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::value_parser;
use futures::executor::block_on;
use procession::{FileLog, Tokio, Turn};

use crate::filled::{self, Fill, Groups};
use crate::process;
use crate::report::{Bar, median, per_second, ratios};

/// Consumes a prefilled log with a CPU-bound handler, on one worker and on several.
///
/// Each worker has a tokio thread. The baseline, threads-N, does the same arithmetic on N plain
/// threads without a log, which shows how the machine itself scales.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// The number of workers to compare with one
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(2..))]
    workers: u32,
    /// Approximate CPU time of a turn, in microseconds
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    work_us: u32,
    /// How many records
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..))]
    records: u32,
    /// How many groups there are
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    groups: u32,
    /// How often each contender runs, in turn (A B C A B C); medians are printed
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Where the log is put, in a folder of its own, removed afterwards
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/target/bench-data"))]
    #[arg(hide_default_value = true)]
    dir: PathBuf,
}

/// Runs every contender `--runs` times, in turn, and prints a line for each.
pub(crate) fn run(args: &Args) -> Result<()> {
    let work = Work::lasting(Duration::from_micros(args.work_us.into()));
    let records = u64::from(args.records);
    let folder = filled::folder(&args.dir, "workers")?;
    let path = folder.path().join("log");
    let log = FileLog::open(&path).partitions(8).open_blocking()?;
    Fill { records, payload: 256, groups: Groups::Drawn(args.groups, 0.0), seed: 1 }
        .into_log(&log)?;
    // Reopening ends the background work of a new log, which would compete for the cores.
    block_on(log.close())?;
    let log = FileLog::open(&path).open_blocking()?;

    let counts = [args.workers, 1];
    let names = ["procession", "threads"].map(|kind| counts.map(|n| format!("{kind}-{n}")));
    let mut rates = names.each_ref().map(|names| names.each_ref().map(|name| (&**name, vec![])));
    let bar = Bar::new(u64::from(args.runs) * 2);
    for run in 0..args.runs {
        for (at, workers) in counts.into_iter().enumerate() {
            let elapsed = consume(&log, &format!("{workers}-{run}"), workers, records, work)?;
            rates[0][at].1.push(per_second(records, elapsed));
            rates[1][at].1.push(per_second(records, on_threads(workers, records, work)));
            bar.step(1);
        }
    }
    bar.end();
    block_on(log.close())?;

    println!(
        "workers records={records} work_us={} groups={} runs={}",
        args.work_us, args.groups, args.runs
    );
    for (name, rates) in rates.iter().flatten() {
        println!("contender={name} records_per_s={:.0}", median(rates.iter().copied()));
    }
    for line in rates.iter().filter_map(|pair| ratios(pair, pair[0].0, pair[1].0)) {
        println!("{line}");
    }
    Ok(())
}

fn consume(log: &FileLog, name: &str, workers: u32, records: u64, work: Work) -> Result<Duration> {
    let workers = workers as usize;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_time()
        .build()?;
    let tokio = Tokio::from(runtime.handle().clone());
    let consumer = log.subscribe(name).runtime(tokio).workers(workers).until_end();
    let begun = Instant::now();
    let summary = runtime.block_on(consumer.run(move |_: Turn| {
        work.run();
        ready(Ok::<_, Infallible>(()))
    }))?;
    let elapsed = begun.elapsed();
    let done = summary.records_done;
    ensure!(done == records, "{workers} workers handled {done} of {records} records");
    Ok(elapsed)
}

fn on_threads(threads: u32, records: u64, work: Work) -> Duration {
    let taken = AtomicU64::new(0);
    let begun = Instant::now();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while taken.fetch_add(1, Relaxed) < records {
                    work.run();
                }
            });
        }
    });
    begun.elapsed()
}

/// A fixed amount of arithmetic. A loop that watched the clock would also count the time in which
/// its thread is preempted.
#[derive(Clone, Copy, Debug)]
struct Work {
    rounds: u64,
}

impl Work {
    fn lasting(time: Duration) -> Self {
        let sample = Self { rounds: 20_000_000 };
        let before = process::cpu();
        sample.run();
        let share = time.div_duration_f64(process::cpu() - before);
        Self { rounds: (sample.rounds as f64 * share).ceil() as u64 }
    }

    // One copy of the loop, so that every contender runs the same machine code.
    #[inline(never)]
    fn run(self) {
        let mix = |state: u64, _| (state ^ (state >> 29)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        black_box((0..self.rounds).fold(black_box(1), mix));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_fails_unless_it_handles_every_record() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let log = FileLog::open(dir.path().join("log")).open_blocking()?;
        Fill { records: 500, payload: 8, groups: Groups::Each, seed: 1 }.into_log(&log)?;
        let work = Work { rounds: 10 };
        consume(&log, "all", 2, 500, work)?;
        assert!(consume(&log, "one-missing", 2, 501, work).is_err());
        Ok(block_on(log.close())?)
    }
}
