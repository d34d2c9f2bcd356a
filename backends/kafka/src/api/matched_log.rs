//! A topic that a pattern has matched. Its deletion must not stop the consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use procession_core::{
    Appending, Barrier, Batch, Budget, Chunk, CleanupPolicy, Error, ErrorKind, Growth, Log,
    LogInfo, LogUuid, Offset, Partition, Position, Resize, Version, Want,
};

use super::log::KafkaLog;
use crate::cluster::{Clients, log_uuid};
use crate::native::topic_ids;
use crate::support::errors::from_code;
use crate::support::pool::Lane;

/// Once the topic is gone, its requests fail with a transient error, until the member removes it.
pub(super) struct MatchedLog {
    log: KafkaLog,
    clients: Arc<Clients>,
    lane: Lane,
    is_claimed: AtomicBool,
}

impl MatchedLog {
    pub(super) fn new(log: KafkaLog, clients: &Arc<Clients>) -> Self {
        log.0.source_check.enable();
        let (clients, lane) = (Arc::clone(clients), Lane::new());
        Self { log, clients, lane, is_claimed: AtomicBool::new(false) }
    }

    /// False once it has turned out to be a subscription's own topic.
    pub(super) fn is_source(&self) -> bool {
        !self.is_claimed.load(Ordering::SeqCst)
    }

    /// Returns `result` if the topic is still the one that the log connected to. Requests name only the topic, so
    /// its successor may have answered.
    async fn if_present<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        const OPERATION: &str = "check the id of a topic";
        match result {
            Err(error) if error.is_retryable() => return Err(error),
            // Brokers learn of a deletion one by one.
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(self.gone()),
            _ => {}
        }
        let log = self.log.clone();
        let is_present = move |_| {
            let (client, name) = (log.metadata_client().client(), log.topic());
            let ids = topic_ids(client.client(), &[name], log.options().connect_within);
            let id = ids.map_err(|code| from_code(OPERATION, code))?.remove(name);
            Ok(id.is_some_and(|id| log_uuid(&log.0.cluster, name, id) == log.info().uuid))
        };
        let is_present = self.clients.pool().run(self.lane, OPERATION, is_present).await?;
        if is_present { result } else { Err(self.gone()) }
    }

    fn gone(&self) -> Error {
        self.unavailable("the topic was deleted or recreated")
    }

    fn unavailable(&self, why: &'static str) -> Error {
        let operation = format!("read log \"{}\"", self.log.topic());
        Error::new(ErrorKind::Unavailable, operation).with_hint(why)
    }
}

#[async_trait]
impl Log for MatchedLog {
    fn info(&self) -> Arc<LogInfo> {
        self.log.info()
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.log.cleanup_policy()
    }

    fn as_any(&self) -> Option<&dyn std::any::Any> {
        self.log.as_any()
    }

    /// Only lag and explanations use it, and their errors stop nothing.
    fn uncommitted(&self) -> Option<Arc<dyn Log>> {
        self.log.uncommitted()
    }

    fn former_uuid(&self) -> Option<LogUuid> {
        self.log.former_uuid()
    }

    fn appends_without_gaps(&self) -> bool {
        self.log.appends_without_gaps()
    }

    fn append(&self, batch: Batch) -> Appending {
        self.log.append(batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.if_present(self.log.read(wants, max).await).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.if_present(self.log.ends(at).await).await
    }

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.if_present(self.log.end(partition, at).await).await
    }

    fn growth(&self) -> Growth {
        self.log.growth()
    }

    async fn resizes(&self) -> Result<Vec<Resize>, Error> {
        let gone =
            |error: Error| if error.kind() == ErrorKind::NotFound { self.gone() } else { error };
        self.log.resizes().await.map_err(gone)
    }

    fn has_barriers(&self, chunk: &Chunk) -> bool {
        self.log.has_barriers(chunk)
    }

    async fn barriers(&self, chunk: &Chunk) -> Result<Vec<Barrier>, Error> {
        if self.is_source() {
            match self.if_present(self.log.barriers(chunk).await).await {
                // Only the source check fails in this way.
                Err(error) if error.kind() == ErrorKind::Config => {
                    self.is_claimed.store(true, Ordering::SeqCst);
                }
                result => return result,
            }
        }
        Err(self.unavailable("it is a dead-letter, park, controls or overflow topic, which the pattern now leaves out"))
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.log.changed(seen).await
    }
}
