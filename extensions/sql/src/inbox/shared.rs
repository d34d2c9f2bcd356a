//! The state that the clones of an inbox and their consumers share.

use std::sync::atomic::AtomicU64;

use futures::lock::{Mutex, MutexGuard};
use sqlx::Pool;

use super::history::Hosts;
use crate::database::{Database, Dialect};
use crate::session::Session;

pub(super) struct Shared<DB: Database> {
    pub(super) pool: Pool<DB>,
    pub(super) duplicates: AtomicU64,
    pub(super) hosts: Hosts,
    /// Held while waiting for `writer`. The mutexes are not fair, and without this a task that writes
    /// continuously would take `writer` again before the waiting task runs.
    next_writer: Mutex<()>,
    writer: Mutex<()>,
}

impl<DB: Database> Shared<DB> {
    pub(super) fn new(pool: Pool<DB>) -> Self {
        let (duplicates, hosts, next_writer, writer) = Default::default();
        Self { pool, duplicates, hosts, next_writer, writer }
    }

    /// On SQLite, waits for the other writes of this inbox. SQLite polls for its write lock, so a claim
    /// could otherwise time out behind a steady flow of turns.
    pub(super) async fn write_access(&self) -> Option<MutexGuard<'_, ()>> {
        if DB::DIALECT == Dialect::Postgres {
            return None;
        }
        let _next = self.next_writer.lock().await;
        Some(self.writer.lock().await)
    }

    /// A connection for statements that write, and on SQLite the access to use it.
    pub(super) async fn writer(&self) -> sqlx::Result<(Option<MutexGuard<'_, ()>>, Session<DB>)> {
        let access = self.write_access().await;
        Ok((access, Session::acquire(&self.pool).await?))
    }
}
