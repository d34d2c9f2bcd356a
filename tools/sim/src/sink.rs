//! Where effects go: a store of its own that refuses the past and knows what it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use procession_core::{Epoch, Error, Fence, Key, Offset, Partition, Turn};
use procession_ordercheck::{Applied, Member, Place};

/// A sink that is told of every claim, refuses effects of older epochs, and takes each record's
/// effect once. It survives every crash. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Sink(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    epochs: BTreeMap<(Arc<str>, Partition), Epoch>,
    applied: BTreeSet<(Arc<str>, Partition, Offset)>,
}

impl Sink {
    /// The effect of the record at `at` of the turn; written to the history where it is decided.
    pub(crate) fn effect(
        &self,
        member: &Member,
        subscription: &Arc<str>,
        turn: &Turn,
        at: usize,
    ) -> Applied {
        let partition = turn.partition().partition;
        let stored = &turn.records()[at];
        let mut table = self.lock();
        let newest = table.epochs.get(&(Arc::clone(subscription), partition)).copied();
        let place = (Arc::clone(subscription), partition, stored.offset);
        let result = if newest.is_some_and(|newest| newest > turn.epoch()) {
            Applied::Fenced
        } else if table.applied.insert(place) {
            Applied::Applied
        } else {
            Applied::Duplicate
        };
        let place = Place {
            sub: subscription.to_string(),
            partition: i64::from(partition.get()),
            offset: stored.offset.get() as i64,
            group: turn.group().map(|group| group.as_ref().to_vec()).unwrap_or_default(),
        };
        member.effect(place, None, turn.epoch().get() as i64, result);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Fence for Sink {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        let mut table = self.lock();
        let place = (Arc::clone(&key.subscription), key.partition);
        let newest = table.epochs.entry(place).or_insert(epoch);
        *newest = (*newest).max(epoch);
        Ok(*newest)
    }
}
