//! Decides whether a partition without a current mark is in a change.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use super::fit::EVIDENCE_BITS;
use crate::known_hash::KnownHash;
use crate::types::{GrowthMark, GrowthPhase, Offset, Partition, Stored, Timestamp};

/// This many keys must be misplaced in the first partition to show that the log once had no other.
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

/// Keys with the partitions in which they were found.
#[derive(Default)]
pub(crate) struct Sample {
    /// Each key's partition, and its value under each of [`KnownHash::ALL`].
    keys: BTreeSet<(u32, [u32; KnownHash::ALL.len()])>,
}

impl Sample {
    pub(crate) fn add(&mut self, partition: Partition, records: &[Stored]) {
        // librdkafka sends an empty key to any partition.
        let keys = records.iter().filter_map(Stored::key).filter(|key| **key != "");
        self.keys.extend(
            keys.map(|key| (partition.get(), KnownHash::ALL.map(|hash| hash.of(key.as_ref())))),
        );
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    /// A count below the `present` one at which a known partitioner has placed some of the keys.
    pub(crate) fn earlier_count(&self, present: NonZeroU32) -> Option<(NonZeroU32, KnownHash)> {
        KnownHash::ALL.into_iter().enumerate().find_map(|(index, hash)| {
            let hashed: Vec<_> =
                self.keys.iter().map(|(partition, hashes)| (*partition, hashes[index])).collect();
            Some((earlier_count(&hashed, present)?, hash))
        })
    }
}

/// `hashed` has the partition and the hash of each key.
fn earlier_count(hashed: &[(u32, u32)], present: NonZeroU32) -> Option<NonZeroU32> {
    let (placed, misplaced): (Vec<_>, Vec<_>) =
        hashed.iter().copied().partition(|(partition, hash)| *hash % present == *partition);
    let evidence_for = |count: NonZeroU32| {
        let possible = misplaced.iter().filter(|(partition, _)| *partition < count.get());
        let explained = possible.clone().filter(|(partition, hash)| *hash % count == *partition);
        (evidence(explained.count(), possible.count(), count), count)
    };
    let counts = (2..present.get()).filter_map(NonZeroU32::new);
    let best = counts.map(evidence_for).max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(bits, _)| *bits >= EVIDENCE_BITS).map(|(_, count)| count).or_else(|| {
        // One partition explains any key, so only the other partitions can show the partitioner.
        let in_others =
            |keys: &[(u32, u32)]| keys.iter().filter(|(partition, _)| *partition > 0).count();
        let is_used = in_others(&misplaced) == 0
            && evidence(in_others(&placed), in_others(&placed), present) >= EVIDENCE_BITS;
        (is_used && misplaced.len() >= MISPLACED_MIN).then_some(NonZeroU32::MIN)
    })
}

/// In bits, how unlikely it is that so many of these keys fit `count` partitions by chance: the Chernoff bound.
fn evidence(fitting: usize, keys: usize, count: NonZeroU32) -> f64 {
    let (chance, share) = (1.0 / f64::from(count.get()), fitting as f64 / keys.max(1) as f64);
    let surprise =
        |seen: f64, expected: f64| if seen > 0.0 { seen * (seen / expected).log2() } else { 0.0 };
    if share <= chance {
        return 0.0;
    }
    keys as f64 * (surprise(share, chance) + surprise(1.0 - share, 1.0 - chance))
}
