//! Cancels a statement that its client has given up. While PostgreSQL waits for a lock, it does not notice that the
//! connection was closed, so each retry would occupy another one.
//!
//! sqlx cannot send a cancel request, and a pooler hides the process id. So the statement is found by its text.

#![cfg_attr(
    not(feature = "postgres"),
    allow(unreachable_pub, reason = "only `backend` exports this function")
)]

use std::borrow::Cow;
use std::time::Duration;

use sqlx::{ConnectOptions, Connection, Pool};

use crate::database::{Database, Param};
use crate::running::Running;
use crate::runtime::{spawn, timeout};

const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The server truncates `query`. A statement that waits for no lock ends by itself, or is a commit that waits for a
/// standby and must not be cancelled.
const CANCEL: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity
    WHERE datname = current_database() AND usename = session_user AND wait_event_type = 'Lock'
        AND query <> '' AND starts_with($1, query) AND query_start < now() - $2 * interval '1 ms'";

/// Returns `None` if `statements` have not finished within `limit`. A task then cancels the one that was running.
pub async fn within_or_cancel<DB: Database, T>(
    pool: &Pool<DB>,
    limit: Duration,
    statements: impl Future<Output = T> + Send,
) -> Option<T> {
    let mut statements = Box::pin(statements);
    if let Some(output) = timeout(limit, &mut statements).await {
        return Some(output);
    }
    if let Some(sql) = Running::in_dropped(statements) {
        // The same statement of another client is cancelled only if that is about to give up too. After a failure,
        // the next timeout finds this one again.
        spawn(timeout(CANCEL_TIMEOUT, cancel(pool.clone(), sql, limit * 9 / 10)));
    }
    None
}

/// Opens its own connection, because those of the pool may all wait.
async fn cancel<DB: Database>(
    pool: Pool<DB>,
    sql: Cow<'static, str>,
    age: Duration,
) -> sqlx::Result<()> {
    let options = pool.connect_options();
    let mut connection = options.connect().await?;
    let params = [Param::Text(Some(&sql)), Param::Int(age.as_millis().try_into().ok())];
    DB::execute(&mut connection, CANCEL, &params).await?;
    connection.close().await
}
