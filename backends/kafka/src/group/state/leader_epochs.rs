//! Detects that a partition was truncated and written again since its progress was committed.
//!
//! Each commit carries the leader epoch of the last record below the end of its progress. Epochs only
//! grow, so a record below that end with a higher epoch was written after an unclean leader election,
//! at an offset that counts as finished.

use procession_core::Offset;

/// The most epochs that are remembered for a partition. Progress below them is committed without one.
const EPOCHS_MAX: usize = 64;

/// No record below `end` has a higher leader epoch than `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EpochBound {
    pub(crate) end: Offset,
    pub(crate) epoch: i32,
}

/// The leader epochs of the records that one claim has fetched.
#[derive(Debug, Default)]
pub(crate) struct LeaderEpochs {
    /// What was committed before the claim.
    committed: Option<EpochBound>,
    /// The first fetched offset of each epoch, ascending.
    starts: Vec<(Offset, i32)>,
    /// The record before the position must be fetched, because no other may be below the bound.
    looks_back: bool,
}

impl LeaderEpochs {
    pub(crate) const fn new(committed: Option<EpochBound>) -> Self {
        Self { committed, starts: Vec::new(), looks_back: committed.is_some() }
    }

    /// Where fetching starts, for a claim at `position`.
    pub(crate) fn fetch_from(&self, position: Offset) -> Offset {
        Offset::new(position.get().saturating_sub(self.looks_back.into()))
    }

    /// Records a fetched record. Returns `false` if it contradicts the commit.
    #[inline]
    pub(crate) fn observe(&mut self, offset: Offset, epoch: i32) -> bool {
        if self.starts.last().is_some_and(|(_, last)| *last >= epoch) {
            return true;
        }
        if self.committed.is_some_and(|bound| offset < bound.end && epoch > bound.epoch) {
            return false;
        }
        if self.starts.len() == EPOCHS_MAX {
            self.starts.remove(0);
        }
        self.starts.push((offset, epoch));
        self.looks_back = false;
        true
    }

    /// The fetch was out of range. If `has_skipped`, the epochs of the skipped records are unknown.
    pub(crate) fn restart(&mut self, has_skipped: bool) {
        self.looks_back = false;
        if has_skipped {
            self.starts.clear();
        }
    }

    /// The epoch to commit with progress that ends at `end`, if it is known.
    pub(crate) fn below(&self, end: Offset, position: Offset) -> Option<i32> {
        let fetched = self.starts.iter().rfind(|(start, _)| *start < end && end <= position);
        let committed = self.committed.and_then(|bound| bound.below(end));
        fetched.map(|(_, epoch)| *epoch).or(committed).filter(|epoch| *epoch >= 0)
    }
}

impl EpochBound {
    /// The epoch, if the bound covers progress that ends at `end`.
    pub(crate) fn below(self, end: Offset) -> Option<i32> {
        (end <= self.end).then_some(self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const O: fn(u64) -> Offset = Offset::new;

    #[test]
    fn a_newer_epoch_below_the_committed_end_is_a_truncation() {
        let mut epochs = LeaderEpochs::new(Some(EpochBound { end: O(20), epoch: 3 }));
        assert_eq!(epochs.fetch_from(O(10)), O(9));
        assert!(epochs.observe(O(9), 2) && epochs.observe(O(12), 3));
        assert_eq!(epochs.fetch_from(O(13)), O(13));
        assert!(!epochs.observe(O(19), 4));
        assert!(epochs.observe(O(20), 4), "an ordinary change of the leader");
    }

    #[test]
    fn a_commit_has_the_epoch_of_the_last_record_below_its_end() {
        let mut epochs = LeaderEpochs::new(Some(EpochBound { end: O(20), epoch: 3 }));
        assert!(epochs.observe(O(9), 2));
        assert_eq!([20, 21].map(|end| epochs.below(O(end), O(10))), [Some(3), None]);
        assert!(epochs.observe(O(12), 3) && epochs.observe(O(25), 7));
        assert_eq!([25, 26].map(|end| epochs.below(O(end), O(30))), [Some(3), Some(7)]);
        epochs.restart(true);
        assert_eq!(epochs.below(O(90), O(90)), None);
    }
}
