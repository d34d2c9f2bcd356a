//! What an operator has paused.

use std::collections::HashSet;

use crate::executor::Turn;
use crate::types::{GroupKey, LogId, PartitionId};

/// What to pause or resume.
#[derive(Clone, Debug)]
pub(crate) enum PauseTarget {
    Consumer,
    Partition(PartitionId),
    /// The key in every partition.
    Group(GroupKey),
}

/// Pauses are independent of each other and of claims, so they outlast a rebalance.
#[derive(Default)]
pub(super) struct Pauses {
    consumer: bool,
    partitions: HashSet<PartitionId>,
    groups: HashSet<GroupKey>,
}

impl Pauses {
    /// Returns whether anything changed.
    pub(super) fn set(&mut self, target: &PauseTarget, paused: bool) -> bool {
        match (target, paused) {
            (PauseTarget::Consumer, _) => std::mem::replace(&mut self.consumer, paused) != paused,
            (PauseTarget::Partition(partition), true) => self.partitions.insert(*partition),
            (PauseTarget::Partition(partition), false) => self.partitions.remove(partition),
            (PauseTarget::Group(group), true) => self.groups.insert(group.detached()),
            (PauseTarget::Group(group), false) => self.groups.remove(group),
        }
    }

    pub(super) fn forget_log(&mut self, log: LogId) {
        self.partitions.retain(|partition| partition.log != log);
    }

    pub(super) const fn is_consumer_paused(&self) -> bool {
        self.consumer
    }

    /// Whether any partition or key is paused.
    #[inline]
    pub(super) fn has_any_scope(&self) -> bool {
        !self.partitions.is_empty() || !self.groups.is_empty()
    }

    /// Checks every record, because a turn can have several keys under an order per partition.
    #[inline]
    pub(super) fn covers_turn(&self, turn: &Turn) -> bool {
        (!self.partitions.is_empty() && self.partitions.contains(&turn.partition()))
            || (!self.groups.is_empty() && turn.records().iter().any(|it| self.has_group(it.key())))
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &GroupKey> {
        self.groups.iter()
    }

    pub(super) fn has_partition(&self, partition: PartitionId) -> bool {
        self.partitions.contains(&partition)
    }

    pub(super) fn has_group(&self, key: Option<&GroupKey>) -> bool {
        key.is_some_and(|key| self.groups.contains(key))
    }
}
