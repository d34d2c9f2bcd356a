//! Watches and terminates the PostgreSQL process that runs a turn's transaction.
//!
//! The transaction holds an advisory lock with a random key. That identifies it also behind PgBouncer, and before the
//! server has answered anything. Each statement here opens its own connection, because the pool may be full or silent.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use sqlx::{ConnectOptions, Connection, Pool};

use crate::database::{Database, Dialect, Param};
use crate::runtime::sleep;
use crate::session::within;

const TIMEOUT: Duration = Duration::from_secs(5);
/// With growing pauses, about an hour.
const TERMINATE_ATTEMPTS: u64 = 140;
const PAUSE_SECONDS_MAX: u64 = 30;

macro_rules! of_the_transaction {
    ($select:literal, $condition:literal) => {
        concat!(
            $select,
            " FROM pg_locks JOIN pg_stat_activity USING (pid)
              WHERE locktype = 'advisory' AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = $1",
            $condition
        )
    };
}

pub(super) struct Backend<DB: Database> {
    pub(super) pool: Pool<DB>,
    /// The key of the transaction's lock.
    pub(super) tag: i64,
}

impl<DB: Database> Backend<DB> {
    pub(super) fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone(), tag: fastrand::i64(0..) }
    }

    /// Runs `work`, unless the server has not worked on the transaction for `limit`, or cannot be reached by then.
    pub(super) async fn unless_idle<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T> + Send,
    ) -> Option<T> {
        if DB::DIALECT == Dialect::Sqlite {
            return Some(work.await);
        }
        let becomes_idle = async {
            let mut left = limit;
            while !left.is_zero() {
                sleep(left).await;
                // Boxed, because few turns get here.
                left = limit.saturating_sub(Box::pin(self.idle_for()).await);
            }
        };
        match select(pin!(work), pin!(becomes_idle)).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// `Duration::MAX` if the transaction or the server is gone. Zero if the server answers but cannot tell, as when
    /// it has no free connection.
    async fn idle_for(&self) -> Duration {
        let sql = of_the_transaction!(
            "SELECT CASE WHEN state = 'active' AND wait_event_type IS DISTINCT FROM 'Client' THEN 0
                 ELSE (date_part('epoch', clock_timestamp() - state_change) * 1000)::BIGINT END",
            ""
        );
        match self.connect().await {
            Ok(connection) => match self.query(connection, sql).await.as_deref() {
                Ok([]) => Duration::MAX,
                Ok([Some(ms), ..]) => Duration::from_millis(u64::try_from(*ms).unwrap_or(0)),
                _ => Duration::ZERO,
            },
            Err(sqlx::Error::Io(_)) => Duration::MAX,
            Err(_) => Duration::ZERO,
        }
    }

    /// Ends the transaction, whose connection was closed. The server notices that only when its statement ends, and
    /// on a silent link not for hours. Until then it holds the turn's marks and the application's rows.
    pub(super) async fn terminate(self) {
        // A commit that waits for a synchronous standby would become visible without being replicated.
        let sql = of_the_transaction!(
            "SELECT pg_terminate_backend(pid)::INT::BIGINT",
            " AND wait_event IS DISTINCT FROM 'SyncRep'"
        );
        for attempt in (1..=TERMINATE_ATTEMPTS).take_while(|_| !self.pool.is_closed()) {
            let terminate = async { self.query(self.connect().await?, sql).await };
            let Err(error) = terminate.await else { return };
            // The first failure is usually the outage that the consumer reports.
            if attempt == 4 {
                tracing::warn!(target: "procession::sql", "cannot terminate the transaction of a cancelled turn, retrying: {error}");
            }
            sleep(Duration::from_secs(attempt.min(PAUSE_SECONDS_MAX))).await;
        }
    }

    async fn connect(&self) -> sqlx::Result<DB::Connection> {
        let options = self.pool.connect_options();
        within::<DB, _>(TIMEOUT, options.connect()).await
    }

    async fn query(
        &self,
        mut connection: DB::Connection,
        sql: &'static str,
    ) -> sqlx::Result<Vec<Option<i64>>> {
        let params = [Param::Int(Some(self.tag))];
        let query = async move {
            let rows = DB::fetch(&mut connection, sql, &params).await?;
            // The answer counts even if this fails.
            let _ = connection.close().await;
            rows.iter().map(|row| DB::int(row, 0)).collect()
        };
        within::<DB, _>(TIMEOUT, query).await
    }
}
