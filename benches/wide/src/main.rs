//! Times every feature and interface beside the bare loop that a user would write, and prints the worst ratio first.
//!
//! `README.md` has the command and the method.

mod bare;
mod cli;
mod consuming;
mod distance;
mod input;
mod meter;
mod operating;
mod sending;
mod site;
mod sql;
mod table;
#[path = "../../scale/src/topic.rs"]
mod topic;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

use self::input::{Keys, Size};
use self::meter::Timing;
use self::site::{Backend, Case, Servers};
use self::table::Row;

#[derive(Parser)]
struct Args {
    /// The features to measure [default: all]
    #[arg(value_parser = Vec::from_iter(features().map(|it| it.name)))]
    features: Vec<String>,
    #[arg(long, value_delimiter = ',', default_value = "file,postgres,kafka")]
    backends: Vec<Backend>,
    #[arg(long, value_delimiter = ',', default_value = "one,zipf,permits")]
    keys: Vec<Keys>,
    #[arg(long, value_delimiter = ',', default_value = "small,large")]
    sizes: Vec<Size>,
    /// A figure is the median of this many runs
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Delay each response of the Kafka broker by this many milliseconds
    #[arg(long)]
    round_trip: Option<u64>,
    #[command(flatten)]
    servers: Servers,
}

type Contender = fn(&Case) -> Result<Timing>;

struct Feature {
    name: &'static str,
    ours: Contender,
    /// `None` if the time is a fixed wait, which is given in milliseconds.
    bare: Option<Contender>,
    backends: &'static [Backend],
}

impl Feature {
    const fn new(name: &'static str, ours: Contender, bare: Contender) -> Self {
        Self { bare: Some(bare), ..Self::timed(name, ours) }
    }

    const fn timed(name: &'static str, ours: Contender) -> Self {
        let backends = &[Backend::File, Backend::Postgres, Backend::Kafka];
        Self { name, ours, bare: None, backends }
    }

    const fn on(self, backends: &'static [Backend]) -> Self {
        Self { backends, ..self }
    }
}

fn features() -> impl Iterator<Item = &'static Feature> {
    [sending::FEATURES, consuming::FEATURES, sql::FEATURES, cli::FEATURES, operating::FEATURES]
        .into_iter()
        .flatten()
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    if let Some(time) = args.round_trip.map(Duration::from_millis) {
        args.servers.brokers = distance::delay(&args.servers.brokers, time)?;
    }
    let is_chosen =
        |name| args.features.is_empty() || args.features.iter().any(|chosen| chosen == name);
    let mut rows = Vec::new();
    for &backend in &args.backends {
        for (&size, &keys) in args.sizes.iter().flat_map(|it| std::iter::repeat(it).zip(&args.keys))
        {
            let case = Case::new(&args.servers, backend, keys, size)?;
            let labels = [label(&backend), label(&keys), label(&size)];
            for feature in features().filter(|it| is_chosen(it.name)) {
                // A fixed wait does not depend on the input.
                let is_repeat =
                    feature.bare.is_none() && (size, keys) != (args.sizes[0], args.keys[0]);
                if feature.backends.contains(&backend) && !is_repeat {
                    let row = Row::measure(feature, &case, labels.clone(), args.runs);
                    eprintln!("{row}");
                    rows.push(row);
                }
            }
        }
    }
    table::print(&mut rows);
    ensure!(!rows.iter().any(Row::has_failed), "some rows have failed");
    Ok(())
}

fn label(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}
