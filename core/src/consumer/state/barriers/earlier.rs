//! Decides whether a dead letter of a resized log must wait for letters of its group in other partitions.
//!
//! A record gets a letter only once its predecessors are committed, so each of them is finished or has a letter too.
//! A seek can make them unfinished again, while the letter stays because retention has deleted its source.

use std::collections::BTreeMap;

use super::{Obstacle, View, Wait};
use crate::dead_letter::Group;
use crate::resize::{Predecessor, Resize};
use crate::types::{Offset, Partition, RoutingEpoch};

/// The held groups of a log's earlier routing epochs. It is valid for letters that were stored before it was read.
#[derive(Debug, Default)]
pub(crate) struct EarlierLetters {
    pub(crate) resizes: Vec<Resize>,
    pub(crate) views: BTreeMap<Partition, View>,
    /// The earliest offset of each partition.
    pub(crate) starts: Vec<Offset>,
}

impl EarlierLetters {
    pub(crate) fn knows(&self, routing: RoutingEpoch) -> bool {
        self.resizes.last().is_some_and(|last| routing <= last.routing)
    }

    /// What the letter of the record at `source` in partition `own` waits for.
    pub(crate) fn wait(
        &self,
        (own, source): (Partition, Offset),
        routing: RoutingEpoch,
        group: &Group,
    ) -> Option<Wait> {
        // The progress does not say whose records are unfinished, so only a letter that may have outlasted a seek
        // waits for it.
        let is_deleted = self.starts.get(own.get() as usize).is_some_and(|start| source < *start);
        self.find(own, routing, |view, until| {
            if is_deleted || view.replays_letters() {
                view.obstacle(until, group)
            } else {
                view.held_obstacle(until, group)
            }
        })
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
