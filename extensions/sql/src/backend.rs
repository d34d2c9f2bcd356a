//! The error classification, connection handling and tasks that `procession-postgres` shares. Not a public API.

use std::time::Duration;

use futures::future::BoxFuture;
use procession_core::Error;
use sqlx::{PgConnection, PgPool};

pub use crate::abandoned::within_or_cancel;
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
    let mut session = Session::acquire(pool).await?;
    Ok(session.run_within(limit, statements).await)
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
