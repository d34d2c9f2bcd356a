//! Copies the progress of a subscription's further logs into their own stores.
//!
//! The first log's store issues the epochs and has all progress, as members of earlier versions expect. A copy is
//! written after it, so retention never passes the original. Both carry a mark, which a seek, a skip or a subscription
//! of the log itself removes:
//!
//! | The log's own store has | A claim continues from |
//! |---|---|
//! | A marked copy | The original |
//! | Progress without the mark | That progress |
//! | Nothing, and the original has no mark | The original, which is copied now |
//! | Nothing, and the original has the mark | The start, because the subscription was removed from the log |

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;

use crate::log::LogInfo;
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::{Mutex, lock};
use crate::types::{Epoch, LogUuid, Offset, Progress};
use crate::{Error, ErrorKind};

pub(super) struct CopyingStore {
    first: Arc<dyn OffsetStore>,
    copies: Vec<(LogUuid, Arc<dyn OffsetStore>)>,
    /// The epoch of each copy's last claim.
    epochs: Mutex<HashMap<Key, Epoch>>,
}

impl CopyingStore {
    pub(super) fn new(
        first: Arc<dyn OffsetStore>,
        copies: Vec<(LogUuid, Arc<dyn OffsetStore>)>,
    ) -> Self {
        Self { first, copies, epochs: Mutex::default() }
    }

    fn own(&self, key: &Key) -> Option<&dyn OffsetStore> {
        self.copies.iter().find(|(log, _)| *log == key.log).map(|(_, store)| &**store)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl OffsetStore for CopyingStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let Some(own) = self.own(key) else { return self.first.claim(key, floor, start).await };
        let original = self.first.claim(key, floor, None).await?;
        let floor = original.as_ref().map_or(floor, |(epoch, _)| *epoch);
        let copy = own.claim(key, floor, None).await?;
        let (epochs, found) = match (original, copy) {
            (Some((first, original)), Some((second, copy))) => {
                (Some((first, second)), current(Some(original), Some(copy)))
            }
            (original, copy) => (None, current(original.map(|it| it.1), copy.map(|it| it.1))),
        };
        let Some(progress) = found.or_else(|| start.map(Progress::at)) else { return Ok(None) };
        let (epoch, own_epoch) = if let Some(epochs) = epochs {
            epochs
        } else {
            // Without the mark, an interrupted claim does not look like a removal.
            let epoch = create(&*self.first, key, floor, &progress).await?;
            put(&*self.first, key, epoch, &progress).await?;
            (epoch, create(own, key, epoch, &progress).await?)
        };
        lock(&self.epochs).insert(key.clone(), own_epoch);
        let marked = progress.with_marks(|marks| marks.is_copied = true);
        put(&*self.first, key, epoch, &marked).await?;
        match put(own, key, own_epoch, &marked).await {
            // `Trimmed`: the original is below what retention has kept, so `out_of_range` decides.
            Err(error) if error.kind() != ErrorKind::Trimmed => Err(error),
            _ => Ok(Some((epoch, progress))),
        }
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let mark = |it: &Commit<'_>| {
            self.own(it.key).map(|_| it.progress.with_marks(|marks| marks.is_copied = true))
        };
        let marked: Vec<_> = batch.iter().map(mark).collect();
        let batch: Vec<_> = (batch.iter().zip(&marked))
            .map(|(it, marked)| Commit { progress: marked.as_ref().unwrap_or(it.progress), ..*it })
            .collect();
        let mut results = self.first.commit(&batch).await?;
        for (log, own) in &self.copies {
            let (mut slots, mut copies) = (Vec::new(), Vec::new());
            for (commit, result) in batch.iter().zip(&mut results) {
                if commit.key.log == *log
                    && matches!(result, Committed::Done)
                    && let Some(&epoch) = lock(&self.epochs).get(commit.key)
                {
                    copies.push(Commit { epoch, ..*commit });
                    slots.push(result);
                }
            }
            let copied = own.commit(&copies).await;
            let copied = copied.unwrap_or_else(|it| vec![Committed::Unknown(it); copies.len()]);
            slots.into_iter().zip(copied).for_each(|(slot, result)| *slot = result);
        }
        Ok(results)
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        let original = self.first.read(key).await?;
        let Some(own) = self.own(key) else { return Ok(original) };
        Ok(current(original, own.read(key).await?))
    }

    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        futures::future::try_join_all(keys.iter().map(|key| self.read(key))).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let mut keys = self.first.list().await?;
        for (log, own) in &self.copies {
            keys.extend(own.list().await?.into_iter().filter(|key| key.log == *log));
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    async fn list_of(&self, subscription: &str, _: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let mut keys = self.list().await?;
        keys.retain(|key| *key.subscription == *subscription);
        Ok(keys)
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        if let Some(own) = self.own(key) {
            own.forget(key).await?;
        }
        self.first.forget(key).await
    }

    fn is_durable(&self) -> bool {
        self.first.is_durable()
    }
}

/// The progress that counts, by the table above.
fn current(original: Option<Progress>, copy: Option<Progress>) -> Option<Progress> {
    let current = match copy {
        Some(copy) if copy.decode_marks().is_copied => Some(original.unwrap_or(copy)),
        Some(changed) => Some(changed),
        None => original.filter(|it| !it.decode_marks().is_copied),
    };
    current.map(|it| it.with_marks(|marks| marks.is_copied = false))
}

async fn create(
    store: &dyn OffsetStore,
    key: &Key,
    floor: Epoch,
    progress: &Progress,
) -> Result<Epoch, Error> {
    let claimed = store.claim(key, floor, Some(progress.next)).await?;
    claimed.map(|(epoch, _)| epoch).ok_or_else(|| interrupted(key))
}

async fn put(
    store: &dyn OffsetStore,
    key: &Key,
    epoch: Epoch,
    progress: &Progress,
) -> Result<(), Error> {
    match store.commit(&[Commit { key, epoch, progress }]).await?.pop() {
        Some(Committed::Done) => Ok(()),
        failed => Err(failed.and_then(Committed::into_error).unwrap_or_else(|| interrupted(key))),
    }
}

/// Transient, so that the claim is repeated.
fn interrupted(key: &Key) -> Error {
    Error::new(ErrorKind::Unavailable, format!("copy the progress of {key}"))
        .with_hint("another member or an operator changed it at the same time")
}
