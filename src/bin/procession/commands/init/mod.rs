//! `procession init`: creates the logs that a subscription needs in production, and prints its configuration.

mod config;
#[cfg(feature = "kafka")]
mod kafka;
mod report;
mod stored;

use clap::builder::NonEmptyStringValueParser;

use self::report::{Report, Role};
use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::Output;

/// Create the logs that a subscription needs in production, and print its configuration
///
/// It creates the park log NAME-parked beside LOG, and on Kafka also NAME-controls and NAME-progress. A missing file or
/// PostgreSQL source is created too; a source topic must exist.
///
/// It can be repeated, and changes no existing log. If one does not fit, or you may not create topics, it prints the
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
}

impl Args {
    /// The name of the log with this role, in characters that every backend accepts. Two subscriptions may get the same
    /// name, and can then share the log.
    fn name_of(&self, role: Role) -> String {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        let stem: String = self
            .subscription
            .chars()
            .map(|c| if is_valid(c) { c } else { '_' })
            .take(200)
            .collect();
        format!("{stem}-{}", role.suffix())
    }
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let mut report = Report::default();
    match &args.log.location {
        #[cfg(feature = "kafka")]
        crate::location::Location::Kafka { brokers, .. } => {
            kafka::set_up(&args, brokers, &mut report).await?;
        }
        _ => stored::set_up(&args, &mut report).await?,
    }
    report.config = config::text(&args, &report.logs);
    out.report(&report, &report.config)?;
    report.result()
}
