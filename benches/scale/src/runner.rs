//! Runs the steps of a case in child processes.

use anyhow::{Context, Result, bail};

use crate::cases::{Backend, Case, Handler, Work};
use crate::child::{Job, Step};
use crate::meter::{Measurement, in_child};
use crate::site::{Environment, Location};

pub(crate) enum Outcome {
    Measured { measurement: Measurement, idle_rss_bytes: u64 },
    Skipped(String),
}

/// Runs the case, then deletes its folder or topics.
pub(crate) fn run(
    case: &Case,
    environment: &Environment,
    partitions_max: u32,
    metrics: bool,
) -> Result<Outcome> {
    let site = match case.backend {
        Backend::File => environment.folder()?,
        Backend::Kafka { .. } if !environment.has_brokers() => {
            return Ok(Outcome::Skipped("`PROCESSION_KAFKA` is not set".into()));
        }
        Backend::Kafka { partitions, park_partitions } => {
            let needed = partitions + park_partitions.unwrap_or(0);
            if needed > partitions_max {
                return Ok(Outcome::Skipped(format!(
                    "{needed} partitions exceed `--partitions-max`"
                )));
            }
            environment.topics(partitions, park_partitions, case.records.payload_bytes)?
        }
    };
    run_steps(case, site.location(), environment, metrics)
}

fn run_steps(
    case: &Case,
    location: &Location,
    environment: &Environment,
    metrics: bool,
) -> Result<Outcome> {
    let run = |step, limits| -> Result<Measurement> {
        let job = Job { location: location.clone(), records: case.records, step, limits, metrics };
        Ok(serde_json::from_str(&in_child(&[], &job)?)?)
    };
    let measure = |step| run(step, environment.limits());
    let complete = |what: &'static str, step| {
        let measurement = run(step, environment.set_up_limits()).context(what)?;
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
