//! Decides which records of a page may be in flight together.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// Hands out a page's records by index, each only after the previous record of its key is stored. A log may refuse one
/// record in flight and store the next, so a batch has at most one record per key unless it is [extended](Self::extend).
pub(super) struct Schedule {
    /// For each record, the next one with its key.
    successors: Vec<Option<usize>>,
    places: Vec<Place>,
    ready: Vec<usize>,
    /// Refused records that are sent again in smaller batches, the last one first.
    suspects: Vec<Vec<usize>>,
}

/// Where a record is among those of its key in the batch in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Also if it is not in flight.
    First,
    Behind,
    BehindFailure,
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
        let places = vec![Place::First; successors.len()];
        Self { successors, places, ready, suspects: suspects.into_values().collect() }
    }

    /// The next batch without suspects. The key of a record that is reported neither as stored nor as suspect gets no
    /// further batch.
    pub(super) fn next_batch(&mut self) -> Option<Vec<usize>> {
        Some(std::mem::take(&mut self.ready)).filter(|it| !it.is_empty())
    }

    /// Adds the successor of each record that `may_be_followed`, and so on.
    pub(super) fn extend(
        &mut self,
        batch: &mut Vec<usize>,
        may_be_followed: impl Fn(usize) -> bool,
    ) {
        let mut position = 0;
        while let Some(&index) = batch.get(position) {
            if let Some(next) = self.successors[index].filter(|_| may_be_followed(index)) {
                self.places[next] = Place::Behind;
                batch.push(next);
            }
            position += 1;
        }
        batch.sort_unstable();
    }

    pub(super) fn next_suspects(&mut self) -> Option<Vec<usize>> {
        self.suspects.pop()
    }

    /// The batches of suspects that were not sent again.
    pub(super) fn into_suspects(self) -> Vec<Vec<usize>> {
        self.suspects
    }

    /// Takes each record of a batch in order. Returns whether its outcome counts: behind a failure of its key, a record
    /// must be sent again whatever the log says.
    pub(super) fn on_outcome(&mut self, index: usize, is_stored: bool) -> bool {
        let counts =
            std::mem::replace(&mut self.places[index], Place::First) != Place::BehindFailure;
        if let Some(next) = self.successors[index] {
            match (self.places[next], counts && is_stored) {
                (Place::First, true) => self.ready.push(next),
                (Place::Behind, false) => self.places[next] = Place::BehindFailure,
                _ => {}
            }
        }
        counts
    }

    /// Bisects the refused records of a batch. A log may reject a whole batch for one invalid record.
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
        schedule.on_outcome(0, true);
        assert_eq!(schedule.next_batch(), Some(vec![2]));
        schedule.on_outcome(2, true);
        assert_eq!(schedule.next_batch(), Some(vec![3]));
        schedule.on_outcome(3, true);
        assert_eq!(schedule.next_batch(), None);
    }

    #[test]
    fn in_an_extended_batch_only_the_first_failure_of_a_key_counts() {
        let mut schedule = Schedule::new(b"abaabab".iter(), |_| None);
        let mut batch = schedule.next_batch().unwrap();
        schedule.extend(&mut batch, |index| index != 4);
        assert_eq!(batch, [0, 1, 2, 3, 4, 5]);
        let counts: Vec<_> =
            batch.iter().map(|&index| schedule.on_outcome(index, index != 2)).collect();
        assert_eq!(counts, [true, true, true, false, true, false]);
        assert_eq!(schedule.next_batch(), Some(vec![6]));
        schedule.on_outcome(2, true);
        assert_eq!(schedule.next_batch(), Some(vec![3]));
        assert!(schedule.on_outcome(3, true));
    }

    #[test]
    fn suspects_are_halved_until_they_are_alone() {
        let mut schedule = Schedule::new(b"abca".iter(), |_| None);
        let all = schedule.next_batch().unwrap();
        schedule.on_suspects(all);
        assert_eq!(schedule.next_suspects(), Some(vec![0]));
        schedule.on_outcome(0, true);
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
