//! Keeps progress in a custom store consistent with the logs that have a store of their own.
//!
//! The log's own store gets a note, so that it refuses seeks and skips, and [`Pins`] for its retention. The progress
//! gets a [`Fingerprint`], because the log can be restored from a backup without the store, and then assigns finished
//! offsets to new records.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;

use super::OwnStore;
use super::pins::Pins;
use crate::log::{Durability, Log, LogInfo, Position, Want};
use crate::offsets::note_elsewhere;
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::{Mutex, lock};
use crate::types::{Budget, Epoch, Fingerprint, LogUuid, Offset, Progress};
use crate::{Error, ErrorKind};

pub(super) struct ExternalStore {
    store: Arc<dyn OffsetStore>,
    sources: HashMap<LogUuid, Source>,
    progress_bytes_max: Option<usize>,
    /// By claimed key. A key is absent if `store` only wraps the log's own.
    places: Mutex<HashMap<Key, Place>>,
}

struct Source {
    log: Arc<dyn Log>,
    own: Arc<dyn OffsetStore>,
    /// If the log's retention waits for the subscription.
    pins: Option<Pins>,
}

/// Where the progress of a claimed partition is.
enum Place {
    /// Both stores had this progress at the claim. The first commit that changes it decides.
    Undecided(Progress),
    /// In the custom store only, with this fingerprint.
    External(Option<Fingerprint>),
}

impl ExternalStore {
    /// Returns `store` itself if no log has a store of its own. `known` has those that `subscribe` has found.
    pub(super) fn wrap(
        store: Arc<dyn OffsetStore>,
        logs: &[Arc<dyn Log>],
        known: &[(LogUuid, OwnStore)],
        holds_retention: bool,
        progress_bytes_max: Option<usize>,
    ) -> Arc<dyn OffsetStore> {
        let source = |log: &Arc<dyn Log>| {
            let uuid = log.info().uuid;
            let known = known.iter().find(|(of, _)| *of == uuid);
            let own = known.map(|(_, (own, _))| Arc::clone(own)).or_else(|| log.own_store())?;
            let is_pinned = holds_retention && log.cleanup_policy().keeps_unfinished;
            let pins = is_pinned.then(|| Pins::new(Arc::clone(&own)));
            Some((uuid, Source { log: Arc::clone(log), own, pins }))
        };
        let sources: HashMap<_, _> = logs.iter().filter_map(source).collect();
        if sources.is_empty() {
            return store;
        }
        Arc::new(Self { store, sources, progress_bytes_max, places: Mutex::default() })
    }

    /// Whether the log's own store lacks the progress that `store` has. If so, it gets a note.
    async fn is_external(&self, own: &dyn OffsetStore, key: &Key, stored: &Progress) -> bool {
        let noted = async {
            let unused = own.read(key).await?;
            // Another member may have committed since.
            if let Some(unused) = &unused
                && (unused == stored
                    || self.store.read(key).await.is_ok_and(|it| it.as_ref() == Some(unused)))
            {
                return Ok(false);
            }
            note_elsewhere(own, key, unused, self.store.is_durable()).await.map(|()| true)
        };
        noted.await.unwrap_or_else(|error: Error| {
            tracing::warn!(
                "cannot note the custom store in the log, so seeks there are not refused: {error}"
            );
            true
        })
    }

    /// The progress with the fingerprint of its last finished record, or of an earlier one if that cannot be read.
    async fn fingerprinted(&self, Commit { key, progress, .. }: Commit<'_>) -> Option<Progress> {
        let Source { log, .. } = self.sources.get(&key.log)?;
        let known = match lock(&self.places).get(key)? {
            // A log that ends with its process has no backups.
            Place::External(known) if log.info().delivers > Durability::Buffered => *known,
            _ => return None,
        };
        let last = Offset::new(progress.end().get().checked_sub(1)?);
        let mut fingerprint = known.filter(|it| it.offset == last);
        if fingerprint.is_none() {
            fingerprint = read_fingerprint(&**log, key, last).await.ok().flatten().or(known);
            lock(&self.places).insert(key.clone(), Place::External(fingerprint));
        }
        let marked = progress.with_marks(|marks| marks.fingerprint = fingerprint);
        self.progress_bytes_max.is_none_or(|max| marked.to_bytes().len() <= max).then_some(marked)
    }

    async fn decide(&self, Commit { key, progress, .. }: Commit<'_>) {
        let has_changed =
            |it: &Place| matches!(it, Place::Undecided(claimed) if claimed != progress);
        let has_changed = lock(&self.places).get(key).is_some_and(has_changed);
        if has_changed && let Some(Source { own, .. }) = self.sources.get(&key.log) {
            if self.is_external(&**own, key, progress).await {
                lock(&self.places).insert(key.clone(), Place::External(None));
            } else {
                lock(&self.places).remove(key);
            }
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl OffsetStore for ExternalStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let Some((epoch, stored)) = self.store.claim(key, floor, start).await? else {
            return Ok(None);
        };
        let progress = stored.with_marks(|marks| marks.fingerprint = None);
        if let Some(Source { log, own, pins }) = self.sources.get(&key.log) {
            let fingerprint =
                stored.decode_marks().fingerprint.filter(|it| it.offset < stored.end());
            if let Some(fingerprint) = fingerprint {
                verify(&**log, key, fingerprint).await?;
            }
            let place = if self.is_external(&**own, key, &stored).await {
                Place::External(fingerprint)
            } else {
                Place::Undecided(progress.clone())
            };
            lock(&self.places).insert(key.clone(), place);
            if let Some(pins) = pins {
                pins.claimed(key, epoch, &progress).await?;
            }
        }
        Ok(Some((epoch, progress)))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        for Source { pins, .. } in self.sources.values() {
            if let Some(pins) = pins {
                pins.move_back(batch).await?;
            }
        }
        let marked = join_all(batch.iter().map(|commit| self.fingerprinted(*commit))).await;
        let marked: Vec<_> = (batch.iter().zip(&marked))
            .map(|(it, marked)| Commit { progress: marked.as_ref().unwrap_or(it.progress), ..*it })
            .collect();
        let results = self.store.commit(&marked).await?;
        let mut done = Vec::new();
        for (commit, result) in batch.iter().zip(&results) {
            if matches!(result, Committed::Done) {
                self.decide(*commit).await;
                done.push(*commit);
            }
        }
        for Source { pins, .. } in self.sources.values() {
            // An outdated copy only keeps more records.
            if let Some(pins) = pins
                && let Err(error) = pins.committed(&done).await
            {
                tracing::warn!(
                    "cannot copy the progress for retention, so it keeps finished records: {error}"
                );
            }
        }
        Ok(results)
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        Ok(self
            .store
            .read(key)
            .await?
            .map(|progress| progress.with_marks(|marks| marks.fingerprint = None)))
    }

    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        futures::future::try_join_all(keys.iter().map(|key| self.read(key))).await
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

    fn is_durable(&self) -> bool {
        self.store.is_durable()
    }
}

/// Fails if the log has lost the finished record. One that retention has removed, or that is damaged, passes.
async fn verify(log: &dyn Log, key: &Key, finished: Fingerprint) -> Result<(), Error> {
    let end = log.end(key.partition, Position::End).await?.unwrap_or_default();
    let (kind, found) = if end <= finished.offset {
        (ErrorKind::NotYetWritten, "no record")
    } else {
        match read_fingerprint(log, key, finished.offset).await {
            Ok(Some(found)) if found != finished => (ErrorKind::Mismatch, "another record"),
            Err(error) if error.is_transient() => return Err(error),
            _ => return Ok(()),
        }
    };
    Err(Error::new(kind, format!("continue {key}")).at_offset(finished.offset).with_hint(format!(
        "the custom store has finished this offset, but log \"{}\" now has {found} there, so new records would be \
         skipped; if the log was restored, seek to the time of its backup with `SubscriptionOffsets::new(name, log, \
         store)`",
        log.info().name
    )))
}

async fn read_fingerprint(
    log: &dyn Log,
    key: &Key,
    from: Offset,
) -> Result<Option<Fingerprint>, Error> {
    let max = Budget::new(1, u64::MAX);
    let chunks = log.read(&[Want { partition: key.partition, from, max }], max).await?;
    let mut records = chunks.iter().flat_map(|chunk| &chunk.records);
    Ok(records.find(|stored| stored.offset == from).map(Fingerprint::of))
}
