//! Detects an ordering key that has records in two partitions.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::consumer::report::Warning;
use crate::types::{Partition, PartitionId, Stored, UNKEYED_GROUP};

/// How many keys are remembered. A key replaces the one in its slot.
const SLOTS: usize = 1 << 13;

#[derive(Debug, Default)]
pub(crate) struct SplitSampler {
    /// The hash of a key, and where it was last seen. Empty before the first key.
    seen: Vec<Option<(u64, Partition)>>,
    has_warned: bool,
}

impl SplitSampler {
    /// Returns a warning for the first key that is seen in two partitions. The records must have their ordering keys.
    pub(crate) fn sample<'a>(
        &mut self,
        partition: PartitionId,
        records: impl Iterator<Item = &'a Stored>,
    ) -> Option<Warning> {
        if self.has_warned {
            return None;
        }
        self.seen.resize(SLOTS, None);
        for stored in records {
            let Some(group) = stored.key().filter(|key| **key != UNKEYED_GROUP) else { continue };
            // Hash the routing epoch and the log too: a resize may move a key, and each log has its own groups.
            let mut hasher = DefaultHasher::new();
            (partition.log, stored.routing, group).hash(&mut hasher);
            let hash = hasher.finish();
            if let Some((known, other)) =
                self.seen[hash as usize % SLOTS].replace((hash, partition.partition))
                && known == hash
                && other != partition.partition
            {
                *self = Self { seen: Vec::new(), has_warned: true };
                return Some(Warning::GroupSplit { partition, other, group: group.detached() });
            }
        }
        None
    }
}
