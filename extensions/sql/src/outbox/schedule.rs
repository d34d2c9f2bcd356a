//! Decides which records of a page may be in flight together.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// Hands out a page's records by index, each only after the previous record of its key is stored. A log may refuse one
/// record in flight and store the next, so a batch has at most one record per key.
pub(super) struct Schedule {
    /// For each record, the next one with its key.
    successors: Vec<Option<usize>>,
    ready: Vec<usize>,
    /// Refused records that are sent again in smaller batches, the last one first.
    suspects: Vec<Vec<usize>>,
}

impl Schedule {
    /// `batch_of` has a number for each key whose first record is a suspect. It is the same within a batch.
    pub(super) fn new<K: Copy + Eq + Hash>(
        keys: impl ExactSizeIterator<Item = K>,
        mut batch_of: impl FnMut(K) -> Option<u64>,
    ) -> Self {
        let (mut successors, mut ready) = (vec![None; keys.len()], Vec::new());
        let mut last = HashMap::with_capacity(keys.len());
        let mut suspects = BTreeMap::<_, Vec<_>>::new();
        for (index, key) in keys.enumerate() {
            if let Some(previous) = last.insert(key, index) {
                successors[previous] = Some(index);
            } else if let Some(batch) = batch_of(key) {
                suspects.entry(batch).or_default().push(index);
            } else {
                ready.push(index);
            }
        }
        Self { successors, ready, suspects: suspects.into_values().collect() }
    }

    /// The next batch without suspects. The key of a record that is reported neither as stored nor as suspect gets no
    /// further batch.
    pub(super) fn next_batch(&mut self) -> Option<Vec<usize>> {
        Some(std::mem::take(&mut self.ready)).filter(|it| !it.is_empty())
    }

    pub(super) fn next_suspects(&mut self) -> Option<Vec<usize>> {
        self.suspects.pop()
    }

    /// The batches of suspects that were not sent again.
    pub(super) fn into_suspects(self) -> Vec<Vec<usize>> {
        self.suspects
    }

    pub(super) fn on_stored(&mut self, index: usize) {
        self.ready.extend(self.successors[index]);
    }

    /// Bisects the refused records of a batch. Kafka rejects a whole batch for one invalid record.
    pub(super) fn on_suspects(&mut self, mut refused: Vec<usize>) {
        let second = refused.split_off(refused.len() / 2);
        self.suspects.extend([second, refused].into_iter().filter(|half| !half.is_empty()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_continues_only_after_its_record_is_stored() {
        let mut schedule = Schedule::new(b"abaab".iter(), |_| None);
        assert_eq!(schedule.next_batch(), Some(vec![0, 1]));
        schedule.on_stored(0);
        assert_eq!(schedule.next_batch(), Some(vec![2]));
        schedule.on_stored(2);
        assert_eq!(schedule.next_batch(), Some(vec![3]));
        schedule.on_stored(3);
        assert_eq!(schedule.next_batch(), None);
    }

    #[test]
    fn suspects_are_halved_until_they_are_alone() {
        let mut schedule = Schedule::new(b"abca".iter(), |_| None);
        let all = schedule.next_batch().unwrap();
        schedule.on_suspects(all);
        assert_eq!(schedule.next_suspects(), Some(vec![0]));
        schedule.on_stored(0);
        assert_eq!(schedule.next_suspects(), Some(vec![1, 2]));
        schedule.on_suspects(vec![2]);
        assert_eq!(schedule.next_suspects(), Some(vec![2]));
        assert_eq!(schedule.next_batch(), Some(vec![3]));
    }

    #[test]
    fn the_suspects_of_an_earlier_round_keep_their_batches() {
        let batch_of = |key: &u8| [Some(7), None, Some(3), Some(7)][usize::from(key - b'a')];
        let mut schedule = Schedule::new(b"abcda".iter(), batch_of);
        assert_eq!(schedule.next_batch(), Some(vec![1]));
        assert_eq!(schedule.next_suspects(), Some(vec![0, 3]));
        assert_eq!(schedule.into_suspects(), [[2]]);
    }
}
