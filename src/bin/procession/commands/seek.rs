//! `procession seek`: moves a subscription to another position.

use procession::admin::messages::SeekCounts;
use procession::offsets::{PartitionSeek, SubscriptionOffsets};
use procession::{Offset, Partition, SeekTo};
use serde::Serialize;

use super::subscriptions::{Subscriptions, change};
use crate::error::CliError;
use crate::location::LogArgs;
use crate::output::table::{Side, Table};
use crate::output::{Output, json, note};

/// Move a subscription to the earliest or latest record, an offset or a time
///
/// Prints the old and new positions and the number of records that would repeat or be dropped. It moves only with
/// --execute, which is refused while the subscription has members.
///
/// Every record from the new position on is delivered again, even if it was parked or dead-lettered;
/// a `supersede` or `skip` of it then no longer applies.
/// Groups that are parked below the new position stay parked. A partition with other unfinished records below the
/// position resumes at the oldest of them, unless you seek to `latest` or add --drop-unfinished.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  procession seek data/orders --subscription billing --to -1h
  procession seek data/orders --subscription billing --to 1042 --partition 3 --execute
  procession seek kafka://localhost:9092/orders --subscription billing --to 2026-03-01T08:00:00Z")]
pub(crate) struct Args {
    #[command(flatten)]
    log: LogArgs,
    /// The subscription to move
    #[arg(long, value_name = "NAME")]
    subscription: String,
    /// `earliest`, `latest`, an offset, an RFC 3339 time, a date (at 00:00 UTC), or a time before now such as -1h
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: SeekTo,
    /// Move only this partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Drop the unfinished records below the position, so that they never run
    #[arg(long, conflicts_with = "replay")]
    drop_unfinished: bool,
    /// Never move forward, and refuse a partition without a committed offset
    #[arg(long)]
    replay: bool,
    /// Commit the new positions
    #[arg(long)]
    execute: bool,
}

/// A line of JSON.
#[derive(Debug, Serialize)]
struct Row<'a> {
    subscription: &'a str,
    partition: u32,
    from: Option<u64>,
    to: u64,
    /// The requested offset, if a replay resumes below it.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<u64>,
    end: u64,
    /// Only a dry run has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    counts: Option<SeekCounts>,
    executed: bool,
}

pub(crate) async fn run(args: Args, out: Output) -> Result<(), CliError> {
    let Args { log, subscription, to, partition, drop_unfinished, replay, execute } = &args;
    let request = |offsets: SubscriptionOffsets| {
        let seek = match (replay, drop_unfinished) {
            (true, _) => offsets.seek(*to).replay(),
            (_, true) => offsets.seek(*to).drop_unfinished(),
            _ => offsets.seek(*to),
        };
        match partition {
            Some(number) => seek.partition(Partition::new(*number)),
            None => seek,
        }
    };
    let seeks = match execute {
        true => change(log, subscription, async |offsets| request(offsets).execute().await).await?,
        false => request(Subscriptions::open(log).await?.offsets(subscription)).dry_run().await?,
    };
    let row = |seek: &PartitionSeek| Row {
        subscription,
        partition: seek.partition.get(),
        from: seek.from.map(Offset::get),
        to: seek.to.get(),
        target: (seek.to < seek.target).then_some(seek.target.get()),
        end: seek.end.get(),
        counts: seek.counts.map(Into::into),
        executed: *execute,
    };
    let rows: Vec<_> = seeks.iter().map(row).collect();
    let drops = *drop_unfinished || *to == SeekTo::Latest && !replay;
    note_unfinished(rows.iter().map(|row| (row.from, row.to, row.target)), drops, *execute);
    if seeks.iter().any(|seek| seek.from.is_some_and(|from| seek.to < from)) {
        note(
            &"a SQL inbox skips the records that it has already applied; to apply them again, run \
             `procession admin seek --forget`, or call `Inbox::seek` or `Inbox::forget`; an HTTP receiver that stores ids must delete those too",
        );
    }
    out.print(&if out.is_json() {
        rows.iter().map(json::line).collect()
    } else {
        text(&args, &rows, drops)
    })
}

fn text(Args { subscription, to, execute, .. }: &Args, rows: &[Row<'_>], drops: bool) -> String {
    let [a, b, c, d] = ["PARTITION", "FROM", "TO", "END"].map(|head| (head, Side::Right));
    let mut table = Table::new([a, b, c, d, ("CHANGE", Side::Left)]);
    for Row { partition, from, to, target, end, .. } in rows {
        let change = change_of(*from, *to, *target);
        let from = from.map_or_else(|| "-".to_owned(), |from| from.to_string());
        table.row(
            [partition.to_string(), from, to.to_string(), end.to_string(), change],
            Vec::new(),
        );
    }
    let verb = if rows.iter().all(|row| row.from.is_none()) { "create" } else { "move" };
    let result = match execute {
        true => {
            format!("{verb}d subscription {subscription:?}; its next run starts at the new offsets")
        }
        false => format!(
            "dry run; to {verb} subscription {subscription:?}, stop its members and add --execute"
        ),
    };
    let counts =
        SeekCounts::total(rows.iter().filter(|row| row.from.is_some()).map(|row| row.counts));
    let counts =
        counts.map(|counts| describe_counts(counts, *to, drops, *execute)).unwrap_or_default();
    format!("{}{counts}{result}\n", table.print(None))
}

/// A line with the counts of a seek. `drops` says whether it passes unfinished records.
pub(super) fn describe_counts(
    counts: SeekCounts,
    to: SeekTo,
    drops: bool,
    execute: bool,
) -> String {
    let moves_on = drops && to == SeekTo::Latest && !execute;
    format!("{counts}{}\n", if moves_on { ", and any that arrive before the seek" } else { "" })
}

/// Says what becomes of the unfinished records below the target. Each move has a partition's old and new offset, and
/// the requested one if it resumes below that.
pub(super) fn note_unfinished(
    moves: impl Iterator<Item = (Option<u64>, u64, Option<u64>)>,
    drops: bool,
    execute: bool,
) {
    let affected = moves.filter(|(from, to, target)| match drops {
        true => from.is_some_and(|from| from < *to),
        false => target.is_some(),
    });
    let partitions = affected.count();
    if partitions == 0 {
        return;
    }
    let (verb, remedy) = match (drops, execute) {
        (true, true) => {
            ("has dropped", "; to run them, seek each such partition back to its offset in FROM")
        }
        (true, false) => ("would drop", ""),
        (false, _) => ("keeps", "; to drop them, add --drop-unfinished"),
    };
    let s = if partitions == 1 { "" } else { "s" };
    note(&format!(
        "this seek {verb} the unfinished records below the target in {partitions} partition{s}{remedy}"
    ));
}

/// How far a partition moves. `target` is the requested offset, if a replay resumes below it.
pub(super) fn change_of(from: Option<u64>, to: u64, target: Option<u64>) -> String {
    if let Some(target) = target {
        return format!(
            "oldest unfinished record, {} before the target; the finished ones run again",
            target - to
        );
    }
    match from {
        None => "new".to_owned(),
        Some(from) if from > to => format!("back {}", from - to),
        Some(from) if from < to => format!("forward {}", to - from),
        Some(_) => "same offset".to_owned(),
    }
}
