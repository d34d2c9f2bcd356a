//! Passes what a dropped consumer knew about crashes to the next one in its process.
//!
//! The store cannot tell a dropped consumer from a crash. This table can, because a crash erases it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::claim::Released;
use crate::store::Key;

/// Bounds the entries of subscriptions that never run again. A forgotten drop counts as one unclean stop.
const CLAIMS_MAX: usize = 65_536;

type Table = BTreeMap<(u64, Key), Released>;

/// The claims of one [process](crate::Runtime::process) that have ended without a last commit.
#[derive(Clone, Copy)]
pub(in crate::consumer::state) struct DroppedClaims {
    process: u64,
}

impl DroppedClaims {
    pub(in crate::consumer::state) const fn of(process: u64) -> Self {
        Self { process }
    }

    pub(in crate::consumer::state) fn contains(self, key: &Key) -> bool {
        table().contains_key(&(self.process, key.clone()))
    }

    pub(super) fn insert(self, key: Key, released: Released) {
        let mut table = table();
        if table.len() == CLAIMS_MAX {
            table.pop_first();
        }
        table.insert((self.process, key), released);
    }

    pub(super) fn take(self, key: &Key) -> Option<Released> {
        table().remove(&(self.process, key.clone()))
    }
}

/// A static needs the standard mutex, also under shuttle.
fn table() -> MutexGuard<'static, Table> {
    static TABLE: Mutex<Table> = Mutex::new(BTreeMap::new());
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}
