//! One member's callbacks.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;

use crate::membership::assignor::LogPartition;
use crate::membership::fetch::Fetcher;
use crate::membership::{Event, Inlet};
use crate::types::LogUuid;

/// Used by the member's own seat, and by other members that take partitions over from it.
pub(super) struct MemberHandle {
    pub(super) name: Arc<str>,
    /// It represents a member of another process.
    pub(super) is_remote: bool,
    pub(super) fetcher: Fetcher,
    inlet: Arc<dyn Inlet>,
}

impl MemberHandle {
    pub(super) fn new(
        name: Arc<str>,
        is_remote: bool,
        inlet: Arc<dyn Inlet>,
        logs: Vec<LogUuid>,
    ) -> Self {
        Self { name, is_remote, fetcher: Fetcher::new(Arc::clone(&inlet), logs), inlet }
    }

    /// Notifies the consumer that it owns these partitions.
    pub(super) fn assign(&self, partitions: &[LogPartition]) {
        self.inlet.event(Event::Assigned(self.fetcher.partition_ids(partitions)));
    }

    /// Drains the partitions, commits their progress and releases them.
    pub(super) async fn revoke(&self, partitions: &[LogPartition]) {
        let partitions = self.fetcher.partition_ids(partitions);
        let drain = self.inlet.revoking(&partitions, Duration::MAX).until_ended();
        // The drain waits for claims in flight, and `settle` completes them, so poll both together.
        // The member that owns the progress reports store errors.
        let _ = join(drain, self.inlet.settle(&partitions)).await;
        let _ = self.inlet.settle(&partitions).await;
        self.fetcher.release(partitions);
    }
}
