//! Public reports on subscriptions and retention.

use std::sync::Arc;

use procession_core::{Offset, Partition, Timestamp};

/// The result of [`FileLog::trim`](crate::FileLog::trim).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trimmed {
    /// The number of segments removed.
    pub segments: u64,
    /// Their total size in bytes. One of the files may have been recycled as the spare segment.
    pub bytes: u64,
    /// The lowest readable offset of each partition. There may be gaps above it.
    pub earliest: Vec<Offset>,
    /// The subscriptions that pin segments which retention would otherwise remove.
    pub pinned_by: Vec<Pin>,
    /// The subscriptions that [expired](crate::OpenOptions::expire_subscriptions_after) since the
    /// last report, including in background runs. At most the latest 1,000.
    pub expired: Vec<Arc<str>>,
}

/// A subscription whose unfinished records prevent retention from removing segments.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pin {
    /// The name of the subscription.
    pub subscription: Arc<str>,
    /// The partition of its oldest unfinished record in those segments.
    pub partition: Partition,
    /// The offset of that record.
    pub offset: Offset,
    /// The total size in bytes of the segments that it pins, alone or with other subscriptions.
    pub bytes: u64,
}

/// The state of a subscription, based on its committed progress.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionState {
    /// The name of the subscription.
    pub name: Arc<str>,
    /// Its partitions, in ascending order. A partition that was never claimed is omitted and pins
    /// nothing, unless a resize added it: then all its records count as unfinished.
    pub partitions: Vec<PartitionState>,
    /// Bytes on disk of the sealed segments in which it has unfinished records.
    pub pinned_bytes: u64,
    /// Whether it has unfinished records in the oldest segment, if that one is sealed.
    pub pins_oldest: bool,
    /// The wall-clock time of its last claim or commit. With `expire_subscriptions_after`, a live
    /// member also refreshes it every eighth of that period.
    pub last_moved: Timestamp,
    /// Whether it has a live member in this process, joined through
    /// [`FileLog::subscribe`](crate::FileLog::subscribe).
    pub live: bool,
}

/// The progress of a subscription in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionState {
    /// The partition.
    pub partition: Partition,
    /// The lowest offset that may be unfinished.
    pub next: Offset,
    /// The number of unfinished offsets up to the end of the partition. A gap left by retention
    /// counts until the subscription has passed it.
    pub unfinished: u64,
}

impl SubscriptionState {
    /// The number of unfinished offsets, summed over all partitions.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.unfinished).sum()
    }
}
