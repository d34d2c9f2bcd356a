//! The read-only commands: `list` and `show`.

use std::cmp::Reverse;
use std::time::SystemTime;

use procession::dead_letter::{GroupLetters, Letter};
use procession::{Record, Timestamp};

use super::args::{Keys, Kind, LetterLog, Selection};
use super::open;
use crate::error::CliError;
use crate::location::Location;
use crate::output::table::Side::{Left, Right};
use crate::output::table::{Table, width};
use crate::output::{json, names, phrases};

/// One line per group, then the totals.
pub(super) async fn list(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
    json: bool,
) -> Result<String, CliError> {
    let letters = at.letters(open::read_only(at).await?);
    let list = open::select(&letters, kind, at, selection).await?;
    Ok(print_groups(at, selection, &list, json))
}

/// `list` is sorted by origin. JSON keeps that order, which scripts may rely on.
pub(super) fn print_groups(
    at: &LetterLog,
    selection: &Selection,
    list: &[GroupLetters],
    json: bool,
) -> String {
    if json {
        return list.iter().map(json::group).collect();
    }
    let mut newest_first = Vec::from_iter(list);
    newest_first.sort_by_key(|entry| Reverse((entry.head.at, entry.first)));
    let mut table = Table::new([
        ("KEY", Left),
        ("KIND", Left),
        ("RECORDS", Right),
        ("SUBSCRIPTION", Left),
        ("PARTITION", Right),
        ("OFFSET", Right),
        ("ATTEMPTS", Right),
        ("AGE", Right),
        ("ERROR", Left),
    ]);
    for entry in newest_first {
        let head = &entry.head;
        let state = match (entry.is_source_replaced(), entry.ordered) {
            (true, _) => ", source replaced",
            (false, true) => ", redrive pending",
            (false, false) => "",
        };
        let row = [
            names::of_group(entry.group.as_ref()),
            format!("{}{state}", entry.kind),
            entry.letters.to_string(),
            names::escaped(&entry.origin.subscription),
            entry.origin.partition.to_string(),
            head.stored.offset.to_string(),
            head.attempts.to_string(),
            age(head.at),
            names::escaped(head.error.as_deref().unwrap_or_default()),
        ];
        let tenant = entry.tenant.as_ref().filter(|_| selection.keys == Keys::All);
        table.row(
            row,
            tenant
                .map(|it| format!("tenant \"{}\"", open::tenant_name(it)))
                .into_iter()
                .chain(source(at, entry, list))
                .collect(),
        );
    }
    let (total, keys) = (phrases::records(list), phrases::count(list.len() as u64, "key"));
    // The part of an error that tells it from others, such as a status code, can be anywhere in it.
    format!("{}{total} in {keys}\n", table.print_whole(width()))
}

/// A group's records in order, with payloads, headers and errors.
pub(super) async fn show(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
    json: bool,
) -> Result<String, CliError> {
    let letters = at.letters(open::read_only(at).await?);
    let list = open::select(&letters, kind, at, selection).await?;
    let (mut lines, mut count) = (String::new(), 0);
    let mut table = Table::new([
        ("ID", Left),
        ("SUBSCRIPTION", Left),
        ("PARTITION", Right),
        ("OFFSET", Right),
        ("ATTEMPTS", Right),
        ("AGE", Right),
        ("PAYLOAD", Left),
    ]);
    for entry in &list {
        for (place, letter) in letters.show(entry).await? {
            count += 1;
            if json {
                lines += &json::letter(entry, place, &letter);
                continue;
            }
            let row = [
                format!("{}:{}", place.0, place.1),
                names::escaped(&letter.origin.subscription),
                letter.origin.partition.to_string(),
                letter.stored.offset.to_string(),
                letter.attempts.to_string(),
                age(letter.at),
                payload(&letter),
            ];
            let skipped = letter.skipped.then(|| "will be skipped on redrive".to_owned());
            let detail = letter.detail.iter().flat_map(|detail| detail.lines());
            let error = letter.error.as_deref().into_iter().chain(detail).map(names::escaped);
            let details = headers(&letter).into_iter().chain(error).chain(skipped);
            table.row(row, details.chain(source(at, entry, &list)).collect());
        }
    }
    if json {
        return Ok(lines);
    }
    let (count, group) = (phrases::count(count, "record"), phrases::groups(&list));
    Ok(format!("{}{count} of {group}, {}\n", table.print(width()), kind.word()))
}

/// Names the source where a subscription may have several.
fn source(at: &LetterLog, entry: &GroupLetters, list: &[GroupLetters]) -> Option<String> {
    let is_mixed = list.first().map(|it| it.origin.log) != list.last().map(|it| it.origin.log);
    let is_shown = is_mixed || matches!(at.location, Location::Kafka { .. });
    Some(format!("source {:?}", entry.source_name.as_ref().filter(|_| is_shown)?))
}

/// The record as its producer wrote it, or as it was superseded. An ordering key adds headers of its own.
pub(super) fn original(letter: &Letter) -> Record {
    match letter.ordering_key {
        Some(_) => letter.stored.original(),
        None => letter.stored.record.clone(),
    }
}

/// A line for each header, in the form that `supersede --header` takes.
fn headers(letter: &Letter) -> Vec<String> {
    let line = |(name, value): (&str, Option<&[u8]>)| match value {
        Some(value) => names::escaped(&format!("header {name}={}", names::text(value))),
        None => names::escaped(&format!("header {name} (no value)")),
    };
    original(letter).headers().iter().map(line).collect()
}

fn payload(letter: &Letter) -> String {
    let payload = letter.stored.record.payload();
    payload.map_or_else(|| "(tombstone)".to_owned(), |bytes| names::escaped(&names::text(bytes)))
}

/// The time since `at`, in a single unit.
fn age(at: Timestamp) -> String {
    let now = Timestamp::from(SystemTime::now()).as_millis();
    phrases::duration(now.saturating_sub(at.as_millis()).max(0).unsigned_abs() / 1000)
}
