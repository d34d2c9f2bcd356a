//! A turn's transaction. However the turn ends, its statement stops and its connection is returned or closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use sqlx::{Connection, Pool, Transaction};

use super::backend::Backend;
use super::lent::Lent;
use crate::database::{Database, Dialect, by_dialect};
use crate::errors::{self, Damage};
use crate::runtime::spawn;
use crate::session::{self, STATEMENT_TIMEOUT, within};

/// How long a cancelled turn's `ROLLBACK` may wait for its statement, before the transaction is terminated.
pub(super) const CANCEL_GRACE: Duration = Duration::from_millis(100);

/// Dropping it rolls back in a task.
pub(super) struct TurnTransaction<DB: Database>(Option<Open<DB>>);

struct Open<DB: Database> {
    lent: Lent<DB>,
    backend: Backend<DB>,
    /// Interrupts the running statement on SQLite.
    interrupt: Arc<AtomicBool>,
}

impl<DB: Database> TurnTransaction<DB> {
    /// SQLite takes its write lock at once, because it does not wait for the lock in a transaction that has read.
    pub(super) async fn begin(pool: &Pool<DB>) -> sqlx::Result<Self> {
        let (mut connection, interrupt) = (session::acquire(pool).await?, Arc::default());
        if let Some(install) = DB::interrupt_on(&mut connection, &interrupt) {
            install.await?;
        }
        let (lent, backend) = (Lent::new(connection), Backend::new(pool));
        let mut this = Self(Some(Open { lent, backend, interrupt }));
        let begin = this.open().lent.begin(by_dialect::<DB>("BEGIN", "BEGIN IMMEDIATE"));
        match within::<DB, _>(STATEMENT_TIMEOUT, begin).await {
            Ok(()) => Ok(this),
            Err(error) => {
                this.release(errors::damage(&error));
                Err(error)
            }
        }
    }

    pub(super) const fn parts(&mut self) -> (&mut Transaction<'static, DB>, &Backend<DB>) {
        let Open { lent, backend, .. } = self.open();
        (lent.transaction(), backend)
    }

    /// Gives up the connection, when the server has nothing to roll back.
    pub(super) fn release(mut self, damage: Damage) {
        if let Some(mut open) = self.0.take()
            && let Some(connection) = open.lent.reclaim()
        {
            session::release(&open.backend.pool, connection, damage);
        }
    }

    /// Rolls back. If that fails or takes longer than `limit`, it terminates the transaction in a task.
    pub(super) async fn roll_back(mut self, limit: Duration, damage: Damage) -> sqlx::Result<()> {
        let open = self.0.take().expect("it is taken only by value");
        // In a task, so that it also completes if the turn is cancelled meanwhile.
        let (sender, receiver) = oneshot::channel();
        spawn(open.roll_back(limit, damage).map(|result| sender.send(result)));
        receiver.await.unwrap_or(Err(sqlx::Error::WorkerCrashed))
    }

    const fn open(&mut self) -> &mut Open<DB> {
        self.0.as_mut().expect("it is taken only by value")
    }
}

impl<DB: Database> Drop for TurnTransaction<DB> {
    fn drop(&mut self) {
        if let Some(open) = self.0.take() {
            spawn(open.roll_back(CANCEL_GRACE, Damage::None));
        }
    }
}

impl<DB: Database> Open<DB> {
    async fn roll_back(mut self, limit: Duration, mut damage: Damage) -> sqlx::Result<()> {
        let Some(mut connection) = self.lent.reclaim() else { return Ok(()) };
        self.interrupt.store(true, Ordering::Relaxed);
        // The answer follows those to the running statement and to the queued ROLLBACK.
        let result = within::<DB, _>(limit, connection.ping()).await;
        self.interrupt.store(false, Ordering::Relaxed);
        // If the handler has leaked a savepoint, only that was rolled back.
        if result.is_err() || connection.is_in_transaction() {
            damage = damage.max(Damage::Connection);
        }
        session::release(&self.backend.pool, connection, damage);
        if result.is_err() && DB::DIALECT == Dialect::Postgres {
            spawn(self.backend.terminate());
        }
        result
    }
}
