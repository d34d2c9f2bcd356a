//! The public handle of the progress store.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::channel::oneshot;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, LogInfo, Offset, OffsetStore, Progress,
};

use super::guests::Guest;
use super::log::{Backend, FileLog};
use crate::requests::mailbox::Reply;
use crate::requests::progress::ProgressRequest;

/// The progress store in the folder of a [`FileLog`], returned by [`FileLog::store`].
///
/// It can hold the progress of any subscription, on this log or on other logs. Cheap to clone; a
/// clone keeps the log open.
///
/// # Durability
/// `claim`, `commit` and `forget` return after their change is synced. Requests that arrive during
/// a sync share the next one.
///
/// # Cancel safety
/// A cancelled call may or may not have taken effect. Every call is safe to repeat.
#[derive(Clone)]
pub struct FileStore {
    log: FileLog,
    /// Whether claims and commits are refused while their subscription has members.
    is_operator: bool,
}

impl FileLog {
    /// The progress store in the log's folder.
    #[must_use]
    pub fn store(&self) -> FileStore {
        FileStore { log: self.clone(), is_operator: false }
    }

    /// The store for seeks and skips.
    pub(crate) fn operator_store(&self) -> FileStore {
        FileStore { log: self.clone(), is_operator: true }
    }
}

impl FileStore {
    /// Sends a request to the progress writer and waits for the reply.
    pub(super) async fn request<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> ProgressRequest,
    ) -> Result<T, Error> {
        let closed = || {
            let operation = format!("use the progress store of \"{}\"", self.log.path().display());
            Error::new(ErrorKind::Closed, operation)
        };
        let (reply, response) = oneshot::channel();
        let request =
            if self.is_operator { request(reply).without_members() } else { request(reply) };
        match self.log.backend() {
            Backend::Local(log) => log.handles.progress.send(request),
            Backend::Shared(log) => log.progress(request),
        }
        response.await.unwrap_or_else(|_| Err(closed()))
    }
}

impl fmt::Debug for FileStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileStore").field("path", &self.log.path()).finish()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl OffsetStore for FileStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        if self.is_operator && Guest::exists(self.log.path(), &key.subscription) {
            return Err(Error::new(ErrorKind::Locked, format!("change the progress of {key}")).with_hint(
                "the subscription has active members, which would overwrite the change; stop them first",
            ));
        }
        self.request(|reply| ProgressRequest::Claim(key.clone(), floor, start, reply)).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let items = batch
            .iter()
            .map(|commit| (commit.key.clone(), commit.epoch, commit.progress.to_bytes().into()))
            .collect();
        self.request(|reply| ProgressRequest::Commit(items, reply)).await
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.request(|reply| ProgressRequest::Read(key.clone(), reply)).await
    }

    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        futures::future::try_join_all(keys.iter().map(|key| self.read(key))).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.request(ProgressRequest::List).await
    }

    async fn list_of(&self, subscription: &str, _: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let mut keys = self.list().await?;
        keys.retain(|key| *key.subscription == *subscription);
        Ok(keys)
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.request(|reply| ProgressRequest::Forget(key.clone(), reply)).await
    }

    fn is_durable(&self) -> bool {
        true
    }
}
