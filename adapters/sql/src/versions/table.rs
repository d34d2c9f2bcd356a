//! The statements on the version table and the gap buffer.

use std::time::Duration;

use bytes::Bytes;
use procession_core::{GroupKey, Headers, Record, Timestamp};
use sha2::{Digest, Sha256};

use super::types::VersionGap;
use crate::database::{Database, Param, by_dialect};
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
    /// Returns `None` if the tables are newer than this release.
    pub(super) async fn advance(&mut self, from: u64, to: u64) -> sqlx::Result<Option<Before>> {
        let sql = "INSERT INTO procession_versions AS v (id, name, key, version)
            SELECT $1, $2, $3, CASE WHEN $4 = 0 THEN $5 ELSE 0 END
            WHERE NOT EXISTS (SELECT 1 FROM procession_migrations WHERE version > $6)
            ON CONFLICT (id) DO UPDATE SET previous = v.version,
                version = CASE WHEN v.version >= $4 AND v.version < $5 THEN $5 ELSE v.version END
            RETURNING previous, buffered";
        let (name, key) = (Param::Text(Some(self.name)), Param::Bytes(Some(self.key)));
        let known = Param::Int(Some(schema::known::<DB>()));
        let params = [Param::Bytes(Some(&self.id)), name, key, int(from), int(to), known];
        let rows = DB::fetch(self.connection, sql, &params).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Before { version: number::<DB>(row, 0)?, has_buffered: number::<DB>(row, 1)? > 0 }))
    }

    /// Stores an early record, unless its version is stored already. Returns false if there is no room.
    pub(super) async fn buffer(
        &mut self,
        version: u64,
        record: &Record,
        records_max: u64,
    ) -> sqlx::Result<bool> {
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
            return self.is_buffered(version).await;
        }
        let sql = "UPDATE procession_versions SET buffered = buffered + 1 WHERE id = $1";
        DB::execute(self.connection, sql, &params[..1]).await?;
        Ok(true)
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
        " - b.since FROM procession_versions v JOIN (
            SELECT id, min(version) AS first_version, min(buffered_at_ms) AS since
            FROM procession_version_buffer WHERE name = $1 GROUP BY id
        ) b ON b.id = v.id ORDER BY b.since"
    );
    let rows = DB::fetch(connection, sql, &[Param::Text(Some(name))]).await?;
    let gap = |row| {
        Ok(VersionGap {
            key: DB::bytes(row, 0)?.unwrap_or_default().into(),
            missing: number::<DB>(row, 1)? + 1..number::<DB>(row, 2)?,
            buffered: number::<DB>(row, 3)?,
            age: Duration::from_millis(number::<DB>(row, 4)?),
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
