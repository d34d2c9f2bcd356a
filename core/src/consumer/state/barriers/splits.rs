//! Finds a group of a key extractor that a resize has spread over several partitions.
//!
//! A log routes by record key. Records with one ordering key and different record keys may therefore have shared a
//! partition only by chance, and nothing orders them once they do not.

use std::collections::HashMap;

use crate::types::{GroupCursor, GroupKey, Partition, RoutingEpoch, Stored, Timestamp};

/// At least this many recent groups are remembered, and at most twice as many.
const GROUPS_KEPT: usize = 1 << 15;

type Groups = HashMap<(u64, RoutingEpoch), Vec<Place>>;

/// Where the groups of one log were seen. Records may be shown in any order, and repeatedly.
pub(crate) struct Splits {
    /// The first partition count of a log that grows without routing epochs.
    original: Option<u32>,
    recent: Groups,
    older: Groups,
}

/// The records of a group in one partition.
#[derive(Clone, Copy)]
struct Place {
    partition: Partition,
    first: Timestamp,
    last: Timestamp,
    /// The hash of their record key, if they all have the same.
    record_key: Option<u64>,
}

impl Splits {
    pub(crate) fn new(original: Option<u32>) -> Self {
        Self { original, recent: Groups::new(), older: Groups::new() }
    }

    /// Notes a record of `group`, with its own key. Returns another partition that the group is in at the same time.
    pub(crate) fn see(
        &mut self,
        partition: Partition,
        stored: &Stored,
        group: &GroupKey,
    ) -> Option<Partition> {
        if self.recent.len() >= GROUPS_KEPT {
            self.older = std::mem::take(&mut self.recent);
        }
        let hash = |key: &GroupKey| GroupCursor::hash(Some(key.as_ref()));
        let (id, time) = ((hash(group), stored.routing), stored.log_time);
        let places =
            self.recent.entry(id).or_insert_with(|| self.older.remove(&id).unwrap_or_default());
        let mut own =
            Place { partition, first: time, last: time, record_key: stored.key().map(hash) };
        if let Some(index) = places.iter().position(|it| it.partition == partition) {
            let known = places.swap_remove(index);
            (own.first, own.last) = (known.first.min(time), known.last.max(time));
            own.record_key.take_if(|key| known.record_key != Some(*key));
        }
        let is_move = |other: &Place| {
            self.original.is_some_and(|it| own.moved_to(other, it) || other.moved_to(&own, it))
        };
        let other = places.iter().find(|other| !is_move(other)).map(|other| other.partition);
        places.reserve_exact(1);
        places.push(own);
        other
    }
}

impl Place {
    /// Whether growth from `original` partitions can have moved the whole group from here to `next`.
    fn moved_to(&self, next: &Self, original: u32) -> bool {
        let (from, to) = (self.partition.get(), next.partition.get());
        let mut counts = (original..=to).step_by(original.max(1) as usize);
        let is_one_key = self.record_key.is_some() && self.record_key == next.record_key;
        is_one_key || self.last < next.first && counts.any(|it| to.checked_rem(it) == Some(from))
    }
}
