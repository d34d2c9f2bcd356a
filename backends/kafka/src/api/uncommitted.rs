//! A topic as `read_uncommitted` clients see it: up to the high watermark, with the records of all transactions.

use std::sync::Arc;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, Budget, Chunk, Error, ErrorKind, Log, LogInfo, Offset, OneOrMany, Outcome,
    Partition, Position, Version, Want,
};

use super::topic_state::TopicState;

pub(super) struct Uncommitted(pub(super) Arc<TopicState>);

#[async_trait]
impl Log for Uncommitted {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
    }

    fn append(&self, batch: Batch) -> Appending {
        let error = Error::new(ErrorKind::Unsupported, "append to a view of a log")
            .with_hint("the view is read-only; append to the log itself");
        let refuse = |(_, record)| Outcome::Refused(record, error.clone());
        Appending::ready(batch.records.into_iter().map(refuse).collect::<OneOrMany<_>>())
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.watermarks.read(self.0.refresher(), wants, max).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.watermarks.ends(self.0.refresher(), at).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.0.watermarks.end(self.0.refresher(), partition, at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.watermarks.changed(seen).await
    }
}
