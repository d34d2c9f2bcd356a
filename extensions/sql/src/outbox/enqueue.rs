//! Inserts records in the application's transaction.
//!
//! On PostgreSQL the insert reads the result of the counter's update, so a row takes its id only after its key is
//! locked. The ids of a key therefore ascend in commit order. SQLite has one writer at a time.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use procession_core::{Error, ErrorKind, Headers, Record, Timestamp};

use super::numbers::{FIRST_HEADER, first_header};
use super::statement::{bytes, int, key_hash, unsigned_at};
use crate::database::{Database, Dialect, Param, by_dialect};
use crate::errors::failed;
use crate::{runtime, schema};

/// The interval of warnings while an insert waits.
const WARN_EVERY: Duration = Duration::from_secs(10);

pub(super) async fn one<DB: Database>(
    outbox: &str,
    connection: &mut DB::Connection,
    record: Record,
) -> Result<u64, Error> {
    let row = NewRow::new(outbox, record)?;
    insert::<DB>(outbox, connection, &row).await
}

pub(super) async fn all<DB: Database>(
    outbox: &str,
    connection: &mut DB::Connection,
    records: Vec<Record>,
) -> Result<(), Error> {
    let rows: Vec<_> =
        records.into_iter().map(|record| NewRow::new(outbox, record)).collect::<Result<_, _>>()?;
    if DB::DIALECT == Dialect::Postgres && rows.len() > 1 {
        return insert_arrays::<DB>(outbox, connection, &rows).await;
    }
    for row in &rows {
        insert::<DB>(outbox, connection, row).await?;
    }
    Ok(())
}

pub(super) struct NewRow {
    key_hash: [u8; 32],
    record: Record,
}

impl NewRow {
    pub(super) fn new(outbox: &str, record: Record) -> Result<Self, Error> {
        let Some(key_hash) = record.key().map(|key| key_hash(key.as_ref())) else {
            return Err(Error::new(ErrorKind::Unsupported, operation(outbox))
                .with_hint("the record has no key; add one"));
        };
        // A copy of a consumed record is not the first of its key in this outbox.
        let record =
            without_headers(record, &[FIRST_HEADER]).with_own_event_id(outbox, new_event_id);
        #[cfg(feature = "opentelemetry")]
        let record = record.with_trace_context();
        Ok(Self { key_hash, record })
    }

    fn timestamp_ms(&self) -> i64 {
        self.record.timestamp().unwrap_or_else(|| Timestamp::from(SystemTime::now())).as_millis()
    }

    /// `key_hash`, `key`, `headers` and `payload`.
    pub(super) fn byte_columns(&self) -> [Option<&[u8]>; 4] {
        [
            Some(&self.key_hash),
            self.record.key().map(AsRef::as_ref),
            Some(self.record.headers().encoded()),
            self.record.payload().map(AsRef::as_ref),
        ]
    }
}

pub(super) fn without_headers(record: Record, names: &[&str]) -> Record {
    if names.iter().all(|name| record.headers().get(name).is_none()) {
        return record;
    }
    let others = record.headers().iter().filter(|(name, _)| !names.contains(name));
    let headers = others.fold(Headers::EMPTY, |all, (name, value)| all.with(name, value));
    let (key, payload) = (record.key().cloned(), record.payload().cloned());
    Record::from_parts(key, payload, headers, record.timestamp())
}

async fn insert<DB: Database>(
    outbox: &str,
    connection: &mut DB::Connection,
    row: &NewRow,
) -> Result<u64, Error> {
    // `xmax = 0` is true for a counter that was inserted, not updated.
    let sql = by_dialect::<DB>(
        "WITH counter AS (
            INSERT INTO procession_outbox_keys AS k
            SELECT $1, $2, 1 + coalesce((SELECT sequence FROM procession_outbox_floors WHERE outbox = $1), 0)
            WHERE NOT EXISTS (SELECT FROM procession_migrations WHERE version > $7)
            ON CONFLICT (outbox, key_hash) DO UPDATE SET sequence = k.sequence + 1
            RETURNING sequence, xmax = 0 AS is_new
        )
        INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        SELECT $1, $2, $3, CASE WHEN is_new AND sequence > 1 THEN $4 || $8 ELSE $4 END, $5, $6, sequence
        FROM counter RETURNING sequence",
        "INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        SELECT $1, $2, $3, CASE WHEN counter IS NULL AND floor > 0 THEN unhex(hex($4) || hex($8)) ELSE $4 END, $5, $6,
            1 + coalesce(counter, floor, 0)
        FROM (
            SELECT (SELECT sequence FROM procession_outbox_keys WHERE outbox = $1 AND key_hash = $2) AS counter,
                (SELECT sequence FROM procession_outbox_floors WHERE outbox = $1) AS floor
        )
        WHERE NOT EXISTS (SELECT 1 FROM procession_migrations WHERE version > $7)
        RETURNING sequence",
    );
    let [_, key, headers, payload] = row.byte_columns().map(Param::Bytes);
    let (name, time) = (Param::Text(Some(outbox)), Param::Int(Some(row.timestamp_ms())));
    let (known, first) = (int(schema::COMPATIBLE), bytes(first_header()));
    let params = [name, bytes(&row.key_hash), key, headers, payload, time, known, first];
    let failed = |error| failed(operation(outbox), error);
    let rows = warn_if_slow(outbox, DB::fetch(connection, sql, &params)).await.map_err(failed)?;
    let row = rows.first().ok_or_else(|| schema::newer(operation(outbox)))?;
    unsigned_at::<DB>(row, 0).map_err(failed)
}

async fn insert_arrays<DB: Database>(
    outbox: &str,
    connection: &mut DB::Connection,
    rows: &[NewRow],
) -> Result<(), Error> {
    // The counters are matched to the records by a window instead of a join: a cached plan expects short arrays, and
    // would join long ones with a nested loop.
    const SQL: &str = "WITH input AS (
            SELECT * FROM unnest($2::BYTEA[], $3::BYTEA[], $4::BYTEA[], $5::BYTEA[], $6::BIGINT[])
            WITH ORDINALITY AS t (key_hash, key, headers, payload, timestamp_ms, n)
            WHERE NOT EXISTS (SELECT FROM procession_migrations WHERE version > $7)
        ), floor AS (
            SELECT coalesce((SELECT sequence FROM procession_outbox_floors WHERE outbox = $1), 0) AS floor
        ), counters AS (
            INSERT INTO procession_outbox_keys AS k
            SELECT $1, key_hash, count(*) + (SELECT floor FROM floor) FROM input GROUP BY key_hash ORDER BY key_hash
            ON CONFLICT (outbox, key_hash) DO UPDATE
            SET sequence = k.sequence + excluded.sequence - (SELECT floor FROM floor)
            RETURNING key_hash, sequence, xmax = 0 AS is_new
        ), numbered AS (
            SELECT *, first_value(last) OVER w + 2 - row_number() OVER w AS sequence,
                first_value(is_new) OVER w AS has_new_counter
            FROM (
                SELECT *, NULL::BIGINT AS last, NULL::BOOLEAN AS is_new FROM input
                UNION ALL SELECT key_hash, NULL, NULL, NULL, NULL, NULL, sequence, is_new FROM counters
            ) merged
            WINDOW w AS (PARTITION BY key_hash ORDER BY n DESC NULLS FIRST)
        )
        INSERT INTO procession_outbox (outbox, key_hash, key, headers, payload, timestamp_ms, sequence)
        SELECT $1, key_hash, key,
            CASE WHEN has_new_counter AND sequence > 1 AND sequence = 1 + (SELECT floor FROM floor)
                THEN headers || $8 ELSE headers END,
            payload, timestamp_ms, sequence
        FROM numbered WHERE n IS NOT NULL ORDER BY n";
    let columns: [Vec<_>; 4] =
        std::array::from_fn(|column| rows.iter().map(|row| row.byte_columns()[column]).collect());
    let [hashes, keys, headers, payloads] = columns.each_ref().map(|it| Param::ByteStrings(it));
    let times: Vec<_> = rows.iter().map(NewRow::timestamp_ms).collect();
    let (name, known) = (Param::Text(Some(outbox)), int(schema::COMPATIBLE));
    let first = bytes(first_header());
    let params = [name, hashes, keys, headers, payloads, Param::Ints(&times), known, first];
    match warn_if_slow(outbox, DB::execute(connection, SQL, &params)).await {
        Ok(0) => Err(schema::newer(operation(outbox))),
        Ok(_) => Ok(()),
        Err(error) => Err(failed(operation(outbox), error)),
    }
}

/// The transaction is the application's, so the wait is reported but not ended.
async fn warn_if_slow<T>(outbox: &str, insert: impl Future<Output = T> + Send) -> T {
    let (mut insert, started) = (pin!(insert), Instant::now());
    loop {
        if let Some(result) = runtime::timeout(WARN_EVERY, &mut insert).await {
            return result;
        }
        tracing::warn!(
            target: "procession::sql",
            outbox,
            "`enqueue` has waited for {} s: an open transaction has enqueued the same key, or the database does not \
             answer; on PostgreSQL, see `pg_blocking_pids` and set `idle_in_transaction_session_timeout`",
            started.elapsed().as_secs()
        );
    }
}

/// A random UUID as 32 hexadecimal digits. It does not depend on the database, which may be restored or recreated.
pub(super) fn new_event_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

fn operation(outbox: &str) -> String {
    format!("enqueue in outbox \"{outbox}\"")
}
