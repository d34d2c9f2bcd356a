//! Fences writes of superseded owners, by the claims recorded in the dead-letter log.

use crate::types::{Epoch, Offset};

/// The offset and epoch of each claim on a source partition, ascending in both.
#[derive(Clone, Debug, Default)]
pub(super) struct ClaimHistory(Vec<(Offset, Epoch)>);

impl ClaimHistory {
    /// Ignores a claim that does not raise the epoch.
    pub(super) fn push(&mut self, at: Offset, epoch: Epoch) {
        if self.last().is_none_or(|(_, last)| last < epoch) {
            self.0.push((at, epoch));
        }
    }

    /// Adds a claim that precedes all known ones.
    pub(super) fn prepend(&mut self, at: Offset, epoch: Epoch) {
        if self.0.first().is_none_or(|first| at <= first.0 && epoch < first.1) {
            self.0.insert(0, (at, epoch));
        }
    }

    pub(super) fn last(&self) -> Option<(Offset, Epoch)> {
        self.0.last().copied()
    }

    /// The claims that decide about the records at `from..to`.
    pub(super) fn between(&self, from: Offset, to: Offset) -> &[(Offset, Epoch)] {
        let below = |at| self.0.partition_point(|(claimed, _)| *claimed < at);
        &self.0[below(from).saturating_sub(1)..below(to)]
    }

    /// The highest epoch claimed below `at`.
    pub(super) fn epoch_below(&self, at: Offset) -> Option<Epoch> {
        let below = self.0.partition_point(|(claimed, _)| *claimed < at);
        self.0[..below].last().map(|(_, epoch)| *epoch)
    }

    /// Whether a record that `epoch` wrote at `at` follows a newer claim.
    pub(super) fn is_fenced(&self, at: Offset, epoch: Epoch) -> bool {
        self.epoch_below(at).is_some_and(|owner| owner > epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_after_a_newer_claim_are_fenced() {
        let (at, old, new) = (Offset::new, Epoch::FIRST, Epoch::FIRST.next().unwrap());
        let mut claims = ClaimHistory::default();
        claims.push(at(5), new);
        claims.push(at(7), old);
        assert_eq!(claims.last(), Some((at(5), new)));
        assert!(!claims.is_fenced(at(4), old) && !claims.is_fenced(at(8), new));
        assert!(claims.is_fenced(at(6), old) && claims.is_fenced(at(8), old));
    }
}
