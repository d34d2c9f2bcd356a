//! Decides when to claim a partition again after a user's store has refused its commit for a newer epoch.

use std::collections::{BTreeMap, BTreeSet};

use procession_core::PartitionId;

/// A partition that is fenced after this many new claims under one assignment has a rival outside the group.
const RECLAIMS_MAX: u32 = 3;

/// Usually the member was evicted and does not know it yet, and a new claim would fence the partition's owner. But the
/// late claim of an evicted member fences the owner too. So the member waits until it either loses the partition, or
/// the coordinator stores a commit that was sent after the refusal.
#[derive(Debug, Default)]
pub(crate) struct Fences {
    /// The fenced partitions, each with the id of the last request before its refusal.
    waiting: BTreeMap<PartitionId, usize>,
    /// How often each partition was claimed again since the group assigned it.
    reclaims: BTreeMap<PartitionId, u32>,
}

impl Fences {
    /// `last_sent` is the id of the latest request.
    pub(crate) fn fenced(&mut self, partition: PartitionId, last_sent: usize) {
        self.waiting.insert(partition, last_sent);
    }

    pub(crate) fn is_waiting(&self, partition: PartitionId) -> bool {
        self.waiting.contains_key(&partition)
    }

    /// The commit with this id was stored. Returns the partitions to claim again.
    pub(crate) fn committed(&mut self, id: usize) -> Vec<PartitionId> {
        let confirmed = self.waiting.extract_if(.., |_, last_sent| *last_sent < id);
        let confirmed: Vec<_> = confirmed.map(|(partition, _)| partition).collect();
        for partition in &confirmed {
            *self.reclaims.entry(*partition).or_default() += 1;
        }
        confirmed
    }

    pub(crate) fn lost(&mut self, partition: PartitionId) {
        self.waiting.remove(&partition);
        self.reclaims.remove(&partition);
    }

    /// The partitions whose next refusal must stop the consumer.
    pub(crate) fn contested(&self) -> BTreeSet<PartitionId> {
        let contested = self.reclaims.iter().filter(|(_, count)| **count >= RECLAIMS_MAX);
        contested.map(|(partition, _)| *partition).collect()
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{LogId, Partition};

    use super::*;

    const P: PartitionId = PartitionId::new(LogId::new(0), Partition::new(0));

    #[test]
    fn only_a_commit_that_was_sent_after_the_refusal_allows_a_new_claim() {
        let mut fences = Fences::default();
        fences.fenced(P, 7);
        assert_eq!(fences.committed(7), []);
        assert_eq!(fences.committed(8), [P]);
        assert_eq!(fences.committed(9), []);
        fences.fenced(P, 9);
        fences.lost(P);
        assert_eq!(fences.committed(10), []);
    }

    #[test]
    fn a_partition_is_contested_after_three_new_claims_until_it_is_lost() {
        let mut fences = Fences::default();
        for id in 1..=3 {
            assert!(fences.contested().is_empty());
            fences.fenced(P, id);
            fences.committed(id + 1);
        }
        assert!(fences.contested().contains(&P));
        fences.lost(P);
        assert!(fences.contested().is_empty());
    }
}
