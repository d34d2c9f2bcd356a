//! The error classification, connection handling and tasks that `procession-postgres` shares. Not a public API.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use procession_core::Error;
use sqlx::{PgConnection, PgPool, Postgres};

pub use crate::abandoned::within_or_cancel;
use crate::lingering::Checkout;
pub use crate::round_trip::note as note_round_trip;
pub use crate::running::Running;
pub use crate::runtime::{sleep, spawn, timeout};
use crate::session::Session;

/// Wraps an error of one of procession's own statements.
#[must_use]
pub fn failed(operation: String, error: sqlx::Error) -> Error {
    crate::errors::failed(operation, error)
}

/// Runs statements on a connection of the pool, which is closed if they show that it is broken.
///
/// # Errors
/// The outer error means that nothing was sent. The inner one is that of the statements, or that they exceeded `limit`.
pub async fn on_connection<T: 'static>(
    pool: &PgPool,
    limit: Duration,
    statements: impl for<'a> FnOnce(&'a mut PgConnection) -> BoxFuture<'a, sqlx::Result<T>> + Send,
) -> sqlx::Result<sqlx::Result<T>> {
    let mut checkout = Checkout::acquire(pool).await?;
    let result = checkout.session.run_within(limit, statements).await;
    if result.is_ok() {
        checkout.linger(pool);
    }
    Ok(result)
}

/// Keeps a connection for its pool's `max_lifetime`, which saves the two pings of each checkout. Nothing else may
/// use that pool. Callers must retry a failed statement, because the connection may have broken unnoticed.
#[derive(Debug, Default)]
pub struct KeptConnection(Mutex<Option<(Session<Postgres>, Instant)>>);

impl KeptConnection {
    /// Takes the connection for the next statement, which usually means a login.
    ///
    /// # Errors
    /// That of the pool.
    pub async fn open(&self, pool: &PgPool) -> sqlx::Result<()> {
        let session = Session::acquire(pool).await?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((session, Instant::now()));
        Ok(())
    }

    /// Runs statements like [`on_connection`].
    ///
    /// # Errors
    /// As that function.
    pub async fn run<T: 'static>(
        &self,
        pool: &PgPool,
        limit: Duration,
        statements: impl for<'a> FnOnce(&'a mut PgConnection) -> BoxFuture<'a, sqlx::Result<T>> + Send,
    ) -> sqlx::Result<sqlx::Result<T>> {
        let slot = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lifetime = pool.options().get_max_lifetime().unwrap_or(Duration::MAX);
        let kept = slot().take().filter(|(_, since)| since.elapsed() < lifetime);
        let (mut session, since) = match kept {
            Some(kept) => kept,
            None => (Session::acquire(pool).await?, Instant::now()),
        };
        let result = session.run_within(limit, statements).await;
        if result.is_ok() {
            *slot() = Some((session, since));
        }
        Ok(result)
    }
}

/// Makes the server end the transaction's statements when their client is gone.
pub const END_WITH_CLIENT: &str = crate::schema::END_WITH_CLIENT;

/// The server's message, with its detail.
#[must_use]
pub fn message(error: &sqlx::Error) -> Option<String> {
    let error = error.as_database_error()?;
    let detail =
        error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>().and_then(|it| it.detail());
    // The detail of a violated constraint has the row, and so a payload.
    let has_row = error.code().is_some_and(|it| it.starts_with("23"));
    Some(match detail.filter(|_| !has_row) {
        Some(detail) => format!("{} ({})", error.message(), detail.replace('\n', "; ")),
        None => error.message().to_owned(),
    })
}
