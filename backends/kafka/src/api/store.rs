//! [`KafkaStore`]: committed progress, accessed without joining the consumer group.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::slice;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, ExpiringStore, Key, Log, LogInfo, Offset,
    OffsetStore, Partition, Progress, SubscriptionOffsets,
};

use super::expiry::{GroupCommits, OfflineCopies, progress_in};
use super::log::KafkaLog;
use super::offset_client::{
    OffsetClient, REQUEST_TIMEOUT, all_partitions, decode_commits, keys_of,
};
use crate::native::{Consumer, committed_by, may_describe_cluster};
use crate::offsets::{CommitMetadata, DecodedCommit, next_claim, progress_bytes_max};
use crate::support::errors::{error, from_code};
use crate::support::{lock, spawn_blocking};

/// Reads and changes the committed progress of a topic's subscriptions without joining them.
/// Returned by [`KafkaLog::store`].
///
/// While a consumer group has members, the broker accepts only their commits, and writes through
/// this store fail with [`Locked`](ErrorKind::Locked). Members do not need this store:
/// [`KafkaLog::subscribe`] gives them their own.
///
/// If the group's offsets have expired, it uses their copy in the topic `NAME-controls`. A commit and `forget` also
/// change that copy.
///
/// # Ordering
/// Claims and commits are serialized within one process. Brokers do not compare epochs, so
/// concurrent claims from different processes may get the same epoch. A change waits for the open transaction of an
/// `exactly_once` member, and a read returns the progress from before it.
///
/// # Durability
/// A write succeeds only after the group coordinator has acknowledged it.
///
/// # Cancel safety
/// Requests run on a background thread, so a write may still take effect after its future is
/// dropped, but not after a later request of this process.
#[derive(Clone)]
pub struct KafkaStore {
    log: KafkaLog,
    /// Keeps the clients between requests, in a store that serves only one subscription.
    client: Option<Arc<Mutex<HashMap<Access, OffsetClient>>>>,
    copies: Arc<OfflineCopies>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Access {
    /// It does not wait for a member's open transaction.
    Read,
    Change,
}

/// Serializes store operations, because a claim or commit reads and then writes.
static STORE_LOCK: Mutex<()> = Mutex::new(());

impl KafkaLog {
    /// Returns a store that reads and changes the progress of this topic's subscriptions without
    /// joining them.
    #[must_use]
    pub fn store(&self) -> KafkaStore {
        KafkaStore { log: self.clone(), client: None, copies: Arc::default() }
    }

    /// Reads and changes the committed progress of the subscription `name` in this topic: seek or skip. The broker
    /// refuses changes while the consumer group has members, including crashed and stopped static ones until
    /// their sessions time out.
    ///
    /// The handle keeps a connection to the group's coordinator once it has been used.
    #[must_use]
    pub fn offsets(&self, name: impl Into<Arc<str>>) -> SubscriptionOffsets {
        let store = KafkaStore { client: Some(Arc::default()), ..self.store() };
        SubscriptionOffsets::new(name, self.clone(), store)
            .progress_bytes_max(progress_bytes_max(self.options().progress_bytes_max))
    }
}

impl KafkaStore {
    /// Whether [`list`](OffsetStore::list) is known to be complete. Without the Describe permission on the cluster,
    /// brokers leave out the consumer groups that the user may not describe. `false` if they do not say.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    pub async fn lists_all(&self) -> bool {
        let log = self.log.clone();
        let ask = move || {
            let client = log.metadata_client().client();
            Ok(may_describe_cluster(client.client(), log.topic(), REQUEST_TIMEOUT))
        };
        matches!(spawn_blocking("check the permissions", ask).await, Ok(Ok(true)))
    }

    async fn request<T: Send + 'static>(
        &self,
        subscription: &str,
        operation: &'static str,
        request: impl FnOnce(&OffsetClient) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.request_for(Access::Change, subscription, operation, request).await
    }

    /// Runs `request` on a new thread, under [`STORE_LOCK`].
    async fn request_for<T: Send + 'static>(
        &self,
        access: Access,
        subscription: &str,
        operation: &'static str,
        request: impl FnOnce(&OffsetClient) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (log, group) = (self.log.clone(), subscription.to_owned());
        let kept = self.client.clone().unwrap_or_default();
        let caller = Arc::new(());
        let awaited = Arc::downgrade(&caller);
        spawn_blocking(operation, move || {
            let _one = lock(&STORE_LOCK);
            // A refused seek drops its other claims. Run late, they would fence the next seek in some partitions.
            if awaited.strong_count() == 0 {
                return Err(Error::new(ErrorKind::Closed, operation));
            }
            let mut kept = lock(&kept);
            let client = match (kept.remove(&access), access) {
                (Some(client), _) => client.for_operation(operation),
                (None, Access::Read) => OffsetClient::for_reads(log, &group, operation)?,
                (None, Access::Change) => OffsetClient::new(log, &group, operation)?,
            };
            // After a failure the client is dropped: it may only know brokers that are gone.
            let response = request(&client)?;
            kept.insert(access, client);
            Ok(response)
        })
        .await
    }

    /// What the subscription has committed, by partition number.
    pub(super) async fn progress(
        &self,
        subscription: &str,
    ) -> Result<Vec<Option<Progress>>, Error> {
        let decode_commits = self
            .request_for(Access::Read, subscription, "read progress", OffsetClient::read_all)
            .await?;
        let mut progress = Vec::new();
        for (partition, DecodedCommit { metadata, .. }) in decode_commits {
            let partition = partition.get() as usize;
            progress.resize(progress.len().max(partition + 1), None);
            progress[partition] = metadata.progress;
        }
        Ok(progress)
    }

    async fn claim_committed(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        let partition = self.partition(key)?;
        self.request(&key.subscription, "claim a partition", move |client| {
            let DecodedCommit { metadata: found, ignored, .. } = client.read(partition)?;
            let topic = found.topic;
            let Some((epoch, progress)) = next_claim(found, floor, start)? else {
                return Ok(None);
            };
            let metadata = CommitMetadata::new(epoch, progress.clone(), topic);
            client.write(partition, &metadata, progress.next)?;
            if let Some(ignored) = ignored {
                let number = partition.get().cast_signed();
                ignored.log(&client.group, client.log.topic(), number, progress.next);
            }
            Ok(Some((epoch, progress)))
        })
        .await
    }

    /// Stores the copy of an expired commit again. Returns whether there was one.
    async fn restore(&self, key: &Key) -> Result<bool, Error> {
        let copy = self.copies.find(&self.log, slice::from_ref(key)).await?.pop().flatten();
        let Some(copy) = copy else { return Ok(false) };
        if !is_absent(&self.metadata(key).await?) {
            return Ok(false);
        }
        let commits = [(key.clone(), copy)];
        GroupCommits(self.log.clone()).import(&[self.log.info()], &commits).await.map(|()| true)
    }

    /// `keys` is not empty.
    async fn read_of_one_subscription(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        let partitions: BTreeSet<_> =
            keys.iter().map(|key| self.partition(key)).collect::<Result<_, _>>()?;
        let read = move |client: &OffsetClient| client.read_in(&client.log.info(), &partitions);
        let found =
            self.request_for(Access::Read, &keys[0].subscription, "read progress", read).await?;
        let mut found: BTreeMap<_, _> =
            found.into_iter().map(|(partition, commit)| (partition, commit.metadata)).collect();
        found.retain(|_, metadata| !is_absent(metadata));
        let copies = match keys.iter().all(|key| found.contains_key(&key.partition)) {
            true => vec![None; keys.len()],
            false => self.copies.find(&self.log, keys).await?,
        };
        let progress = |(key, copy): (&Key, Option<_>)| match found.get(&key.partition) {
            Some(metadata) => metadata.progress.clone(),
            None => copy.as_ref().and_then(progress_in),
        };
        Ok(keys.iter().zip(copies).map(progress).collect())
    }

    async fn metadata(&self, key: &Key) -> Result<CommitMetadata, Error> {
        let partition = self.partition(key)?;
        let read = move |client: &OffsetClient| Ok(client.read(partition)?.metadata);
        self.request(&key.subscription, "read progress", read).await
    }

    fn partition(&self, key: &Key) -> Result<Partition, Error> {
        if key.log == self.log.info().uuid {
            return Ok(key.partition);
        }
        let hint = format!("this store holds only the progress of topic \"{}\"", self.log.topic());
        Err(Error::new(ErrorKind::NotFound, format!("find {key}")).with_hint(hint))
    }
}

#[async_trait]
impl OffsetStore for KafkaStore {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        if let Some(claimed) = self.claim_committed(key, floor, None).await? {
            return Ok(Some(claimed));
        }
        if !self.restore(key).await? && start.is_none() {
            return Ok(None);
        }
        self.claim_committed(key, floor, start).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let mut answers = Vec::new();
        for Commit { key, epoch, progress } in batch {
            let (partition, epoch, progress) = (self.partition(key)?, *epoch, (*progress).clone());
            let answer = self.request(&key.subscription, "commit progress", move |client| {
                let found = client.read(partition)?.metadata;
                let claimed = found.epoch;
                if let Some(newer) = claimed.filter(|claimed| *claimed > epoch) {
                    return Ok(Committed::Fenced(newer));
                }
                if found.progress.is_none() || claimed.is_none() {
                    let error = client.error(ErrorKind::NotFound, partition);
                    let hint =
                        "the partition was never claimed, or its progress was forgotten; claim \
                         it first";
                    return Ok(Committed::Unknown(error.with_hint(hint)));
                }
                let next = progress.next;
                let metadata = CommitMetadata::new(epoch, progress, found.topic);
                client.write(partition, &metadata, next)?;
                Ok(Committed::Done)
            });
            answers.push(answer.await.unwrap_or_else(Committed::Unknown));
        }
        let mut done: Vec<_> = (batch.iter().zip(&mut answers))
            .filter(|(_, answer)| matches!(answer, Committed::Done))
            .collect();
        for done in done.chunk_by_mut(|a, b| a.0.key.subscription == b.0.key.subscription) {
            let keys: Vec<_> = done.iter().map(|(commit, _)| commit.key.clone()).collect();
            if let Err(error) = self.copies.rewrite(&self.log, &keys).await {
                for (_, answer) in done {
                    **answer = Committed::Unknown(error.clone());
                }
            }
        }
        Ok(answers)
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        Ok(self.read_many(slice::from_ref(key)).await?.pop().flatten())
    }

    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        let mut all = Vec::with_capacity(keys.len());
        for keys in keys.chunk_by(|one, other| one.subscription == other.subscription) {
            all.extend(self.read_of_one_subscription(keys).await?);
        }
        Ok(all)
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let log = self.log.clone();
        spawn_blocking("list subscriptions", move || {
            let failed = |cause| error("list subscriptions", cause);
            let groups =
                log.metadata_client().client().group_names(REQUEST_TIMEOUT).map_err(failed)?;
            let names: Vec<_> = groups.iter().map(String::as_str).collect();
            let names: Vec<_> = names.into_iter().filter(|name| !name.is_empty()).collect();
            // Use a new client: an old one may only know brokers that are gone.
            let client =
                Consumer::for_admin(&log.options().settings.client(&[], &[])).map_err(failed)?;
            let found = committed_by(&client, &names, &all_partitions(&log), REQUEST_TIMEOUT);
            let found = found.map_err(|code| from_code("list subscriptions", code))?;
            let mut keys = Vec::new();
            for (name, found) in names.into_iter().zip(found) {
                for (partition, DecodedCommit { metadata, .. }) in
                    decode_commits(found).filter_map(Result::ok)
                {
                    if metadata.progress.is_some() {
                        let (subscription, log) = (name.into(), log.info().uuid);
                        keys.push(Key { subscription, log, partition });
                    }
                }
            }
            Ok(keys)
        })
        .await
    }

    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let own = |info: &&Arc<LogInfo>| info.uuid == self.log.info().uuid;
        let own: Vec<_> = logs.iter().filter(own).cloned().collect();
        keys_of(&self.log, subscription, own).await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        let partition = self.partition(key)?;
        self.restore(key).await?;
        self.request(&key.subscription, "forget progress", move |client| {
            let metadata = client.read(partition)?.metadata;
            let Some(progress) = &metadata.progress else { return Ok(()) };
            let (epoch, next) = (metadata.epoch.unwrap_or(Epoch::FIRST), progress.next);
            let forgotten = CommitMetadata { epoch: Some(epoch), progress: None, ..metadata };
            client.write(partition, &forgotten, next)
        })
        .await?;
        self.copies.rewrite(&self.log, slice::from_ref(key)).await
    }
}

/// Whether the partition has no commit, not even one that says that its progress was forgotten.
const fn is_absent(metadata: &CommitMetadata) -> bool {
    metadata.epoch.is_none() && metadata.progress.is_none()
}

impl fmt::Debug for KafkaStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KafkaStore").field(&self.log).finish()
    }
}

#[cfg(test)]
mod tests;
