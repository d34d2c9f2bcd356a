//! How fast parked records come back, and what they cost a restart.

use std::time::Instant;

use anyhow::{Context, Result};
use futures::executor::block_on;
use procession::{ConsumerBuilder, Failure, Letters, Policy, Turn};

use super::{Stage, Took, agree};
use crate::report::{median, ratios};

/// As many records for the first time and from a park log, in turn.
pub(super) fn run(stage: &Stage<'_>) -> Result<()> {
    let log = stage.filled(stage.args.parked)?;
    let records = u64::from(stage.args.parked);
    let bar = stage.bar(2);
    let (mut first_time, mut back) = (Vec::new(), Vec::new());
    let (mut parked, mut redriven) = (Vec::new(), Vec::new());
    for run in 0..stage.args.runs {
        bar.name("the first time");
        let (took, summary) = stage.with_letters(|letters| {
            let consumer = log.subscribe(format!("first-{run}"));
            let consumer = consumer.on_exhausted(Policy::park(letters.clone()));
            stage.time(consumer, |_| false, |_| true)
        })?;
        agree("records of the first time", summary.records_done, records)?;
        first_time.push(took);
        bar.step(1);

        bar.name("back");
        let (took, summary) = stage.with_letters(|letters| {
            let consumer = || {
                let consumer = log.subscribe(format!("back-{run}"));
                consumer.on_exhausted(Policy::park(letters.clone()))
            };
            let (_, summary) = stage.time(consumer(), |_| true, |_| false)?;
            agree("parked records", summary.records_parked, records)?;
            parked.push(restart(consumer())?);
            block_on(Letters::new(letters.clone()).redrive_all())?;
            let timed = stage.time(consumer(), |_| false, |_| true)?;
            redriven.push(restart(consumer())?);
            Ok(timed)
        })?;
        agree("records that came back", summary.records_redriven, records)?;
        back.push(took);
        bar.step(1);
    }
    bar.end();
    block_on(log.close())?;

    let rate = |took: &Took| records as f64 / took.all.as_secs_f64();
    let rates = |runs: &[Took]| runs.iter().map(rate).collect::<Vec<_>>();
    let all = [("redriven", rates(&back)), ("first-time", rates(&first_time))];
    for ((name, rates), runs) in all.iter().zip([&back, &first_time]) {
        println!(
            "contender={name} records_per_s={:.0} first_turn_ms={:.0}",
            median(rates.iter().copied()),
            median(runs.iter().map(|took| took.first.as_secs_f64() * 1e3)),
        );
    }
    if let Some(line) = ratios(&all, "redriven", "first-time") {
        println!("{line}");
    }
    for (name, runs) in [("parked", parked), ("redriven", redriven)] {
        println!(
            "contender=all-{name} read_mib={:.2} restart_ms={:.0}",
            median(runs.iter().map(|run| run.0)),
            median(runs.iter().map(|run| run.1)),
        );
    }
    Ok(())
}

/// Runs a consumer that has nothing to do. Returns the MiB that it has read, and its time in milliseconds.
fn restart(consumer: ConsumerBuilder) -> Result<(f64, f64)> {
    let (before, begun) = (read_bytes()?, Instant::now());
    let run = consumer.until_end().build()?.run_local(|_: Turn| async { Ok::<_, Failure>(()) });
    agree("records of a restart", block_on(run)?.records_done, 0)?;
    Ok(((read_bytes()? - before) as f64 / f64::from(1 << 20), begun.elapsed().as_secs_f64() * 1e3))
}

/// The bytes that this process has read from files, cached or not.
fn read_bytes() -> Result<u64> {
    let io = std::fs::read_to_string("/proc/self/io")?;
    let rchar = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    Ok(rchar.context("/proc/self/io has no rchar")?.parse()?)
}
