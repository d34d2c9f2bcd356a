//! The statements on the inbox's tables. In those for one partition, `$1` to `$3` are its key.

use std::collections::HashMap;
use std::time::SystemTime;

use procession_core::{Epoch, Key, LogUuid, Offset, Partition, RecordId, Timestamp};

use super::identity::Entry;
use crate::database::{Database, Dialect, Param, by_dialect};
use crate::server::started_us;

/// A row of `procession_inbox`.
pub(crate) struct Mark {
    pub(crate) id: Vec<u8>,
    pub(crate) applied: RecordId,
    pub(crate) serial: i64,
    pub(crate) last_offset: Offset,
    pub(crate) seen_at: Timestamp,
    /// `None` if an earlier release stored the mark.
    pub(crate) digest: Option<i64>,
}

/// Where the inbox is. A restart or a failover changes the first part, and a restored dump the second.
pub(super) struct Host {
    pub(super) started_us: i64,
    pub(super) table: i64,
}

/// The conditions under which a turn is marked on PostgreSQL: it holds the lock `$9`, and `$10` is null or this host.
macro_rules! on_host {
    () => {
        concat!(
            " FROM pg_advisory_xact_lock($9) WHERE $10::BIGINT IS NULL OR $10 = ",
            started_us!(),
            " + 'procession_inbox'::regclass::oid::BIGINT"
        )
    };
}

macro_rules! select_marks {
    ($digest:literal, $rest:literal) => {
        concat!(
            "SELECT id, log_id, partition_id, applied_offset, serial, last_offset, seen_at_ms, ",
            $digest,
            " FROM procession_inbox WHERE subscription = $1 AND ",
            $rest
        )
    };
}

/// Returns false if the stored epoch is not lower, or if one of its transactions could not be ended.
pub(super) async fn raise<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    epoch: Epoch,
) -> sqlx::Result<bool> {
    let sql = by_dialect::<DB>(
        "SELECT procession_inbox_raise($1, $2, $3, $4)",
        "INSERT INTO procession_inbox_partitions (subscription, log_id, partition_id, epoch)
         VALUES ($1, $2, $3, $4) ON CONFLICT DO UPDATE SET epoch = $4 WHERE epoch < $4 RETURNING epoch",
    );
    Ok(!numbers::<DB>(connection, sql, key, &[int(epoch.get())]).await?.is_empty())
}

pub(super) async fn epoch<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
) -> sqlx::Result<Option<Epoch>> {
    let sql = "SELECT epoch FROM procession_inbox_partitions
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3";
    Ok(numbers::<DB>(connection, sql, key, &[]).await?.first().copied().and_then(Epoch::new))
}

/// For PostgreSQL. The sum of the parts identifies the host.
pub(super) async fn host<DB: Database>(connection: &mut DB::Connection) -> sqlx::Result<Host> {
    let sql = concat!("SELECT ", started_us!(), ", 'procession_inbox'::regclass::oid::BIGINT");
    let rows = DB::fetch(connection, sql, &[]).await?;
    let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
    let number = |column| DB::int(row, column).map(Option::unwrap_or_default);
    Ok(Host { started_us: number(0)?, table: number(1)? })
}

pub(super) async fn store_host<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    epoch: Epoch,
    host: i64,
) -> sqlx::Result<()> {
    let sql = "UPDATE procession_inbox_partitions SET host_epoch = $4, host = $5
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3 AND epoch = $4";
    numbers::<DB>(connection, sql, key, &[int(epoch.get()), Param::Int(Some(host))]).await.map(drop)
}

/// The host of the newest claim, if that is tied to one.
pub(super) async fn stored_host<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
) -> sqlx::Result<Option<i64>> {
    let sql = "SELECT host FROM procession_inbox_partitions
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3 AND host_epoch = epoch";
    Ok(numbers::<DB>(connection, sql, key, &[]).await?.first().map(|it| it.cast_signed()))
}

/// The sum of the epochs of a log's partitions, which grows with every claim.
pub(super) async fn epoch_sum<DB: Database>(
    connection: &mut DB::Connection,
    subscription: &str,
    log: LogUuid,
) -> sqlx::Result<Option<i64>> {
    let sql = "SELECT CAST(sum(epoch) AS BIGINT) FROM procession_inbox_partitions
               WHERE subscription = $1 AND log_id = $2";
    let log = log.as_u128().to_be_bytes();
    let params = [Param::Text(Some(subscription)), Param::Bytes(Some(&log))];
    let rows = DB::fetch(connection, sql, &params).await?;
    rows.first().map_or(Ok(None), |row| DB::int(row, 0))
}

/// Marks records in order, and returns the offsets of the new ones, ascending. Marks nothing if `epoch` is
/// not the newest, or on another host than `host`. On PostgreSQL it first takes the advisory lock `tag`.
pub(super) async fn mark<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    epoch: Epoch,
    tag: i64,
    host: Option<i64>,
    records: &[Entry],
) -> sqlx::Result<Vec<Offset>> {
    let (tag, host) = (Param::Int(Some(tag)), Param::Int(host));
    if let (Dialect::Postgres, [Entry { id, offset, digest, .. }]) = (DB::DIALECT, records) {
        let sql =
            concat!("SELECT procession_inbox_mark_one($1, $2, $3, $4, $5, $6, $7, $8)", on_host!());
        let params = [
            int(epoch.get()),
            Param::Bytes(Some(id)),
            int(offset.get()),
            now(),
            Param::Int(Some(*digest)),
            tag,
            host,
        ];
        let new = numbers::<DB>(connection, sql, key, &params).await?;
        return Ok(new.into_iter().map(Offset::new).collect());
    }
    let sql = by_dialect::<DB>(
        concat!("SELECT procession_inbox_mark($1, $2, $3, $4, $5, $6, $7, $8)", on_host!()),
        "INSERT INTO procession_inbox
             (subscription, id, log_id, partition_id, applied_offset, last_offset, seen_at_ms)
         SELECT $1, unhex(value), $2, $3, $6 ->> key, $6 ->> key, $7 FROM json_each($5)
         WHERE NOT EXISTS (SELECT 1 FROM procession_inbox_partitions
             WHERE subscription = $1 AND log_id = $2 AND partition_id = $3 AND epoch > $4)
         ON CONFLICT (subscription, id) DO NOTHING RETURNING applied_offset",
    );
    let ids: Vec<_> = records.iter().map(|it| Some(&it.id[..])).collect();
    let (offsets, digests): (Vec<_>, Vec<_>) =
        records.iter().map(|it| (it.offset.get() as i64, it.digest)).unzip();
    let (ids, offsets, digests) =
        (Param::ByteStrings(&ids), Param::Ints(&offsets), Param::Ints(&digests));
    let params = [int(epoch.get()), ids, offsets, now(), digests, tag, host];
    let mut new = numbers::<DB>(connection, sql, key, &params).await?;
    new.sort_unstable();
    if DB::DIALECT == Dialect::Sqlite && !new.is_empty() {
        let added = records.iter().filter(|it| new.binary_search(&it.offset.get()).is_ok());
        let (ids, digests): (Vec<_>, Vec<_>) =
            added.map(|it| (Some(&it.id[..]), it.digest)).unzip();
        let sql =
            "INSERT OR REPLACE INTO procession_inbox_digests SELECT mark.serial, $3 ->> added.key
                   FROM json_each($2) AS added CROSS JOIN procession_inbox AS mark
                   WHERE mark.subscription = $1 AND mark.id = unhex(added.value)";
        let params =
            [Param::Text(Some(&key.subscription)), Param::ByteStrings(&ids), Param::Ints(&digests)];
        DB::execute(connection, sql, &params).await?;
    }
    Ok(new.into_iter().map(Offset::new).collect())
}

/// Notes duplicates in their marks, so that a mark is kept for as long as its newest duplicate needs it.
pub(super) async fn extend_marks<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    duplicates: &HashMap<&[u8], Offset>,
) -> sqlx::Result<()> {
    let sql = by_dialect::<DB>(
        "UPDATE procession_inbox
         SET last_offset = CASE partition_id WHEN $3 THEN seen.at ELSE last_offset END, seen_at_ms = $6
         FROM unnest($4, $5) AS seen (event, at)
         WHERE subscription = $1 AND id = seen.event AND log_id = $2 AND (partition_id <> $3 OR last_offset < seen.at)",
        "UPDATE procession_inbox
         SET last_offset = CASE partition_id WHEN $3 THEN seen.at ELSE last_offset END, seen_at_ms = $6
         FROM (SELECT unhex(value) AS event, $5 ->> key AS at FROM json_each($4)) AS seen
         WHERE subscription = $1 AND id IN (SELECT unhex(value) FROM json_each($4)) AND id = seen.event
             AND log_id = $2 AND (partition_id <> $3 OR last_offset < seen.at)",
    );
    let (ids, offsets): (Vec<_>, Vec<_>) =
        duplicates.iter().map(|(id, offset)| (Some(*id), offset.get() as i64)).unzip();
    let params = [Param::ByteStrings(&ids), Param::Ints(&offsets), now()];
    numbers::<DB>(connection, sql, key, &params).await.map(drop)
}

/// The marks with these ids, in any order.
pub(crate) async fn find_marks<DB: Database>(
    connection: &mut DB::Connection,
    subscription: &str,
    ids: &[Option<&[u8]>],
) -> sqlx::Result<Vec<Mark>> {
    let sql = by_dialect::<DB>(
        select_marks!("digest", "id = ANY ($2)"),
        select_marks!(
            "(SELECT digest FROM procession_inbox_digests WHERE serial = procession_inbox.serial)",
            "id IN (SELECT unhex(value) FROM json_each($2))"
        ),
    );
    let params = [Param::Text(Some(subscription)), Param::ByteStrings(ids)];
    DB::fetch(connection, sql, &params).await?.iter().map(decode_mark::<DB>).collect()
}

/// The next marks in the order of their ids, without their digests.
pub(super) async fn marks_after<DB: Database>(
    connection: &mut DB::Connection,
    subscription: &str,
    id: &[u8],
) -> sqlx::Result<Vec<Mark>> {
    let sql = select_marks!("CAST(NULL AS BIGINT)", "id > $2 ORDER BY id LIMIT 1000");
    let params = [Param::Text(Some(subscription)), Param::Bytes(Some(id))];
    DB::fetch(connection, sql, &params).await?.iter().map(decode_mark::<DB>).collect()
}

/// Deletes the marks with these ids that were last seen before `before`.
pub(super) async fn delete_marks<DB: Database>(
    connection: &mut DB::Connection,
    subscription: &str,
    ids: &[Option<&[u8]>],
    before: Timestamp,
) -> sqlx::Result<u64> {
    let sql = by_dialect::<DB>(
        "DELETE FROM procession_inbox WHERE subscription = $1 AND id = ANY ($2) AND seen_at_ms < $3",
        "DELETE FROM procession_inbox
         WHERE subscription = $1 AND id IN (SELECT unhex(value) FROM json_each($2)) AND seen_at_ms < $3",
    );
    let before = Param::Int(Some(before.as_millis()));
    let params = [Param::Text(Some(subscription)), Param::ByteStrings(ids), before];
    DB::execute(connection, sql, &params).await
}

/// The offset below which marks may have been pruned.
pub(crate) async fn pruned_below<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
) -> sqlx::Result<Offset> {
    let sql = "SELECT pruned_below FROM procession_inbox_partitions
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3";
    let found = numbers::<DB>(connection, sql, key, &[]).await?;
    Ok(Offset::new(found.first().copied().unwrap_or(0)))
}

pub(super) async fn raise_pruned_below<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    to: Offset,
) -> sqlx::Result<()> {
    let sql = "UPDATE procession_inbox_partitions SET pruned_below = $4
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3 AND pruned_below < $4";
    numbers::<DB>(connection, sql, key, &[int(to.get())]).await.map(drop)
}

pub(super) async fn lower_pruned_below<DB: Database>(
    connection: &mut DB::Connection,
    key: &Key,
    to: Offset,
) -> sqlx::Result<()> {
    let sql = "UPDATE procession_inbox_partitions SET pruned_below = $4
               WHERE subscription = $1 AND log_id = $2 AND partition_id = $3 AND pruned_below > $4";
    numbers::<DB>(connection, sql, key, &[int(to.get())]).await.map(drop)
}

/// Runs a statement for the partition `key`, and returns the values in its first column that are not null.
async fn numbers<DB: Database>(
    connection: &mut DB::Connection,
    sql: &'static str,
    key: &Key,
    rest: &[Param<'_>],
) -> sqlx::Result<Vec<u64>> {
    let log = key.log.as_u128().to_be_bytes();
    let subscription = Param::Text(Some(&key.subscription));
    let first = [subscription, Param::Bytes(Some(&log)), int(key.partition.get().into())];
    let rows = DB::fetch(connection, sql, &[&first, rest].concat()).await?;
    rows.iter().filter_map(|row| DB::int(row, 0).transpose()).map(|it| Ok(it? as u64)).collect()
}

fn decode_mark<DB: Database>(row: &DB::Row) -> sqlx::Result<Mark> {
    let number = |column| DB::int(row, column).map(Option::unwrap_or_default);
    let log = <[u8; 16]>::try_from(DB::bytes(row, 1)?.unwrap_or_default());
    let log = u128::from_be_bytes(log.map_err(|error| sqlx::Error::Decode(error.into()))?);
    let (partition, offset) = (Partition::new(number(2)? as u32), Offset::new(number(3)? as u64));
    Ok(Mark {
        id: DB::bytes(row, 0)?.unwrap_or_default().to_vec(),
        applied: RecordId::new(LogUuid::from_u128(log), partition, offset),
        serial: number(4)?,
        last_offset: Offset::new(number(5)? as u64),
        seen_at: Timestamp::from_millis(number(6)?),
        digest: DB::int(row, 7)?,
    })
}

const fn int(value: u64) -> Param<'static> {
    Param::Int(Some(value as i64))
}

fn now() -> Param<'static> {
    Param::Int(Some(Timestamp::from(SystemTime::now()).as_millis()))
}
