//! Checks the order of the records that this process handled.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;

use procession::{GroupKey, Offset, Partition};

/// About 30 bytes for each key and a few bits for each record.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// The highest offset of each key in its partition. By the key's hash: two of 10 million keys
    /// share one in one of 300,000 runs.
    latest: HashMap<(Partition, u64), Offset>,
    hasher: RandomState,
    /// Which records had their effect: 64 offsets to an entry.
    effects: HashMap<(Partition, u64), u64>,
    pub(crate) counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Different records.
    pub(crate) records: u64,
    /// Different keys, each in its partition.
    pub(crate) groups: u64,
    /// First effects of a record that came after one of a later record of its key.
    pub(crate) reordered: u64,
    /// Effects of a record that had one before, in this process.
    pub(crate) redelivered: u64,
}

impl Seen {
    /// An effect was written.
    pub(crate) fn note(&mut self, key: Option<&GroupKey>, partition: Partition, offset: Offset) {
        let sixty_four = self.effects.entry((partition, offset.get() / 64)).or_default();
        let bit = 1 << (offset.get() % 64);
        if *sixty_four & bit != 0 {
            self.counts.redelivered += 1;
            return;
        }
        *sixty_four |= bit;
        self.counts.records += 1;
        match self.latest.entry((partition, self.hasher.hash_one(key))) {
            Entry::Vacant(entry) => {
                entry.insert(offset);
                self.counts.groups += 1;
            }
            Entry::Occupied(entry) if offset < *entry.get() => self.counts.reordered += 1,
            Entry::Occupied(mut entry) => drop(entry.insert(offset)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(effects: &[(&'static str, u32, u64)]) -> Counts {
        let mut seen = Seen::default();
        for (key, partition, offset) in effects {
            let (partition, offset) = (Partition::new(*partition), Offset::new(*offset));
            seen.note(Some(&GroupKey::from(*key)), partition, offset);
        }
        seen.counts
    }

    #[test]
    fn a_repeat_is_no_disorder_and_a_late_first_effect_is() {
        let in_order = [("a", 0, 1), ("b", 0, 0), ("a", 0, 70), ("a", 1, 3), ("a", 0, 71)];
        let all = Counts { records: 5, groups: 3, reordered: 0, redelivered: 0 };
        assert_eq!(counts(&in_order), all);
        let again = [&in_order[..], &[("a", 0, 1), ("a", 0, 70)]].concat();
        assert_eq!(counts(&again), Counts { redelivered: 2, ..all });
        let late = [&in_order[..], &[("a", 0, 69), ("a", 0, 69)]].concat();
        assert_eq!(counts(&late), Counts { records: 6, reordered: 1, redelivered: 1, ..all });
    }
}
