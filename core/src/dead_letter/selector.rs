//! Selects the letters that an operator command applies to.

use std::sync::Arc;

use super::index::Group;
use super::passed::Passed;
use crate::store::Key;
use crate::types::{GroupKey, Offset, Partition};

/// Selects a group's letters for the methods of [`Letters`](super::Letters).
///
/// - A key selects that group in every partition that has letters in the log. A command is refused if those belong to
///   several subscriptions.
/// - An entry of [`Letters::list`](super::Letters::list) selects it in that subscription and
///   partition only. This is the only way to select records without a key.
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
    /// `None` selects all source partitions.
    pub(super) entry: Option<Listed>,
}

/// The letters of a group in one source partition, when they were listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) origin: Arc<Key>,
    /// The position of the last one in the dead-letter log.
    pub(super) last: (Partition, Offset),
    pub(super) letters: u64,
    pub(super) is_source_replaced: bool,
    pub(super) passed: Option<Passed>,
}

impl Whose {
    pub(super) fn is_of(&self, origin: &Key) -> bool {
        self.entry.as_ref().is_none_or(|entry| *entry.origin == *origin)
    }
}

impl<K: Into<GroupKey>> From<K> for Whose {
    fn from(group: K) -> Self {
        Self { group: Some(group.into()), entry: None }
    }
}
