//! Opens a dead-letter log and selects groups in it.

use std::sync::Arc;

use procession::dead_letter::GroupLetters;
use procession::{AnyLog, ErrorKind, GroupKey, Letters, Log, Position};
use procession_core::production::{Role, holds_letters};

use super::args::{Keys, Kind, LetterLog, Selection};
use crate::error::CliError;
use crate::location::{IfMissing, LogArgs, Readable, migrate_if_unreadable, open_for_writing};
use crate::output::names;

/// If `--log` names the source of `--subscription`, replaces it with that subscription's park log.
pub(super) async fn find_park_log(kind: Kind, at: &mut LetterLog) -> Result<(), CliError> {
    let Some(subscription) = &at.subscription else { return Ok(()) };
    let given = LogArgs { location: at.location.clone(), client: at.client.for_own_log() };
    let source = match given.read().await {
        // A command that writes migrates the tables first.
        Err(error) if error.is(ErrorKind::Version) => return Ok(()),
        source => source?,
    };
    let log = source.log();
    // An empty log can be either.
    let is_empty = log.ends(Position::Earliest).await? == log.ends(Position::End).await?;
    if !is_empty && holds_letters(&log).await? {
        return Ok(());
    }
    let park_location = given.own_location(Role::Parked, subscription);
    match given.read_own(Role::Parked, subscription).await? {
        Some(park_log) if park_log.log().info().uuid != log.info().uuid => {
            at.location = park_location;
            at.named_source = Some((given.location, source));
            Ok(())
        }
        None if !is_empty => Err(format!(
            "no {} of subscription {subscription:?} were found, because {park_location} does not exist; check the name, \
             or set --log to the log that the consumer has in --park or `on_exhausted`",
            kind.plural()
        )
        .into()),
        _ => Ok(()),
    }
}

/// Works while a consumer has the log open. Never creates files.
pub(super) async fn read_only(at: &LetterLog) -> Result<Arc<dyn Log>, CliError> {
    let log = Readable::open(&at.location, &at.client.for_own_log()).await?.log();
    if holds_letters(&log).await? {
        return Ok(log);
    }
    Err(format!(
        "{} is not a dead-letter or park log; if it is a source, add --subscription NAME, or set --log to the log \
         that the consumer has in --park or `on_exhausted`",
        at.location
    )
    .into())
}

/// Takes the lock of a file log, or connects to the process that has it.
pub(super) async fn for_writing(at: &LetterLog) -> Result<AnyLog, CliError> {
    migrate_if_unreadable(&at.location).await?;
    // Check first: opening another log for writing would run its recovery.
    drop(read_only(at).await?);
    let if_locked = "If that is a running consumer, stop it first, or call `Letters` on this log \
                     from inside it. `list` and `show` work without the lock.";
    open_for_writing(&at.location, &at.client.for_own_log(), IfMissing::Fail, if_locked).await
}

/// Like [`select`], but also fails if the groups belong to several subscriptions.
pub(super) async fn select_to_change(
    letters: &Letters,
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<Vec<GroupLetters>, CliError> {
    let list = select(letters, kind, at, selection).await?;
    letters.check_one_subscription(list.iter().map(|entry| &*entry.origin))?;
    Ok(list)
}

/// The selected groups of this kind. Fails if there are none.
pub(super) async fn select(
    letters: &Letters,
    kind: Kind,
    at: &LetterLog,
    selection: &Selection,
) -> Result<Vec<GroupLetters>, CliError> {
    let Selection { keys, error } = selection;
    let letters = error.as_ref().map_or_else(|| letters.clone(), |text| letters.with_error(text));
    let mut list = match keys {
        Keys::Tenant(tenant) => letters.of_tenant(tenant.clone()).list().await?,
        Keys::All | Keys::Group(_) => letters.list().await?,
    };
    match keys {
        Keys::Group(Some(name)) => {
            name.bytes()?;
            list.retain(|entry| entry.group.as_ref().is_some_and(|key| name.matches(key)));
        }
        Keys::Group(None) => list.retain(|entry| entry.group.is_none()),
        Keys::All | Keys::Tenant(_) => {}
    }
    list.retain(|entry| at.selects(entry));
    let (selected, others): (Vec<_>, _) = list.into_iter().partition(|of| kind.has(of.kind));
    if !selected.is_empty() {
        return Ok(selected);
    }
    let (word, other) = (kind.word(), kind.other().word());
    let mut message = match keys {
        Keys::All => format!("no {} in this log", kind.plural()),
        Keys::Tenant(tenant) => {
            format!("no {} of tenant \"{}\" in this log", kind.plural(), tenant_name(tenant))
        }
        Keys::Group(group) => {
            let name = group.as_ref().map_or_else(|| names::quoted(None), ToString::to_string);
            format!("no {} of {name} in this log", kind.plural())
        }
    };
    if let Some(subscription) = &at.subscription {
        message += &format!(" for the subscription {subscription:?}");
    }
    if let Some(source) = &at.source {
        message += &format!(" from the source {source:?}");
    }
    if let Some((source, _)) = &at.named_source {
        message += &format!(" of {source}");
    }
    if let Some(text) = error {
        message += &format!(" with an error that contains {text:?}");
    }
    match (keys, others.is_empty()) {
        (_, false) => {
            message +=
                &format!("; for its {}, run `procession {other} list`", kind.other().plural());
        }
        _ if error.is_some() => {
            message += &format!("; run `procession {word} list` to see the errors");
        }
        (Keys::Group(_), true) => {
            message += &format!("; run `procession {word} list` to see its keys");
        }
        (Keys::Tenant(_), true) => {
            message += &format!("; run `procession {word} list` to see its tenants");
        }
        (Keys::All, true) => {}
    }
    Err(message.into())
}

/// A tenant as `--tenant` takes it. Keys without a tenant have the empty name.
pub(super) fn tenant_name(tenant: &GroupKey) -> String {
    if tenant.as_ref().is_empty() { String::new() } else { names::exact(tenant) }
}
