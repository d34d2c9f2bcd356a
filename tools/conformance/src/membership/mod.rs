//! Checks for a [`Membership`](procession_core::Membership), and the factory that creates members for them.
//!
//! They run real consumers, each on a thread of its own, with the backend's log and store.

mod checks;
mod tools;

use std::sync::Arc;

use procession_core::{BoxFuture, ConsumerBuilder, Error, Log, Offset, Partition};

pub use checks::*;

use crate::log::LogSetup;

/// Creates a backend's logs and members for the checks.
pub trait MembershipFactory: Send + Sync {
    /// Creates an empty log. A check may create several.
    ///
    /// # Errors
    /// If the log cannot be created. The check then fails.
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>>;

    /// Sets up one more member of a subscription of `log`, with the store and the membership that its members share.
    /// If they can be in different processes, give each its own handle. Subscription names are unique to a check.
    ///
    /// # Errors
    /// If the log cannot be opened. The check then fails.
    fn subscribe<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        subscription: &'a str,
    ) -> BoxFuture<'a, Result<ConsumerBuilder, Error>>;

    /// Deletes the records of a partition below `offset`, although a subscription has not finished them. `None`, the
    /// default, declares that the backend cannot do so on demand.
    ///
    /// # Errors
    /// If the log cannot be trimmed. The check then fails.
    fn trim<'a>(
        &'a self,
        log: &'a Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        let _ = (log, partition, offset);
        None
    }
}
