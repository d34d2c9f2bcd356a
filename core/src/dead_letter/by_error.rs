//! Selects the groups of a list by their error. No I/O.

use std::collections::HashSet;
use std::sync::Arc;

use super::admin::{GroupLetters, Letters};
use crate::types::{GroupKey, LogUuid, UNKEYED_GROUP};

impl Letters {
    /// Keeps the groups whose first error or its detail contains the text of this view, and the parts of their keys in other partitions.
    ///
    /// After a resize, the later part of a key only says that it follows the earlier one. Left out of a redrive, it would
    /// keep the key parked.
    pub(super) fn select_error(&self, mut groups: Vec<GroupLetters>) -> Vec<GroupLetters> {
        let Some(text) = self.error_text.as_deref() else { return groups };
        let matches = |entry: &GroupLetters| {
            entry.head.error.iter().chain(&entry.head.detail).any(|part| part.contains(text))
        };
        let keys: HashSet<_> = groups.iter().filter(|it| matches(it)).filter_map(key_of).collect();
        groups.retain(|it| matches(it) || key_of(it).is_some_and(|key| keys.contains(&key)));
        groups
    }
}

/// `None` for records without a key, which have no relation across partitions.
fn key_of(entry: &GroupLetters) -> Option<(Arc<str>, LogUuid, GroupKey)> {
    let key = entry.group.clone().filter(|key| *key != UNKEYED_GROUP)?;
    Some((Arc::clone(&entry.origin.subscription), entry.origin.log, key))
}
