//! Marks the records of a turn, and decides which of them are new.

use std::collections::HashMap;

use procession_core::{Error, ErrorKind, Failure, Key, Offset, RecordId, Timestamp, Turn};

use super::history::Hosts;
use super::identity::{Entry, is_event};
use super::notices::{Notice, Notices};
use super::tables;
use crate::database::Database;
use crate::errors::failed;

pub(super) const MARK: &str = "mark a turn in the inbox";

/// Returns the offsets of the records that are new, ascending.
pub(super) async fn mark<DB: Database>(
    connection: &mut DB::Connection,
    turn: &Turn,
    key: &Key,
    tag: i64,
    entries: &[Entry],
    notices: &Notices,
    hosts: &Hosts,
) -> Result<Vec<Offset>, Failure> {
    let outage = |error| outage(MARK, error);
    let subscription = &*key.subscription;
    let host = hosts.required::<DB>(connection, turn, key).await.map_err(outage)?;
    loop {
        let new = tables::mark::<DB>(connection, key, turn.epoch(), tag, host, entries);
        let new = new.await.map_err(outage)?;
        if new.len() == entries.len() {
            return Ok(new);
        }
        check_host::<DB>(connection, turn, host).await?;
        check_epoch::<DB>(connection, turn, key).await?;
        let (added, mut skipped): (Vec<_>, Vec<_>) =
            entries.iter().partition(|it| new.binary_search(&it.offset).is_ok());
        // The turns of a group commit are in any order, and a mark is extended to its last duplicate.
        skipped.sort_by_key(|it| it.offset);
        let marks = tables::find_marks::<DB>(connection, subscription, &ids(&skipped)).await;
        let marks = marks.map_err(outage)?;
        let marks: HashMap<_, _> = marks.iter().map(|mark| (&mark.id, mark)).collect();
        let mut outdated = Vec::new();
        for &entry in &skipped {
            let Some(mark) = marks.get(&entry.id) else { continue };
            let Some(notice) = compare(key, entry, mark)? else { continue };
            notices.report(subscription, turn, notice, entry.offset);
            if notice == Notice::OffsetReused {
                outdated.push(entry);
            }
        }
        if outdated.is_empty() {
            let events = skipped.iter().filter(|it| is_event(&it.id));
            let events: HashMap<_, _> = events.map(|it| (&it.id[..], it.offset)).collect();
            if !events.is_empty() {
                tables::extend_marks::<DB>(connection, key, &events).await.map_err(outage)?;
            }
            return Ok(new);
        }
        // The new marks are also stored again, so that their serials stay in the order of the records.
        let (ids, any_time) = (ids(&[added, outdated].concat()), Timestamp::from_millis(i64::MAX));
        tables::delete_marks::<DB>(connection, subscription, &ids, any_time)
            .await
            .map_err(outage)?;
    }
}

/// Fails if the claim was made on another host.
async fn check_host<DB: Database>(
    connection: &mut DB::Connection,
    turn: &Turn,
    required: Option<i64>,
) -> Result<(), Failure> {
    let Some(required) = required else { return Ok(()) };
    let host = tables::host::<DB>(connection).await.map_err(|error| outage(MARK, error))?;
    if host.started_us + host.table == required {
        return Ok(());
    }
    let error = Error::new(ErrorKind::Fenced, MARK).in_partition(turn.partition());
    Err(Failure::unavailable(error.with_hint(
        "the database has restarted or failed over, so the member claims the partition again",
    )))
}

/// Fails if the partition has a newer claim.
async fn check_epoch<DB: Database>(
    connection: &mut DB::Connection,
    turn: &Turn,
    key: &Key,
) -> Result<(), Failure> {
    let newest = tables::epoch::<DB>(connection, key).await.map_err(|error| outage(MARK, error))?;
    let Some(newest) = newest.filter(|newest| *newest > turn.epoch()) else { return Ok(()) };
    let hint = format!(
        "another member claimed the partition with epoch {newest}, and this turn has epoch {}",
        turn.epoch()
    );
    // The record is not at fault, so the failure policy must not apply to it.
    let error = Error::new(ErrorKind::Fenced, MARK).in_partition(turn.partition());
    Err(Failure::unavailable(error.with_hint(hint)))
}

/// Compares a record with the mark that has its id. `None` for an event that was sent again.
fn compare(key: &Key, entry: &Entry, mark: &tables::Mark) -> Result<Option<Notice>, Failure> {
    if mark.digest.is_some_and(|digest| digest != entry.digest) {
        return match is_event(&entry.id) {
            true => Err(event_id_reused(&key.subscription, mark)),
            false => Ok(Some(Notice::OffsetReused)),
        };
    }
    let is_replay = mark.applied == RecordId::new(key.log, key.partition, entry.offset);
    Ok(is_replay.then_some(Notice::Replay))
}

/// Only the sender knows whether such a record is a repeat with a corrected key, or another event.
fn event_id_reused(subscription: &str, mark: &tables::Mark) -> Failure {
    let RecordId { partition, offset, .. } = mark.applied;
    Failure::permanent(format!(
        "the inbox has applied the same event id for another key, at offset {offset} of partition {partition}; if this \
         record repeats that event, discard it; otherwise run `DELETE FROM procession_inbox WHERE subscription = '{}' \
         AND serial = {} AND applied_offset = {offset}`, redrive it, and let the sender give each event its own id",
        subscription.replace('\'', "''"),
        mark.serial
    ))
}

fn ids<'a>(entries: &[&'a Entry]) -> Vec<Option<&'a [u8]>> {
    entries.iter().map(|it| Some(&it.id[..])).collect()
}

/// The inbox's own statements do not depend on a record's contents, so no record is to blame for their errors.
pub(super) fn outage(operation: &'static str, error: sqlx::Error) -> Failure {
    Failure::unavailable(failed(operation, error))
}
