//! `procession init`: creates the logs that a subscription needs in production, and prints its configuration.

mod config;
mod report;
mod source;

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use procession_core::production::Setup;

use self::report::Report;
use super::consume::{duration, retention};
use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::{Output, note};

/// Create the logs that a subscription needs in production, and print its configuration
///
/// It creates the park log NAME-parked beside LOG, and on Kafka also NAME-controls and NAME-progress. A missing file or
/// PostgreSQL source is created too; a source topic must exist. A Rust service finds the same logs with
/// `subscribe_for_production`.
///
/// It can be repeated, and changes no existing log. If one does not fit, or you lack a permission, it prints the
/// commands for an administrator and exits with code 1. The output contains no password.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession init kafka://broker:9093/orders --subscription billing --properties client.properties > procession.toml
  procession init 'postgres://app@localhost/shop?log=orders' --subscription billing > procession.toml")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription; on Kafka, the consumer group
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    subscription: String,
    /// End a request or command after this time, such as 8m, and fit the other settings to it; for calls of over 5 minutes
    #[arg(long, value_name = "TIME", value_parser = duration)]
    timeout: Option<Duration>,
    /// On Kafka, the retention of the park topic, if it is limited or cannot be read: a time such as 7d, or `unlimited`
    #[arg(long, value_name = "TIME", value_parser = retention)]
    park_retention: Option<Duration>,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let mut setup = Setup::new(&*args.subscription)?;
    if args.park_retention.is_some() {
        args.log.check_park_retention("--park-retention")?;
    }
    source::set_up(&args, &mut setup).await?;
    let report = Report::new(&setup, &args.log.location, config::text(&args));
    report.print_created();
    for adaptation in setup.adaptations() {
        note(adaptation);
    }
    out.report(&report, &report.config)?;
    match setup.problems() {
        [] => Ok(()),
        _ => Err(setup.to_string().into()),
    }
}
