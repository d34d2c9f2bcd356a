//! `procession remove-subscription`: deletes the progress of a subscription.

use procession::{AnyLog, ErrorKind};
use procession_core::LETTERS_SUBSCRIPTION;
use serde::Serialize;

use super::subscriptions::Subscriptions;
use crate::error::CliError;
use crate::location::{IfMissing, Location, LogArgs, migrate_if_unreadable};
use crate::output::Output;

const ON_KAFKA: &str = "cannot remove a subscription of a Kafka topic, where it does not hold back retention; \
                        delete its consumer group with `kafka-consumer-groups.sh --delete`, and its \
                        controls topic, which has a copy of the offsets";

/// Delete the progress of a subscription, so that it no longer holds back retention
///
/// Changes nothing without --execute, which is refused while the subscription has members. It cannot be undone:
/// retention may then remove the records that the subscription has not finished, and if it runs again, it starts as a
/// new one. For file and PostgreSQL logs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  procession remove-subscription data/orders --subscription look --execute")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription to remove
    #[arg(long, value_name = "NAME")]
    subscription: String,
    /// Delete its progress
    #[arg(long)]
    execute: bool,
}

/// The line of JSON.
#[derive(Debug, Serialize)]
struct Report<'a> {
    subscription: &'a str,
    executed: bool,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let Args { ref log, ref subscription, execute } = args;
    if matches!(log.location, Location::Kafka { .. }) {
        return Err(ON_KAFKA.into());
    }
    if subscription == LETTERS_SUBSCRIPTION {
        return Err(
            "this subscription keeps the unfinished letters of the log; redrive those instead"
                .into(),
        );
    }
    if execute {
        migrate_if_unreadable(&log.location).await?;
    }
    if !Subscriptions::open(log).await?.names(None).await?.contains(&**subscription) {
        return Err(format!(
            "subscription {subscription:?} has no committed progress in this log; `procession status` lists those that do"
        )
        .into());
    }
    let text = if execute {
        remove(log, subscription).await?;
        format!("removed subscription {subscription:?}\n")
    } else {
        format!(
            "dry run; to delete the progress of subscription {subscription:?}, stop its members and add --execute; \
             retention may then remove the records that it has not finished\n"
        )
    };
    out.report(&Report { subscription, executed: execute }, &text)
}

async fn remove(log: &LogArgs, name: &str) -> Result<(), CliError> {
    let if_locked = "If that is a running application, stop it first, or call `FileLog::remove_subscription` inside it.";
    let log = log.write(IfMissing::Fail, if_locked).await?;
    let removed = match &log {
        AnyLog::File(log) => log.remove_subscription(name).await,
        #[cfg(feature = "postgres")]
        AnyLog::Postgres(log) => log.remove_subscription(name).await,
        _ => return Err(ON_KAFKA.into()),
    };
    removed.map_err(|error| match error.kind() {
        ErrorKind::Locked => CliError::from(format!(
            "cannot remove subscription {name:?}: it has members; stop them first; `procession status` lists them"
        )),
        _ => error.into(),
    })?;
    Ok(log.close().await?)
}
