//! Progress in the commit metadata, through the consumer that is a member: brokers take commits of a
//! group's members alone.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use futures::channel::oneshot;
use procession_core::{
    Claim, Commit, Committed, Epoch, Error, ErrorKind, Key, LogId, LogInfo, Offset, OffsetStore,
    PartitionId, Progress,
};

use super::Member;
use super::desk::{ClaimAsk, CommitAsk};
use crate::store::keys_of;

impl Member {
    fn partition(&self, key: &Key) -> Result<PartitionId, Error> {
        let logs = self.0.logs.get().map_or(&[][..], Vec::as_slice);
        let log = logs.iter().position(|log| *log == key.log);
        let Some(log) = log else {
            let hint = "this member stores progress only for the logs that it subscribes to";
            return Err(Error::new(ErrorKind::NotFound, format!("find {key}")).with_hint(hint));
        };
        Ok(PartitionId::new(LogId::new(log as u32), key.partition))
    }

    fn gone(doing: &'static str) -> Error {
        Error::new(ErrorKind::Closed, doing).with_hint("the member has left its consumer group")
    }
}

#[async_trait]
impl OffsetStore for Member {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let partition = self.partition(key)?;
        self.0.keeps_progress.store(true, Ordering::SeqCst);
        let (answer, answered) = oneshot::channel();
        let ask = ClaimAsk { partition, floor, start, answer };
        self.0.desk.order(|orders| orders.claims.push(ask));
        answered.await.unwrap_or_else(|_| Err(Self::gone("claim a partition")))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let claimed = |commit: &Commit<'_>| {
            let claim = Claim { partition: self.partition(commit.key)?, epoch: commit.epoch };
            Ok((claim, commit.progress.clone()))
        };
        let commits = batch.iter().map(claimed).collect::<Result<_, Error>>()?;
        let (answer, answered) = oneshot::channel();
        let ask = CommitAsk { commits, answer };
        self.0.desk.order(|orders| orders.commits.push(ask));
        answered.await.map_err(|_| Self::gone("commit to Kafka"))
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.0.log.store().list().await
    }

    /// May be asked before the member joins. What is no topic of this cluster is refused then.
    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let log = &self.0.log;
        let topics = logs.iter().filter(|info| log.0.is_topic(info)).cloned().collect();
        keys_of(log, subscription, topics).await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.0.log.store().forget(key).await
    }
}
