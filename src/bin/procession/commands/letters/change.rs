//! The commands that write: each appends a request to the log, which the subscription applies at once if
//! it is running, and otherwise when it next runs.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use procession::dead_letter::{GroupLetters, Letter};
use procession::{AnyLog, Error, ErrorKind, Letters, Offset, Partition};
use serde::Serialize;

use super::args::{Kind, LetterLog, Selection};
use super::inspect::original;
use super::new_content::NewContent;
use super::open;
use super::sources::redrivable;
use crate::error::CliError;
use crate::output::phrases::{count, groups, next_run, on_redrive, records, source};

/// The groups and records that a command applied to. Field names are stable.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    keys: usize,
    records: u64,
    /// `false` for a dry run.
    executed: bool,
    pub(super) message: String,
}

impl Change {
    pub(super) fn of(list: &[GroupLetters], message: String) -> Self {
        let records = list.iter().map(|group| group.letters).sum();
        Self { keys: list.len(), records, executed: true, message }
    }

    pub(super) const fn of_one(message: String) -> Self {
        Self { keys: 1, records: 1, executed: true, message }
    }

    pub(super) fn dry_run(self) -> Self {
        Self { executed: false, ..self }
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
    let (list, left) = select_newest(&letters, kind, at, selection).await?;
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

/// The entries of the one key whose newest record is redriven, and a phrase about those that are left out.
pub(super) async fn select_newest(
    letters: &Letters,
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<(Vec<GroupLetters>, String), CliError> {
    let selected = open::select_to_change(letters, kind, at, selection).await?;
    let (list, left) = redrivable(letters, at, selected).await?;
    if list.iter().any(|entry| entry.group != list[0].group) {
        return Err("nothing was redriven, because several keys have this name; pass an `exact_key` of `list --json`".into());
    }
    if list.iter().any(|entry| !entry.kind.holds()) {
        return Err(
            "nothing was redriven: the key is not held, so newer records may have run; redrive or discard its letters".into(),
        );
    }
    Ok((list, left))
}

pub(super) async fn discard(
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
    as_of: Option<Vec<u64>>,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let mut letters = at.letters(log.clone());
    if let Some(ends) = as_of {
        letters = letters.as_of(&Vec::from_iter(ends.into_iter().map(Offset::new)));
    }
    let list = open::select_to_change(&letters, kind, at, selection).await?;
    let total = records(&list);
    let group = groups(&list) + &several_sources(&list);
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
    let (entry, letter) = find(&letters, kind, at, place).await?;
    finish(letters.skip(place).await, &log).await?;
    Ok(Change::of_one(format!("{} will be skipped {}", source(&letter), on_redrive(entry))))
}

pub(super) async fn supersede(
    kind: Kind,
    at: &LetterLog,
    place: (Partition, Offset),
    content: &NewContent,
) -> Result<Change, CliError> {
    let log = open::for_writing(at).await?;
    let letters = at.letters(log.clone());
    let (entry, letter) = find(&letters, kind, at, place).await?;
    let new = content.apply(&original(&letter))?;
    let payload = new.payload().cloned();
    let written = match content.changes_headers() {
        true => letters.supersede_with_headers(place, payload, new.headers().clone()).await,
        false => letters.supersede(place, payload).await,
    };
    finish(written, &log).await?;
    let what = content.describe(&new);
    Ok(Change::of_one(format!("{} will have {what} {}", source(&letter), on_redrive(entry))))
}

/// The unfinished letter at this position, as it would be redriven, and its group.
pub(super) async fn find(
    letters: &Letters,
    kind: Kind,
    at: &LetterLog,
    place: (Partition, Offset),
) -> Result<(GroupLetters, Letter), CliError> {
    if let Some(letter) = letters.letter_at(place).await? {
        let has_letter = |entry: &GroupLetters| {
            entry.origin == letter.origin && entry.group.as_ref() == letter.stored.key()
        };
        let mut list = letters.list().await?.into_iter();
        if let Some(entry) =
            list.find(|entry| kind.has(entry.kind) && at.selects(entry) && has_letter(entry))
        {
            return Ok((entry, letter));
        }
    }
    let (partition, offset) = place;
    let word = kind.word();
    let hint = format!("use an ID from `procession {word} show KEY`");
    Err(format!("no {word} record at {partition}:{offset}; {hint}").into())
}

/// Equal keys in different sources are unrelated, so an operator may have meant only one of them.
pub(super) fn several_sources(list: &[GroupLetters]) -> String {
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

/// Closes the log, so that a consumer can open it as soon as the CLI reports success.
async fn finish<T>(result: Result<T, Error>, log: &AnyLog) -> Result<T, CliError> {
    let failed = |e: Error| {
        CliError::from(format!("{e}\nThe command may be partly recorded. It is safe to repeat."))
    };
    let value = result.map_err(failed)?;
    log.clone().close().await.map_err(failed)?;
    Ok(value)
}
