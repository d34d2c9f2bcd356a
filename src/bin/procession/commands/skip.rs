//! `procession skip`: marks one record as finished.

use procession::offsets::SkippedRecord;
use procession::{Offset, Partition};
use serde::Serialize;

use super::subscriptions::{Subscriptions, change};
use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::{Output, names};

/// The number of characters of the payload that are shown.
const PREVIEW_MAX: usize = 200;

/// Mark the record that stops a consumer as finished, without running it
///
/// Prints the record, and skips it only with --execute, which is refused while the subscription has members. No other
/// record is skipped or repeated. For a parked record, use `procession parked skip`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  procession skip data/orders --subscription billing --partition 3 --offset 1042 --execute")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription that skips the record
    #[arg(long, value_name = "NAME")]
    subscription: String,
    /// The record's partition, from the consumer's error or `procession explain`
    #[arg(long, value_name = "N")]
    partition: u32,
    /// The record's offset
    #[arg(long, value_name = "OFFSET")]
    offset: u64,
    /// Commit the record as finished
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Serialize)]
struct Report<'a> {
    subscription: &'a str,
    partition: u32,
    offset: u64,
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_key: Option<String>,
    was_finished: bool,
    /// The committed offset after the skip.
    committed: u64,
    executed: bool,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let Args { ref log, ref subscription, partition, offset, execute } = args;
    let (in_partition, at) = (Partition::new(partition), Offset::new(offset));
    let SkippedRecord { stored, was_finished, next, .. } = match execute {
        true => {
            change(log, subscription, async |it| it.skip(in_partition, at).execute().await).await?
        }
        false => {
            Subscriptions::open(log)
                .await?
                .offsets(subscription)
                .skip(in_partition, at)
                .dry_run()
                .await?
        }
    };
    let bytes = stored.payload();
    let payload = String::from_utf8_lossy(bytes);
    let preview: String = payload.chars().take(PREVIEW_MAX).collect();
    let rest = if preview.len() < payload.len() { "…" } else { "" };
    let result = match (was_finished, execute) {
        (true, _) => format!(
            "nothing to skip; subscription {subscription:?} has already finished or parked it"
        ),
        (false, true) => format!("skipped; subscription {subscription:?} will not run it"),
        (false, false) => {
            format!(
                "dry run; to skip it, stop the members of subscription {subscription:?} and add --execute, or use `procession admin skip`"
            )
        }
    };
    let text = format!(
        "the record of {} at partition {partition}, offset {offset}: {}{rest}\n{result}\n",
        names::quoted(stored.key()),
        names::escaped(&preview)
    );
    let key = stored.key().map(names::json_key);
    let committed = next.get();
    out.report(
        &Report {
            subscription,
            partition,
            offset,
            key,
            exact_key: stored.key().and_then(names::json_exact_key),
            was_finished,
            committed,
            executed: execute,
        },
        &text,
    )
}
