//! A `Transaction<'static>` whose pooled connection can be taken back.
//!
//! A handler takes a `Transaction<'static>`. sqlx offers one only by moving the connection into it, and then always
//! returns that connection to the pool. A read-only one would be reused, and a silent one would keep its place in
//! the pool for ever.

#![expect(unsafe_code, reason = "sqlx cannot return a pooled connection from a transaction")]

use std::ptr;
use std::sync::atomic::AtomicPtr;

use sqlx::pool::PoolConnection;
use sqlx::{Connection, Transaction};

use crate::database::Database;

pub(super) struct Lent<DB: Database> {
    /// From `Box::into_raw`, and null once it is reclaimed. Atomic only so that it is `Send`.
    connection: AtomicPtr<PoolConnection<DB>>,
    /// The address to which the connection dereferences.
    address: usize,
    transaction: Option<Transaction<'static, DB>>,
}

impl<DB: Database> Lent<DB> {
    pub(super) fn new(connection: PoolConnection<DB>) -> Self {
        let connection = Box::new(connection);
        let address = ptr::from_ref::<DB::Connection>(&connection).addr();
        Self { connection: AtomicPtr::new(Box::into_raw(connection)), address, transaction: None }
    }

    pub(super) async fn begin(&mut self, statement: &'static str) -> sqlx::Result<()> {
        assert!(self.transaction.is_none() && !self.connection.get_mut().is_null());
        // SAFETY: the box is live, and without a transaction nothing borrows it. The reference ends with this future,
        // which borrows `self`, or moves into `self.transaction`, which `reclaim` drops before it frees the box.
        let connection: &'static mut PoolConnection<DB> =
            unsafe { &mut **self.connection.get_mut() };
        self.transaction = Some(connection.begin_with(statement).await?);
        Ok(())
    }

    pub(super) const fn transaction(&mut self) -> &mut Transaction<'static, DB> {
        self.transaction.as_mut().expect("the transaction has begun")
    }

    /// Drops the transaction, which queues its `ROLLBACK`, and returns the connection.
    ///
    /// If a handler has exchanged the transaction for another, the original may still borrow the connection, which is
    /// then leaked.
    pub(super) fn reclaim(&mut self) -> Option<PoolConnection<DB>> {
        let connection = std::mem::take(self.connection.get_mut());
        let is_ours =
            |it: Transaction<'_, DB>| ptr::from_ref::<DB::Connection>(&it).addr() == self.address;
        if !self.transaction.take().is_none_or(is_ours) || connection.is_null() {
            return None;
        }
        // SAFETY: the pointer is from `Box::into_raw` and is used once. A transaction borrows its connection
        // exclusively, so the one that was just dropped held the only usable reference.
        Some(*unsafe { Box::from_raw(connection) })
    }
}

impl<DB: Database> Drop for Lent<DB> {
    fn drop(&mut self) {
        drop(self.reclaim());
    }
}
