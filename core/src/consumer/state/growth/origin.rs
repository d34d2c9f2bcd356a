//! Decides whether a partition without a current mark is in a change.

use std::collections::{BTreeMap, HashSet};
use std::num::NonZeroU32;

use super::fit::EVIDENCE_BITS;
use crate::known_hash::KnownHash;
use crate::log::Chunk;
use crate::types::{GroupKey, GrowthMark, GrowthPhase, Offset, Timestamp};

/// One partition explains any key, so this many must be misplaced in it to show that the log once had only that.
const MISPLACED_MIN: usize = 8;

/// The mark of any partition of the log, and its committed offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sibling {
    pub(crate) mark: GrowthMark,
    pub(crate) next: Offset,
}

/// The mark that follows from those of the log's partitions, before the present count is applied to it.
pub(crate) fn inherit(siblings: &[Sibling]) -> Option<GrowthMark> {
    let has_grown = |mark: GrowthMark| mark.settled.is_some();
    // After a seek, a mark says nothing about a growth from before the subscription began.
    let usable =
        siblings.iter().filter(|it| it.mark.phase != GrowthPhase::Sought || has_grown(it.mark));
    let change = |&Sibling { mark, next }: &Sibling| match mark.phase {
        GrowthPhase::Changing { to, noticed } => Some((to, noticed)),
        // The producers learned this count long ago.
        GrowthPhase::Sought if mark.may_have_moved(next, mark.count) => {
            Some((mark.count, Timestamp::from_millis(0)))
        }
        _ => None,
    };
    let oldest =
        usable.clone().map(|it| it.mark).min_by_key(|mark| (mark.count, mark.hash.is_none()))?;
    let phase = match usable.filter_map(change).max() {
        Some((to, noticed)) => GrowthPhase::Changing { to, noticed },
        None => GrowthPhase::Steady,
    };
    Some(GrowthMark { phase, ..GrowthMark::steady(oldest.count, oldest.hash) })
}

/// The distinct keys of the first unfinished records of some partitions, in order.
#[derive(Default)]
pub(crate) struct Sample {
    keys: BTreeMap<u32, Vec<GroupKey>>,
    seen: HashSet<(u32, GroupKey)>,
}

impl Sample {
    pub(crate) fn add(&mut self, chunk: &Chunk) {
        let partition = chunk.partition.get();
        for key in chunk.records.iter().filter_map(|stored| stored.key()).filter(|key| **key != "")
        {
            if self.seen.insert((partition, key.clone())) {
                self.keys.entry(partition).or_default().push(key.clone());
            }
        }
    }

    /// A count below the `present` one at which a known partitioner has placed the oldest keys.
    pub(crate) fn earlier_count(&self, present: NonZeroU32) -> Option<(NonZeroU32, KnownHash)> {
        KnownHash::ALL.into_iter().find_map(|hash| {
            let hashes =
                |keys: &Vec<GroupKey>| keys.iter().map(|key| hash.of(key.as_ref())).collect();
            let hashed: Vec<_> =
                self.keys.iter().map(|(partition, keys)| (*partition, hashes(keys))).collect();
            Some((earlier_count(&hashed, present)?, hash))
        })
    }
}

/// `hashed` has each partition with the hashes of its keys.
fn earlier_count(hashed: &[(u32, Vec<u32>)], present: NonZeroU32) -> Option<NonZeroU32> {
    // The keys that `count` explains, up to the first that it does not in each partition.
    let explained = |count: NonZeroU32| {
        hashed.iter().flat_map(move |(partition, hashes)| {
            let fitting = hashes.iter().take_while(move |hash| **hash % count == *partition);
            fitting.map(move |hash| (*partition, *hash))
        })
    };
    let is_evidence = |keys: usize, count: NonZeroU32| {
        keys as f64 * f64::from(count.get()).log2() >= EVIDENCE_BITS
    };
    let counts = || (2..=present.get()).rev().filter_map(NonZeroU32::new);
    // A divisor of the true count explains fewer partitions, so the highest count is tried first.
    let found = counts().find(|count| {
        let moved = explained(*count).filter(|(partition, hash)| *hash % present != *partition);
        is_evidence(moved.count(), *count)
    });
    found.or_else(|| {
        let is_used = counts().any(|count| {
            is_evidence(explained(count).filter(|(partition, _)| *partition > 0).count(), count)
        });
        let (_, first) = hashed.first().filter(|(partition, _)| *partition == 0)?;
        let misplaced = first.iter().take(4 * MISPLACED_MIN).filter(|hash| **hash % present != 0);
        (is_used && misplaced.count() >= MISPLACED_MIN).then_some(NonZeroU32::MIN)
    })
}
