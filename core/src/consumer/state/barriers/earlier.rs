//! Decides whether a dead letter of a resized log must wait for letters of its group in other partitions.
//!
//! A record gets a letter only once its predecessors are committed, so each of them is finished or has a letter too.
//! A seek can make them unfinished again, while the letter stays because retention has deleted its source.

use super::{Obstacle, View, Wait};
use crate::dead_letter::Group;
use crate::resize::{Predecessor, Resize};
use crate::sorted_map::SortedMap;
use crate::types::{Partition, RoutingEpoch};

/// The held groups of a log's earlier routing epochs. It is valid for letters that were stored before it was read.
#[derive(Debug, Default)]
pub(crate) struct EarlierLetters {
    pub(crate) resizes: Vec<Resize>,
    pub(crate) views: SortedMap<Partition, View>,
}

impl EarlierLetters {
    pub(crate) fn knows(&self, routing: RoutingEpoch) -> bool {
        self.resizes.last().is_some_and(|last| routing <= last.routing)
    }

    /// What a letter of partition `own` waits for. Neither the letter nor the progress says whether there was a seek,
    /// so it waits for all earlier records that may be of its group.
    pub(crate) fn wait(
        &self,
        own: Partition,
        routing: RoutingEpoch,
        group: &Group,
    ) -> Option<Wait> {
        self.find(own, routing, |view, until| view.obstacle(until, group))
    }

    /// How the group is held in the partitions that precede a letter of partition `own`.
    pub(crate) fn held(
        &self,
        own: Partition,
        routing: RoutingEpoch,
        group: &Group,
    ) -> Option<Obstacle> {
        Some(self.find(own, routing, |view, until| view.held_obstacle(until, group))?.obstacle)
    }

    /// An obstacle in the epochs before `routing`; preferably one that needs an operator.
    fn find(
        &self,
        own: Partition,
        routing: RoutingEpoch,
        obstacle: impl Fn(&View, Predecessor) -> Option<Obstacle>,
    ) -> Option<Wait> {
        let resize = self.resizes.iter().rfind(|it| it.routing <= routing)?;
        let others = self.views.iter().filter(|(partition, _)| **partition != own);
        let waits = others.filter_map(|(&partition, view)| {
            let until = Predecessor::Below(*resize.ends.get(partition.get() as usize)?);
            Some(Wait { partition, until, obstacle: obstacle(view, until)? })
        });
        waits.min_by_key(|it| it.obstacle != Obstacle::Parked)
    }
}
