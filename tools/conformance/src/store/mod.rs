//! Checks for an [`OffsetStore`], and the factory that creates stores for them.

mod claim;
mod commit;
mod keys;
mod tools;

use std::sync::Arc;

use procession_core::{BoxFuture, Error, OffsetStore};

pub use claim::*;
pub use commit::*;
pub use keys::*;

/// Creates a backend's stores for the checks.
pub trait StoreFactory: Send + Sync {
    /// Creates an empty store.
    ///
    /// # Errors
    /// If the store cannot be created. The check then fails.
    fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>;

    /// Reopens the store, as after a restart. `store` is the check's last handle. `None` declares
    /// that it cannot be reopened.
    ///
    /// # Errors
    /// If the store cannot be opened. The check then fails.
    fn reopen(
        &self,
        store: Arc<dyn OffsetStore>,
    ) -> Option<BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>>;
}
