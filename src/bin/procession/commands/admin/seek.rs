//! `procession admin seek` and `skip`: move a subscription while it runs.

use procession::SeekTo;
use procession::admin::messages::{PartitionMove, SeekReport};
use procession::offsets::NotMoved;

use super::answer::{Answer, print_notes, require_complete, text};
use super::server::{Query, Server};
use crate::commands::seek::{change_of, describe_counts, note_unfinished};
use crate::error::CliError;
use crate::output::Output;
use crate::output::names::{self, shell_word};
use crate::output::table::{Side, Table};

const NOT_COUNTED: &str = "the records that repeat or are dropped could not be counted";

/// Move the running subscription to the earliest or latest record, an offset or a time
///
/// Prints the old and new positions of all logs and the number of records that would repeat or be dropped, and moves
/// only with --execute. A partition with unfinished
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
    let answer: Answer<SeekReport> = server.post("seek", query.flag("execute", execute))?;
    let [a, b, c, d] = ["PARTITION", "FROM", "TO", "END"].map(|head| (head, Side::Right));
    let mut table = Table::new([("LOG", Side::Left), a, b, c, d, ("CHANGE", Side::Left)]);
    let rows = &answer.partitions;
    for row in rows {
        let change = match row.to.filter(|_| row.moved) {
            Some(to) => change_of(row.from, to, row.target),
            None if row.is_left_as(NotMoved::Unknown) => "unknown".to_owned(),
            None => format!("not moved: {}", text(row.reason.as_ref()).replace('_', " ")),
        };
        let [from, to, end] = [row.from, row.to, row.end].map(text);
        table.row(
            [names::escaped(&row.log), row.partition.to_string(), from, to, end, change],
            Vec::new(),
        );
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
    let moved: Vec<_> = rows.iter().filter(|row| row.moved).collect();
    let moves = moved.iter().filter_map(|row| Some((row.from, row.to?, row.target)));
    note_unfinished(moves, drops, execute);
    let counts = match answer.counts {
        Some(counts) => describe_counts(counts, to, drops, execute),
        None if moved.is_empty() => String::new(),
        None => format!("{NOT_COUNTED}\n"),
    };
    let result = match execute {
        true => format!("moved {} of {} partitions to {to}", moved.len(), rows.len()),
        false if moved.is_empty() => "dry run; no partition can be moved".to_owned(),
        false => format!("dry run; to move them, run: {} --execute", server.command(&again)),
    };
    out.report(&answer, &format!("{}{counts}{result}\n", table.print(None)))?;
    finish(&answer, execute)
}

pub(super) fn skip(server: &Server, args: &SkipArgs, out: Output) -> Result<(), CliError> {
    let SkipArgs { ref log, partition, offset, execute } = *args;
    let query = Query::default().optional("log", log.as_ref()).with("partition", partition);
    let answer: Answer<SeekReport> =
        server.post("skip", query.with("offset", offset).flag("execute", execute))?;
    let lines = answer.record.iter().flatten().map(|record| {
        let result = match (record.was_finished, execute) {
            (true, _) => "nothing to skip; it is finished or parked already",
            (false, true) => "skipped",
            (false, false) => "dry run; to skip it, add --execute",
        };
        let key = names::quoted(record.key.as_ref());
        format!("the record of {key} at partition {partition}, offset {offset}: {result}\n")
    });
    out.report(&answer, &lines.collect::<String>())?;
    finish(&answer, execute)
}

/// Prints the notes of the server, and fails with the partitions that are not moved.
fn finish(answer: &SeekReport, execute: bool) -> Result<(), CliError> {
    print_notes(&answer.notes);
    let describe = |row: &PartitionMove| {
        let verb = match (execute, row.is_left_as(NotMoved::Unknown)) {
            (true, true) => "may not have been",
            (true, false) => "was not",
            (false, _) => "would not be",
        };
        let (log, detail) = (names::escaped(&row.log), text(row.detail.as_ref()));
        format!("partition {} of log \"{log}\" {verb} moved: {detail}", row.partition)
    };
    match answer.partitions.iter().filter(|row| !row.moved).map(describe).collect::<Vec<_>>() {
        lines if lines.is_empty() => require_complete(answer.complete, answer.error.as_ref()),
        lines => Err(lines.join("\n").into()),
    }
}
