//! Checks for a [`Log`], and the factory that creates logs for them.

mod append;
mod outside;
mod read;
mod stamp;
mod tools;
mod wait;

use std::sync::Arc;

use procession_core::{BoxFuture, Error, Log, Offset, Partition};

pub use append::*;
pub use outside::*;
pub use read::*;
pub use stamp::*;
pub use wait::*;

/// Creates a backend's logs for the checks.
pub trait LogFactory: Send + Sync {
    /// Creates an empty log.
    ///
    /// # Errors
    /// If the log cannot be created. The check then fails.
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>>;

    /// Reopens the log, as after a restart. `log` is the check's last handle. `None` declares that
    /// it cannot be reopened.
    ///
    /// # Errors
    /// If the log cannot be opened. The check then fails.
    fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>>;

    /// Deletes records of a partition below `offset`, at least the first one. `None` declares that
    /// the backend cannot trim on demand.
    ///
    /// # Errors
    /// If the log cannot be trimmed. The check then fails.
    fn trim(
        &self,
        log: &Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>>;
}

/// The log that a check needs. If the backend cannot apply a setting, its
/// [`LogInfo`](procession_core::LogInfo) must report the actual value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSetup {
    /// The number of partitions.
    pub partitions: u32,
    /// The largest record, in bytes of key, payload and headers.
    pub record_bytes_max: usize,
}

impl Default for LogSetup {
    /// Three partitions, records of at most 64 KiB.
    fn default() -> Self {
        Self { partitions: 3, record_bytes_max: 64 << 10 }
    }
}
