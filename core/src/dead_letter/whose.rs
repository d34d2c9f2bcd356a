//! Whose letters somebody means.

use std::sync::Arc;

use super::desk::GroupLetters;
use super::lane::Group;
use crate::store::Key;
use crate::types::{GroupKey, Partition};

/// Whose letters are meant: by its key a group, in every subscription that has letters of it in this log;
/// by an entry of the [list](super::Letters::list) the group in that one subscription. Only an entry can
/// mean the records without a key.
///
/// ```
/// # use procession_core::*;
/// # async fn f(letters: Letters) -> Result<(), Error> {
/// letters.redrive("case-7").await?;
/// for waiting in letters.list().await? {
///     if &*waiting.origin.subscription == "archive" {
///         letters.redrive(&waiting).await?;
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whose {
    pub(super) group: Group,
    /// Of which lane, in which partition it lies, and how many letters it had; `None` is all lanes.
    pub(super) entry: Option<(Arc<Key>, Partition, u64)>,
}

impl Whose {
    pub(super) fn is_of(&self, origin: &Key) -> bool {
        self.entry.as_ref().is_none_or(|(key, ..)| **key == *origin)
    }
}

impl<K: Into<GroupKey>> From<K> for Whose {
    fn from(group: K) -> Self {
        Self { group: Some(group.into()), entry: None }
    }
}

impl From<&GroupLetters> for Whose {
    fn from(waiting: &GroupLetters) -> Self {
        let entry = Some((Arc::clone(&waiting.origin), waiting.first.0, waiting.letters));
        Self { group: waiting.group.clone(), entry }
    }
}
