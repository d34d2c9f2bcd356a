//! The routing epochs of a log: where a key is stored now, and where it may have been stored before.

use std::num::NonZeroU32;
use std::sync::Arc;

use procession_core::{LogInfo, Offset};

use crate::format::meta::Meta;

/// An immutable view of the routing. A resize makes a new one.
#[derive(Debug)]
pub(crate) struct Routes {
    meta: Meta,
    info: Arc<LogInfo>,
    /// The distinct partition counts so far, in order of first use.
    counts: Vec<NonZeroU32>,
}

impl Routes {
    /// The count and the routing epoch of `info` are replaced by those of `meta`.
    pub(crate) fn new(info: &LogInfo, meta: Meta) -> Self {
        let info = LogInfo { partitions: meta.count(), routing: meta.epoch(), ..info.clone() };
        let mut seen = std::collections::HashSet::new();
        let counts = meta.counts().filter(|count| seen.insert(*count)).collect();
        Self { meta, info: Arc::new(info), counts }
    }

    /// The routes after a resize at these end offsets.
    pub(crate) fn resized(&self, to: NonZeroU32, ends: &[u64]) -> Self {
        let mut meta = self.meta.clone();
        meta.push(to, ends);
        Self::new(&self.info, meta)
    }

    pub(crate) const fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(crate) const fn info(&self) -> &Arc<LogInfo> {
        &self.info
    }

    pub(crate) const fn is_resized(&self) -> bool {
        !self.meta.resizes.is_empty()
    }

    /// The distinct partitions that `key` has been routed to, the original one first.
    pub(crate) fn partitions_of(&self, key: &[u8]) -> Vec<u32> {
        let mut partitions = Vec::with_capacity(self.counts.len() + 1);
        for count in &self.counts {
            let partition = self.info.router.route(key, *count);
            if !partitions.contains(&partition) {
                partitions.push(partition);
            }
        }
        partitions
    }

    /// The end of each partition when the routing epoch of this record began.
    pub(crate) fn ends_before(&self, partition: u32, offset: u64) -> &[Offset] {
        let resizes = &self.meta.resizes[..self.resizes_before(partition, offset)];
        resizes.last().map_or(&[], |resize| &resize.ends)
    }

    /// Whether the record at this offset was appended after the last resize.
    pub(crate) fn is_current(&self, partition: u32, offset: u64) -> bool {
        self.resizes_before(partition, offset) == self.meta.resizes.len()
    }

    /// The newest of a key's records in different partitions, given as partition and offset. A key is routed to one
    /// partition per epoch, so the epoch decides. Of records that were placed without the router, the first wins.
    pub(crate) fn newest(&self, found: impl IntoIterator<Item = (u32, u64)>) -> Option<(u32, u64)> {
        let age = |(partition, offset): &(u32, u64)| {
            std::cmp::Reverse(self.resizes_before(*partition, *offset))
        };
        found.into_iter().min_by_key(age)
    }

    fn resizes_before(&self, partition: u32, offset: u64) -> usize {
        self.meta.resizes.partition_point(|resize| {
            resize.ends.get(partition as usize).is_none_or(|end| end.get() <= offset)
        })
    }
}
