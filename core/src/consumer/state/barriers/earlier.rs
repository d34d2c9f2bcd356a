//! Decides whether a dead letter of a resized log must wait for letters of its group in other partitions.
//!
//! A record gets a letter only once its predecessors are committed, so each of them is finished or has a letter too.

use std::collections::BTreeMap;

use super::{Obstacle, View, Wait};
use crate::dead_letter::Group;
use crate::resize::{Predecessor, Resize};
use crate::types::{Partition, RoutingEpoch};

/// The held groups of a log's earlier routing epochs. It is valid for letters that were stored before it was read.
#[derive(Debug, Default)]
pub(crate) struct EarlierLetters {
    pub(crate) resizes: Vec<Resize>,
    pub(crate) views: BTreeMap<Partition, View>,
}

impl EarlierLetters {
    pub(crate) fn knows(&self, routing: RoutingEpoch) -> bool {
        self.resizes.last().is_some_and(|last| routing <= last.routing)
    }

    /// What a letter of partition `own` waits for; preferably something that needs an operator.
    pub(crate) fn wait(
        &self,
        own: Partition,
        routing: RoutingEpoch,
        group: &Group,
    ) -> Option<Wait> {
        let resize = self.resizes.iter().rfind(|it| it.routing <= routing)?;
        let others = self.views.iter().filter(|(partition, _)| **partition != own);
        let waits = others.filter_map(|(&partition, view)| {
            let until = Predecessor::Below(*resize.ends.get(partition.get() as usize)?);
            Some(Wait { partition, until, obstacle: view.held_obstacle(until, group)? })
        });
        waits.min_by_key(|it| it.obstacle != Obstacle::Parked)
    }
}
