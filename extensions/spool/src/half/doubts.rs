//! Indexes the messages in doubt: those whose transaction may have ended without a decision.
//!
//! Such a transaction precedes any that begins now, so a new message of its key must not overtake it.

use std::collections::{BTreeSet, HashMap};

use procession_core::{GroupKey, Timestamp};

use super::message::{HalfId, HalfMessage};

#[derive(Debug, Default)]
pub(super) struct Doubts(HashMap<GroupKey, BTreeSet<(Timestamp, HalfId)>>);

impl Doubts {
    pub(super) fn insert(&mut self, message: &HalfMessage) {
        if let Some(key) = message.record.key() {
            // The key is copied, because it may share the buffer of a whole read.
            let ids = self.0.entry(key.as_ref().to_vec().into()).or_default();
            ids.insert((message.prepared_at, message.id));
        }
    }

    pub(super) fn remove(&mut self, message: &HalfMessage) {
        if let Some(key) = message.record.key()
            && let Some(ids) = self.0.get_mut(key)
            && ids.remove(&(message.prepared_at, message.id))
            && ids.is_empty()
        {
            self.0.remove(key);
        }
    }

    /// Oldest first.
    pub(super) fn of(&self, key: &GroupKey) -> impl Iterator<Item = HalfId> {
        self.0.get(key).into_iter().flatten().map(|(_, id)| *id)
    }
}
