//! The statements on the version table and the gap buffer.

use std::time::Duration;

use bytes::Bytes;
use procession_core::{GroupKey, Headers, Record, Timestamp};
use sha2::{Digest, Sha256};

use super::events::{Event, History};
use super::types::VersionGap;
use crate::database::{Database, Dialect, Param, by_dialect};
use crate::schema;

/// Chooses a statement that contains the database's clock, in milliseconds, between two parts.
macro_rules! with_clock {
    ($before:literal, $after:literal) => {
        by_dialect::<DB>(
            concat!($before, "(extract(epoch FROM clock_timestamp()) * 1000)::BIGINT", $after),
            concat!($before, "CAST(unixepoch('subsec') * 1000 AS INTEGER)", $after),
        )
    };
}

/// The rows of one key. Call `advance` first: it locks the key until the transaction ends.
pub(super) struct KeyRows<'a, DB: Database> {
    connection: &'a mut DB::Connection,
    name: &'a str,
    key: &'a [u8],
    id: [u8; 32],
}

/// A key's state before `advance`.
pub(super) struct Before {
    pub(super) version: u64,
    pub(super) has_buffered: bool,
}

/// The result of storing an early record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Buffered {
    Now,
    Earlier,
    NoRoom,
}

impl<'a, DB: Database> KeyRows<'a, DB> {
    pub(super) fn new(connection: &'a mut DB::Connection, name: &'a str, key: &'a [u8]) -> Self {
        let length = (name.len() as u64).to_be_bytes();
        let id = Sha256::new().chain_update(length).chain_update(name).chain_update(key);
        Self { connection, name, key, id: id.finalize().into() }
    }

    /// Sets the version to `to` if it is at least `from` and below `to`. An unknown key has version 0.
    ///
    /// The row is written in every case. That orders a transaction that buffers a record and one that
    /// fills its gap, so the record cannot be left behind at any isolation level.
    ///
    /// If the version is set, `event` is remembered as the one that has it. Returns `None` if the tables are newer than
    /// this release.
    pub(super) async fn advance(
        &mut self,
        from: u64,
        to: u64,
        event: Option<Event>,
    ) -> sqlx::Result<Option<Before>> {
        macro_rules! advance {
            () => {
                "INSERT INTO procession_versions AS v (id, name, key, version)
                SELECT $1, $2, $3, CASE WHEN $4 = 0 THEN $5 ELSE 0 END
                WHERE NOT EXISTS (SELECT 1 FROM procession_migrations WHERE version > $6)
                ON CONFLICT (id) DO UPDATE SET previous = v.version,
                    version = CASE WHEN v.version >= $4 AND v.version < $5 THEN $5 ELSE v.version END
                RETURNING previous, buffered"
            };
        }
        // Saves the round trip of `remember`.
        const AND_REMEMBER: &str = concat!(
            "WITH advanced AS (",
            advance!(),
            "), remembered AS (
                INSERT INTO procession_version_events AS e
                SELECT $1, $7, $8 || CASE WHEN previous + 1 < $5 THEN ':' || previous ELSE '' END
                FROM advanced WHERE previous >= $4 AND previous < $5
                ON CONFLICT (id, chunk) DO UPDATE SET events = e.events || excluded.events
            )
            SELECT previous, buffered FROM advanced"
        );
        let (name, key) = (Param::Text(Some(self.name)), Param::Bytes(Some(self.key)));
        let known = Param::Int(Some(schema::COMPATIBLE));
        let params = [Param::Bytes(Some(&self.id)), name, key, int(from), int(to), known];
        let (together, apart) = match DB::DIALECT {
            Dialect::Postgres => (event, None),
            Dialect::Sqlite => (None, event),
        };
        let rows = match together {
            Some(event) => {
                let entry = event.entry(None);
                let params =
                    [&params[..], &[int(event.chunk()), Param::Text(Some(&entry))]].concat();
                DB::fetch(self.connection, AND_REMEMBER, &params).await?
            }
            None => DB::fetch(self.connection, advance!(), &params).await?,
        };
        let Some(row) = rows.first() else { return Ok(None) };
        let (version, has_buffered) = (number::<DB>(row, 0)?, number::<DB>(row, 1)? > 0);
        if let Some(event) = apart.filter(|_| (from..to).contains(&version)) {
            self.remember(event, (version + 1 < to).then_some(version)).await?;
        }
        Ok(Some(Before { version, has_buffered }))
    }

    /// Lowers the version to `to`.
    pub(super) async fn rewind(&mut self, to: u64) -> sqlx::Result<()> {
        let sql = "UPDATE procession_versions SET version = $2 WHERE id = $1 AND version > $2";
        DB::execute(self.connection, sql, &[Param::Bytes(Some(&self.id)), int(to)]).await.map(drop)
    }

    pub(super) async fn remember(&mut self, event: Event, after: Option<u64>) -> sqlx::Result<()> {
        let sql = "INSERT INTO procession_version_events AS e VALUES ($1, $2, $3)
            ON CONFLICT (id, chunk) DO UPDATE SET events = e.events || excluded.events";
        let entry = event.entry(after);
        let params = [Param::Bytes(Some(&self.id)), int(event.chunk()), Param::Text(Some(&entry))];
        DB::execute(self.connection, sql, &params).await.map(drop)
    }

    /// The remembered events around `event`, including the next one above it.
    pub(super) async fn history(&mut self, event: Event) -> sqlx::Result<History> {
        let sql = "SELECT chunk, events FROM procession_version_events WHERE id = $1 AND chunk >= $2 ORDER BY chunk LIMIT 2";
        let params = [Param::Bytes(Some(&self.id)), int(event.chunk())];
        let mut history = History::default();
        for row in &DB::fetch(self.connection, sql, &params).await? {
            history.add(number::<DB>(row, 0)?, DB::text(row, 1)?.unwrap_or_default());
        }
        Ok(history)
    }

    pub(super) async fn set_error(&mut self, version: u64, error: &str) -> sqlx::Result<()> {
        let sql = "INSERT INTO procession_version_failures VALUES ($1, $2, $3)
            ON CONFLICT (id) DO UPDATE SET version = excluded.version, error = excluded.error";
        // PostgreSQL's text cannot contain NUL.
        let error = error.replace('\0', "\\0");
        let params = [Param::Bytes(Some(&self.id)), int(version), Param::Text(Some(&error))];
        DB::execute(self.connection, sql, &params).await.map(drop)
    }

    /// Stores an early record, unless its version is stored already.
    pub(super) async fn buffer(
        &mut self,
        version: u64,
        record: &Record,
        records_max: u64,
    ) -> sqlx::Result<Buffered> {
        let sql = with_clock!(
            "INSERT INTO procession_version_buffer
                (id, version, name, payload, headers, timestamp_ms, buffered_at_ms)
            SELECT $1, $2, $3, $4, $5, $6, ",
            " WHERE (SELECT count(*) FROM procession_version_buffer WHERE name = $3) < $7
            ON CONFLICT DO NOTHING"
        );
        let params = [
            Param::Bytes(Some(&self.id)),
            int(version),
            Param::Text(Some(self.name)),
            Param::Bytes(record.payload().map(AsRef::as_ref)),
            Param::Bytes(Some(record.headers().encoded())),
            Param::Int(record.timestamp().map(Timestamp::as_millis)),
            int(records_max),
        ];
        if DB::execute(self.connection, sql, &params).await? == 0 {
            let is_buffered = self.is_buffered(version).await?;
            return Ok(if is_buffered { Buffered::Earlier } else { Buffered::NoRoom });
        }
        let sql = "UPDATE procession_versions SET buffered = buffered + 1 WHERE id = $1";
        DB::execute(self.connection, sql, &params[..1]).await?;
        Ok(Buffered::Now)
    }

    pub(super) async fn has_buffered_below(&mut self, version: u64) -> sqlx::Result<bool> {
        let sql = "SELECT 1 FROM procession_version_buffer WHERE id = $1 AND version < $2 LIMIT 1";
        let params = [Param::Bytes(Some(&self.id)), int(version)];
        Ok(!DB::fetch(self.connection, sql, &params).await?.is_empty())
    }

    pub(super) async fn is_buffered(&mut self, version: u64) -> sqlx::Result<bool> {
        let sql = "SELECT 1 FROM procession_version_buffer WHERE id = $1 AND version = $2";
        let params = [Param::Bytes(Some(&self.id)), int(version)];
        Ok(!DB::fetch(self.connection, sql, &params).await?.is_empty())
    }

    /// Removes and returns, in order, the buffered records up to `current` and those that follow it
    /// without a gap, up to `limit`. Sets the key's version to the last of them.
    pub(super) async fn release(
        &mut self,
        current: u64,
        limit: u64,
    ) -> sqlx::Result<Vec<(u64, Record)>> {
        let id = Param::Bytes(Some(&self.id));
        let sql = "SELECT version FROM procession_version_buffer WHERE id = $1 AND version <= $2 ORDER BY version";
        let (mut last, mut count) = (current, 0);
        for row in &DB::fetch(self.connection, sql, &[id, int(limit)]).await? {
            let version = number::<DB>(row, 0)?;
            if version > last + 1 {
                break;
            }
            (last, count) = (last.max(version), count + 1);
        }
        if count == 0 {
            return Ok(Vec::new());
        }
        let params = [id, int(last), int(count)];
        let sql =
            "UPDATE procession_versions SET version = $2, buffered = buffered - $3 WHERE id = $1";
        DB::execute(self.connection, sql, &params).await?;
        let sql = "DELETE FROM procession_version_failures WHERE id = $1 AND version <= $2";
        DB::execute(self.connection, sql, &params[..2]).await?;
        let sql = "DELETE FROM procession_version_buffer WHERE id = $1 AND version <= $2
            RETURNING version, payload, headers, timestamp_ms";
        let rows = DB::fetch(self.connection, sql, &params[..2]).await?;
        let key = GroupKey::from(self.key);
        let records = rows.iter().map(|row| Ok((number::<DB>(row, 0)?, record::<DB>(&key, row)?)));
        let mut records = records.collect::<sqlx::Result<Vec<_>>>()?;
        records.sort_unstable_by_key(|(version, _)| *version);
        Ok(records)
    }
}

/// The keys that have buffered records, oldest first.
pub(super) async fn gaps<DB: Database>(
    connection: &mut DB::Connection,
    name: &str,
) -> sqlx::Result<Vec<VersionGap>> {
    let sql = with_clock!(
        "SELECT v.key, v.version, b.first_version, v.buffered, ",
        " - b.since, f.error FROM procession_versions v JOIN (
            SELECT id, min(version) AS first_version, min(buffered_at_ms) AS since
            FROM procession_version_buffer WHERE name = $1 GROUP BY id
        ) b ON b.id = v.id
        LEFT JOIN procession_version_failures f ON f.id = v.id AND f.version = b.first_version ORDER BY b.since"
    );
    let rows = DB::fetch(connection, sql, &[Param::Text(Some(name))]).await?;
    let gap = |row| {
        Ok(VersionGap {
            key: DB::bytes(row, 0)?.unwrap_or_default().into(),
            missing: number::<DB>(row, 1)? + 1..number::<DB>(row, 2)?,
            buffered: number::<DB>(row, 3)?,
            age: Duration::from_millis(number::<DB>(row, 4)?),
            error: DB::text(row, 5)?.map(Into::into),
        })
    };
    rows.iter().map(gap).collect()
}

fn record<DB: Database>(key: &GroupKey, row: &DB::Row) -> sqlx::Result<Record> {
    let payload = DB::bytes(row, 1)?.map(Bytes::copy_from_slice);
    let headers = Headers::decode(Bytes::copy_from_slice(DB::bytes(row, 2)?.unwrap_or_default()))
        .map_err(|error| sqlx::Error::Decode(error.into()))?;
    let timestamp = DB::int(row, 3)?.map(Timestamp::from_millis);
    Ok(Record::from_parts(Some(key.clone()), payload, headers, timestamp))
}

fn int(value: u64) -> Param<'static> {
    Param::Int(Some(value.try_into().unwrap_or(i64::MAX)))
}

/// A negative age, after the clock was set back, is read as 0.
fn number<DB: Database>(row: &DB::Row, column: usize) -> sqlx::Result<u64> {
    Ok(DB::int(row, column)?.and_then(|value| value.try_into().ok()).unwrap_or(0))
}
