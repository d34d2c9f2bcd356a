//! Finds the letters of a subscription for `status` and `explain`.

use procession::{GroupLetters, Letters, Progress};
use procession_core::production::Role;

use crate::error::CliError;
use crate::location::{Location, LogArgs, Readable, beside_source};

/// A group's entry, and the log that has it.
pub(super) type Entry = (Location, GroupLetters);

/// The entries of these logs.
pub(super) async fn read(logs: &[Location], source: &LogArgs) -> Result<Vec<Entry>, CliError> {
    let mut entries = Vec::new();
    for location in logs {
        let log = Readable::open(location, &source.client).await?.log();
        let groups = Letters::new(log).list().await?;
        entries.extend(groups.into_iter().map(|group| (location.clone(), group)));
    }
    Ok(entries)
}

/// The subscription's entries in the log that the production call gives it, if its progress has parked keys. `None` if
/// that log has none or cannot be read, because the subscription may use another.
pub(super) async fn find(
    source: &LogArgs,
    subscription: &str,
    progress: &[Option<Progress>],
) -> Option<Vec<Entry>> {
    if !progress.iter().flatten().any(Progress::has_parked_groups) {
        return None;
    }
    let log = beside_source(&source.location, &Role::Parked.log_name(subscription));
    let mut entries = read(&[log], source).await.ok()?;
    entries.retain(|(_, group)| *group.origin.subscription == *subscription);
    Some(entries).filter(|entries| !entries.is_empty())
}
