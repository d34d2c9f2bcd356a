//! Fences a consumer's writes against a failover of the database that holds its log and its progress.

use std::sync::Arc;

use async_trait::async_trait;

use crate::Error;
use crate::log::Log;
use crate::store::Key;

/// Knows in which history of a database a consumer made its claims. A failover can lose the end of a history, and
/// nothing that was read from it may then be written to its successor. Not a public API.
#[async_trait]
pub trait ClaimHistory: Send + Sync {
    /// If `log` is stored with the progress, a view of it that refuses appends while the claims are of a lost history.
    fn fence_log(&self, log: Arc<dyn Log>) -> Arc<dyn Log>;

    /// Returns `None` unless the log is on the server that started at `started_us`. Otherwise it returns the start time
    /// of the server that granted the claim of `key`, and from now on each restart ends the claims.
    async fn tie_to_server(&self, key: &Key, started_us: i64) -> Result<Option<i64>, Error>;
}
