//! Lets a log's retention see a subscription whose progress is in another store.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;

use super::OwnStore;
use crate::Error;
use crate::log::{Log, LogInfo};
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::{Mutex, lock};
use crate::types::{Epoch, LogUuid, Offset, Progress};

/// Copies progress into each log's own store, after `store` has it. The copy has another name, because changing it
/// does not move the subscription.
pub(super) struct PinningStore {
    store: Arc<dyn OffsetStore>,
    own: HashMap<LogUuid, Arc<dyn OffsetStore>>,
    /// The epoch of each copy, by the subscription's key.
    pinned: Mutex<HashMap<Key, Epoch>>,
}

impl PinningStore {
    /// Returns `store` itself if the retention of no log waits for subscriptions.
    pub(super) fn wrap(
        store: Arc<dyn OffsetStore>,
        logs: &[Arc<dyn Log>],
        own: Vec<(LogUuid, OwnStore)>,
    ) -> Arc<dyn OffsetStore> {
        let waits = |uuid: &LogUuid| {
            logs.iter().any(|it| it.info().uuid == *uuid && it.cleanup_policy().keeps_unfinished)
        };
        let own: HashMap<_, _> = own
            .into_iter()
            .filter(|(log, _)| waits(log))
            .map(|(log, (store, _))| (log, store))
            .collect();
        if own.is_empty() { store } else { Arc::new(Self { store, own, pinned: Mutex::default() }) }
    }

    async fn pin(
        &self,
        own: &dyn OffsetStore,
        key: &Key,
        progress: &Progress,
    ) -> Result<(), Error> {
        let copy = copy_of(key);
        if let Some((epoch, stored)) = own.claim(&copy, Epoch::FIRST, Some(progress.next)).await? {
            lock(&self.pinned).insert(key.clone(), epoch);
            if stored != *progress {
                let results = own.commit(&[Commit { key: &copy, epoch, progress }]).await?;
                if let Some(Committed::Unknown(error)) = results.into_iter().next() {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    async fn advance(&self, own: &dyn OffsetStore, commits: Vec<Commit<'_>>) -> Result<(), Error> {
        let pinned =
            |commit: Commit<'_>| Some((copy_of(commit.key), *lock(&self.pinned).get(commit.key)?));
        let copies: Vec<_> = commits.iter().filter_map(|it| Some((it, pinned(*it)?))).collect();
        let batch: Vec<_> = copies
            .iter()
            .map(|(it, (key, epoch))| Commit { key, epoch: *epoch, progress: it.progress })
            .collect();
        for ((commit, _), result) in copies.iter().zip(own.commit(&batch).await?) {
            // The copy has expired or was removed, or a previous owner claimed it late.
            if !matches!(result, Committed::Done) {
                self.pin(own, commit.key, commit.progress).await?;
            }
        }
        Ok(())
    }
}

fn copy_of(key: &Key) -> Key {
    Key { subscription: format!("{} (custom store)", key.subscription).into(), ..*key }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl OffsetStore for PinningStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let claimed = self.store.claim(key, floor, start).await?;
        // The custom store may only wrap the log's own.
        if let (Some((_, progress)), Some(own)) = (&claimed, self.own.get(&key.log))
            && own.read(key).await?.as_ref() != Some(progress)
        {
            self.pin(&**own, key, progress).await?;
        }
        Ok(claimed)
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let results = self.store.commit(batch).await?;
        for (log, own) in &self.own {
            let mut done = Vec::new();
            for (commit, result) in batch.iter().zip(&results) {
                if commit.key.log == *log && matches!(result, Committed::Done) {
                    done.push(*commit);
                }
            }
            // An outdated copy only keeps more records.
            if let Err(error) = self.advance(&**own, done).await {
                tracing::warn!(
                    "cannot copy the progress for retention, so it keeps finished records: {error}"
                );
            }
        }
        Ok(results)
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.store.read(key).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.store.list().await
    }

    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        self.store.list_of(subscription, logs).await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.store.forget(key).await
    }
}
