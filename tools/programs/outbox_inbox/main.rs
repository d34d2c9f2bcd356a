//! Carries events from one table to another through an outbox, a log and an inbox: once, and in order per case.
//!
//! ```sh
//! cargo run --release --features sqlite --example outbox_inbox -- --dir target/permits
//! cargo run --release --features sqlite,postgres,kafka --example outbox_inbox -- --dir target/permits \
//!     --database postgres://localhost/permits --log kafka://localhost:9092/permits
//! cargo run --release --features sqlite,postgres --example outbox_inbox -- --dir target/permits \
//!     --database postgres://localhost/permits --direct
//! ```
//!
//! Kill it at any point and run it again: it resumes. `pipeline.rs` is the part to copy, or `direct.rs` for
//! PostgreSQL alone.

#![allow(clippy::duplicate_mod, reason = "`pipeline.rs` is compiled once for each database")]

mod events;
mod logs;
#[cfg(feature = "postgres")]
mod postgres;
mod sqlite;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use procession::BoxError;

/// Carry the events of a CSV file from a source table through an outbox, a log and an inbox into the table `effects`
#[derive(Parser)]
#[command(name = "outbox_inbox")]
struct Args {
    /// The folder for the default database and log; reuse it to resume. Concurrent processes each need their own
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The events in order, with the columns `case`, `activity` and `timestamp` (default: the permit events)
    #[arg(long, value_name = "CSV")]
    data: Option<PathBuf>,
    /// `sqlite:PATH` or `postgres://USER@HOST:PORT/DATABASE` (default: DIR/app.db)
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// A folder, `file:PATH`, `kafka://HOST:PORT/TOPIC` or `postgres://…?log=NAME`; created if it does not exist
    /// (default: DIR/log)
    #[arg(long, value_name = "LOG")]
    log: Option<String>,
    /// Send to a log in the PostgreSQL database itself, without an outbox and a relay
    #[arg(long, conflicts_with = "log")]
    direct: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(std::io::stderr)
        .init();
    match run(Args::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let mut message = error.to_string();
            for cause in std::iter::successors(error.source(), |cause| cause.source()) {
                // Some errors already include their cause.
                if !message.contains(&cause.to_string()) {
                    message = format!("{message}: {cause}");
                }
            }
            eprintln!("outbox_inbox: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether `effects` matches the file.
async fn run(Args { dir, data, database, log, direct }: Args) -> Result<bool, BoxError> {
    let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/data/permits.csv");
    let data = data.unwrap_or_else(|| shipped.into());
    let events =
        events::read(&data).map_err(|error| format!("cannot read {}: {error}", data.display()))?;
    std::fs::create_dir_all(&dir)
        .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let log = Box::pin(logs::open(log.as_deref(), &dir));

    let url = database.as_deref();
    let effects = match url.map(|url| url.split_once(':').unwrap_or_default().0) {
        None | Some("sqlite") if direct => {
            return Err("--direct needs --database postgres://…".into());
        }
        None | Some("sqlite") => {
            let pool = sqlite::connect(url, &dir).await?;
            Box::pin(sqlite::pipeline::run(&pool, log.await?, &events)).await?
        }
        #[cfg(feature = "postgres")]
        Some("postgres" | "postgresql") => {
            let pool = postgres::connect(url.unwrap_or_default()).await?;
            if direct {
                Box::pin(postgres::direct::run(&pool, &events)).await?
            } else {
                Box::pin(postgres::pipeline::run(&pool, log.await?, &events)).await?
            }
        }
        #[cfg(not(feature = "postgres"))]
        Some("postgres" | "postgresql") => {
            return Err("this build has no PostgreSQL support; add `--features postgres`".into());
        }
        Some(_) => return Err("unsupported --database; use sqlite:PATH or postgres://…".into()),
    };

    let [lost, duplicated, reordered] = events::compare(&events, &effects);
    let (events, effects) = (events.len(), effects.len());
    println!(
        "events={events} lost={lost} duplicated={duplicated} reordered={reordered} effects={effects}"
    );
    Ok(lost + duplicated + reordered == 0)
}
