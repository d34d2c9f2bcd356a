//! The operator API for committed progress: reads it, seeks, and skips records.
//!
//! - `access`: the log and store of one subscription.
//! - `barriers`: keeps a change from reordering a group that a resize has moved.
//! - `copy`: carries the progress over to another store.
//! - `counts`: the records that a seek repeats and drops.
//! - `elsewhere`: tells a log's own store that the progress is in another.
//! - `seek`, `skip`: one request each, with its change to the progress as a pure function.
//! - `target`: where a seek goes.

mod access;
mod barriers;
mod copy;
mod counts;
mod elsewhere;
mod seek;
mod skip;
mod target;

use std::fmt;
use std::sync::Arc;

use self::access::Access;
use self::barriers::Planned;
pub use self::counts::SeekCounts;
pub(crate) use self::counts::{Grouping, Tally};
pub(crate) use self::elsewhere::{has_moved, note_elsewhere};
pub use self::seek::{PartitionSeek, SeekRequest};
pub(crate) use self::seek::{UnfinishedRecords, moved as progress_after_seek, replayed_from};
pub use self::skip::{SkipRequest, SkippedRecord};
pub use self::target::SeekTo;
use crate::Error;
use crate::log::{Log, Position};
use crate::membership::LocalMembership;
use crate::resize::Growth;
use crate::sorted_map::SortedMap;
use crate::store::OffsetStore;
use crate::types::{Offset, Partition, Progress};

/// Reads and changes the committed progress of one subscription in one log, without joining it.
///
/// The file, Kafka and memory logs return one from `offsets(name)`. Changes are refused while the subscription has
/// members, and apply when it next runs. Reads and dry runs work at any time. To change a running
/// subscription, use [`Handle::seek`](crate::Handle::seek) and [`Handle::skip`](crate::Handle::skip).
///
/// The file and memory logs refuse seeks and skips if the subscription last ran with a [custom
/// store](crate::ConsumerBuilder::store). Pass that store to [`new`](Self::new).
///
/// ```
/// # use procession_core::*;
/// # async fn f(offsets: SubscriptionOffsets) -> Result<(), Error> {
/// let seek = offsets.seek(SeekTo::Earliest);
/// for moved in seek.dry_run().await? {
///     println!("partition {}: {:?} to {}", moved.partition, moved.from, moved.to);
/// }
/// seek.execute().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SubscriptionOffsets(Access);

impl SubscriptionOffsets {
    /// Creates a handle for a subscription whose progress is in `store`. Performs no I/O.
    ///
    /// Members are detected only through [`membership`](Self::membership), or by a store that refuses writes from
    /// outside, as Kafka's does. Stop any others first: a change fences their commits, but not their running turns.
    pub fn new(
        subscription: impl Into<Arc<str>>,
        log: impl Log + 'static,
        store: impl OffsetStore + 'static,
    ) -> Self {
        Self(Access {
            subscription: subscription.into(),
            log: Arc::new(log),
            store: Arc::new(store),
            membership: None,
            is_own_store: false,
            progress_bytes_max: usize::MAX,
        })
    }

    /// Refuses changes while the subscription has members in this membership.
    #[must_use]
    pub fn membership(mut self, membership: LocalMembership) -> Self {
        self.0.membership = Some(membership);
        self
    }

    /// Declares that the store is the log's own, so that a subscription with a custom store is refused. For backends.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub const fn own_store(mut self) -> Self {
        self.0.is_own_store = true;
        self
    }

    /// The store's size limit for the progress of one partition, in bytes. By default there is none.
    #[must_use]
    pub const fn progress_bytes_max(mut self, bytes: usize) -> Self {
        self.0.progress_bytes_max = bytes;
        self
    }

    /// The committed progress of a partition, or `None` if it has none.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// Those of [`OffsetStore::read`].
    pub async fn progress(&self, partition: Partition) -> Result<Option<Progress>, Error> {
        self.0.read(partition).await
    }

    /// The committed progress of every partition, indexed by partition number. On Kafka and PostgreSQL it takes as many
    /// requests as [`progress`](Self::progress) does for one.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// Those of [`OffsetStore::read`].
    pub async fn all_progress(&self) -> Result<Vec<Option<Progress>>, Error> {
        let count = self.0.log.readable_partitions().get();
        self.0.read_many(&Vec::from_iter((0..count).map(Partition::new))).await
    }

    /// Returns a request to move the subscription to another position, in every partition.
    pub fn seek(&self, to: SeekTo) -> SeekRequest {
        SeekRequest::new(self.0.clone(), to)
    }

    /// Returns a request to mark one record as finished without running it.
    pub fn skip(&self, partition: Partition, offset: Offset) -> SkipRequest {
        SkipRequest::new(self.0.clone(), partition, offset)
    }

    /// Copies the progress to `store`, so that the subscription continues where it is once you set that
    /// [custom store](crate::ConsumerBuilder::store). Finished records stay finished, and parked keys stay parked.
    /// Stop the members first. Returns the number of partitions that it copied.
    ///
    /// A partition that has other progress in `store` is left as it is. The original is kept, and on a file log or
    /// PostgreSQL it holds back retention until you remove the subscription there.
    ///
    /// # Cancel safety
    /// If the future is dropped or a store fails, some partitions may have been copied. The call can be repeated.
    ///
    /// # Errors
    /// [`Locked`](crate::ErrorKind::Locked) if the subscription has members, and the errors of both stores.
    pub async fn copy_to(&self, store: impl OffsetStore + 'static) -> Result<usize, Error> {
        copy::copy(&self.0, &Access { store: Arc::new(store), ..self.0.clone() }).await
    }

    /// Refuses to move these partitions while the others run, if that could reorder a group that a resize has moved.
    pub(crate) async fn check_live_seek(
        &self,
        moved: SortedMap<Partition, Offset>,
    ) -> Result<(), Error> {
        seek::check_barriers(&self.0, Planned::live(&self.0, moved)).await
    }

    /// Whether that rule allows a running consumer to repeat one partition from `next` on.
    pub(crate) async fn allows_rewind(
        &self,
        partition: Partition,
        next: Offset,
    ) -> Result<bool, Error> {
        let log = &self.0.log;
        let is_resized = log.growth() != Growth::Coordinated || !log.resizes().await?.is_empty();
        if !is_resized {
            return Ok(true);
        }
        let to = next.max(log.end(partition, Position::Earliest).await?.unwrap_or_default());
        Ok(Planned::live(&self.0, [(partition, to)].into()).conflict().await?.is_none())
    }
}

impl fmt::Debug for SubscriptionOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SubscriptionOffsets").field(&self.0).finish()
    }
}
