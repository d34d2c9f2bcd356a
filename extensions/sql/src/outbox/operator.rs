//! What the admin routes read and change. Each call is one short transaction.

use std::time::Duration;

use procession_core::{Error, GroupKey};
use sqlx::{Connection, Pool};

use super::Outbox;
use super::holds::{self, HeldRecord};
use super::queue::MAIN;
use super::statement::{bytes, int, key_hash, sql, unsigned_at};
use super::status::OutboxStatus;
use crate::database::{Database, Param, by_dialect};
use crate::errors::failed;
use crate::schema;
use crate::session::Session;

/// Counting stops here, so that a long backlog costs no more than this many rows.
pub(super) const COUNTED_MAX: i64 = 100_000;

/// The statistics of a queue are rarely current, so the plan is fixed. The timeout ends a statement whose caller has
/// given up.
const POSTGRES_BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL statement_timeout = '10s'; SET LOCAL idle_in_transaction_session_timeout = '10s';
    SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off";

/// For procession-admin; not a stable API.
#[derive(Debug)]
#[non_exhaustive]
#[cfg_attr(feature = "_internal", doc(hidden))]
pub struct Overview {
    pub status: OutboxStatus,
    pub is_backlog_capped: bool,
    pub has_relay: bool,
    pub held: Vec<HeldRecord>,
}

impl Outbox {
    /// Reads the status at a cost that does not grow with the backlog, and the oldest held records or that of `key`.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn overview<DB: Database>(
        &self,
        pool: &Pool<DB>,
        key: Option<&GroupKey>,
        limit: u32,
    ) -> Result<Overview, Error> {
        // The oldest row is the first of its queue.
        let summary = sql!("SELECT
            (SELECT count(*) FROM (SELECT 1 FROM procession_outbox WHERE outbox = $1 ORDER BY queue, id LIMIT $3) counted),
            " now " - (SELECT min((
                SELECT enqueued_at_ms FROM procession_outbox o WHERE o.outbox = $1 AND o.queue = queues.name ORDER BY id LIMIT 1
            )) FROM (SELECT $2 AS name UNION ALL SELECT key_hash FROM (
                SELECT key_hash FROM procession_outbox_holds WHERE outbox = $1 ORDER BY id LIMIT 1000
            ) oldest) queues),
            (SELECT count(*) FROM procession_outbox_holds WHERE outbox = $1 AND action IS NULL),
            (SELECT count(*) FROM procession_outbox_leases WHERE outbox = $1 AND expires_at_ms > " now "),
            " now " - (SELECT due_at_ms FROM procession_timers WHERE outbox = $1 ORDER BY due_at_ms LIMIT 1)");
        let list = sql!("SELECT id, key, sequence, error, " now " - held_at_ms FROM procession_outbox_holds
            WHERE outbox = $1 AND action IS NULL AND key_hash = coalesce($3, key_hash) ORDER BY id LIMIT $2");
        let (name, hash) = (Param::Text(Some(self.name())), key.map(|it| key_hash(it.as_ref())));
        let statements = [
            (summary, &[name, bytes(MAIN), int(COUNTED_MAX + 1)][..]),
            (list, &[name, int(limit.into()), Param::Bytes(hash.as_ref().map(|it| &it[..]))]),
        ];
        let decode = |results: &[Vec<DB::Row>]| {
            let number = |column| unsigned_at::<DB>(&results[0][0], column);
            let (counted, counted_max) = (number(0)?, COUNTED_MAX.unsigned_abs());
            Ok(Overview {
                status: OutboxStatus {
                    backlog: counted.min(counted_max),
                    oldest_age: Duration::from_millis(number(1)?),
                    held_keys: number(2)?,
                    timers_overdue_by: Duration::from_millis(number(4)?),
                },
                is_backlog_capped: counted > counted_max,
                has_relay: number(3)? > 0,
                held: results[1].iter().map(holds::decode::<DB>).collect::<Result<_, _>>()?,
            })
        };
        schema::check(pool).await?;
        let read = transact(pool, &statements).await.and_then(|results| decode(&results));
        read.map_err(|error| failed(format!("read outbox \"{}\"", self.name), error))
    }

    /// Retries or discards the held records that match `id` and `key`, and returns their number. If the future is
    /// dropped while it waits for a lock, nothing changes later.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn resolve<DB: Database>(
        &self,
        pool: &Pool<DB>,
        (id, key): (Option<i64>, Option<&GroupKey>),
        discard: bool,
    ) -> Result<usize, Error> {
        let sql = "UPDATE procession_outbox_holds SET action = $2
            WHERE outbox = $1 AND action IS NULL AND id = coalesce($3, id) AND key_hash = coalesce($4, key_hash) RETURNING 1";
        let hash = key.map(|it| key_hash(it.as_ref()));
        let params = [
            Param::Text(Some(self.name())),
            Param::Text(Some(if discard { "discard" } else { "retry" })),
            Param::Int(id),
            Param::Bytes(hash.as_ref().map(|it| &it[..])),
        ];
        schema::check(pool).await?;
        let changed = transact(pool, &[(sql, &params)]).await.map(|results| results[0].len());
        changed.map_err(|error| failed(format!("release a key of outbox \"{}\"", self.name), error))
    }
}

/// Returns the rows of each statement.
pub(super) async fn transact<DB: Database>(
    pool: &Pool<DB>,
    statements: &[(&'static str, &[Param<'_>])],
) -> sqlx::Result<Vec<Vec<DB::Row>>> {
    let mut session = Session::acquire(pool).await?;
    let results = session.run(|connection| async move {
        let begin = by_dialect::<DB>(POSTGRES_BEGIN, "BEGIN");
        let (mut transaction, mut results) = (connection.begin_with(begin).await?, Vec::new());
        for &(sql, params) in statements {
            results.push(DB::fetch(&mut transaction, sql, params).await?);
        }
        transaction.commit().await?;
        Ok(results)
    });
    results.await
}
