//! Reads and deletes the rows that wait to be published.

use bytes::Bytes;
use procession_core::{Error, GroupKey, Headers, Record, Timestamp};

use super::statement::{Table, bytes, int, int_at};
use crate::database::{Database, Param, by_dialect};

/// The header with a record's number among the records of its key in its [`Outbox`](crate::Outbox), in decimal.
///
/// The numbers start at 1 and follow commit order. They have no gaps, except where an operator has discarded a record.
pub const OUTBOX_SEQUENCE_HEADER: &str = "procession-outbox-sequence";

/// The queue that `enqueue` adds to. A held key has a queue of its own, named by its hash.
pub(super) const MAIN: &[u8] = b"";

/// The most rows of a page. It is also the most records that a crash of the relay repeats.
pub(super) const PAGE_ROWS: i64 = 4096;
/// A page ends with the row that reaches this size.
const PAGE_BYTES: i64 = 4 << 20;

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

/// Reads the lowest visible ids of a queue. There is no cursor, because a lower id may commit later.
pub(super) async fn page<DB: Database>(
    table: &Table<DB>,
    queue: &[u8],
    rows_max: i64,
) -> Result<Vec<Entry>, Error> {
    let sql = by_dialect::<DB>(
        "SELECT * FROM procession_outbox_page($1, $2, $3, $4)",
        "SELECT id, sequence, enqueued_at_ms, timestamp_ms, key, headers, payload,
            (SELECT h.id FROM procession_outbox_holds h WHERE $2 = x'' AND h.outbox = $1 AND h.key_hash = o.key_hash)
        FROM procession_outbox o WHERE outbox = $1 AND queue = $2 AND id <= (
            SELECT max(id) FROM (
                SELECT id, sum(size) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - size AS bytes_before
                FROM (
                    SELECT id, length(key) + length(headers) + coalesce(length(payload), 0) AS size
                    FROM procession_outbox WHERE outbox = $1 AND queue = $2 ORDER BY id LIMIT $3
                )
            ) WHERE bytes_before < $4
        ) ORDER BY id",
    );
    table.query("read", sql, &[bytes(queue), int(rows_max), int(PAGE_BYTES)], decode::<DB>).await
}

/// Deletes exactly these rows. It needs no lease: any relay may delete a row for which it has a receipt.
pub(super) async fn delete<DB: Database>(
    table: &Table<DB>,
    queue: &[u8],
    ids: &[i64],
    enqueued_by_ms: i64,
) -> Result<(), Error> {
    let sql = by_dialect::<DB>(
        "SELECT FROM procession_outbox_delete($1, $2, $3, $4)",
        "DELETE FROM procession_outbox
        WHERE outbox = $1 AND queue = $2 AND id IN (SELECT value FROM json_each($3)) AND enqueued_at_ms <= $4",
    );
    let params = [bytes(queue), Param::Ints(ids), int(enqueued_by_ms)];
    table.any("delete from", sql, &params).await.map(drop)
}

fn decode<DB: Database>(row: &DB::Row) -> sqlx::Result<Entry> {
    let copy = |column| DB::bytes(row, column).map(|value| value.map(Bytes::copy_from_slice));
    let sequence = int_at::<DB>(row, 1)?;
    let timestamp = Some(Timestamp::from_millis(int_at::<DB>(row, 3)?));
    let (key, payload) = (GroupKey::from(copy(4)?.unwrap_or_default()), copy(6)?);
    let record = Headers::decode(copy(5)?.unwrap_or_default()).map(|headers| {
        Record::from_parts(Some(key.clone()), payload, headers, timestamp)
            .with_header(OUTBOX_SEQUENCE_HEADER, sequence.to_string())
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
