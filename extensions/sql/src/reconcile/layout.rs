//! Orders the partitions of a key in a log that grows without routing epochs, such as a Kafka topic.

use std::sync::Arc;

use procession_core::{Growth, Log, LogInfo, Partition, RoutingEpoch, Stored};

/// The records of a partition that a comparison reads.
#[derive(Clone, Copy)]
pub(super) enum Select {
    All,
    /// Those whose key now belongs to another partition.
    Moved,
    InPlace,
}

pub(super) struct Layout {
    info: Arc<LogInfo>,
    growth: Growth,
}

impl Layout {
    pub(super) fn of(log: &dyn Log) -> Self {
        Self { info: log.info(), growth: log.growth() }
    }

    /// False if the log has routing epochs.
    pub(super) fn has_moved(&self, partition: Partition, stored: &Stored) -> bool {
        let LogInfo { router, partitions, .. } = &*self.info;
        self.growth != Growth::Coordinated
            && (stored.record.key())
                .is_some_and(|key| router.route(key.as_ref(), *partitions) != partition.get())
    }

    /// The epoch by which a selected record is compared with those of its key in other partitions.
    pub(super) fn epoch(
        &self,
        select: Select,
        partition: Partition,
        stored: &Stored,
    ) -> Option<RoutingEpoch> {
        let epoch = match select {
            Select::All => return Some(stored.routing),
            Select::Moved => 0,
            Select::InPlace => u32::MAX,
        };
        let is_selected = self.has_moved(partition, stored) == matches!(select, Select::Moved);
        is_selected.then_some(RoutingEpoch::new(epoch))
    }
}
