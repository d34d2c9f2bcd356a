//! Numbers the leases of worker processes, and records who holds them.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Instant;

use crate::consumer::report::{LeaseStatus, WorkerStatus};
use crate::executor::{Scope, Turn};
use crate::sorted_map::SortedMap;
use crate::types::Offset;

/// The leases that a status lists for each worker.
const LISTED_MAX: usize = 10;

#[derive(Default)]
pub(crate) struct Leases {
    /// Whether turns run only in worker processes.
    enabled: bool,
    /// The count of the numbers given to workers and leases.
    issued: u64,
    workers: SortedMap<NonZeroU64, Worker>,
}

struct Worker {
    name: String,
    granted: u64,
    held: BTreeMap<NonZeroU64, Held>,
}

struct Held {
    scope: Scope,
    offset: Offset,
    since: Instant,
}

impl Leases {
    pub(crate) const fn enable(&mut self) {
        self.enabled = true;
    }

    pub(crate) fn add_worker(&mut self, name: String) -> NonZeroU64 {
        let id = self.next_number();
        self.workers.insert(id, Worker { name, granted: 0, held: BTreeMap::new() });
        id
    }

    pub(crate) fn remove_worker(&mut self, worker: NonZeroU64) {
        self.workers.remove(&worker);
    }

    /// Returns the lease's serial number.
    pub(crate) fn grant(&mut self, worker: NonZeroU64, turn: &Turn, now: Instant) -> NonZeroU64 {
        let serial = self.next_number();
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.granted += 1;
            let held = Held { scope: turn.scope(), offset: turn.offset(), since: now };
            worker.held.insert(serial, held);
        }
        serial
    }

    pub(crate) fn end(&mut self, worker: NonZeroU64, serial: NonZeroU64) {
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.held.remove(&serial);
        }
    }

    pub(crate) fn lacks_workers(&self) -> bool {
        self.enabled && self.workers.is_empty()
    }

    /// The name of the worker that runs the group.
    pub(crate) fn holder(&self, scope: &Scope) -> Option<&str> {
        let holds = |worker: &&Worker| worker.held.values().any(|held| held.scope == *scope);
        self.workers.values().find(holds).map(|worker| &*worker.name)
    }

    pub(crate) fn status(&self, now: Instant) -> Vec<WorkerStatus> {
        let lease = |held: &Held| LeaseStatus {
            partition: held.scope.partition,
            key: held.scope.key.clone(),
            offset: held.offset,
            age: now.saturating_duration_since(held.since),
        };
        let worker = |worker: &Worker| WorkerStatus {
            name: worker.name.clone(),
            leases_granted: worker.granted,
            leases_held: worker.held.len(),
            leases: worker.held.values().take(LISTED_MAX).map(lease).collect(),
        };
        self.workers.values().map(worker).collect()
    }

    const fn next_number(&mut self) -> NonZeroU64 {
        self.issued += 1;
        NonZeroU64::MIN.saturating_add(self.issued - 1)
    }
}
