//! `failures`: what records that fail permanently cost the others, and what their way back costs.

mod back;
mod beside;

use std::cell::Cell;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use futures::executor::block_on;
use procession::{Bare, ConsumerBuilder, Failure, FileLog, Runtime as _, Summary, Turn};

use crate::filled::{self, Fill, Groups};
use crate::keys;
use crate::report::{Bar, choose};

/// Runs a consumer whose handler refuses some records permanently, beside one that refuses none.
///
/// beside: one in a hundred records becomes a dead letter, or one in a hundred groups is parked at its
/// first record, and the time of the others is taken. back: every record is parked and then redriven,
/// and that is timed beside a run that handles as many for the first time. Each run has a new subscription
/// and a new log of letters, and all contenders of a measurement take turns.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// How many records, for `beside`
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1..))]
    records: u32,
    /// How many records come back, for `back`
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    parked: u32,
    /// How many groups they are of
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(100..))]
    groups: u32,
    /// Payload of a record, in bytes
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..))]
    payload: u32,
    /// Partitions of all logs
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..))]
    partitions: u32,
    /// Asynchronous work of each turn, in microseconds
    #[arg(long, default_value_t = 0)]
    work_us: u64,
    /// How often each contender runs, in turn; medians are printed
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Which measurements, separated by commas; all when absent
    #[arg(long, value_delimiter = ',')]
    contenders: Option<Vec<String>>,
    /// Where the logs are put, in a folder of their own, removed afterwards
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/target/bench-data"))]
    #[arg(hide_default_value = true)]
    dir: PathBuf,
}

type Measurement = fn(&Stage<'_>) -> Result<()>;

const MEASUREMENTS: &[(&str, Measurement)] = &[("beside", beside::run), ("back", back::run)];

/// A new log fills its first segments while it may already be used; nobody is timed meanwhile.
const SETTLE: Duration = Duration::from_millis(500);

/// One measurement after the other.
pub(crate) fn run(args: &Args) -> Result<()> {
    println!(
        "failures records={} parked={} groups={} payload={} partitions={} work_us={} runs={}",
        args.records,
        args.parked,
        args.groups,
        args.payload,
        args.partitions,
        args.work_us,
        args.runs
    );
    for (name, measure) in choose(MEASUREMENTS, args.contenders.as_deref())? {
        let folder = filled::folder(&args.dir, "failures")?;
        measure(&Stage { args, folder: folder.path() }).with_context(|| format!("time {name}"))?;
    }
    Ok(())
}

struct Stage<'a> {
    args: &'a Args,
    folder: &'a Path,
}

/// When things happened, from the call of `run` on.
#[derive(Clone, Copy, Debug)]
struct Took {
    first: Duration,
    /// The end of the last turn that is timed.
    others: Duration,
    /// Everything is committed.
    all: Duration,
}

impl Stage<'_> {
    fn filled(&self, records: u32) -> Result<FileLog> {
        let log = self.open("records")?;
        let groups = Groups::Drawn(self.args.groups, 0.0);
        Fill { records: records.into(), payload: self.args.payload, groups, seed: 1 }
            .into_log(&log)?;
        Ok(log)
    }

    fn open(&self, name: &str) -> Result<FileLog> {
        let path = self.folder.join(name);
        Ok(FileLog::open(path).partitions(self.args.partitions).open_blocking()?)
    }

    /// Gives `work` an empty log for letters, and takes it away.
    fn with_letters<T>(&self, work: impl FnOnce(&FileLog) -> Result<T>) -> Result<T> {
        let letters = self.open("letters")?;
        thread::sleep(SETTLE);
        let result = work(&letters)?;
        block_on(letters.close())?;
        std::fs::remove_dir_all(self.folder.join("letters"))?;
        Ok(result)
    }

    fn bar(&self, contenders: usize) -> Bar {
        Bar::new(u64::from(self.args.runs) * contenders as u64)
    }

    /// To the end of the log, with a handler that refuses what `is_bad`, and times what `is_other`.
    fn time(
        &self,
        consumer: ConsumerBuilder,
        is_bad: fn(Which) -> bool,
        is_other: fn(Which) -> bool,
    ) -> Result<(Took, Summary)> {
        let consumer = consumer.until_end().build()?;
        let work = Duration::from_micros(self.args.work_us);
        let begun = Instant::now();
        let (first, others) = (Cell::new(None), Cell::new(Duration::ZERO));
        let handle = |turn: Turn| {
            let (first, others) = (&first, &others);
            async move {
                if first.get().is_none() {
                    first.set(Some(begun.elapsed()));
                }
                if !work.is_zero() {
                    let (mut timer, until) = (Bare.timer(), Bare.now() + work);
                    poll_fn(|cx| timer.poll_at(until, cx)).await;
                }
                let which = Which::of(&turn)?;
                if is_bad(which) {
                    return Err(Failure::permanent("refused"));
                }
                if is_other(which) {
                    others.set(begun.elapsed());
                }
                Ok(())
            }
        };
        let summary = block_on(consumer.run_local(handle))?;
        let first = first.get().context("no turn ran")?;
        Ok((Took { first, others: others.get(), all: begun.elapsed() }, summary))
    }
}

/// Which record it is: the number of its group, and its own in there.
#[derive(Clone, Copy, Debug)]
struct Which {
    group: u64,
    sequence: u64,
}

impl Which {
    fn of(turn: &Turn) -> Result<Self, Failure> {
        let group = turn.group().and_then(keys::number);
        let (Some(group), Some(sequence)) = (group, turn.sequence()) else {
            return Err(Failure::corrupt("a record of somebody else"));
        };
        Ok(Self { group: group.into(), sequence: sequence.get() })
    }
}

/// Nobody is fast by leaving records out.
fn agree(what: &str, seen: u64, there: u64) -> Result<()> {
    ensure!(seen == there, "{what} are {seen}, not {there}");
    Ok(())
}

#[cfg(test)]
mod tests;
