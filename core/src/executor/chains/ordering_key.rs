//! Maps a record's key to its chain, according to the ordering mode.

use crate::AbsentKey;
use crate::executor::Order;
use crate::types::GroupKey;

/// Selects the chain of a record within its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderingKey<'a> {
    /// The chain shared by all records with this key.
    Shared(Option<&'a GroupKey>),
    /// A chain for this record alone, which is not in the hash table.
    Standalone,
}

/// The ordering mode and the policy for absent keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct OrderingRule {
    pub(super) order: Order,
    pub(super) absent_key: AbsentKey,
}

impl OrderingRule {
    #[inline]
    pub(super) fn of<'a>(&self, key: Option<&'a GroupKey>) -> OrderingKey<'a> {
        match self.order {
            Order::PerGroup if key.is_none() && self.absent_key == AbsentKey::Spread => {
                OrderingKey::Standalone
            }
            Order::PerGroup => OrderingKey::Shared(key),
            Order::PerPartition => OrderingKey::Shared(None),
            Order::Unordered => OrderingKey::Standalone,
        }
    }
}
