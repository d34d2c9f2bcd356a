//! The [`Log`] implementation.

use std::any::Any;
use std::num::NonZeroU32;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Error, Log, LogInfo, Offset,
    OffsetStore, Partition, Position, Resize, Version, Want,
};

use crate::api::PostgresLog;
use crate::db::Statement;
use crate::fenced::fence_of_caller;
use crate::history::{Fence, History};
use crate::log::read;

#[async_trait]
impl Log for PostgresLog {
    fn info(&self) -> Arc<LogInfo> {
        self.handle.shared.layout().0
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.handle.shared.cleanup
    }

    fn appends_without_gaps(&self) -> bool {
        true
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn own_store(&self) -> Option<Arc<dyn OffsetStore>> {
        Some(Arc::new(self.store()))
    }

    fn append(&self, batch: Batch) -> Appending {
        let of_caller = fence_of_caller(&self.handle.home);
        self.handle.writer.append(batch, of_caller.as_ref().or(self.fence.as_ref()))
    }

    async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> {
        let history = History::read(&self.handle.shared.db).await?;
        Ok(Some(Arc::new(self.with_fence(Fence::Pinned(history)))))
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        read::records(&self.handle.shared, wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        read::ends(&self.handle.shared, at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        read::end(&self.handle.shared, partition, at).await
    }

    async fn resize(&self, partitions: u32) -> Result<(), Error> {
        let shared = &self.handle.shared;
        let statement = Statement::new("SELECT FROM procession_log_resize($1, $2)")
            .bind(shared.id)
            .bind(i32::try_from(partitions).unwrap_or(i32::MAX));
        shared.db.retry(shared.operation("resize"), statement).await?;
        shared.refresh().await.map(drop)
    }

    fn readable_partitions(&self) -> NonZeroU32 {
        self.handle.shared.layout().1
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        Ok(self.handle.shared.resizes().await?.to_vec())
    }

    /// The log has no index by key, so the records of each routing epoch wait for all earlier ones. The consumer lets
    /// other groups pass one that is isolated or parked.
    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        let (resizes, mut barriers) = (self.handle.shared.resizes().await?, Vec::new());
        for run in chunk.records.chunk_by(|a, b| a.routing == b.routing) {
            let records = run[0].offset..run[run.len() - 1].offset.after();
            let resize = resizes.iter().find(|resize| resize.routing == run[0].routing);
            let ends = (0..).map(Partition::new).zip(resize.into_iter().flat_map(|it| &it.ends));
            let others = ends.filter(|(partition, _)| *partition != chunk.partition);
            barriers.extend(others.map(|(of, end)| Barrier::after_all(records.clone(), of, *end)));
        }
        Ok(barriers)
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.handle.shared.changed(seen).await
    }
}
