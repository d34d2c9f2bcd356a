//! The [`OffsetStore`] and [`Fence`] traits: durable progress and epoch fencing.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;

use crate::log_info::LogInfo;
use crate::types::{Epoch, LogUuid, Offset, Partition, Progress};
use crate::{Error, ErrorKind};

/// The key under which progress is stored: a subscription, a log and a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The subscription's name.
    pub subscription: Arc<str>,
    /// The log.
    pub log: LogUuid,
    /// The partition.
    pub partition: Partition,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "subscription \"{}\" log {} partition {}",
            self.subscription, self.log, self.partition
        )
    }
}

/// A request to store progress under an epoch.
#[derive(Clone, Copy, Debug)]
pub struct Commit<'a> {
    /// The subscription and partition.
    pub key: &'a Key,
    /// The epoch under which the partition is owned.
    pub epoch: Epoch,
    /// The progress to store.
    pub progress: &'a Progress,
}

/// The result of one [`Commit`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Committed {
    /// The progress is durable.
    Done,
    /// The commit was rejected, because this newer epoch owns the partition.
    Fenced(Epoch),
    /// The progress may have been stored.
    Unknown(Error),
    /// Neither the progress nor its outputs were stored. For a [`TransactionalStore`](crate::TransactionalStore).
    Aborted(Error),
    /// The same, because the outputs at these indexes, at least one, cannot be stored as they are.
    Refused(Vec<(usize, Error)>),
}

impl Committed {
    /// Why the commit has failed, unless it was fenced.
    pub(crate) fn into_error(self) -> Option<Error> {
        match self {
            Self::Done | Self::Fenced(_) => None,
            Self::Unknown(error) | Self::Aborted(error) => Some(error),
            Self::Refused(refused) => Some(refused.into_iter().next().map_or_else(
                || Error::new(ErrorKind::Unsupported, "commit progress and outputs"),
                |(_, error)| error,
            )),
        }
    }
}

/// Stores the epoch and progress of each subscription and partition.
///
/// It is independent of [`Log`](crate::Log), so progress can be stored in the same database as the
/// handler's effects. Progress is opaque bytes to a store ([`Progress::to_bytes`]), but the epoch
/// is not: a claim raises it, and a commit under an older epoch is rejected. This stops a member
/// that has lost a partition without noticing from moving the progress backwards.
///
/// ```
/// # use procession_core::*;
/// # async fn f(store: &dyn OffsetStore, key: Key) -> Result<(), Error> {
/// let start = Some(Offset::ZERO); // used only if there is no progress yet
/// let Some((epoch, progress)) = store.claim(&key, Epoch::FIRST, start).await? else {
///     unreachable!("a start was given")
/// };
/// // Always commit under the epoch of the latest claim, even if this member held an earlier one.
/// store.commit(&[Commit { key: &key, epoch, progress: &progress }]).await?;
/// # Ok(()) }
/// ```
///
/// # Durability
/// A claim or commit returns only after it is durable, at the level that the store documents.
///
/// # Cancel safety
/// A dropped `claim`, `commit` or `forget` may have taken effect; each can be repeated. `list` and
/// `list_of` have no side effects.
///
/// # For implementors
/// Run `store_suite!` from `procession-conformance`. It checks each of these rules:
/// - `a_new_key_needs_a_start`: `claim` without one returns `None` and stores nothing
/// - `the_start_of_a_new_key_is_kept`: later starts are ignored
/// - `every_claim_raises_the_epoch`, and never below the floor
/// - `a_claim_returns_what_was_committed`, done ranges and marks included
/// - `a_read_returns_what_was_committed_and_claims_nothing`
/// - `an_older_epoch_is_fenced`, and changes nothing
/// - `a_commit_without_a_claim_is_refused`: the result is `Unknown` with
///   [`NotFound`](crate::ErrorKind::NotFound)
/// - `commits_of_a_batch_are_answered_one_by_one`, in order
/// - `keys_are_independent`: subscriptions, logs, partitions
/// - `lists_every_key_once`
/// - `lists_the_keys_of_one_subscription`
/// - `a_forgotten_key_is_new_again_but_never_reuses_an_epoch`
/// - `concurrent_claims_get_different_epochs`
/// - `survives_a_reopen`: where the factory can reopen
/// - `no_epoch_is_above_the_last_one`
///
/// A wrapper must also forward [`read_many`](Self::read_many), [`list_of`](Self::list_of) and
/// [`is_durable`](Self::is_durable).
#[async_trait]
pub trait OffsetStore: Send + Sync {
    /// Takes ownership of a partition. Durably raises the epoch above the stored one and to at
    /// least `floor`, and returns it with the stored progress.
    ///
    /// A new key starts at `start`. If that is `None`, the call returns `None` and stores nothing.
    ///
    /// # Cancel safety
    /// If the future is dropped, the epoch may have been raised. The call can be repeated.
    ///
    /// # Errors
    /// If the store cannot be read or written; [`Exhausted`](crate::ErrorKind::Exhausted) if the
    /// epoch would exceed [`Epoch::LAST`].
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error>;

    /// Stores progress durably. Returns one result per commit, in order.
    ///
    /// # Cancel safety
    /// If the future is dropped, any of the commits may have been stored. The call can be repeated.
    ///
    /// # Errors
    /// Only if nothing was written. A commit with an uncertain result is reported as
    /// [`Committed::Unknown`].
    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error>;

    /// Returns the stored progress without claiming it, or `None` if the key has none. It may be out of date while
    /// a member owns the partition.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the store cannot be read.
    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error>;

    /// Like [`read`](Self::read) for each key, in their order. Override it if the store can answer in one request.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// Those of `read`.
    async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
        let mut all = Vec::with_capacity(keys.len());
        for key in keys {
            all.push(self.read(key).await?);
        }
        Ok(all)
    }

    /// Lists every key that has progress, in any order.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the store cannot be read.
    async fn list(&self) -> Result<Vec<Key>, Error>;

    /// Lists the keys of one subscription that have progress, including at least those of `logs`.
    /// The default filters [`list`](Self::list); override it if the store supports a narrower
    /// query.
    ///
    /// # Cancel safety
    /// Cancel safe: it has no side effects.
    ///
    /// # Errors
    /// If the store cannot be read.
    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        let _ = logs;
        let mut keys = self.list().await?;
        keys.retain(|key| *key.subscription == *subscription);
        Ok(keys)
    }

    /// Deletes the progress of a key, but keeps its epoch so that it is never reused. An unknown
    /// key is not an error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the progress may have been deleted. The call can be repeated.
    ///
    /// # Errors
    /// If the store cannot be written.
    async fn forget(&self, key: &Key) -> Result<(), Error>;

    /// Whether progress outlasts the process; true by default. If not, a consumer from
    /// [`ConsumerBuilder::new`](crate::ConsumerBuilder::new) does not hold back retention.
    fn is_durable(&self) -> bool {
        true
    }
}

macro_rules! forward_store {
    ($($ty:ty),*) => {$(
        #[async_trait]
        #[deny(clippy::missing_trait_methods)]
        impl<S: OffsetStore + ?Sized> OffsetStore for $ty {
            async fn claim(
                &self, key: &Key, floor: Epoch, start: Option<Offset>,
            ) -> Result<Option<(Epoch, Progress)>, Error> {
                (**self).claim(key, floor, start).await
            }
            async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
                (**self).commit(batch).await
            }
            async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> { (**self).read(key).await }
            async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Progress>>, Error> {
                (**self).read_many(keys).await
            }
            async fn list(&self) -> Result<Vec<Key>, Error> { (**self).list().await }
            async fn list_of(
                &self, subscription: &str, logs: &[Arc<LogInfo>],
            ) -> Result<Vec<Key>, Error> {
                (**self).list_of(subscription, logs).await
            }
            async fn forget(&self, key: &Key) -> Result<(), Error> { (**self).forget(key).await }
            fn is_durable(&self) -> bool { (**self).is_durable() }
        }
    )*};
}
forward_store!(Arc<S>, Box<S>);

/// An external sink that rejects writes from older epochs. The consumer raises its epoch after each
/// claim and before the first turn; see [`ConsumerBuilder::fence`](crate::ConsumerBuilder::fence).
///
/// # For implementors
/// Never lower a key's epoch, and return the highest one that the sink knows. If that is higher
/// than the requested epoch, the consumer claims the partition again, above it.
#[async_trait]
pub trait Fence: Send + Sync {
    /// Rejects writes for `key` below `epoch` from now on. Returns the highest known epoch of the
    /// key.
    ///
    /// # Cancel safety
    /// If the future is dropped, the epoch may have been raised. The call can be repeated.
    ///
    /// # Errors
    /// If the sink cannot be reached; no turn of the partition starts. The consumer retries a
    /// [retryable](Error::is_retryable) error or an unknown outcome, and stops on any other error.
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error>;

    /// Whether the sink rejects the writes of older epochs; true by default. Return `false` if it only keeps the epochs.
    fn rejects(&self) -> bool {
        true
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<F: Fence + ?Sized> Fence for Arc<F> {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        (**self).raise(key, epoch).await
    }

    fn rejects(&self) -> bool {
        (**self).rejects()
    }
}

impl Epoch {
    /// The epoch that [`OffsetStore::claim`] returns: above the `stored` one, and at least `floor`.
    ///
    /// # Errors
    /// [`Exhausted`](ErrorKind::Exhausted) if `stored` is [`LAST`](Self::LAST).
    pub fn for_claim(stored: Option<Self>, floor: Self) -> Result<Self, Error> {
        let above = stored.map_or(Some(Self::FIRST), Self::next);
        above.map(|above| above.max(floor)).ok_or_else(|| {
            Error::new(ErrorKind::Exhausted, "claim a partition")
                .with_hint("it has the highest possible epoch; use a new subscription name")
        })
    }
}
