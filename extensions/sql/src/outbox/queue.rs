//! Reads and deletes the rows that wait to be published.

use bytes::Bytes;
use procession_core::{Error, ErrorKind, GroupKey, Headers, Record, Timestamp};

use super::numbers::OUTBOX_SEQUENCE_HEADER;
use super::statement::{Table, bytes, int, int_at};
use crate::database::{Database, Dialect, Param, by_dialect};
use crate::server::started_us;

/// The queue that `enqueue` adds to. A held key has a queue of its own, named by its hash.
pub(super) const MAIN: &[u8] = b"";

/// The most rows of a page. A crash of the relay repeats at most two pages.
pub(super) const PAGE_ROWS: i64 = 4096;
/// A page ends with the row that reaches this size.
pub(super) const PAGE_BYTES: i64 = 4 << 20;

/// A row of the outbox.
pub(super) struct Entry {
    pub(super) id: i64,
    pub(super) sequence: i64,
    pub(super) enqueued_at_ms: i64,
    pub(super) key: GroupKey,
    /// An error if the headers were damaged.
    pub(super) record: Result<Record, Error>,
    /// The row is in the main queue, and its key is held.
    pub(super) is_held: bool,
}

impl Entry {
    /// At least the size by which a page is limited.
    pub(super) fn size_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Record::size_bytes)
    }
}

/// Reads the lowest visible ids of a queue that are not in `except`, which is ascending. It reads one of `shares`
/// equal parts of a page, and at least one row. There is no cursor, because a lower id may commit later.
pub(super) async fn page<DB: Database>(
    table: &Table<DB>,
    queue: &[u8],
    shares: i64,
    except: &[i64],
) -> Result<Vec<Entry>, Error> {
    let sql = by_dialect::<DB>(
        "SELECT * FROM procession_outbox_page($1, $2, $3, $4, $5)",
        "SELECT id, sequence, enqueued_at_ms, timestamp_ms, key, headers, payload,
            (SELECT h.id FROM procession_outbox_holds h WHERE $2 = x'' AND h.outbox = $1 AND h.key_hash = o.key_hash)
        FROM procession_outbox o WHERE outbox = $1 AND queue = $2 AND id NOT IN (SELECT value FROM json_each($5))
        AND id <= (
            SELECT max(id) FROM (
                SELECT id, sum(size) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - size AS bytes_before
                FROM (
                    SELECT id, length(key) + length(headers) + coalesce(length(payload), 0) AS size
                    FROM procession_outbox WHERE outbox = $1 AND queue = $2
                        AND id NOT IN (SELECT value FROM json_each($5))
                    ORDER BY id LIMIT $3
                )
            ) WHERE bytes_before < $4
        ) ORDER BY id",
    );
    let except = id_set::<DB>(except);
    let (rows_max, bytes_max) = (int((PAGE_ROWS / shares).max(1)), int(PAGE_BYTES / shares));
    let params = [bytes(queue), rows_max, bytes_max, Param::Ints(&except)];
    table.query("read", sql, &params, decode::<DB>).await
}

pub(super) async fn is_empty<DB: Database>(table: &Table<DB>, queue: &[u8]) -> Result<bool, Error> {
    Ok(page(table, queue, PAGE_ROWS, &[]).await?.is_empty())
}

/// Deletes exactly these rows, whose ids are ascending. It needs no lease: any relay may delete a row for which it has a receipt.
/// With a `server`, it fails with `Fenced` unless that is still the result of [`server`].
pub(super) async fn delete<DB: Database>(
    table: &Table<DB>,
    queue: &[u8],
    ids: &[i64],
    enqueued_by_ms: i64,
    server: Option<i64>,
) -> Result<(), Error> {
    let sql = by_dialect::<DB>(
        concat!(
            "SELECT procession_outbox_delete_runs($1, $2, $3, $4) WHERE $5::BIGINT IS NULL OR $5 = ",
            started_us!()
        ),
        "DELETE FROM procession_outbox
        WHERE outbox = $1 AND queue = $2 AND id IN (SELECT value FROM json_each($3)) AND enqueued_at_ms <= $4",
    );
    let ids = id_set::<DB>(ids);
    let params = [bytes(queue), Param::Ints(&ids), int(enqueued_by_ms), Param::Int(server)];
    if table.any("delete from", sql, &params).await? || server.is_none() {
        return Ok(());
    }
    let operation = format!("delete from outbox \"{}\"", table.name());
    Err(Error::new(ErrorKind::Fenced, operation).with_hint(
        "the database has restarted or failed over, so the records in flight are published again",
    ))
}

/// The start time of a PostgreSQL server.
pub(super) async fn server<DB: Database>(table: &Table<DB>) -> Result<Option<i64>, Error> {
    if DB::DIALECT != Dialect::Postgres {
        return Ok(None);
    }
    let sql = concat!("SELECT ", started_us!(), " WHERE $1::TEXT IS NOT NULL");
    Ok(table.query("read", sql, &[], |row| int_at::<DB>(row, 0)).await?.pop())
}

/// The form in which statements take ascending ids: on PostgreSQL, the start and the end of each run.
fn id_set<DB: Database>(ids: &[i64]) -> Vec<i64> {
    match DB::DIALECT {
        Dialect::Postgres => {
            let runs = ids.chunk_by(|id, next| id + 1 == *next);
            runs.flat_map(|run| [run[0], run[run.len() - 1] + 1]).collect()
        }
        Dialect::Sqlite => ids.to_vec(),
    }
}

fn decode<DB: Database>(row: &DB::Row) -> sqlx::Result<Entry> {
    let copy = |column| DB::bytes(row, column).map(|value| value.map(Bytes::copy_from_slice));
    let sequence = int_at::<DB>(row, 1)?;
    let timestamp = Some(Timestamp::from_millis(int_at::<DB>(row, 3)?));
    let (key, payload) = (GroupKey::from(copy(4)?.unwrap_or_default()), copy(6)?);
    let record = Headers::decode(copy(5)?.unwrap_or_default()).map(|headers| {
        let record = Record::from_parts(Some(key.clone()), payload, headers, timestamp);
        match sequence {
            // It was scheduled.
            ..0 => record,
            _ => record.with_header(OUTBOX_SEQUENCE_HEADER, sequence.to_string()),
        }
    });
    Ok(Entry {
        id: int_at::<DB>(row, 0)?,
        sequence,
        enqueued_at_ms: int_at::<DB>(row, 2)?,
        key,
        record,
        is_held: DB::int(row, 7)?.is_some(),
    })
}
