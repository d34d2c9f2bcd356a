//! Changes to the progress store that are not yet durable.

use std::collections::BTreeMap;

use procession_core::Key;

use super::file::ProgressEntry;
use crate::segment::trims::Trims;

/// What a batch of requests changes: it lies on top until it is durable.
#[derive(Default)]
pub(super) struct Staged {
    pub(super) entries: BTreeMap<Key, ProgressEntry>,
    pub(super) trims: Option<Trims>,
    pub(super) earliest: Option<Vec<u64>>,
    /// Whether any progress moved, or is no more.
    pub(super) moved: bool,
}
