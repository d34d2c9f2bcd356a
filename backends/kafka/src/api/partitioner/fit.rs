//! Finds the known partitioner that has placed a sample of keys. No I/O.
//!
//! A partitioner fits if it explains nine tenths of the keys, so that a stray record from a console tool stops no
//! service. The topic may have grown, so it may explain keys with a few earlier partition counts. Of those that fit, the
//! one that needs the fewest counts wins, and then Java's.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use procession_core::{Partition, Router};

use crate::router::{ConsistentCrc32, Fnv1a, Murmur2};

/// Enough counts would explain any sample, so each one after the first needs this many keys in the sample.
const KEYS_PER_COUNT: usize = 8;
const EARLIER_COUNTS_MAX: usize = 8;

pub(super) struct Known {
    pub(super) name: &'static str,
    pub(super) router: Arc<dyn Router>,
}

/// Distinct keys, each with a partition that has it.
pub(super) struct Sample {
    keys: BTreeSet<Placed>,
    partitions: NonZeroU32,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Placed {
    key: Vec<u8>,
    partition: u32,
}

/// Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    earlier_counts: usize,
    unexplained: usize,
}

impl Sample {
    pub(super) const fn new(partitions: NonZeroU32) -> Self {
        Self { keys: BTreeSet::new(), partitions }
    }

    pub(super) fn add(&mut self, key: &[u8], partition: Partition) {
        // librdkafka sends an empty key to any partition.
        if !key.is_empty() {
            self.keys.insert(Placed { key: key.to_vec(), partition: partition.get() });
        }
    }

    pub(super) fn partitioner(&self) -> Option<Known> {
        let fits = |counts_max| {
            known().filter_map(move |it| Some((self.fit(&*it.router, counts_max)?, it)))
        };
        let best = |counts_max| fits(counts_max).min_by_key(|(fit, _)| *fit);
        // The search for earlier counts is slow on a wide topic.
        best(0).or_else(|| best(self.plausible_counts())).map(|(_, known)| known)
    }

    /// How many earlier counts a sample of this size may need. A key that has moved needs one for each partition.
    fn plausible_counts(&self) -> usize {
        let keys: Vec<_> = self.keys.iter().map(|it| &it.key).collect();
        let places = keys.chunk_by(|one, other| one == other).map(<[_]>::len).max().unwrap_or(0);
        places.max(1 + keys.len() / KEYS_PER_COUNT).min(EARLIER_COUNTS_MAX)
    }

    /// Adds the earlier count that explains the most keys, until enough are explained.
    fn fit(&self, router: &dyn Router, counts_max: usize) -> Option<Fit> {
        let mut rest: Vec<_> =
            self.keys.iter().filter(|it| !it.fits(router, self.partitions)).collect();
        let mut judged = self.keys.len();
        for earlier_counts in 0..counts_max {
            if 10 * rest.len() <= judged {
                return Some(Fit { earlier_counts, unexplained: rest.len() });
            }
            let explained =
                |count: &NonZeroU32| rest.iter().filter(|it| it.fits(router, *count)).count();
            let counts = 1..self.partitions.get();
            let count = counts.filter_map(NonZeroU32::new).max_by_key(explained)?;
            rest.retain(|it| !it.fits(router, count));
            // One partition explains all of partition 0, whoever wrote it, so those keys are no evidence.
            if count == NonZeroU32::MIN {
                judged = self.keys.iter().filter(|it| it.partition > 0).count();
            }
        }
        (10 * rest.len() <= judged)
            .then_some(Fit { earlier_counts: counts_max, unexplained: rest.len() })
    }
}

impl Placed {
    fn fits(&self, router: &dyn Router, count: NonZeroU32) -> bool {
        self.partition < count.get() && router.route(&self.key, count) == self.partition
    }
}

/// Java's comes first, and so wins a tie.
fn known() -> impl Iterator<Item = Known> {
    [
        Known { name: "Murmur2", router: Arc::new(Murmur2) },
        Known { name: "ConsistentCrc32", router: Arc::new(ConsistentCrc32) },
        Known { name: "Fnv1a", router: Arc::new(Fnv1a) },
    ]
    .into_iter()
}

#[cfg(test)]
mod tests {
    use procession_core::SipRouter;

    use super::*;

    fn count(partitions: u32) -> NonZeroU32 {
        NonZeroU32::new(partitions).unwrap()
    }

    /// The partitioner that is adopted if `place` has chosen the partitions of so many keys.
    fn adopted(
        partitions: u32,
        keys: u32,
        place: impl Fn(u32, &[u8]) -> u32,
    ) -> Option<&'static str> {
        let mut sample = Sample::new(count(partitions));
        for number in 0..keys {
            let key = format!("case-{}", number * 7);
            sample.add(key.as_bytes(), Partition::new(place(number, key.as_bytes())));
        }
        sample.partitioner().map(|known| known.name)
    }

    #[test]
    fn a_sample_that_fits_all_partitioners_gets_javas() {
        assert_eq!(adopted(4, 0, |_, _| 0), Some("Murmur2"));
        assert_eq!(adopted(4, 64, |_, _| 0), Some("Murmur2"));
    }

    #[test]
    fn the_first_keys_of_a_topic_stay_in_their_partitions() {
        for (partitions, keys) in [2, 3, 12].into_iter().flat_map(|n| [(n, 1), (n, 2), (n, 5)]) {
            for Known { name, router } in known() {
                let found =
                    adopted(partitions, keys, |_, key| router.route(key, count(partitions)));
                let found = known().find(|it| Some(it.name) == found).unwrap();
                for key in (0..keys).map(|number| format!("case-{}", number * 7)) {
                    let route = |it: &dyn Router| it.route(key.as_bytes(), count(partitions));
                    assert_eq!(route(&*found.router), route(&*router), "{name}, {partitions}");
                }
            }
        }
    }

    #[test]
    fn each_partitioner_is_found_also_after_growth() {
        let histories: [&[u32]; 8] = [
            &[2],
            &[100],
            &[1, 2],
            &[2, 3],
            &[4, 6],
            &[12, 24],
            &[1, 2, 4, 8, 16],
            &[3, 4, 5, 6, 7, 8],
        ];
        for counts in histories {
            for Known { name, router } in known() {
                let now = counts[counts.len() - 1];
                let place = |number: u32, key: &[u8]| {
                    router.route(key, count(counts[number as usize % counts.len()]))
                };
                assert_eq!(adopted(now, 256, place), Some(name), "{counts:?}");
                // Nothing was sent since the last growth.
                let before = |_, key: &[u8]| router.route(key, count(now));
                assert_eq!(adopted(now + 3, 256, before), Some(name), "{counts:?}");
            }
        }
    }

    #[test]
    fn a_topic_with_one_key_may_grow() {
        for key in (0..100).map(|number| format!("case-{number}")) {
            let mut sample = Sample::new(count(16));
            for before in [2, 4, 8] {
                let partition = Murmur2.route(key.as_bytes(), count(before));
                sample.add(key.as_bytes(), Partition::new(partition));
                assert!(sample.partitioner().is_some(), "{key}");
            }
        }
    }

    #[test]
    fn a_stray_record_is_ignored() {
        let place = |number, key: &[u8]| {
            (ConsistentCrc32.route(key, count(4)) + u32::from(number == 0)) % 4
        };
        assert_eq!(adopted(4, 40, place), Some("ConsistentCrc32"));
    }

    #[test]
    fn an_unknown_partitioner_or_a_mix_fits_none() {
        for partitions in [2, 3, 4, 12, 100] {
            let unknown = |_, key: &[u8]| SipRouter::new(7).route(key, count(partitions));
            assert_eq!(adopted(partitions, 256, unknown), None, "{partitions}");
            let mixed = |number: u32, key: &[u8]| match number % 2 {
                0 => Murmur2.route(key, count(partitions)),
                _ => ConsistentCrc32.route(key, count(partitions)),
            };
            assert_eq!(adopted(partitions, 256, mixed), None, "{partitions}");
        }
    }
}
