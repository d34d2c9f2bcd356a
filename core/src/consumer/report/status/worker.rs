//! Worker processes and their leases.

use std::time::Duration;

#[cfg(feature = "serde")]
use super::serialize;
use crate::types::{GroupKey, Offset, PartitionId};

/// A worker process that leases turns from this consumer; see [`Handle::workers`](crate::Handle::workers).
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct WorkerStatus {
    /// Its name, with its process id.
    pub name: String,
    /// The leases that it has received since it connected.
    pub leases_granted: u64,
    /// The leases that it holds now.
    pub leases_held: usize,
    /// Up to ten of those, oldest first.
    pub leases: Vec<LeaseStatus>,
}

/// A turn that a worker holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct LeaseStatus {
    /// Its partition, which serializes as the partition number.
    #[cfg_attr(feature = "serde", serde(serialize_with = "serialize::partition"))]
    pub partition: PartitionId,
    /// The key of its group; `None` for records without one.
    pub key: Option<GroupKey>,
    /// The offset of its first record.
    pub offset: Offset,
    /// The time since it was granted.
    #[cfg_attr(feature = "serde", serde(serialize_with = "serialize::seconds"))]
    pub age: Duration,
}
