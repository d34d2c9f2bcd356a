//! Runs the statements of one outbox on a pool.
//!
//! Every statement is its own transaction, so a relay that is suspended holds no lock on PostgreSQL.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::OptionFuture;
use procession_core::Error;
use sha2::{Digest, Sha256};
use sqlx::Pool;

use super::quota::Quota;
use crate::database::{Database, Param};
use crate::errors::failed;
use crate::schema;
use crate::session::Session;

/// Bounds the wait on a connection whose server has disappeared without closing it.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Joins the parts of a statement for `DB`. `now` is the database's time in milliseconds, and `clock` is the same
/// rounded down exactly. `is_leader` is true while the lease has the epoch `$2`, and delays a takeover until the
/// statement ends.
macro_rules! sql {
    (@postgres now) => { "(date_part('epoch', clock_timestamp()) * 1000)::BIGINT" };
    (@sqlite now) => { "CAST((julianday() - 2440587.5) * 86400000 AS INTEGER)" };
    (@postgres clock) => { "floor(date_part('epoch', clock_timestamp()) * 1000)::BIGINT" };
    (@sqlite clock) => { "CAST(round((julianday() - 2440587.5) * 86400000) AS INTEGER)" };
    (@postgres is_leader) => { "EXISTS (SELECT FROM procession_outbox_leases WHERE outbox = $1 AND epoch = $2 FOR SHARE)" };
    (@sqlite is_leader) => { "EXISTS (SELECT 1 FROM procession_outbox_leases WHERE outbox = $1 AND epoch = $2)" };
    (@$dialect:ident $text:literal) => { $text };
    (@$dialect:ident ($text:expr)) => { $text };
    ($($part:tt)*) => {
        $crate::database::by_dialect::<DB>(concat!($(sql!(@postgres $part)),*), concat!($(sql!(@sqlite $part)),*))
    };
}
pub(super) use sql;

/// The rows of one outbox.
#[derive(Debug)]
pub(super) struct Table<DB: Database> {
    name: Arc<str>,
    pool: Pool<DB>,
    /// The connection for the next statement.
    reserved: Mutex<Option<Session<DB>>>,
    timeout: Duration,
    quota: Option<Quota>,
}

impl<DB: Database> Table<DB> {
    pub(super) const fn new(name: Arc<str>, pool: Pool<DB>) -> Self {
        Self { name, pool, reserved: Mutex::new(None), timeout: STATEMENT_TIMEOUT, quota: None }
    }

    pub(super) fn with_quota(self, quota: Option<Quota>) -> Self {
        Self { quota, ..self }
    }

    /// Returns a table for statements whose time grows with the number of rows.
    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..Self::new(Arc::clone(&self.name), self.pool.clone()) }
            .with_quota(self.quota.clone())
    }

    /// Returns a table whose first statement is sent in its first poll, because it has a connection already.
    pub(super) async fn reserve(&self) -> sqlx::Result<Self> {
        let reserved = Mutex::new(Some(self.session().await?));
        Ok(Self { reserved, ..self.with_timeout(self.timeout) })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) async fn check_schema(&self) -> Result<(), Error> {
        schema::check_on(self.session().await).await
    }

    async fn session(&self) -> sqlx::Result<Session<DB>> {
        let permit = OptionFuture::from(self.quota.as_ref().map(Quota::acquire)).await;
        Session::acquire_with(&self.pool, permit).await
    }

    /// Runs `sql` with the outbox's name as `$1`, followed by `params`. `verb` describes it in an error.
    pub(super) async fn query<T: Send>(
        &self,
        verb: &str,
        sql: &'static str,
        params: &[Param<'_>],
        decode: fn(&DB::Row) -> sqlx::Result<T>,
    ) -> Result<Vec<T>, Error> {
        let params = [&[Param::Text(Some(&self.name))], params].concat();
        let reserved = self.reserved.lock().unwrap_or_else(PoisonError::into_inner).take();
        let run = async {
            let mut session = match reserved {
                Some(session) => session,
                None => self.session().await?,
            };
            let rows = session.run_within(self.timeout, |it| DB::fetch(it, sql, &params)).await?;
            rows.iter().map(decode).collect::<sqlx::Result<_>>()
        };
        run.await.map_err(|error| failed(format!("{verb} outbox \"{}\"", self.name), error))
    }

    /// Like `query`, and returns whether the statement returned a row.
    pub(super) async fn any(
        &self,
        verb: &str,
        sql: &'static str,
        params: &[Param<'_>],
    ) -> Result<bool, Error> {
        Ok(!self.query(verb, sql, params, |_| Ok(())).await?.is_empty())
    }
}

pub(super) const fn int(value: i64) -> Param<'static> {
    Param::Int(Some(value))
}

pub(super) const fn bytes(value: &[u8]) -> Param<'_> {
    Param::Bytes(Some(value))
}

/// Reads a `BIGINT` column, with 0 for `NULL`.
pub(super) fn int_at<DB: Database>(row: &DB::Row, column: usize) -> sqlx::Result<i64> {
    Ok(DB::int(row, column)?.unwrap_or(0))
}

/// Reads a count or a duration, with 0 for `NULL` and for a negative number.
pub(super) fn unsigned_at<DB: Database>(row: &DB::Row, column: usize) -> sqlx::Result<u64> {
    Ok(int_at::<DB>(row, column)?.try_into().unwrap_or(0))
}

pub(super) fn key_hash(key: &[u8]) -> [u8; 32] {
    Sha256::digest(key).into()
}
