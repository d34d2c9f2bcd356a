//! Measures how lagging groups and an outage affect the other groups.

mod backlog;
mod cases;
pub(crate) mod hot_key;
mod live;
mod outage;
mod settings;
mod step;
mod wide;
mod work;
mod workload;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use self::cases::{Name, Row};
use self::step::Backend;
use crate::cases::size;
use crate::site::Environment;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The cases to run [default: all but outage-kafka]
    cases: Vec<Name>,
    /// Multiplies each backlog, and the duration of `live` and `outage`; 10 gives a hung key 20,000,000 records
    #[arg(long, default_value = "1", value_parser = size)]
    size: f64,
    /// Run the cases only on this backend
    #[arg(long)]
    backend: Option<Backend>,
    /// Run the cases only on logs with this many partitions
    #[arg(long)]
    partitions: Option<u32>,
    #[command(flatten)]
    environment: Environment,
    /// Run one step of a case, given as JSON
    #[arg(long, hide = true)]
    child: Option<String>,
}

/// Prints one Markdown table per kind of case.
pub(crate) fn run(args: &Args) -> Result<()> {
    if let Some(job) = &args.child {
        return step::run_child(job);
    }
    let mut names = args.cases.clone();
    if names.is_empty() {
        names.extend(Name::value_variants().iter().filter(|&&name| name != Name::OutageKafka));
    }
    let (mut columns, mut failed) = (&[][..], 0);
    for name in names {
        let case = name.to_possible_value().expect("every case has a name");
        for &(backend, partitions) in name.logs() {
            if args.backend.is_some_and(|only| only != backend)
                || args.partitions.is_some_and(|only| only != partitions)
            {
                continue;
            }
            if columns != name.columns() {
                columns = name.columns();
                let (titles, alignment) = (columns.join(" | "), "--:|".repeat(columns.len()));
                println!(
                    "\n| Case | Log, partitions | {titles} | Result |\n|---|---|{alignment}---|"
                );
            }
            let blank = |result| (vec![String::new(); columns.len()], result);
            let (figures, result) = if backend == Backend::Kafka && !args.environment.has_brokers()
            {
                blank("skipped: `PROCESSION_KAFKA` is not set".into())
            } else {
                match name.run(&args.environment, (backend, partitions), args.size) {
                    Ok(Row { figures, missed }) if missed.is_empty() => (figures, "ok".into()),
                    Ok(Row { figures, missed }) => {
                        (figures, format!("**missed**: {}", missed.join("; ")))
                    }
                    Err(error) => {
                        failed += 1;
                        blank(format!("**failed**: {error:#}"))
                    }
                }
            };
            let (case, figures) = (case.get_name(), figures.join(" | "));
            println!("| `{case}` | {backend:?}, {partitions} | {figures} | {result} |");
        }
    }
    ensure!(failed == 0, "{failed} of the cases failed; see the messages above");
    Ok(())
}
