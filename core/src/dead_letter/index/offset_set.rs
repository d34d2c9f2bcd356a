//! A compact set of offsets.

use std::collections::BTreeMap;

use crate::types::{Offset, Ranges};

/// The maximum number of ranges in one control record, so that it fits any log's record size limit.
const RANGES_MAX: usize = 10_000;

/// A set of offsets, stored as disjoint, non-adjacent ranges.
#[derive(Clone, Debug, Default)]
pub(crate) struct OffsetSet(BTreeMap<Offset, Offset>);

impl OffsetSet {
    pub(crate) fn add(&mut self, from: Offset, mut to: Offset) {
        while let Some((&start, end)) = self.0.range_mut(..=to).next_back()
            && *end >= from
        {
            to = to.max(*end);
            if start <= from {
                *end = to;
                return;
            }
            self.0.remove(&start);
        }
        self.0.insert(from, to);
    }

    /// Drops the ranges that end at or below `at`.
    pub(super) fn drop_below(&mut self, at: Offset) {
        while self.0.first_key_value().is_some_and(|(_, end)| *end <= at) {
            self.0.pop_first();
        }
    }

    pub(super) fn end(&self) -> Option<Offset> {
        self.0.last_key_value().map(|(_, end)| *end)
    }

    pub(crate) fn contains(&self, at: Offset) -> bool {
        self.0.range(..=at).next_back().is_some_and(|(_, end)| at < *end)
    }

    pub(super) fn has_above(&self, at: Offset) -> bool {
        self.0.last_key_value().is_some_and(|(_, end)| at.after() < *end)
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = (Offset, Offset)> {
        self.0.iter().map(|(from, to)| (*from, *to))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes the set as lists of ranges that each fit into one record.
    pub(super) fn chunks(&self) -> impl Iterator<Item = Ranges> {
        let mut all = self.0.iter();
        std::iter::from_fn(move || {
            let mut chunk = Ranges::default();
            all.by_ref().take(RANGES_MAX).for_each(|(from, to)| chunk.push(*from, *to));
            (!chunk.is_empty()).then_some(chunk)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_set_keeps_ranges_that_neither_touch_nor_overlap() {
        let mut random = fastrand::Rng::with_seed(7);
        let (mut set, mut plain) = (OffsetSet::default(), BTreeSet::new());
        for _ in 0..300 {
            let from = random.u64(..500);
            let to = from + random.u64(1..5);
            set.add(Offset::new(from), Offset::new(to));
            plain.extend(from..to);
            let ranges: Vec<_> = set.0.iter().collect();
            assert!(ranges.windows(2).all(|two| two[0].1 < two[1].0), "{ranges:?}");
            assert!((0..510).all(|at| set.contains(Offset::new(at)) == plain.contains(&at)));
        }
    }

    #[test]
    fn a_large_set_is_split_into_bounded_chunks() {
        let mut set = OffsetSet::default();
        assert_eq!(set.chunks().count(), 0);
        (0..=RANGES_MAX as u64).for_each(|n| set.add(Offset::new(2 * n), Offset::new(2 * n + 1)));
        assert_eq!(set.chunks().map(|chunk| chunk.len()).collect::<Vec<_>>(), [RANGES_MAX, 1]);
    }
}
