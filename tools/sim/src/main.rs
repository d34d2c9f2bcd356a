//! The simulator's CLI: runs seeds, prints coverage, and shrinks a failing run.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use procession_sim::{Bug, Coverage, Outcome, Plan, run, shrink};

/// Run deterministic simulations of procession, one per seed
///
/// The last line summarises the runs. A failing seed is shrunk to a short run with the same
/// failure, and its history is written to a file. Exit codes: 0 all runs passed, 1 a run failed, 2
/// bad usage.
#[derive(Parser)]
#[command(name = "procession-sim")]
struct Args {
    /// The number of seeds to run, starting at `--from`
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Write the history of `--seed`, or of the shortest failing run, to this file
    #[arg(long)]
    out: Option<PathBuf>,
    /// The number of threads; one per core by default
    #[arg(long)]
    jobs: Option<usize>,
    /// Inject a bug to check that it is detected: finishes-failures, overtakes, loses-syncs,
    /// starts-too-far or renews-without-write
    #[arg(long, value_parser = bug)]
    plant: Option<Bug>,
    /// Print every coverage counter, not only those of the last line
    #[arg(long)]
    coverage: bool,
}

fn bug(name: &str) -> Result<Bug, String> {
    let found = Bug::ALL.into_iter().find(|(known, _)| *known == name);
    found.map(|(_, bug)| bug).ok_or_else(|| "unknown bug; see --help for the names".to_owned())
}

impl Args {
    fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.planted = self.plant;
        plan
    }
}

/// What all threads know.
#[derive(Default)]
struct Sum {
    coverage: Coverage,
    anomalies: u64,
    /// Of the lowest seed.
    first: Option<Outcome>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let (from, seeds) = args.seed.map_or((args.from, args.seeds), |seed| (seed, 1));
    if seeds == 0 || args.jobs == Some(0) {
        eprintln!("--seeds and --jobs must be at least 1");
        return ExitCode::from(2);
    }
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let jobs = args.jobs.unwrap_or(cores).min(usize::try_from(seeds).unwrap_or(usize::MAX));
    let (next, sum) = (AtomicU64::new(0), Mutex::new(Sum::default()));
    // Hidden by itself where there is no terminal.
    let bar = ProgressBar::new(seeds).with_style(style());
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= seeds {
                        return;
                    }
                    take(&args, run(&args.plan(from + at)), &sum);
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    let sum = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    if let Some(failed) = &sum.first
        && let Err(error) = report(&args, failed)
    {
        eprintln!("cannot write the history: {error}");
    }
    let c = &sum.coverage;
    if args.coverage {
        println!("{c}");
    }
    println!(
        "seeds={} turns={} crashes={} crashes_in_write={} handoffs={} retries={} anomalies={}",
        c.seeds, c.turns, c.crashes, c.crashes_in_write, c.handoffs, c.retries, sum.anomalies
    );
    ExitCode::from(u8::from(sum.anomalies > 0))
}

fn style() -> ProgressStyle {
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left");
    style.unwrap_or_else(|_| ProgressStyle::default_bar())
}

fn take(args: &Args, outcome: Outcome, sum: &Mutex<Sum>) {
    if let (Some(out), Some(_)) = (&args.out, args.seed)
        && let Err(error) = std::fs::write(out, &outcome.history)
    {
        eprintln!("{}: {error}", out.display());
    }
    let mut sum = sum.lock().unwrap_or_else(PoisonError::into_inner);
    sum.coverage.add(&outcome.coverage);
    if let Some(failure) = &outcome.failure {
        sum.anomalies += 1;
        if sum.anomalies <= 10 {
            println!("seed {}: {failure}", outcome.plan.seed);
        }
        if sum.first.as_ref().is_none_or(|first| outcome.plan.seed < first.plan.seed) {
            sum.first = Some(outcome);
        }
    }
}

/// How to run it again, and the shortest run that fails in the same way.
fn report(args: &Args, failed: &Outcome) -> std::io::Result<()> {
    let seed = failed.plan.seed;
    let named = |(_, bug): &(&str, Bug)| Some(*bug) == args.plant;
    let plant = Bug::ALL.into_iter().find(named).map(|(name, _)| format!(" --plant {name}"));
    println!(
        "replay: cargo run --release -p procession-sim -- --seed {seed}{}",
        plant.unwrap_or_default()
    );
    let shortest = shrink(failed, run);
    if let Some(failure) = &shortest.failure {
        println!("shortest ({} events): {failure}", shortest.history.lines().count());
        println!("plan: {:?}", shortest.plan);
    }
    let out = match &args.out {
        Some(out) if args.seed.is_none() => out.clone(),
        _ => std::env::temp_dir().join(format!("procession-sim-{seed}.jsonl")),
    };
    std::fs::write(&out, &shortest.history)?;
    println!("history: {}", out.display());
    Ok(())
}
