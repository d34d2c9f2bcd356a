//! Lets a log's retention see a subscription whose progress is in another store.

use std::collections::HashMap;
use std::sync::Arc;

use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::sync::{Mutex, lock};
use crate::types::{Epoch, Progress};
use crate::{Error, ErrorKind};

/// Copies progress into a log's own store, after the custom store has it. The copy has another name, because changing
/// it does not move the subscription.
pub(super) struct Pins {
    own: Arc<dyn OffsetStore>,
    /// The epoch of each copy, by the subscription's key.
    epochs: Mutex<HashMap<Key, Epoch>>,
}

impl Pins {
    pub(super) fn new(own: Arc<dyn OffsetStore>) -> Self {
        Self { own, epochs: Mutex::default() }
    }

    pub(super) async fn claimed(&self, key: &Key, progress: &Progress) -> Result<(), Error> {
        // The custom store may be the log's own, or wrap it.
        if self.own.read(key).await?.as_ref() == Some(progress) {
            return Ok(());
        }
        match self.pin(key, progress).await {
            // The progress is below what retention has kept, so `out_of_range` decides.
            Err(error) if error.kind() == ErrorKind::Trimmed => Ok(()),
            result => result,
        }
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
