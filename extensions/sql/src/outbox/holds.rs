//! The keys whose next record the log has refused.
//!
//! The relay moves the rows of a held key from the main queue to the key's own queue, so that later pages do not read
//! them. Such a queue exists only while its key has a hold. Only the relay with the current epoch moves rows and adds or
//! removes holds; an operator only sets a hold's action.
//!
//! A hot key gets its own queue in the same way, through a hold that is released from the start.

use std::time::Duration;

use procession_core::{Error, GroupKey};

use super::queue::Entry;
use super::statement::{Table, bytes, int, int_at, key_hash, sql, unsigned_at};
use crate::database::{Database, Param, by_dialect};

/// A record that the log has refused; see [`Outbox::held`](crate::Outbox::held).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldRecord {
    /// The id of its row in `procession_outbox`.
    pub id: i64,
    /// The key that it holds.
    pub key: GroupKey,
    /// Its [sequence number](crate::OUTBOX_SEQUENCE_HEADER); 0 if it has none.
    pub sequence: u64,
    /// Why the log refused it.
    pub error: String,
    /// The time since the last refusal.
    pub held_for: Duration,
}

/// A hold that has an action, so that its queue is published.
pub(super) struct Released {
    pub(super) id: i64,
    pub(super) key_hash: Vec<u8>,
    pub(super) discard: Option<i64>,
}

pub(super) async fn list<DB: Database>(
    table: &Table<DB>,
    limit: u32,
) -> Result<Vec<HeldRecord>, Error> {
    let sql = sql!("SELECT id, key, sequence, error, " now " - held_at_ms FROM procession_outbox_holds
        WHERE outbox = $1 AND action IS NULL ORDER BY id LIMIT $2");
    table.query("list the held records of", sql, &[int(limit.into())], decode::<DB>).await
}

pub(super) fn decode<DB: Database>(row: &DB::Row) -> sqlx::Result<HeldRecord> {
    Ok(HeldRecord {
        id: int_at::<DB>(row, 0)?,
        key: DB::bytes(row, 1)?.unwrap_or_default().into(),
        sequence: unsigned_at::<DB>(row, 2)?,
        error: DB::text(row, 3)?.unwrap_or_default().into(),
        held_for: Duration::from_millis(unsigned_at::<DB>(row, 4)?),
    })
}

pub(super) async fn resolve<DB: Database>(
    table: &Table<DB>,
    id: i64,
    action: &str,
) -> Result<bool, Error> {
    let sql = "UPDATE procession_outbox_holds SET action = $3 WHERE outbox = $1 AND id = $2 AND action IS NULL RETURNING 1";
    table.any("release a key of", sql, &[int(id), Param::Text(Some(action))]).await
}

/// Holds the key of `entry`. Returns `false` if the epoch is stale.
pub(super) async fn add<DB: Database>(
    table: &Table<DB>,
    epoch: i64,
    entry: &Entry,
    error: &Error,
) -> Result<bool, Error> {
    let sql = sql!("INSERT INTO procession_outbox_holds (outbox, key_hash, key, id, sequence, error, held_at_ms)
        SELECT $1, $3, $4, $5, $6, $7, " now " WHERE " is_leader "
        ON CONFLICT (outbox, key_hash) DO UPDATE SET id = excluded.id, sequence = excluded.sequence,
            error = excluded.error, held_at_ms = excluded.held_at_ms, action = NULL
        RETURNING 1");
    // PostgreSQL's text cannot contain NUL.
    let (key, error) = (entry.key.as_ref(), error.to_string().replace('\0', "\\0"));
    let (hash, error) = (key_hash(key), Param::Text(Some(&error)));
    let params = [int(epoch), bytes(&hash), bytes(key), int(entry.id), int(entry.sequence), error];
    table.any("hold a key of", sql, &params).await
}

/// Gives the key of `entry` its own queue, unless the epoch is stale.
pub(super) async fn add_released<DB: Database>(
    table: &Table<DB>,
    epoch: i64,
    entry: &Entry,
) -> Result<Released, Error> {
    let sql = sql!("INSERT INTO procession_outbox_holds (outbox, key_hash, key, id, sequence, error, held_at_ms, action)
        SELECT $1, $3, $4, $5, $6, 'none: the key has a long backlog', " now ", 'retry' WHERE " is_leader "
        ON CONFLICT (outbox, key_hash) DO NOTHING");
    let (key, hash) = (entry.key.as_ref(), key_hash(entry.key.as_ref()));
    let params = [int(epoch), bytes(&hash), bytes(key), int(entry.id), int(entry.sequence)];
    table.any("move a hot key of", sql, &params).await?;
    Ok(Released { id: entry.id, key_hash: hash.to_vec(), discard: None })
}

/// Moves rows of held keys out of the main queue, unless the epoch is stale.
pub(super) async fn set_aside<DB: Database>(
    table: &Table<DB>,
    epoch: i64,
    ids: &[i64],
) -> Result<(), Error> {
    let sql = by_dialect::<DB>(
        "SELECT FROM procession_outbox_set_aside($1, $2, $3)",
        sql!("UPDATE procession_outbox SET queue = key_hash WHERE id IN (SELECT value FROM json_each($3)) AND " is_leader),
    );
    table.any("move the held records of", sql, &[int(epoch), Param::Ints(ids)]).await.map(drop)
}

/// The released holds with the lowest ids above `after`.
pub(super) async fn released<DB: Database>(
    table: &Table<DB>,
    after: i64,
    limit: i64,
) -> Result<Vec<Released>, Error> {
    let sql =
        "SELECT key_hash, CASE action WHEN 'discard' THEN id END, id FROM procession_outbox_holds
        WHERE outbox = $1 AND action IS NOT NULL AND id > $3 ORDER BY id LIMIT $2";
    let decode = |row: &DB::Row| {
        let key_hash = DB::bytes(row, 0)?.unwrap_or_default().to_vec();
        Ok(Released { id: int_at::<DB>(row, 2)?, key_hash, discard: DB::int(row, 1)? })
    };
    table.query("read the released keys of", sql, &[int(limit), int(after)], decode).await
}

/// Removes a released hold, unless the epoch is stale. The key's queue must be empty.
pub(super) async fn remove<DB: Database>(
    table: &Table<DB>,
    epoch: i64,
    key_hash: &[u8],
) -> Result<(), Error> {
    let sql = sql!("DELETE FROM procession_outbox_holds
        WHERE outbox = $1 AND key_hash = $3 AND action IS NOT NULL AND " is_leader);
    table.any("release a key of", sql, &[int(epoch), bytes(key_hash)]).await.map(drop)
}
