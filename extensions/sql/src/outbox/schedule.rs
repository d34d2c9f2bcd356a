//! Decides which records of a page may be in flight together.

use std::collections::HashMap;
use std::hash::Hash;

/// Hands out a page's records by index, each only after the previous record of its key is stored. A log may refuse one
/// record in flight and store the next, so a batch has at most one record per key.
pub(super) struct Schedule {
    /// For each record, the next one with its key.
    successors: Vec<Option<usize>>,
    ready: Vec<usize>,
    /// Refused records that are sent again in smaller batches.
    suspects: Vec<Vec<usize>>,
}

impl Schedule {
    pub(super) fn new<K: Eq + Hash>(keys: impl ExactSizeIterator<Item = K>) -> Self {
        let (mut successors, mut ready) = (vec![None; keys.len()], Vec::new());
        let mut last = HashMap::with_capacity(keys.len());
        for (index, key) in keys.enumerate() {
            match last.insert(key, index) {
                Some(previous) => successors[previous] = Some(index),
                None => ready.push(index),
            }
        }
        Self { successors, ready, suspects: Vec::new() }
    }

    pub(super) fn has_repeated_keys(&self) -> bool {
        self.successors.iter().any(Option::is_some)
    }

    pub(super) const fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// The next batch. The key of a record that is reported neither as stored nor as suspect gets no further batch.
    pub(super) fn next_batch(&mut self) -> Option<Vec<usize>> {
        self.suspects
            .pop()
            .or_else(|| Some(std::mem::take(&mut self.ready)).filter(|it| !it.is_empty()))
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
        let mut schedule = Schedule::new(b"abaab".iter());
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
        let mut schedule = Schedule::new(b"abca".iter());
        let all = schedule.next_batch().unwrap();
        schedule.on_suspects(all);
        assert_eq!(schedule.next_batch(), Some(vec![0]));
        schedule.on_stored(0);
        assert_eq!(schedule.next_batch(), Some(vec![1, 2]));
        schedule.on_suspects(vec![2]);
        assert_eq!(schedule.next_batch(), Some(vec![2]));
        assert_eq!(schedule.next_batch(), Some(vec![3]));
    }
}
