//! Stores records for a later time, and moves the due ones to the outbox.
//!
//! A moved record takes no number, so the move locks no key: it neither waits for a writer nor deadlocks with one. It
//! still gets a higher id than every record that was committed before it was due.

use std::time::{Duration, Instant};

use procession_core::{Error, Record, Timestamp};

use super::due::Due;
use super::enqueue::{NewRow, without_headers};
use super::numbers::OUTBOX_SEQUENCE_HEADER;
use super::queue::{PAGE_BYTES, PAGE_ROWS};
use super::statement::{Table, int, int_at, sql, unsigned_at};
use crate::database::{Database, Dialect, Param, by_dialect};
use crate::errors::failed;
use crate::schema;

/// Due records fill the main queue to this many rows, which leaves room in each page for the records that are enqueued
/// meanwhile.
const FILL_ROWS: i64 = PAGE_ROWS * 3 / 4;
/// The due records of each round while the outbox has a backlog.
const ROWS_MIN: i64 = PAGE_ROWS / 8;
const VERB: &str = "move the due records of";
/// The pause after a failure.
const BACKOFF: Duration = Duration::from_secs(1);

/// The statement for [`insert_params`]. It returns `serial` and `due_at_ms`, or no row if the tables are too new.
macro_rules! insert_sql {
    ($before:tt, $after:tt) => {
        sql!($before "INSERT INTO procession_outbox_scheduled (outbox, key_hash, key, headers, payload, due_at_ms)
            SELECT $1, $2, $3, $4, $5, coalesce($6, " clock " + $7)
            WHERE NOT EXISTS (SELECT 1 FROM procession_migrations WHERE version > $8)
            RETURNING serial, due_at_ms" $after)
    };
}
pub(super) use insert_sql;

pub(super) fn insert_params<'a>(
    outbox: &'a str,
    row: &'a NewRow,
    [time, delay]: [Param<'a>; 2],
) -> [Param<'a>; 8] {
    let [hash, key, headers, payload] = row.byte_columns().map(Param::Bytes);
    [Param::Text(Some(outbox)), hash, key, headers, payload, time, delay, int(schema::COMPATIBLE)]
}

/// Returns the due time.
pub(super) async fn insert<DB: Database>(
    outbox: &str,
    connection: &mut DB::Connection,
    due: Due,
    record: Record,
) -> Result<Timestamp, Error> {
    let operation = || format!("schedule a record in outbox \"{outbox}\"");
    let row = NewRow::new(outbox, without_headers(record, &[OUTBOX_SEQUENCE_HEADER]))?;
    let params = insert_params(outbox, &row, due.params(operation)?);
    let failed = |error| failed(operation(), error);
    let rows = DB::fetch(connection, insert_sql!("", ""), &params).await.map_err(failed)?;
    let row = rows.first().ok_or_else(|| schema::newer(operation()))?;
    int_at::<DB>(row, 1).map(Timestamp::from_millis).map_err(failed)
}

/// Decides when a relay looks for due records. It keeps no wall time, so a step of any clock needs no handling.
pub(super) struct Mover {
    interval: Duration,
    next: Instant,
}

impl Mover {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, next: Instant::now() }
    }

    /// Moves a batch, unless it is too soon after a call that found nothing or failed. Returns how late each record is.
    pub(super) async fn poll<DB: Database>(
        &mut self,
        table: &Table<DB>,
    ) -> Result<Vec<Duration>, Error> {
        let started = Instant::now();
        if started < self.next {
            return Ok(Vec::new());
        }
        let result = move_due(table).await;
        self.next = Instant::now()
            + match &result {
                // An old snapshot makes an empty look slow, by the deleted rows that it must pass.
                Ok(moved) if moved.is_empty() => {
                    self.interval.max((started.elapsed() * 4).min(BACKOFF))
                }
                Ok(_) => Duration::ZERO,
                Err(_) => BACKOFF,
            };
        result
    }
}

pub(super) async fn is_any_due<DB: Database>(table: &Table<DB>) -> Result<bool, Error> {
    let sql = sql!("SELECT 1 WHERE (SELECT due_at_ms FROM procession_outbox_scheduled WHERE outbox = $1 ORDER BY due_at_ms LIMIT 1) <= " clock);
    table.any(VERB, sql, &[]).await
}

pub(super) async fn move_due<DB: Database>(table: &Table<DB>) -> Result<Vec<Duration>, Error> {
    // An idle relay must not take SQLite's write lock.
    if DB::DIALECT == Dialect::Sqlite && !is_any_due(table).await? {
        return Ok(Vec::new());
    }
    let sql = by_dialect::<DB>(
        "SELECT procession_outbox_move_due($1, 0, $2, $3, $4)",
        sql!("INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        SELECT $1, key_hash, key, headers, payload, due_at_ms, -serial FROM (
            SELECT serial AS chosen, sum(size) OVER (ORDER BY due_at_ms, serial ROWS UNBOUNDED PRECEDING) - size AS bytes_before
            FROM (
                SELECT serial, due_at_ms, length(key) + length(headers) + coalesce(length(payload), 0) AS size
                FROM procession_outbox_scheduled WHERE outbox = $1 AND due_at_ms <= " clock " ORDER BY due_at_ms, serial
                LIMIT max($2, $3 - (SELECT count(*) FROM (
                    SELECT 1 FROM procession_outbox WHERE outbox = $1 AND queue = x'' LIMIT $3)))
            )
        ) CROSS JOIN procession_outbox_scheduled ON serial = chosen WHERE bytes_before < $4 ORDER BY due_at_ms, serial
        RETURNING enqueued_at_ms - timestamp_ms"),
    );
    let params = [int(ROWS_MIN), int(FILL_ROWS), int(PAGE_BYTES)];
    table
        .query(VERB, sql, &params, |row| unsigned_at::<DB>(row, 0).map(Duration::from_millis))
        .await
}
