//! Maps a record's key to its chain, according to the ordering mode.

use crate::AbsentKey;
use crate::executor::Order;
use crate::types::GroupKey;

/// Selects the chain of a record within its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane<'a> {
    /// The chain shared by all records with this key.
    Named(Option<&'a GroupKey>),
    /// A chain for this record alone, which is not in the hash table.
    Own,
}

/// The ordering mode and the policy for absent keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lanes {
    pub(super) order: Order,
    pub(super) absent_key: AbsentKey,
}

impl Lanes {
    #[inline]
    pub(super) fn of<'a>(&self, key: Option<&'a GroupKey>) -> Lane<'a> {
        match self.order {
            Order::PerGroup if key.is_none() && self.absent_key == AbsentKey::Spread => Lane::Own,
            Order::PerGroup => Lane::Named(key),
            Order::PerPartition => Lane::Named(None),
            Order::Unordered => Lane::Own,
        }
    }
}
