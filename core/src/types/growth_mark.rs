//! What a partition's progress remembers about the partition count of a log that grows without routing epochs.
//!
//! ```text
//! count | hash (0: none) | cut | settled + 1 (0: none) | phase (0: steady, 1: sought, 2: changing | to | noticed)
//! ```
//!
//! All are varints, and `noticed` is in seconds.

use std::num::NonZeroU32;

use super::progress::{put_varint, take_varint};
use super::{Offset, Timestamp};
use crate::known_hash::KnownHash;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrowthMark {
    /// The partition count from before the change, or else the one that was last seen.
    pub(crate) count: NonZeroU32,
    /// The partitioner that the keys have fitted at that count.
    pub(crate) hash: Option<KnownHash>,
    /// The unfinished records below this offset were placed by `hash` at `count`. Zero without a hash.
    pub(crate) cut: Offset,
    /// Where the last change ended. Keys below this offset may have moved.
    pub(crate) settled: Option<Offset>,
    pub(crate) phase: GrowthPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrowthPhase {
    Steady,
    /// It was steady before a seek, which may have moved any partition to before a growth.
    Sought,
    /// Keys may have unfinished records in several partitions.
    Changing {
        to: NonZeroU32,
        noticed: Timestamp,
    },
}

impl GrowthMark {
    pub(crate) const BYTES_MAX: usize = 5 + 1 + 10 + 10 + 1 + 5 + 8;

    pub(crate) const fn steady(count: NonZeroU32, hash: Option<KnownHash>) -> Self {
        Self { count, hash, cut: Offset::ZERO, settled: None, phase: GrowthPhase::Steady }
    }

    pub(crate) const fn is_changing(self) -> bool {
        matches!(self.phase, GrowthPhase::Changing { .. })
    }

    /// The highest partition count that it knows of.
    pub(crate) const fn latest_count(self) -> NonZeroU32 {
        match self.phase {
            GrowthPhase::Changing { to, .. } => to,
            _ => self.count,
        }
    }

    /// The mark once the log is seen to have `count` partitions.
    pub(crate) fn at_count(self, count: NonZeroU32, now: Timestamp) -> Self {
        if count <= self.latest_count() {
            return self;
        }
        Self { phase: GrowthPhase::Changing { to: count, noticed: now }, ..self }
    }

    /// Whether a record at `offset` may have a successor in another partition of a log that has `count`.
    pub(crate) fn may_have_moved(self, offset: Offset, count: NonZeroU32) -> bool {
        self.is_changing() || self.count < count || self.settled.is_some_and(|end| offset < end)
    }

    pub(crate) const fn after_seek(self) -> Self {
        let phase = if self.is_changing() { self.phase } else { GrowthPhase::Sought };
        Self { cut: Offset::ZERO, phase, ..self }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut numbers = vec![
            self.count.get().into(),
            self.hash.map_or(0, |hash| hash as u64),
            self.cut.get(),
            self.settled.map_or(0, |end| end.after().get()),
        ];
        match self.phase {
            GrowthPhase::Steady => numbers.push(0),
            GrowthPhase::Sought => numbers.push(1),
            GrowthPhase::Changing { to, noticed } => {
                let seconds = u64::try_from(noticed.as_millis()).unwrap_or(0) / 1000;
                numbers.extend([2, to.get().into(), seconds]);
            }
        }
        let mut bytes = Vec::new();
        numbers.into_iter().for_each(|number| put_varint(&mut bytes, number));
        bytes
    }

    pub(super) fn read(mut bytes: &[u8]) -> Option<Self> {
        let mut next = || take_varint(&mut bytes);
        let as_count = |number: u64| NonZeroU32::new(number.try_into().ok()?);
        let count = as_count(next()?)?;
        let hash = next()?;
        let hash = KnownHash::ALL.into_iter().find(|known| *known as u64 == hash);
        let cut = Offset::new(next()?);
        let settled = next()?.checked_sub(1).map(Offset::new);
        let phase = match next()? {
            0 => GrowthPhase::Steady,
            1 => GrowthPhase::Sought,
            2 => {
                let to = as_count(next()?)?;
                let millis = i64::try_from(next()?.checked_mul(1000)?).ok()?;
                GrowthPhase::Changing { to, noticed: Timestamp::from_millis(millis) }
            }
            _ => return None,
        };
        let cut = if hash.is_some() { cut } else { Offset::ZERO };
        Some(Self { count, hash, cut, settled, phase })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Progress;

    #[test]
    fn the_encoding_is_stable() {
        let [four, six] = [4, 6].map(|count| NonZeroU32::new(count).unwrap());
        let steady = GrowthMark {
            cut: Offset::new(300),
            settled: Some(Offset::ZERO),
            ..GrowthMark::steady(four, Some(KnownHash::Fnv1a))
        };
        let changing = steady.at_count(six, Timestamp::from_millis(7_000));
        for (mark, bytes) in [
            (steady, &[105, 6, 4, 3, 0xac, 2, 1, 0][..]),
            (steady.after_seek(), &[105, 5, 4, 3, 0, 1, 1]),
            (changing, &[105, 8, 4, 3, 0xac, 2, 1, 2, 6, 7]),
        ] {
            let progress = Progress::default().with_growth(Some(mark));
            assert_eq!((&progress.marks[..], progress.growth()), (bytes, Some(mark)));
        }
    }

    #[test]
    fn the_room_for_a_mark_is_no_mark_and_fits_the_largest() {
        let room = Progress::default().with_room_for_growth();
        assert_eq!((room.growth(), room.with_growth(None)), (None, Progress::default()));
        let far = Offset::new(u64::MAX - 1);
        let noticed = Timestamp::from_millis(i64::MAX);
        let largest = GrowthMark {
            cut: far,
            settled: Some(far),
            phase: GrowthPhase::Changing { to: NonZeroU32::MAX, noticed },
            ..GrowthMark::steady(NonZeroU32::MAX, Some(KnownHash::Fnv1a))
        };
        assert_eq!(room.with_growth(Some(largest)).marks.len(), room.marks.len());
    }
}
