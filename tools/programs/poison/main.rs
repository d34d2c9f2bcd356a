//! Shows how each failure policy treats permanently failing events, their cases and all other
//! cases, on real permit data. You can kill it at any time and resume with the same `--dir`.
//!
//! ```sh
//! cargo run --release --example poison -- --policy park --dir my-permits --out my-effects.csv
//! cargo run --release --example poison -- --policy park --dir my-permits --out my-effects.csv --redrive
//! ```
//!
//! The second command runs with a fixed handler and redrives the parked events.

#[path = "../permits/append.rs"]
mod append;
mod args;
mod check;
#[path = "../permits/data.rs"]
mod data;
mod flow;
mod interrupt;
mod measure;
#[path = "../permits/output.rs"]
mod output;
mod poison;
mod report;
#[path = "../permits/check.rs"]
mod whole;

use std::process::ExitCode;

use clap::Parser;
use procession::{FileLog, Letters};

use args::{Args, Paths};
use check::Found;
use interrupt::Interrupt;
use output::Output;
use poison::Poison;
use report::Report;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The subscription's name.
const SUBSCRIPTION: &str = "archive";

fn main() -> ExitCode {
    let args = Args::parse();
    match futures::executor::block_on(run(&args)) {
        Ok(code) => code,
        Err(error) => {
            eprint!("poison: {error}");
            let mut cause = error.source();
            while let Some(error) = cause {
                eprint!(": {error}");
                cause = error.source();
            }
            eprintln!();
            ExitCode::from(2)
        }
    }
}

async fn run(args: &Args) -> Result<ExitCode, BoxError> {
    let paths = Paths::of(args)?;
    let data = data::read(&paths.data, "case")?;
    if let Some(problem) = data.problem {
        return Err(problem.into());
    }
    let poison = Poison::pick(&data, args.rate, args.seed);
    let interrupt = Interrupt::on_ctrl_c()?;
    let mut out = Output::open(&paths.out)?;

    let log = open(&paths, "events.log").await?;
    append::missing_rows(&log, &data).await?;
    // An ordinary log, written only by the policy.
    let letters_log = open(&paths, "letters.log").await?;
    let letters = Letters::new(letters_log.clone());
    if args.redrive {
        // This only stores a durable request. The run below performs the redrive.
        letters.redrive_all().await?;
    }

    let consumer = log.subscribe(SUBSCRIPTION).on_exhausted(args.policy.into_log(&letters_log));
    let ran = flow::run(args, consumer, &poison, args.redrive, out.writer()?, &interrupt).await?;
    if interrupt.is_set() {
        eprintln!("interrupted: drained and committed; run it again to resume");
        return Ok(ExitCode::from(130));
    }

    let found = Found {
        lines: out.lines()?,
        letters: letters.show_all().await?,
        // What progress has not passed: a group that is blocked waits there.
        unfinished: log
            .subscriptions()
            .await?
            .iter()
            .filter(|state| &*state.name == SUBSCRIPTION)
            .map(|state| state.lag())
            .sum(),
    };
    letters_log.close().await?;
    log.close().await?;
    let verdict = check::check(&data, &poison, args.policy, &found);
    let in_file_order = whole::check(found.lines, &data).holds();
    let slowdown = measure::others_slowdown(args, &data, &poison, &interrupt).await?;

    let report =
        Report { args, poison: &poison, verdict: &verdict, ran: &ran, in_file_order, slowdown };
    print!("{report}");
    let held = verdict.holds() && (in_file_order || !args.expects_file_order());
    Ok(if held { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn open(paths: &Paths, name: &str) -> Result<FileLog, BoxError> {
    Ok(FileLog::open(paths.dir.join(name)).await?)
}
