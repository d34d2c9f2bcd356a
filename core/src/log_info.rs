//! The properties of an open log.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use crate::router::Router;
use crate::types::{LETTER_HEADER, LogUuid, Partition, Record, RoutingEpoch};

/// The properties of an open log.
#[derive(Clone)]
pub struct LogInfo {
    /// The permanent identity.
    pub uuid: LogUuid,
    /// The display name, such as a path or a topic.
    pub name: String,
    /// The number of partitions that producers route to; see also [`Log::readable_partitions`](crate::Log::readable_partitions).
    pub partitions: NonZeroU32,
    /// The generation of the routing.
    pub routing: RoutingEpoch,
    /// Maps keys to partitions. It can change once; see [`Router::settle`].
    pub router: Arc<dyn Router>,
    /// The level a record must reach before it is delivered.
    pub delivers: Durability,
    /// Whether the log assigns a [`Sequence`](crate::Sequence) to every record that has a key.
    pub sequences: bool,
    /// Whether any record can be read again at any time. Only then does a consumer keep just the
    /// offsets of a group's long backlog in memory while it has room. When bytes are short, it reads
    /// the payloads of stuck groups again from any log that does not compact.
    pub rereadable: bool,
    /// Whether the log deduplicates the records of idempotent producers; see [`Stamp`](crate::Stamp). If not, it
    /// must refuse stamped batches.
    pub absorbs: bool,
    /// The maximum size of a record's key, payload and headers, in bytes.
    pub record_bytes_max: usize,
}

impl LogInfo {
    /// Where a log stores a record that was addressed to `partition`, possibly before a [resize](crate::Log::resize).
    /// `readable` is [`Log::readable_partitions`](crate::Log::readable_partitions). For backends, which call it at the point that orders appends
    /// and resizes.
    ///
    /// After a resize, a record with a key goes where the router puts it, and so does one that a producer sends under
    /// [`AbsentKey::Serial`](crate::AbsentKey::Serial). Any other without a key leaves a partition that is no longer written.
    /// Dead letters stay in the partition that was asked for.
    #[must_use]
    #[inline]
    pub fn reroute(
        &self,
        partition: Partition,
        record: &Record,
        readable: NonZeroU32,
    ) -> Partition {
        if self.routing <= RoutingEpoch::FIRST
            || partition.get() >= readable.get()
            || record.headers().get(LETTER_HEADER).is_some()
        {
            return partition;
        }
        match record.key() {
            None if !record.is_serial() && partition.get() < self.partitions.get() => partition,
            key => {
                Partition::new(self.router.route(key.map_or(&[], AsRef::as_ref), self.partitions))
            }
        }
    }
}

impl fmt::Debug for LogInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogInfo")
            .field("uuid", &self.uuid)
            .field("name", &self.name)
            .field("partitions", &self.partitions)
            .field("router", &self.router.id())
            .field("delivers", &self.delivers)
            .finish_non_exhaustive()
    }
}

/// Which failures a record survives. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Durability {
    /// In this process's memory. Lost if the process crashes.
    Buffered,
    /// Written to the operating system. Survives a process crash.
    Flushed,
    /// Synced to disk. Survives a power cut.
    Synced,
    /// Acknowledged by the in-sync replicas of a broker.
    Replicated,
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Buffered => "buffered",
            Self::Flushed => "flushed",
            Self::Synced => "synced",
            Self::Replicated => "replicated",
        })
    }
}
