//! Decides whether the state that `on_claim` has restored includes what a record's predecessors have done.
//!
//! It does if the record passes its barriers in views that were read before the hook began. Otherwise the partition is
//! claimed again, and keeps the views of that moment.

use super::table::{Applies, Table};
use super::{Barriers, View};
use crate::executor::Turn;
use crate::resize::Barrier;
use crate::sorted_map::SortedMap;
use crate::types::{Partition, PartitionId};

#[derive(Default)]
pub(super) struct Restored {
    views: SortedMap<Partition, View>,
    /// The barriers that those views do not let pass.
    pub(super) table: Table,
    /// The views are meant for the next claim.
    is_renewed: bool,
}

impl Restored {
    /// The claim has ended. Returns whether the views stay.
    pub(super) fn release(&mut self) -> bool {
        self.table = Table::default();
        std::mem::take(&mut self.is_renewed)
    }
}

impl Barriers {
    pub(in crate::consumer::state) fn add_unrestored(
        &mut self,
        partition: PartitionId,
        barriers: &[(Barrier, Applies)],
    ) {
        let Restored { views, table, .. } = self.restored.get_or_insert_default(partition);
        for (barrier, applies) in barriers {
            let view = views.get(&barrier.partition).unwrap_or(&self.unknown);
            table.add(barrier.clone(), applies.clone(), view);
        }
    }

    pub(in crate::consumer::state) fn is_restored(&self, turn: &Turn) -> bool {
        let Some(Restored { views, table, .. }) = self.restored.get(&turn.partition()) else {
            return true;
        };
        let view = |partition| views.get(&partition).unwrap_or(&self.unknown);
        let mut records = turn.peek_records().iter();
        records.all(|stored| table.wait((stored.offset, &stored.key().cloned()), view).is_none())
    }

    /// The partition is about to be claimed again, so the present views will be older than its state.
    pub(in crate::consumer::state) fn restore_again(&mut self, partition: PartitionId) {
        let restored = self.restored.get_or_insert_default(partition);
        restored.is_renewed = true;
        for (id, source) in self.sources.iter() {
            if id.log == partition.log && source.view != self.unknown {
                restored.views.insert(id.partition, source.view.clone());
            }
        }
    }
}
