//! Borrows a connection from the application's pool, bounds each wait on it, and returns it only if it still works.
//!
//! sqlx has no timeout for a statement or for the ping with which it takes a connection back, and it reuses any
//! connection that answers that ping.

use std::future::{Ready, ready};
use std::io;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures_intrusive::sync::SharedSemaphoreReleaser;
use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::abandoned::within_or_cancel;
use crate::database::{Database, Dialect};
use crate::errors::{Damage, damage};
use crate::round_trip;
use crate::runtime::{spawn, timeout};

/// Above the 10 s for which this crate's statements wait for a lock, so that such a wait gets its own error.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an idle connection may take to answer the pool's ping, beyond two of its last round trips.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// A place in a relay's limits on connections.
pub(crate) type Permit = [SharedSemaphoreReleaser; 2];

/// A connection for this crate's own statements.
#[derive(Debug)]
pub(crate) struct Session<DB: Database> {
    pool: Pool<DB>,
    /// `None` only while it is dropped.
    connection: Option<PoolConnection<DB>>,
    damage: Damage,
    permit: Option<Permit>,
}

impl<DB: Database> Session<DB> {
    pub(crate) async fn acquire(pool: &Pool<DB>) -> sqlx::Result<Self> {
        Self::acquire_with(pool, None).await
    }

    /// Keeps `permit` until the connection is back in the pool, or closed.
    pub(crate) async fn acquire_with(
        pool: &Pool<DB>,
        permit: Option<Permit>,
    ) -> sqlx::Result<Self> {
        let connection = Some(acquire(pool).await?);
        Ok(Self { pool: pool.clone(), connection, damage: Damage::None, permit })
    }

    /// Runs statements that together take at most [`STATEMENT_TIMEOUT`].
    pub(crate) fn run<'a, T: 'a, F>(
        &'a mut self,
        statements: impl FnOnce(&'a mut DB::Connection) -> F,
    ) -> BoxFuture<'a, sqlx::Result<T>>
    where
        F: Future<Output = sqlx::Result<T>> + Send + 'a,
    {
        self.run_within(STATEMENT_TIMEOUT, statements)
    }

    /// Runs statements that together take at most `limit`. Boxed, because the compiler cannot otherwise prove that
    /// the futures of the callers are `Send`.
    pub(crate) fn run_within<'a, T: 'a, F>(
        &'a mut self,
        limit: Duration,
        statements: impl FnOnce(&'a mut DB::Connection) -> F,
    ) -> BoxFuture<'a, sqlx::Result<T>>
    where
        F: Future<Output = sqlx::Result<T>> + Send + 'a,
    {
        let Self { pool, connection, damage: worst, .. } = self;
        let statements = statements(connection.as_deref_mut().expect("it is taken only on drop"));
        Box::pin(async move {
            let result = match DB::DIALECT {
                Dialect::Sqlite => statements.await,
                Dialect::Postgres => within_or_cancel(pool, limit, statements)
                    .await
                    .unwrap_or_else(|| Err(timed_out(limit))),
            };
            result.inspect_err(|error| *worst = damage(error).max(*worst))
        })
    }
}

impl<DB: Database> Drop for Session<DB> {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        match self.permit.take() {
            // Otherwise the next statement would open another connection while this one is on its way back.
            Some(permit) if self.damage == Damage::None => {
                let returning = give_back(self.pool.clone(), connection);
                spawn(async move {
                    returning.await;
                    drop(permit);
                });
            }
            _ => release(&self.pool, connection, self.damage),
        }
    }
}

/// Takes a connection from the pool, without waiting for each idle one that has gone silent.
pub(crate) async fn acquire<DB: Database>(pool: &Pool<DB>) -> sqlx::Result<PoolConnection<DB>> {
    if DB::DIALECT == Dialect::Postgres && pool.num_idle() > 0 {
        // Dropping the future closes the connection that it pings.
        match timeout(PING_TIMEOUT + 2 * round_trip::of(pool), pool.acquire()).await {
            Some(result) => return result,
            None => close_idle(pool),
        }
    }
    pool.acquire().await
}

/// Returns a connection to the pool, or closes it.
pub(crate) fn release<DB: Database>(
    pool: &Pool<DB>,
    connection: PoolConnection<DB>,
    damage: Damage,
) {
    match (damage, DB::DIALECT) {
        (Damage::None, Dialect::Sqlite) => drop(connection),
        (Damage::None, Dialect::Postgres) => spawn(give_back(pool.clone(), connection)),
        (Damage::Connection | Damage::Pool, _) => {
            // First, so that a task that waits for this connection does not get an idle one.
            if damage == Damage::Pool {
                close_idle(pool);
            }
            drop(connection.detach());
        }
    }
}

/// The pool pings the connection first, which measures a round trip.
fn give_back<DB: Database>(
    pool: Pool<DB>,
    mut connection: PoolConnection<DB>,
) -> impl Future<Output = ()> + Send + 'static {
    let returning = connection.return_to_pool();
    async move {
        let began = Instant::now();
        if timeout(STATEMENT_TIMEOUT, returning).await.is_some() {
            round_trip::note(&pool, began.elapsed());
        }
    }
}

/// Fails with an I/O error if PostgreSQL does not answer within `limit`. SQLite has no link that could go silent, and
/// its `busy_timeout` bounds the wait for a lock.
pub(crate) async fn within<DB: Database, T>(
    limit: Duration,
    statements: impl Future<Output = sqlx::Result<T>> + Send,
) -> sqlx::Result<T> {
    if DB::DIALECT == Dialect::Sqlite {
        return statements.await;
    }
    timeout(limit, statements).await.unwrap_or_else(|| Err(timed_out(limit)))
}

pub(crate) fn timed_out(limit: Duration) -> sqlx::Error {
    let message = format!("the database did not answer within {limit:?}");
    io::Error::new(io::ErrorKind::TimedOut, message).into()
}

fn close_idle<DB: Database>(pool: &Pool<DB>) {
    for connection in std::iter::from_fn(|| pool.try_acquire()).take(pool.num_idle()) {
        drop(connection.detach());
    }
}

/// Keeps this crate compiling if sqlx removes its undocumented `PoolConnection::return_to_pool`, which is the only way
/// to bound the ping of a returned connection. The caller then drops the connection, and sqlx returns it without a limit.
#[expect(dead_code, reason = "the method of sqlx takes precedence")]
trait ReturnOnDrop {
    fn return_to_pool(&mut self) -> Ready<()> {
        ready(())
    }
}

impl<DB: Database> ReturnOnDrop for PoolConnection<DB> {}
