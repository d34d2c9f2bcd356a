//! Changes to the progress store that are not yet durable.

use std::collections::BTreeMap;

use procession_core::Key;

use super::file::ProgressEntry;
use crate::segment::trims::Trims;

/// The changes of one batch of requests, which overlay the contents until they are durable.
#[derive(Default)]
pub(super) struct Staged {
    pub(super) entries: BTreeMap<Key, ProgressEntry>,
    pub(super) trims: Option<Trims>,
    pub(super) earliest: Option<Vec<u64>>,
    /// Whether any progress was committed or deleted.
    pub(super) moved: bool,
}
