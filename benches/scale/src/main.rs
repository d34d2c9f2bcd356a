//! Measures memory, reads and CPU as backlogs, keys and partitions grow. Linux only.

mod cases;
mod child;
mod instructions;
mod isolation;
mod meter;
#[path = "../../src/process.rs"]
#[allow(dead_code, reason = "shared with the other benchmarks, which use the rest")]
mod process;
mod reads;
mod recorder;
mod records;
mod resources;
mod runner;
mod site;
mod status;
mod stream;
mod table;
mod topic;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand, ValueEnum};

use crate::cases::{Case, Name, size};
use crate::site::Environment;

/// Runs each case in a fresh process and prints a Markdown table.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The cases to run [default: all]
    cases: Vec<Name>,
    /// Multiples of each case's base size; use 0.01 for a quick check
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = size)]
    size: Vec<f64>,
    /// Handle the whole backlog of `slow-handler`, instead of its first 600,000 records
    #[arg(long)]
    full: bool,
    /// Skip cases that need more Kafka partitions than this
    #[arg(long, default_value_t = 4000)]
    partitions_max: u32,
    /// Install a Prometheus recorder, and render it every second; needs `--features metrics`
    #[arg(long)]
    metrics: bool,
    #[command(flatten)]
    environment: Environment,
    /// Run one step of a case, given as JSON
    #[arg(long, hide = true)]
    child: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure how lagging groups and an outage affect the other groups
    Isolation(isolation::Args),
    /// Print the healthy keys' delay behind a hot key on Kafka as CSV; see benches/kafka/hot_key.py
    HotKey(isolation::hot_key::Args),
    /// Time a status snapshot of a consumer that holds many groups
    Status(status::Args),
    /// Compare a stream of a Kafka topic with a bare rdkafka loop
    Stream(stream::Args),
    /// Count the instructions per record of appends and consumers, and check their limits; needs valgrind
    Instructions(instructions::Args),
}

fn main() -> Result<()> {
    let args = Args::parse();
    match &args.command {
        Some(Command::Isolation(args)) => return isolation::run(args),
        Some(Command::HotKey(args)) => return isolation::hot_key::run(args),
        Some(Command::Status(args)) => return status::run(args),
        Some(Command::Stream(args)) => return stream::run(args),
        Some(Command::Instructions(args)) => return instructions::run(args),
        None => {}
    }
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
            let outcome = runner::run(&case, &args.environment, args.partitions_max, args.metrics);
            failed += usize::from(outcome.is_err());
            println!("{}", table::row(name, size, &case, &outcome));
        }
    }
    ensure!(failed == 0, "{failed} of the cases failed; see the messages above");
    Ok(())
}
