//! Checks whether another client, which has committed past parked records, may have handled newer records of their
//! keys.

use std::collections::HashMap;

use crate::Error;
use crate::consumer::engine::Engine;
use crate::dead_letter::{Group, end_of, for_each, retry_if_trimmed};
use crate::log::Position;
use crate::types::{Offset, PartitionId};

/// The most offsets to search, because the search delays the claim. A longer range counts as overtaken.
const OFFSETS_MAX: u64 = 10_000;

/// Whether a held group has a newer record below the committed offset `next`. Also true if the log cannot tell. `held`
/// has the source offset of each group's last letter.
pub(super) async fn is_any_overtaken(
    engine: &Engine,
    id: PartitionId,
    held: &HashMap<Group, Offset>,
    next: Offset,
) -> Result<bool, Error> {
    let Some(from) = held.values().min().map(|it| it.after()).filter(|it| *it < next) else {
        return Ok(false);
    };
    let log = &*engine.log(id);
    if next.get() - from.get() > OFFSETS_MAX
        || log.cleanup_policy().compacts
        || from < end_of(log, id.partition, Position::Earliest).await?
    {
        return Ok(true);
    }
    let mut is_found = false;
    let search = for_each(log, id.partition, from, next, |stored| {
        let group = engine.config.rekeyed(&stored.record).key().cloned();
        is_found |= held.get(&group).is_some_and(|last| *last < stored.offset);
    });
    search.await.map_err(retry_if_trimmed)?;
    // The search may have shown the log that compaction was turned on.
    Ok(is_found || log.cleanup_policy().compacts)
}
