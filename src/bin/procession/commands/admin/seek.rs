//! `procession admin seek` and `skip`: move a subscription while it runs.

use procession::SeekTo;
use serde_json::Value;

use super::answer::{items, key, require_complete, text, words};
use super::server::{Query, Server};
use crate::commands::seek::{change_of, note_unfinished};
use crate::error::CliError;
use crate::output::names::{self, shell_word};
use crate::output::table::{Side, Table};
use crate::output::{Output, note};

/// Move the running subscription to the earliest or latest record, an offset or a time
///
/// Prints the old and new positions of all logs, and changes them only with --execute. A partition with unfinished
/// records below the position resumes at the oldest of them, unless you seek to `latest` or add --drop-unfinished. The
/// exit code is 1 if a partition is not moved.
#[derive(Debug, clap::Args)]
pub(super) struct SeekArgs {
    /// `earliest`, `latest`, an offset, an RFC 3339 time, a date (at 00:00 UTC), or a time before now such as -1h
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: SeekTo,
    /// Move only this log
    #[arg(long, value_name = "NAME")]
    log: Option<String>,
    /// Move only this partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Drop the unfinished records below the position, so that they never run
    #[arg(long, conflicts_with = "replay")]
    drop_unfinished: bool,
    /// Never move forward, not even to `latest`
    #[arg(long)]
    replay: bool,
    /// Make the SQL inbox forget the replayed records, so that it applies them again
    #[arg(long)]
    forget: bool,
    /// Move the partitions
    #[arg(long)]
    execute: bool,
}

/// Mark one record as finished while the subscription runs
///
/// Names the record's key, and skips it only with --execute.
#[derive(Debug, clap::Args)]
pub(super) struct SkipArgs {
    /// The record's log, if the subscription has several
    #[arg(long, value_name = "NAME")]
    log: Option<String>,
    /// The record's partition, from `procession admin status` or `explain`
    #[arg(long, value_name = "N")]
    partition: u32,
    /// The record's offset
    #[arg(long, value_name = "OFFSET")]
    offset: u64,
    /// Skip the record
    #[arg(long)]
    execute: bool,
}

pub(super) fn seek(server: &Server, args: &SeekArgs, out: Output) -> Result<(), CliError> {
    let SeekArgs { to, ref log, partition, drop_unfinished, replay, forget, execute } = *args;
    let drops = drop_unfinished || to == SeekTo::Latest && !replay;
    let query = Query::default().with("to", to).optional("log", log.as_ref());
    let query = query.optional("partition", partition).flag("forget", forget);
    // A server of 0.1 drops unfinished records without `replay`.
    let query = query.flag("replay", !drops).flag("drop_unfinished", drop_unfinished);
    let answer = server.post("seek", query.flag("execute", execute))?;
    let [a, b, c, d] = ["PARTITION", "FROM", "TO", "END"].map(|head| (head, Side::Right));
    let mut table = Table::new([("LOG", Side::Left), a, b, c, d, ("CHANGE", Side::Left)]);
    let rows = items(&answer["partitions"]);
    for row in rows {
        let change = match row["to"].as_u64().filter(|_| row["moved"] == true) {
            Some(to) => change_of(row["from"].as_u64(), to, row["target"].as_u64()),
            None if row["reason"] == "unknown" => "unknown".to_owned(),
            None => format!("not moved: {}", words(&row["reason"])),
        };
        let [log, a, b, c, d] = ["log", "partition", "from", "to", "end"].map(|it| text(&row[it]));
        table.row([log, a, b, c, d, change], Vec::new());
    }
    // With the resolved time, so that the command does what the table shows.
    let mut again = format!("seek --to {to}");
    if let Some(log) = log {
        again.push_str(&format!(" --log={}", shell_word(log)));
    }
    if let Some(number) = partition {
        again.push_str(&format!(" --partition {number}"));
    }
    let flags =
        [(drop_unfinished, " --drop-unfinished"), (replay, " --replay"), (forget, " --forget")];
    again.extend(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)));
    let moved: Vec<_> = rows.iter().filter(|row| row["moved"] == true).collect();
    let moves = moved.iter().filter_map(|row| {
        Some((row["from"].as_u64(), row["to"].as_u64()?, row["target"].as_u64()))
    });
    note_unfinished(moves, drops, execute);
    let result = match execute {
        true => format!("moved {} of {} partitions to {to}", moved.len(), rows.len()),
        false => format!("dry run; to move them, run: {} --execute", server.command(&again)),
    };
    out.report(&answer, &format!("{}{result}\n", table.print(None)))?;
    finish(&answer, execute)
}

pub(super) fn skip(server: &Server, args: &SkipArgs, out: Output) -> Result<(), CliError> {
    let SkipArgs { ref log, partition, offset, execute } = *args;
    let query = Query::default().optional("log", log.as_ref()).with("partition", partition);
    let answer = server.post("skip", query.with("offset", offset).flag("execute", execute))?;
    let record = &answer["record"];
    let result = match (record["was_finished"] == true, execute) {
        (true, _) => "nothing to skip; it is finished or parked already",
        (false, true) => "skipped",
        (false, false) => "dry run; to skip it, add --execute",
    };
    let key = names::quoted(key(&record["key"]).as_ref());
    let lines =
        format!("the record of {key} at partition {partition}, offset {offset}: {result}\n");
    out.report(&answer, if record.is_null() { "" } else { &lines })?;
    finish(&answer, execute)
}

/// Prints the notes of the server, and fails with the partitions that are not moved.
fn finish(answer: &Value, execute: bool) -> Result<(), CliError> {
    items(&answer["notes"]).iter().for_each(|it| note(&text(it)));
    let describe = |row: &Value| {
        let verb = match (execute, row["reason"] == "unknown") {
            (true, true) => "may not have been",
            (true, false) => "was not",
            (false, _) => "would not be",
        };
        let [partition, log, detail] = ["partition", "log", "detail"].map(|it| text(&row[it]));
        format!("partition {partition} of log \"{log}\" {verb} moved: {detail}")
    };
    let left = items(&answer["partitions"]).iter().filter(|row| row["moved"] != true);
    match left.map(describe).collect::<Vec<_>>() {
        lines if lines.is_empty() => require_complete(answer),
        lines => Err(lines.join("\n").into()),
    }
}
