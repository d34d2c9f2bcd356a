//! What a log reports about changes of its partition count: [`Resize`] and [`Barrier`].

use std::num::NonZeroU32;
use std::ops::Range;

use crate::types::{Offset, Partition, RoutingEpoch};

/// A past change of a log's partition count; see [`Log::resizes`](crate::Log::resizes).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resize {
    /// The routing epoch that it started.
    pub routing: RoutingEpoch,
    /// The partition count before it.
    pub from: NonZeroU32,
    /// The partition count after it.
    pub to: NonZeroU32,
    /// The end of each partition that was readable before it, by partition number. Exactly the records below these
    /// offsets have an earlier routing epoch.
    pub ends: Vec<Offset>,
}

impl Resize {
    /// Creates the value. For backends.
    #[must_use]
    pub const fn new(
        routing: RoutingEpoch,
        from: NonZeroU32,
        to: NonZeroU32,
        ends: Vec<Offset>,
    ) -> Self {
        Self { routing, from, to, ends }
    }
}

/// What happens to the order of keys when a log gains partitions; see [`Log::growth`](crate::Log::growth).
///
/// Unless it is `Coordinated`, a sender that takes over from another one first calls [`Log::ends`](crate::Log::ends),
/// which must bring [`LogInfo::partitions`](crate::LogInfo::partitions) up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Growth {
    /// The log keeps the order itself, or its partition count never changes.
    #[default]
    Coordinated,
    /// Each producer chooses partitions by the count that it knows, as in Kafka. A consumer orders the records of a key
    /// that has moved by their timestamps. [`Log::resizes`](crate::Log::resizes) must bring the count up to date.
    Unordered,
}

/// Records of one partition that must not start until records of another partition are terminal; see
/// [`Log::barriers`](crate::Log::barriers).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Barrier {
    /// The offsets of the records that wait.
    pub records: Range<Offset>,
    /// The partition of the same log that they wait for.
    pub partition: Partition,
    /// What they wait for in that partition.
    pub until: Predecessor,
}

impl Barrier {
    /// The record at `offset` waits for the previous record of its key, at `predecessor` in `partition`.
    #[must_use]
    pub const fn after_record(offset: Offset, partition: Partition, predecessor: Offset) -> Self {
        Self { records: offset..offset.after(), partition, until: Predecessor::Record(predecessor) }
    }

    /// The record at `offset` may follow removed records of its key below `end` in `partition`; see
    /// [`Predecessor::Removed`].
    #[must_use]
    pub const fn after_removed(
        offset: Offset,
        partition: Partition,
        end: Offset,
        removals: u64,
    ) -> Self {
        let until = Predecessor::Removed { end, removals };
        Self { records: offset..offset.after(), partition, until }
    }

    /// The `records` wait for everything below `end` in `partition`.
    #[must_use]
    pub const fn after_all(records: Range<Offset>, partition: Partition, end: Offset) -> Self {
        Self { records, partition, until: Predecessor::Below(end) }
    }
}

/// What a [`Barrier`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Predecessor {
    /// The record at this offset.
    Record(Offset),
    /// Every record below this offset.
    Below(Offset),
    /// Records of the key that retention may have removed. The record waits while its group is parked or cascading
    /// there, or while removed records are unfinished.
    Removed {
        /// The key's earlier records were below this offset, and its later ones are not.
        end: Offset,
        /// Increases whenever the log removes records. Progress that was read before then may be too old.
        removals: u64,
    },
}

impl Predecessor {
    /// The offset after the last record that is waited for.
    #[must_use]
    pub const fn end(self) -> Offset {
        match self {
            Self::Record(offset) => offset.after(),
            Self::Below(end) | Self::Removed { end, .. } => end,
        }
    }
}
