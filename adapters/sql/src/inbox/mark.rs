//! Marks the records of a turn, and decides which of them are new.

use std::collections::HashMap;

use procession_core::{Error, ErrorKind, Failure, Key, Offset, RecordId, Turn};

use super::identity::is_event;
use super::skips::{Skip, Skips};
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
    marks: &[(&[u8], Offset)],
    skips: &Skips,
) -> Result<Vec<Offset>, Failure> {
    let outage = |error| outage(MARK, error);
    let new =
        tables::mark::<DB>(connection, key, turn.epoch(), tag, marks).await.map_err(outage)?;
    if new.len() == marks.len() {
        return Ok(new);
    }
    let newest = tables::epoch::<DB>(connection, key).await.map_err(outage)?;
    if let Some(newest) = newest.filter(|newest| *newest > turn.epoch()) {
        let hint = format!(
            "another member claimed the partition with epoch {newest}, and this turn has epoch {}",
            turn.epoch()
        );
        // The record is not at fault, so the failure policy must not apply to it.
        let error = Error::new(ErrorKind::Fenced, MARK).in_partition(turn.partition());
        return Err(Failure::unavailable(error.with_hint(hint)));
    }
    let skipped: Vec<_> = marks.iter().filter(|(_, at)| new.binary_search(at).is_err()).collect();
    let ids: Vec<_> = skipped.iter().map(|(id, _)| Some(*id)).collect();
    let found =
        tables::find_marks::<DB>(connection, &key.subscription, &ids).await.map_err(outage)?;
    let found: HashMap<_, _> = found.iter().map(|mark| (&mark.id[..], mark)).collect();
    for &&(id, offset) in &skipped {
        if found
            .get(id)
            .is_some_and(|it| it.applied == RecordId::new(key.log, key.partition, offset))
        {
            skips.report(&key.subscription, turn, Skip::Replay, offset);
        }
    }
    let events: HashMap<_, _> =
        skipped.into_iter().copied().filter(|(id, _)| is_event(id)).collect();
    if !events.is_empty() {
        tables::extend_marks::<DB>(connection, key, &events).await.map_err(outage)?;
    }
    Ok(new)
}

/// The inbox's own statements do not depend on a record's contents, so no record is to blame for their errors.
pub(super) fn outage(operation: &'static str, error: sqlx::Error) -> Failure {
    Failure::unavailable(failed(operation, error))
}
