//! Counts the instructions per record of the main paths, and fails above a limit.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::cases::Handler;
use crate::child::{Job, Step};
use crate::meter::Measurement;
use crate::records::{Keys, Records};
use crate::site::{Environment, Location};

const RECORDS: u64 = 200_000;
/// With few keys, the consumer isolates some at times that depend on the load, and its count varies by a third.
const KEYS: u64 = 10_000;
const PAYLOAD_BYTES: usize = 100;
/// A single count on Kafka can be 6 % too high, so a path fails only if it exceeds its limit in every run.
const RUNS_MAX: usize = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A file with lines of `PATH LIMIT`
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.txt"))]
    #[arg(hide_default_value = true)]
    limits: PathBuf,
    /// Measure this build of `scale` instead of the running one
    #[arg(long)]
    binary: Option<PathBuf>,
    #[command(flatten)]
    environment: Environment,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let limits = std::fs::read_to_string(&args.limits)
        .with_context(|| format!("cannot read {}", args.limits.display()))?;
    let mut exceeded = paths_above_limit(args, &limits)?;
    for _ in 1..RUNS_MAX {
        if exceeded.is_empty() {
            break;
        }
        let again = paths_above_limit(args, &limits)?;
        exceeded.retain(|path| again.contains(path));
    }
    ensure!(
        exceeded.is_empty(),
        "above the limit in {}: {}",
        args.limits.display(),
        exceeded.join(", ")
    );
    Ok(())
}

/// Measures each path once, on new logs, and prints its count.
fn paths_above_limit(args: &Args, limits: &str) -> Result<Vec<String>> {
    let sites = [
        ("file", args.environment.folder()?),
        ("kafka", args.environment.topics(8, None, PAYLOAD_BYTES)?),
    ];
    let mut exceeded = Vec::new();
    for (backend, site) in sites {
        let count = |step| count(args, site.location(), step);
        let consume = |records| count(Step::Consume(0..records, Handler::default()));
        // A run without records has the cost of opening the log.
        let opening = count(Step::Append(0..0))?;
        let appended = count(Step::Append(0..RECORDS))?.saturating_sub(opening);
        let consumed = consume(RECORDS)?.saturating_sub(consume(0)?);
        for (step, total) in [("append", appended), ("consume", consumed)] {
            let path = format!("{backend}-{step}");
            let limit =
                limits.lines().find_map(|line| line.strip_prefix(&path)?.trim().parse().ok());
            let limit: u64 = limit.with_context(|| format!("there is no limit for {path}"))?;
            println!("path={path} instructions={} limit={limit}", total / RECORDS);
            if total / RECORDS > limit {
                exceeded.push(path);
            }
        }
    }
    Ok(exceeded)
}

/// Uses cachegrind, which is faster than callgrind: a consumer that runs slowly may isolate groups.
fn count(args: &Args, location: &Location, step: Step) -> Result<u64> {
    let records = Records { count: RECORDS, payload_bytes: PAYLOAD_BYTES, keys: Keys::Cycle(KEYS) };
    let limits = args.environment.set_up_limits();
    let job = Job { location: location.clone(), records, step, limits, metrics: false };
    let counts = tempfile::NamedTempFile::new()?;
    let output = Command::new("valgrind")
        .args(["--tool=cachegrind", "--cache-sim=no"])
        .arg(format!("--cachegrind-out-file={}", counts.path().display()))
        .arg(args.binary.clone().map_or_else(std::env::current_exe, Ok)?)
        .args(["--child", &serde_json::to_string(&job)?])
        .stdin(Stdio::null())
        .output()
        .context("cannot run valgrind; install it")?;
    ensure!(
        output.status.success(),
        "{:?} failed: {}",
        job.step,
        String::from_utf8_lossy(&output.stderr)
    );
    let measurement: Measurement = serde_json::from_slice(&output.stdout)?;
    ensure!(measurement.cut_off.is_none(), "{:?} was cut off; raise `--seconds-max`", job.step);
    let counts = std::fs::read_to_string(counts)?;
    let total = counts.lines().find_map(|line| line.strip_prefix("summary: ")?.trim().parse().ok());
    total.context("cachegrind wrote no summary")
}
