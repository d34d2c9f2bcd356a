//! Keeps what the executor does not know about the progress of each claim.

use super::key_history::KeyHistory;
use crate::log::Chunk;
use crate::sorted_map::SortedMap;
use crate::types::{KeyDigest, Offset, PartitionId, Progress, Ranges};

#[derive(Default)]
pub(super) struct ClaimedProgress {
    /// What was finished at the claim, for records without a key.
    keyless: SortedMap<PartitionId, Progress>,
    /// The ranges in which all records, whatever their key, were finished when the partition was claimed.
    finished: SortedMap<PartitionId, Ranges>,
    /// Empty unless groups can be isolated under a key extractor or a tenant function.
    keys: SortedMap<PartitionId, KeyHistory>,
    /// The durable progress if it is in the overflow log, and whether it is due to be written again.
    overflowed: SortedMap<PartitionId, (Progress, bool)>,
}

impl ClaimedProgress {
    pub(super) fn own(&mut self, id: PartitionId, progress: &Progress, keys: Option<KeyHistory>) {
        self.keyless.insert(id, progress.of_group(None, None));
        self.finished.insert(id, progress.done.clone());
        if let Some(keys) = keys {
            self.keys.insert(id, keys.started());
        }
    }

    pub(super) fn release(&mut self, id: PartitionId) {
        self.keyless.remove(&id);
        self.finished.remove(&id);
        self.keys.remove(&id);
        self.overflowed.remove(&id);
    }

    pub(super) fn set_overflowed(&mut self, id: PartitionId, progress: Option<&Progress>) {
        self.overflowed.remove(&id);
        if let Some(progress) = progress {
            self.overflowed.insert(id, (progress.clone(), false));
        }
    }

    /// Makes all overflowed progress due. Returns whether there is any.
    pub(super) fn expire_overflowed(&mut self) -> bool {
        self.overflowed.values_mut().for_each(|(_, is_due)| *is_due = true);
        !self.overflowed.is_empty()
    }

    pub(super) fn expired(&self, id: PartitionId) -> Option<Progress> {
        self.overflowed.get(&id).filter(|(_, is_due)| *is_due).map(|(progress, _)| progress.clone())
    }

    /// Whether the record at `offset`, which has no key, was finished before the claim.
    pub(super) fn was_keyless_finished(&self, id: PartitionId, offset: Offset) -> bool {
        self.keyless.get(&id).is_some_and(|progress| progress.covers(offset))
    }

    /// The finished offsets that the claim need not read. `None` if the progress has a digest of the keys and a size
    /// limit (`is_limited`): the digest must list the unread ranges, and those might not fit.
    pub(super) fn skippable(&self, id: PartitionId, is_limited: bool) -> Option<&Ranges> {
        self.finished.get(&id).filter(|_| !is_limited || !self.keys.contains_key(&id))
    }

    /// Call this before the executor gets the chunk. See [`KeyHistory::add`] for `edges`.
    pub(super) fn admitted(
        &mut self,
        id: PartitionId,
        chunk: &Chunk,
        edges: impl FnOnce() -> Vec<Offset>,
    ) {
        if let Some(keys) = self.keys.get_mut(&id) {
            keys.add(&chunk.records, chunk.next, edges);
        }
    }

    /// Adds as much of the digest of the ordering keys as `fits` to progress that has cursors.
    pub(super) fn with_digest(
        &mut self,
        id: PartitionId,
        progress: Progress,
        fits: impl Fn(&Progress) -> bool,
    ) -> Progress {
        let Some(keys) = self.keys.get_mut(&id) else { return progress };
        let has_cursors = progress.isolated().is_some();
        keys.note(&progress, has_cursors);
        if !has_cursors {
            return progress;
        }
        let digest = keys.digest(progress.next);
        let short = KeyDigest { unfinished: None, ..digest };
        let whole = progress.with_key_digest(Some(digest));
        // Raised epochs take more room, and matter more.
        if fits(whole.with_raised_epochs(true).as_ref().unwrap_or(&whole)) {
            return whole;
        }
        Some(progress.with_key_digest(Some(short))).filter(fits).unwrap_or(progress)
    }

    /// The progress is durable. Returns it without its digest, if it may have one.
    pub(super) fn committed(&mut self, id: PartitionId, progress: &Progress) -> Option<Progress> {
        self.keys.get_mut(&id)?.forget_below(progress.next);
        Some(progress.with_key_digest(None))
    }
}
