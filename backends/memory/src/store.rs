//! The offset store.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Offset, OffsetStore, Progress,
};

/// An offset store in memory. Clones are handles to the same store.
///
/// It stores progress as bytes, like a real store, so tests also exercise [`Progress::to_bytes`].
///
/// It keeps one entry for every subscription and partition that was ever claimed.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(Arc<Mutex<HashMap<Key, Entry>>>);

#[derive(Debug)]
struct Entry {
    epoch: Epoch,
    /// `None` once it was forgotten: the epoch stays as a floor.
    progress: Option<Vec<u8>>,
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Calls `write` if the commit has the current epoch, and stores the progress if that is done. No claim comes between.
    pub(crate) fn commit_after(
        &self,
        Commit { key, epoch, progress }: &Commit<'_>,
        write: impl FnOnce() -> Committed,
    ) -> Committed {
        match self.lock().get_mut(key) {
            Some(entry) if entry.progress.is_some() && *epoch < entry.epoch => {
                Committed::Fenced(entry.epoch)
            }
            Some(entry) if entry.progress.is_some() && *epoch == entry.epoch => {
                let written = write();
                if matches!(written, Committed::Done) {
                    entry.progress = Some(progress.to_bytes());
                }
                written
            }
            _ => Committed::Unknown(
                Error::new(ErrorKind::NotFound, format!("commit {key}"))
                    .with_hint(format!("epoch {epoch} was never claimed, or was forgotten")),
            ),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Entry>> {
        // The map stays consistent even if a holder of the lock panics.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl OffsetStore for MemoryStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let mut entries = self.lock();
        let entry = entries.get(key);
        let epoch = Epoch::for_claim(entry.map(|entry| entry.epoch), floor)?;
        let progress = match (entry.and_then(|entry| entry.progress.as_deref()), start) {
            (Some(bytes), _) => Progress::from_bytes(bytes)?,
            (None, Some(start)) => Progress::at(start),
            (None, None) => return Ok(None),
        };
        let entry = Entry { epoch, progress: Some(progress.to_bytes()) };
        entries.insert(key.clone(), entry);
        Ok(Some((epoch, progress)))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        Ok(batch.iter().map(|commit| self.commit_after(commit, || Committed::Done)).collect())
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.lock()
            .get(key)
            .and_then(|entry| entry.progress.as_deref())
            .map(Progress::from_bytes)
            .transpose()
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let entries = self.lock();
        let live = entries.iter().filter(|(_, entry)| entry.progress.is_some());
        Ok(live.map(|(key, _)| key.clone()).collect())
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        if let Some(entry) = self.lock().get_mut(key) {
            entry.progress = None;
        }
        Ok(())
    }

    fn is_durable(&self) -> bool {
        false
    }
}
