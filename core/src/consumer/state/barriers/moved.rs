//! The waits of groups that the growth of a Kafka topic has moved.

use std::collections::{BTreeMap, VecDeque};

use super::view::{View, Wait};
use crate::dead_letter::Group;
use crate::resize::Predecessor;
use crate::types::{GroupKey, Offset, Partition};

/// A group's records from an offset on wait for another partition. So a long backlog takes one entry, and a skip of its
/// first record does not let the others pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moved {
    pub(crate) from: Offset,
    pub(crate) partition: Partition,
    pub(crate) until: Predecessor,
    /// The predecessor is behind a record with a later timestamp. Only such waits can form a cycle.
    pub(crate) is_doubtful: bool,
}

/// Each group's waits, by ascending offset.
#[derive(Default)]
pub(super) struct MovedGroups(BTreeMap<Group, VecDeque<Moved>>);

impl MovedGroups {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, group: &Group) -> bool {
        self.0.contains_key(group)
    }

    /// `view` is that of the partition that it waits for.
    pub(super) fn add(&mut self, group: &GroupKey, moved: Moved, view: &View) {
        // The key shares a buffer with many records.
        let group = Some(group.detached());
        if view.obstacle_of_moved(moved.until, &group).is_none() {
            return;
        }
        let waits = self.0.entry(group).or_default();
        let index = waits.partition_point(|wait| wait.from <= moved.from);
        let previous = waits.range(..index).rfind(|wait| wait.partition == moved.partition);
        if previous.is_none_or(|wait| wait.until != moved.until) {
            waits.insert(index, moved);
        }
    }

    /// The first wait that the record cannot pass.
    pub(super) fn wait<'a>(
        &self,
        (offset, group): (Offset, &Group),
        view: impl Fn(Partition) -> &'a View,
    ) -> Option<Wait> {
        let mut waits = self.0.get(group)?.iter().take_while(|wait| wait.from <= offset);
        waits.find_map(|&Moved { partition, until, .. }| {
            let obstacle = view(partition).obstacle_of_moved(until, group)?;
            Some(Wait { partition, until, obstacle })
        })
    }

    /// Removes the waits that a new view of `partition` ends.
    pub(super) fn prune(&mut self, partition: Partition, view: &View) {
        self.retain(|group, wait| {
            wait.partition != partition || view.obstacle_of_moved(wait.until, group).is_some()
        });
    }

    pub(super) fn is_doubtful(&self, group: &Group) -> bool {
        self.0.get(group).is_some_and(|waits| waits.iter().any(|wait| wait.is_doubtful))
    }

    pub(super) fn drop_doubtful(&mut self) {
        self.retain(|_, wait| !wait.is_doubtful);
    }

    fn retain(&mut self, keeps: impl Fn(&Group, &Moved) -> bool) {
        self.0.retain(|group, waits| {
            waits.retain(|wait| keeps(group, wait));
            !waits.is_empty()
        });
    }
}
