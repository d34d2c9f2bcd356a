//! Lets a log's retention see a subscription whose progress is in another store.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::try_join_all;

use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::{Mutex, lock};
use crate::types::{Epoch, Offset, Progress};
use crate::{Error, ErrorKind};

/// Copies progress into a log's own store, after the custom store has it. The copy has another name, because changing
/// it does not move the subscription.
pub(super) struct Pins {
    own: Arc<dyn OffsetStore>,
    /// The epoch of each copy, by the subscription's key.
    epochs: Mutex<HashMap<Key, Epoch>>,
    /// The epoch and the position of each key's last claim in the custom store.
    claims: Mutex<HashMap<Key, (Epoch, Offset)>>,
}

impl Pins {
    pub(super) fn new(own: Arc<dyn OffsetStore>) -> Self {
        Self { own, epochs: Mutex::default(), claims: Mutex::default() }
    }

    pub(super) async fn claimed(
        &self,
        key: &Key,
        epoch: Epoch,
        progress: &Progress,
    ) -> Result<(), Error> {
        // The custom store may be the log's own, or wrap it.
        if self.own.read(key).await?.as_ref() == Some(progress) {
            return Ok(());
        }
        lock(&self.claims).insert(key.clone(), (epoch, progress.next));
        match self.pin(key, progress).await {
            // The progress is below what retention has kept, so `out_of_range` decides.
            Err(error) if error.kind() == ErrorKind::Trimmed => Ok(()),
            result => result,
        }
    }

    /// Moves the copies back for the commits of a live seek, before the custom store has them. Fails with `Trimmed` if
    /// retention removes their records.
    pub(super) async fn move_back(&self, commits: &[Commit<'_>]) -> Result<(), Error> {
        let mut pins = Vec::new();
        for Commit { key, epoch, progress } in commits {
            let claim = lock(&self.claims).get(*key).copied();
            if claim.is_some_and(|(claimed, next)| claimed == *epoch && progress.next < next) {
                pins.push(self.pin(key, progress));
            }
        }
        try_join_all(pins).await.map(drop)
    }

    /// Advances the copies that these commits have. Those of other logs have none.
    pub(super) async fn committed(&self, commits: &[Commit<'_>]) -> Result<(), Error> {
        let pinned =
            |commit: Commit<'_>| Some((copy_of(commit.key), *lock(&self.epochs).get(commit.key)?));
        let copies: Vec<_> = commits.iter().filter_map(|it| Some((it, pinned(*it)?))).collect();
        let batch: Vec<_> = copies
            .iter()
            .map(|(it, (key, epoch))| Commit { key, epoch: *epoch, progress: it.progress })
            .collect();
        for ((commit, _), result) in copies.iter().zip(self.own.commit(&batch).await?) {
            // The copy has expired or was removed, or a previous owner claimed it late.
            if !matches!(result, Committed::Done) {
                self.pin(commit.key, commit.progress).await?;
            }
        }
        Ok(())
    }

    async fn pin(&self, key: &Key, progress: &Progress) -> Result<(), Error> {
        let (own, copy) = (&self.own, copy_of(key));
        if let Some((epoch, stored)) = own.claim(&copy, Epoch::FIRST, Some(progress.next)).await? {
            lock(&self.epochs).insert(key.clone(), epoch);
            if stored != *progress {
                let results = own.commit(&[Commit { key: &copy, epoch, progress }]).await?;
                if let Some(Committed::Unknown(error)) = results.into_iter().next() {
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

fn copy_of(key: &Key) -> Key {
    Key { subscription: format!("{} (custom store)", key.subscription).into(), ..*key }
}
