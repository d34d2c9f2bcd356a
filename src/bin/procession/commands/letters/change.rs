//! The commands that write: each appends a request to the log, which the subscription applies at once if
//! it is running, and otherwise when it next runs.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, Write};

use futures::future::try_join_all;
use procession::{
    AnyLog, Budget, Error, ErrorKind, GroupLetters, Letter, Letters, Log, Offset, Partition, Want,
};
use serde::Serialize;

use super::args::{Kind, LetterLog, Selection};
use super::open;
use super::sources::redrivable;
use crate::error::CliError;
use crate::output::phrases::{count, groups, next_run, on_redrive, records, source};

/// The groups and records that a command applied to. Field names are stable.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    keys: usize,
    /// The former name of `keys`.
    groups: usize,
    records: u64,
    pub(super) message: String,
}

impl Change {
    fn of(list: &[GroupLetters], message: String) -> Self {
        let records = list.iter().map(|group| group.letters).sum();
        Self { keys: list.len(), groups: list.len(), records, message }
    }

    const fn of_one(message: String) -> Self {
        Self { keys: 1, groups: 1, records: 1, message }
    }
}

pub(super) async fn redrive(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let (list, left) =
        redrivable(&letters, at, open::select_to_change(&letters, kind, at, selection).await?)
            .await?;
    finish(try_join_all(list.iter().map(|entry| letters.redrive(entry))).await, &log).await?;
    let (total, group) = (records(&list), groups(&list));
    Ok(Change::of(
        &list,
        format!("{total} of {group} will be redriven {}{left}", when(&log, &list)),
    ))
}

/// Redrives only the newest record of one key.
pub(super) async fn redrive_newest(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let (list, left) =
        redrivable(&letters, at, open::select_to_change(&letters, kind, at, selection).await?)
            .await?;
    let first = &list[0];
    if list.iter().any(|it| it.group != first.group) {
        return Err("nothing was redriven, because several keys have this name; pass an `exact_key` of `list --json`".into());
    }
    let mut sources: Vec<_> = list.iter().collect();
    sources.dedup_by_key(|entry| entry.origin.log);
    let skipped = match try_join_all(sources.into_iter().map(|it| letters.redrive_newest(it))).await
    {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Err(error.into()),
        result => finish(result, &log).await?,
    };
    let (older, next) = (count(skipped.iter().sum(), "older record"), when(&log, &list));
    let message = format!(
        "the newest record of {} will be redriven {next}; dropped {older}{left}",
        groups(&list)
    );
    Ok(Change::of(&list, message))
}

/// Asks for confirmation unless `yes` is set.
pub(super) async fn discard(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
    yes: bool,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let list = open::select_to_change(&at.letters(log.clone()), kind, at, selection).await?;
    let total = records(&list);
    let group = groups(&list) + &several_sources(&list);
    let log = if yes {
        log
    } else {
        // The lock would keep the application from starting while the question is open.
        log.close().await?;
        if !confirm(&format!("Discard {total} of {group}, so that they never run?")) {
            return Err("nothing was discarded; answer `y` or pass `--yes` to confirm".into());
        }
        open::for_writing(at).await?
    };
    let letters = at.letters(log.clone());
    if !yes {
        // A consumer may have parked more records meanwhile.
        let current = letters.list().await?;
        let current: HashSet<_> =
            current.iter().map(|entry| (entry.first, entry.letters)).collect();
        if !list.iter().all(|entry| current.contains(&(entry.first, entry.letters))) {
            return Err(format!(
                "nothing was discarded, because the records of {group} changed meanwhile; repeat the command"
            )
            .into());
        }
    }
    finish(try_join_all(list.iter().map(|entry| letters.discard(entry))).await, &log).await?;
    let held: Vec<_> = list.iter().filter(|entry| entry.kind.holds()).cloned().collect();
    let newer = match held.is_empty() {
        true => String::new(),
        false => format!("; newer records of {} will run {}", groups(&held), when(&log, &held)),
    };
    Ok(Change::of(&list, format!("discarded {total} of {group}{newer}")))
}

pub(super) async fn release(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let mut list = open::select_to_change(&letters, kind, at, selection).await?;
    let group = groups(&list);
    list.retain(|entry| entry.kind.holds());
    if list.is_empty() {
        return Err(format!(
            "cannot release {group}: it is not held, so its newer records already run"
        )
        .into());
    }
    finish(try_join_all(list.iter().map(|entry| letters.bypass(entry))).await, &log).await?;
    let (total, next) = (records(&list), when(&log, &list));
    let message = format!("newer records of {group} will run {next}; kept {total} as dead letters");
    Ok(Change::of(&list, message))
}

pub(super) async fn skip(
    kind: Kind,
    at: &LetterLog,
    place: (Partition, Offset),
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let (entry, letter) = find(&log, &letters, kind, at, place).await?;
    finish(letters.skip(place).await, &log).await?;
    Ok(Change::of_one(format!("{} will be skipped {}", source(&letter), on_redrive(entry))))
}

/// A `payload` of `None` is a tombstone.
pub(super) async fn supersede(
    kind: Kind,
    at: &LetterLog,
    place: (Partition, Offset),
    payload: Option<Vec<u8>>,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let (entry, letter) = find(&log, &letters, kind, at, place).await?;
    let what = match &payload {
        Some(payload) => format!("a payload of {}", count(payload.len() as u64, "byte")),
        None => "no payload (a tombstone)".to_owned(),
    };
    finish(letters.supersede(place, payload.map(Into::into)).await, &log).await?;
    Ok(Change::of_one(format!("{} will have {what} {}", source(&letter), on_redrive(entry))))
}

/// The letter at this position, and its group.
async fn find(
    log: &impl Log,
    letters: &Letters,
    kind: Kind,
    at: &LetterLog,
    place: (Partition, Offset),
) -> Result<(GroupLetters, Letter), CliError> {
    let ((partition, from), word) = (place, kind.word());
    let want = Want { partition, from, max: Budget::new(1, 1) };
    let chunks = match log.read(&[want], Budget::MAX).await {
        Ok(chunks) => chunks,
        Err(e) if is_missing(&e) => Vec::new(),
        Err(e) => return Err(e.into()),
    };
    let here = chunks.iter().flat_map(|chunk| &chunk.records).find(|stored| stored.offset == from);
    if let Some(letter) = here.and_then(Letter::read) {
        let list = letters.list().await?;
        let of = |entry: &GroupLetters| {
            entry.origin == letter.origin && entry.group.as_ref() == letter.stored.key()
        };
        if let Some(found) =
            list.into_iter().find(|found| kind.has(found.kind) && at.selects(found) && of(found))
        {
            return Ok((found, letter));
        }
    }
    let hint = format!("use an ID from `procession {word} show KEY`");
    Err(format!("no {word} record at {partition}:{from}; {hint}").into())
}

/// Equal keys in different sources are unrelated, so an operator may have meant only one of them.
fn several_sources(list: &[GroupLetters]) -> String {
    let names: BTreeSet<_> = list.iter().filter_map(|entry| entry.source_name.as_deref()).collect();
    if names.len() < 2 {
        return String::new();
    }
    let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
    format!(" from the sources {} (--source selects one)", quoted.join(", "))
}

/// When a request for these groups takes effect.
fn when(log: &AnyLog, list: &[GroupLetters]) -> String {
    match log {
        AnyLog::File(log) if log.is_primary() => next_run(list),
        _ => format!("now, or if stopped, {}", next_run(list)),
    }
}

fn is_missing(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Trimmed | ErrorKind::NotYetWritten | ErrorKind::NotFound)
}

/// Closes the log, so that a consumer can open it as soon as the CLI reports success.
async fn finish<T>(result: Result<T, Error>, log: &AnyLog) -> Result<T, CliError> {
    let failed = |e: Error| {
        CliError::from(format!("{e}\nThe command may be partly recorded. It is safe to repeat."))
    };
    let value = result.map_err(failed)?;
    log.clone().close().await.map_err(failed)?;
    Ok(value)
}

fn confirm(question: &str) -> bool {
    let mut answer = String::new();
    // An I/O error counts as "no".
    let asked = write!(io::stderr(), "{question} [y/N] ");
    let read = asked.and_then(|()| io::stdin().read_line(&mut answer));
    if !answer.ends_with('\n') {
        let _ = writeln!(io::stderr());
    }
    read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}
