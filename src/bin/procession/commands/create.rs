//! `procession create`: creates a log.

use std::num::NonZeroU32;

use procession::{AnyLog, Log};
use serde::Serialize;

use super::retention::{Limits, Retention};
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs};
use crate::output::{Output, note, phrases};

/// Create a file or PostgreSQL log, unless it exists, and set its retention
///
/// In PostgreSQL it also installs or upgrades the tables, as `migrate` does.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession create 'postgres://app@localhost/shop?log=orders' --retain-for 7d
  procession create data/orders --partitions 16 --retain-bytes 10GiB")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The partition count of a new log [default: 8]
    #[arg(long, value_name = "N")]
    partitions: Option<NonZeroU32>,
    #[command(flatten)]
    limits: Limits,
}

/// The line of JSON.
#[derive(Debug, Serialize)]
struct Report {
    partitions: NonZeroU32,
    #[serde(flatten)]
    retention: Retention,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let log = open(&args).await?;
    let info = log.info();
    log.close().await?;
    if args.partitions.is_some_and(|it| it != info.partitions) {
        note(&"the log exists with another partition count; change that with `procession resize`");
    }
    let retention = args.limits.apply(&args.log).await?;
    let count = phrases::count(info.partitions.get().into(), "partition");
    let text = format!("log {:?} has {count}\n{retention}", info.name);
    out.report(&Report { partitions: info.partitions, retention }, &text)
}

async fn open(args: &Args) -> Result<AnyLog, CliError> {
    match &args.log.location {
        Location::Kafka { .. } => {
            Err("cannot create a Kafka topic; use `kafka-topics.sh --create`".into())
        }
        // `write` would warn that the log was missing.
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => {
            procession_postgres::setup::refuse_second_installation(&url.0).await?;
            let mut options = procession::PostgresLog::connect(&url.0);
            if let Some(count) = args.partitions {
                options = options.partitions(count.get());
            }
            Ok(options.await?.into())
        }
        _ => {
            let if_locked = "The log exists. `procession retention` needs no lock.";
            args.log.write(IfMissing::Create(args.partitions), if_locked).await
        }
    }
}
