//! Finds the letters that no consumer will redrive, by comparing them with their source log and its progress.

use std::thread;
use std::time::Duration;

use procession::dead_letter::GroupLetters;
use procession::{ErrorKind, Letters, SeekTo};

use super::args::LetterLog;
use crate::commands::subscriptions::Subscriptions;
use crate::error::CliError;
use crate::location::{Location, LogArgs, beside};
use crate::output::note;
use crate::output::phrases::records;

/// A reader of a file log sees a record about 200 ms after a consumer in the writing process.
const READER_LAG_MAX: Duration = Duration::from_secs(1);

/// Leaves out the groups of replaced logs, and returns a phrase about them. Fails if there are no others, or if their
/// redrive would not take effect. `list` is sorted by origin.
pub(super) async fn redrivable(
    letters: &Letters,
    at: &LetterLog,
    list: Vec<GroupLetters>,
) -> Result<(Vec<GroupLetters>, String), CliError> {
    let mut recreated = Vec::new();
    for groups in list.chunk_by(|a, b| {
        a.origin.subscription == b.origin.subscription && a.origin.log == b.origin.log
    }) {
        let Some(source) = open_source(at, &groups[0]).await else { continue };
        let (found, log) = (source.log(), groups[0].origin.log);
        if found.info().uuid == log || found.former_uuid() == Some(log) {
            check(letters, groups, &source, &at.location).await?;
        } else {
            recreated.push(log);
        }
    }
    let (replaced, list): (Vec<_>, Vec<_>) = list
        .into_iter()
        .partition(|it| it.is_source_replaced() || recreated.contains(&it.origin.log));
    letters.check_order(&list)?;
    if replaced.is_empty() {
        return Ok((list, String::new()));
    }
    let left = format!("{} of a source log that was replaced", records(&replaced));
    if list.is_empty() {
        return Err(format!(
            "cannot redrive {left} by a mirror or by a new log of the same name; seek back to them in the new log or \
             send them again, and then discard them; if a consumer still reads the old log, restart it and use \
             `procession admin redrive`"
        )
        .into());
    }
    Ok((list, format!("; left out {left}")))
}

/// The log that has the source's name now. The dead-letter log shows a change only once a consumer has run.
async fn open_source(at: &LetterLog, entry: &GroupLetters) -> Option<Subscriptions> {
    let location = match &at.named_source {
        Some((location, _)) => location.clone(),
        None => beside(&at.location, entry.source_name.as_ref()?),
    };
    // The source may be elsewhere, or closed to this user.
    Subscriptions::open(&LogArgs { location, client: at.client.clone() }).await.ok()
}

async fn check(
    letters: &Letters,
    groups: &[GroupLetters],
    source: &Subscriptions,
    location: &Location,
) -> Result<(), CliError> {
    let (log, offsets) = (source.log(), source.offsets(&groups[0].origin.subscription));
    let check = || letters.check_redrive(groups, &*log, |partition| offsets.progress(partition));
    let mut result = check().await;
    if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Mismatch) {
        if matches!(location, Location::File(_)) {
            thread::sleep(READER_LAG_MAX);
        }
        // A seek is unsupported if the subscription has left this progress behind for a custom store.
        result = match offsets.seek(SeekTo::Earliest).dry_run().await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                letters.check_redrive(groups, &*log, |_| async { Ok(None) }).await
            }
            _ => check().await,
        };
    }
    match result {
        Err(error) if error.kind() == ErrorKind::Mismatch => return Err(error.into()),
        Err(error) => note(&format!("the letters were not compared with their source: {error}")),
        Ok(()) => {}
    }
    Ok(())
}
