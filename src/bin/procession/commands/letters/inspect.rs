//! The read-only commands: `list`, `show`, and the dry run of `redrive`.

use std::cmp::Reverse;
use std::time::SystemTime;

use procession::{GroupLetters, Letter, Timestamp};

use super::args::{Keys, Kind, LetterLog, Selection};
use super::open;
use super::sources::redrivable;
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

/// The list of the groups that a redrive would select. Fails where the redrive would be refused.
pub(super) async fn plan_redrive(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
    json: bool,
) -> Result<String, CliError> {
    let letters = at.letters(open::read_only(at).await?);
    let (list, left) =
        redrivable(&letters, at, open::select_to_change(&letters, kind, at, selection).await?)
            .await?;
    let groups = print_groups(at, selection, &list, json);
    Ok(match json {
        true => groups,
        false => format!("{groups}dry run{left}; to redrive them, omit --dry-run\n"),
    })
}

/// `list` is sorted by origin. JSON keeps that order, which scripts may rely on.
fn print_groups(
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

/// A group's records in order, with payloads and errors.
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
            let error = letter.error.iter().chain(&letter.detail).map(|text| names::escaped(text));
            table.row(row, error.chain(skipped).chain(source(at, entry, &list)).collect());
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

fn payload(letter: &Letter) -> String {
    let payload = letter.stored.record.payload();
    payload.map_or_else(|| "(tombstone)".to_owned(), |bytes| names::escaped(&names::text(bytes)))
}

/// The time since `at`, in a single unit.
fn age(at: Timestamp) -> String {
    let now = Timestamp::from(SystemTime::now()).as_millis();
    let seconds = now.saturating_sub(at.as_millis()).max(0) / 1000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} d", seconds / 86_400),
    }
}
