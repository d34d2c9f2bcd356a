//! Creates the log of a case, and runs its steps in child processes.

use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail, ensure};

use crate::cases::{Backend, Case, Handler, Work};
use crate::child::{Job, Location, Step};
use crate::meter::{Limits, Measurement};
use crate::topic::Topic;
use crate::{Args, process};

pub(crate) enum Outcome {
    Measured { measurement: Measurement, idle_rss_bytes: u64 },
    Skipped(String),
}

/// How much longer than the measured step any other step may take.
const SET_UP_FACTOR: u64 = 5;

/// Runs the case, then deletes its folder or topics.
pub(crate) fn run(case: &Case, args: &Args) -> Result<Outcome> {
    let Backend::Kafka { partitions, park_partitions } = case.backend else {
        let folder = std::fs::create_dir_all(&args.dir)
            .and_then(|()| tempfile::TempDir::with_prefix_in("scale-", &args.dir))
            .with_context(|| format!("cannot create a folder in {}", args.dir.display()))?;
        return run_steps(case, &Location::File(folder.path().join("log")), args);
    };
    let Some(brokers) = args.brokers.clone() else {
        return Ok(Outcome::Skipped("`PROCESSION_KAFKA` is not set".into()));
    };
    let needed = partitions + park_partitions.unwrap_or(0);
    if needed > args.partitions_max {
        return Ok(Outcome::Skipped(format!("{needed} partitions exceed `--partitions-max`")));
    }
    let name = format!("procession-scale-{}", UNIX_EPOCH.elapsed()?.as_micros());
    let create =
        |name, partitions| Topic::create(&brokers, name, partitions, case.records.payload_bytes);
    let park = park_partitions.map(|count| create(format!("{name}-park"), count)).transpose()?;
    let source = create(name, partitions)?;
    let park_topic = park.as_ref().map(|topic| topic.name().into());
    run_steps(case, &Location::Kafka { brokers, topic: source.name().into(), park_topic }, args)
}

fn run_steps(case: &Case, location: &Location, args: &Args) -> Result<Outcome> {
    let run = |step, seconds| {
        let limits = Limits { seconds, rss_mib: args.rss_mib_max.into() };
        in_child(&Job { location: location.clone(), records: case.records, step, limits })
    };
    let measure = |step| run(step, args.seconds_max.into());
    let complete = |what: &'static str, step| {
        let measurement = run(step, u64::from(args.seconds_max) * SET_UP_FACTOR).context(what)?;
        match &measurement.cut_off {
            Some(limit) => bail!("{what} was cut off at {limit}"),
            None => Ok(measurement),
        }
    };
    let fill = |numbers| complete("filling the log", Step::Append(numbers));
    let consume = |numbers| Step::Consume(numbers, Handler::default());

    let count = case.records.count;
    let idle_rss_bytes = complete("the idle consumer", Step::Idle)?.peak_rss_bytes;
    let measurement = match case.work {
        Work::Append => {
            let measurement = measure(Step::Append(0..count))?;
            if measurement.cut_off.is_none() {
                complete("reading the log back", consume(0..count))?;
            }
            measurement
        }
        Work::Consume(handler) => {
            fill(0..count)?;
            measure(Step::Consume(0..count, handler))?
        }
        Work::Restart => {
            fill(0..count / 2)?;
            complete("the run before the restart", consume(0..count / 2))?;
            fill(count / 2..count)?;
            measure(consume(count / 2..count))?
        }
        Work::BackOff { healthy, budget_factor } => {
            fill(0..count)?;
            measure(Step::BackOff { healthy, budget_factor })?
        }
    };
    Ok(Outcome::Measured { measurement, idle_rss_bytes })
}

fn in_child(job: &Job) -> Result<Measurement> {
    let child = process::start(&["--child".into(), serde_json::to_string(job)?])?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "the child process ended with {}", output.status);
    // A child that reaches a limit while it exits prints a second line.
    let stdout = String::from_utf8(output.stdout)?;
    Ok(serde_json::from_str(stdout.lines().next().context("the child printed no measurement")?)?)
}
