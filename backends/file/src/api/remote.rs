//! What a shared [`FileLog`](crate::FileLog) does instead of using its own workers.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{Error, Log, Membership};

use super::handles::Handles;
use crate::recovery::report::RecoveryReport;
use crate::requests::progress::ProgressRequest;
use crate::requests::read::{Page, PageRequest, ReadClient};
use crate::retention::report::Trimmed;

/// A trait, because there is an implementation only on Unix.
#[async_trait]
pub(crate) trait Remote: Log {
    fn path(&self) -> &Path;

    /// Of the open call; empty unless that made this process the primary.
    fn recovery(&self) -> &RecoveryReport;

    /// Stays true after the log is closed.
    fn is_primary(&self) -> bool;

    /// The components of the log, if this handle is the primary.
    fn primary(&self) -> Option<Handles>;

    fn membership(&self) -> Arc<dyn Membership>;

    fn progress(&self, request: ProgressRequest);

    /// The current reader. It is closed by the next takeover.
    fn reads(&self) -> ReadClient;

    /// Blocks for the answer.
    fn producer_names(&self) -> Vec<String>;

    async fn forget_producer(&self, name: &str) -> Result<bool, Error>;

    async fn history(&self, wanted: PageRequest) -> Result<Page, Error>;

    async fn trim(&self) -> Result<Trimmed, Error>;

    async fn close(&self) -> Result<(), Error>;
}
