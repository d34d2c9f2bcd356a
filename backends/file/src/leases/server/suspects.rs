//! Finds the turn that kills its worker among the turns that were lost with it.

use std::collections::HashMap;

use procession_core::{Offset, PartitionId, Turn};

/// A worker that is killed once from outside does not make its turns run one by one.
const LOSSES_BEFORE_ALONE: u8 = 2;

/// How often in a row each turn has been lost, by its first record.
#[derive(Default)]
pub(super) struct Suspects(HashMap<(PartitionId, Offset), u8>);

impl Suspects {
    /// Whether the turn must be the only one of its worker.
    pub(super) fn runs_alone(&self, turn: &Turn) -> bool {
        self.0.get(&id(turn)).is_some_and(|losses| *losses >= LOSSES_BEFORE_ALONE)
    }

    /// Removes the turn while it is leased, and returns its losses.
    pub(super) fn take(&mut self, turn: &Turn) -> Losses {
        Losses { id: id(turn), count: self.0.remove(&id(turn)).unwrap_or(0) }
    }

    pub(super) fn lost(&mut self, losses: Losses) {
        self.0.insert(losses.id, losses.count.saturating_add(1));
    }
}

/// The record of a leased turn.
#[derive(Clone, Copy)]
pub(super) struct Losses {
    id: (PartitionId, Offset),
    count: u8,
}

impl Losses {
    pub(super) const fn runs_alone(self) -> bool {
        self.count >= LOSSES_BEFORE_ALONE
    }
}

fn id(turn: &Turn) -> (PartitionId, Offset) {
    (turn.partition(), turn.offset())
}
