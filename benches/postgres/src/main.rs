//! Measures a log in PostgreSQL, beside pgmq and pg-boss. `benches/run 'postgres-*'` calls it; see README.md.
//!
//! Each figure is a line `contender=NAME run=N KEY=VALUE…`. The server is the one in `PROCESSION_POSTGRES`.

mod database;
mod ledger;
mod members;
mod ours;
mod peers;
mod sending;
mod settings;
mod snapshot;

use std::time::Duration;

use anyhow::{Result, bail};

use crate::database::Database;
use crate::settings::Settings;

const USAGE: &str = "usage: postgres-bench rate|send|latency|idle|takeover|snapshot RUNS SECONDS \
    NAME[:SETTING=NUMBER,…]…";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (command, runs, seconds, contenders) = match &arguments[..] {
        [command, database] if command == "member" => return members::serve(database).await,
        [command, runs, seconds, rest @ ..] if !rest.is_empty() => (command, runs, seconds, rest),
        _ => bail!(USAGE),
    };
    let (runs, duration) = (runs.parse()?, Duration::try_from_secs_f64(seconds.parse()?)?);
    let contenders = contenders.iter().map(|it| Settings::parse(it, duration));
    let contenders = contenders.collect::<Result<Vec<_>>>()?;
    if command == "snapshot" {
        return snapshot::run(runs, &contenders).await;
    }
    for run in 1..=runs {
        for settings in &contenders {
            let db = Database::create().await?;
            let figures = measure(command, &db, settings).await;
            db.remove().await?;
            println!("contender={} run={run} {}", settings.label(), figures?);
        }
    }
    Ok(())
}

async fn measure(command: &str, db: &Database, settings: &Settings) -> Result<String> {
    match (command, &*settings.name) {
        ("rate", "pg-boss") => peers::pg_boss(db, settings).await,
        ("rate", name) if name.starts_with("pgmq-") => peers::pgmq(db, settings).await,
        ("rate", _) => ours::rate(db, settings).await,
        ("send", _) => sending::cost(db, settings).await,
        ("latency", _) => sending::latency(db, settings).await,
        ("idle", _) => members::idle(db, settings).await,
        ("takeover", _) => members::takeover(db, settings).await,
        _ => bail!(USAGE),
    }
}
