//! A user's wrapper around a log.

use std::any::Any;
use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, Error, Log, LogInfo, Offset, Position, Record, Version, Want,
};

/// Adds the header `tag` to each record that it appends.
pub(crate) struct Tagging<L>(pub(crate) L);

#[async_trait]
impl<L: Log> Log for Tagging<L> {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
    }

    fn as_any(&self) -> Option<&dyn Any> {
        self.0.as_any()
    }

    async fn pinned(&self) -> Result<Option<Arc<dyn Log>>, Error> {
        Ok(self.0.pinned().await?.map(|view| Arc::new(Tagging(view)) as _))
    }

    fn append(&self, batch: Batch) -> Appending {
        let tag = |(partition, record): (_, Record)| (partition, record.with_header("tag", "yes"));
        self.0.append(Batch { records: batch.records.into_iter().map(tag).collect(), ..batch })
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.read(wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.ends(at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}
