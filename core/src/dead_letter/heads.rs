//! Collects what a list shows of each group: its first letter, and the tenant of its last. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::index::{Group, PartitionIndex};
use super::letter::Letter;
use super::tenants::StoredTenant;
use crate::store::Key;
use crate::types::{Offset, Stored};

#[derive(Default)]
pub(super) struct Heads(BTreeMap<(Arc<Key>, Group), Head>);

pub(super) struct Head {
    pub(super) at: Offset,
    pub(super) letter: Letter,
    pub(super) tenant: Option<StoredTenant>,
    last: Offset,
}

impl Heads {
    /// Adds an unfinished letter. Call it in log order.
    pub(super) fn add(&mut self, stored: &Stored, letter: Letter) {
        let (at, id) = (stored.offset, (Arc::clone(&letter.origin), letter.stored.key().cloned()));
        let head = self.0.entry(id).or_insert(Head { at, letter, tenant: None, last: at });
        (head.last, head.tenant) = (at, StoredTenant::read(stored));
    }

    /// Whether the heads must be collected again: a discard or a later copy has finished the first or the last letter
    /// of a group that still has others.
    pub(super) fn is_outdated(&self, indexes: &BTreeMap<Key, PartitionIndex>) -> bool {
        self.0.iter().any(|((origin, group), head)| {
            let index = indexes.get(origin).filter(|it| it.group(group).is_some());
            index.is_some_and(|it| it.is_finished(head.at) || it.is_finished(head.last))
        })
    }

    pub(super) fn into_values(self) -> impl Iterator<Item = Head> {
        self.0.into_values()
    }
}
