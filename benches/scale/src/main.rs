//! Measures memory, reads and CPU as backlogs, keys and partitions grow. Linux only.

mod cases;
mod child;
mod meter;
#[path = "../../src/process.rs"]
#[allow(dead_code, reason = "shared with the other benchmarks, which use the rest")]
mod process;
mod reads;
mod records;
mod runner;
mod table;
mod topic;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

use crate::cases::{Case, Name};

/// Runs each case in a fresh process and prints a Markdown table.
#[derive(Debug, Parser)]
struct Args {
    /// The cases to run [default: all]
    cases: Vec<Name>,
    /// Multiples of each case's base size; use 0.01 for a quick check
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = size)]
    size: Vec<f64>,
    /// Handle the whole backlog of `slow-handler`, instead of its first 600,000 records
    #[arg(long)]
    full: bool,
    /// Cut a measurement off after this time; each set-up step gets five times as long
    #[arg(long, default_value_t = 120)]
    seconds_max: u32,
    /// Cut a process off when its RSS exceeds this
    #[arg(long, default_value_t = 6144)]
    rss_mib_max: u32,
    /// Skip cases that need more Kafka partitions than this
    #[arg(long, default_value_t = 4000)]
    partitions_max: u32,
    /// Kafka bootstrap servers; without them, the Kafka cases are skipped
    #[arg(long, env = "PROCESSION_KAFKA")]
    brokers: Option<String>,
    /// Where to create the file logs [default: benches/target/bench-data]
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bench-data"))]
    #[arg(hide_default_value = true)]
    dir: PathBuf,
    /// Run one step of a case, given as JSON
    #[arg(long, hide = true)]
    child: Option<String>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    if let Some(job) = &args.child {
        return child::run(&serde_json::from_str(job)?);
    }
    let names = if args.cases.is_empty() { Name::value_variants() } else { &args.cases };
    let mut failed = 0;
    println!("{}", table::header());
    for &name in names {
        let mut sizes: Vec<_> = args.size.iter().map(|size| size.min(name.size_max())).collect();
        sizes.dedup();
        for size in sizes {
            let case = Case::new(name, size, args.full);
            let outcome = runner::run(&case, &args);
            failed += usize::from(outcome.is_err());
            println!("{}", table::row(name, size, &case, &outcome));
        }
    }
    ensure!(failed == 0, "{failed} of the cases failed; see the messages above");
    Ok(())
}

fn size(text: &str) -> Result<f64> {
    let size = text.parse()?;
    ensure!(size > 0.0 && size <= 1000.0, "a size must be above 0 and at most 1000");
    Ok(size)
}
