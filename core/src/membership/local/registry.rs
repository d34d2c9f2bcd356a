//! The assignment tables of all subscriptions, shared by their members.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use super::member::MemberHandle;
use super::table::AssignmentTable;
use crate::membership::assignor::LogPartition;
use crate::signal::{Seen, Signal};
use crate::sync::{Mutex, lock};

pub(super) type Table = AssignmentTable<Weak<MemberHandle>>;

/// One table for each subscription that has members.
#[derive(Default)]
pub(super) struct Registry {
    tables: Mutex<HashMap<Arc<str>, Table>>,
    /// The subscription of each [`Guest`].
    guests: Mutex<Vec<Arc<str>>>,
    changed: Signal,
}

impl Registry {
    pub(super) fn members(&self, subscription: &str) -> usize {
        let guests = lock(&self.guests).iter().filter(|name| ***name == *subscription).count();
        guests + lock(&self.tables).get(subscription).map_or(0, Table::members)
    }

    pub(super) fn subscriptions(&self) -> Vec<Arc<str>> {
        lock(&self.tables).keys().cloned().collect()
    }

    /// Each member of a subscription, with the partitions in which it may run turns.
    pub(super) fn holders(&self, name: &Arc<str>) -> Vec<(Arc<MemberHandle>, Vec<LogPartition>)> {
        let holders: Vec<_> = self.with(name, |table| {
            table.holders().map(|(it, held)| (Weak::clone(it), held)).collect()
        });
        // Outside the lock, because these may become the last references to a member.
        holders.into_iter().filter_map(|(it, held)| Some((it.upgrade()?, held))).collect()
    }

    /// Locks a subscription's table. Call [`notify`](Self::notify) after a change that affects
    /// other members.
    pub(super) fn with<T>(&self, name: &Arc<str>, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut tables = lock(&self.tables);
        let table = tables.entry(Arc::clone(name)).or_default();
        let result = change(table);
        if table.members() == 0 {
            tables.remove(name);
        }
        result
    }

    /// Wakes all members: a member joined or left, or a partition changed its state.
    pub(super) fn notify(&self) {
        self.changed.notify();
    }

    pub(super) async fn changed(&self, seen: &mut Seen) {
        self.changed.changed(seen).await;
    }
}

/// Counts as a member until it is dropped, and gets no partitions.
pub(crate) struct Guest(Arc<Registry>, Arc<str>);

impl Guest {
    pub(super) fn new(registry: Arc<Registry>, subscription: Arc<str>) -> Self {
        lock(&registry.guests).push(Arc::clone(&subscription));
        Self(registry, subscription)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let mut guests = lock(&self.0.guests);
        if let Some(index) = guests.iter().position(|name| *name == self.1) {
            guests.swap_remove(index);
        }
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = lock(&self.tables);
        f.debug_map().entries(tables.iter().map(|(name, table)| (name, table.members()))).finish()
    }
}
