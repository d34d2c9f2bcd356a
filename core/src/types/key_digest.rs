//! The checksum that guards the cursors of isolated groups against a changed key function.
//!
//! ```text
//! from: varint | length: varint | sum: u32 | [unfinished sum: u32 | [finished ranges]]
//! ```

use super::progress::{put_varint, take_ranges, take_varint};
use super::{Offset, Progress, Ranges};

/// A checksum of the ordering keys that a key extractor gave to the records at `from..to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyDigest {
    pub(crate) from: Offset,
    pub(crate) to: Offset,
    pub(crate) sum: u32,
    /// Earlier versions ignore it, and write none.
    pub(crate) unfinished: Option<UnfinishedSum>,
}

/// The checksum without the records that were finished before the isolation. They are finished under any function, and
/// retention may have removed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnfinishedSum {
    pub(crate) finished: Ranges,
    pub(crate) sum: u32,
}

/// A [`KeyDigest`] as a mark. It omits the finished ranges if they are those of the progress that has the mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredDigest {
    from: Offset,
    to: Offset,
    sum: u32,
    unfinished_sum: Option<u32>,
    finished: Option<Ranges>,
}

impl StoredDigest {
    /// For a progress with the finished ranges `done`.
    pub(super) fn new(KeyDigest { from, to, sum, unfinished }: KeyDigest, done: &Ranges) -> Self {
        let unfinished_sum = unfinished.as_ref().map(|it| it.sum);
        let finished = unfinished.map(|it| it.finished).filter(|finished| finished != done);
        Self { from, to, sum, unfinished_sum, finished }
    }

    /// Reverts [`new`](Self::new).
    pub(super) fn resolve(self, done: &Ranges) -> KeyDigest {
        let Self { from, to, sum, unfinished_sum, finished } = self;
        let unfinished = unfinished_sum
            .map(|sum| UnfinishedSum { finished: finished.unwrap_or_else(|| done.clone()), sum });
        KeyDigest { from, to, sum, unfinished }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut value = Vec::new();
        put_varint(&mut value, self.from.get());
        put_varint(&mut value, self.to.get() - self.from.get());
        value.extend(self.sum.to_be_bytes());
        if let Some(sum) = self.unfinished_sum {
            value.extend(sum.to_be_bytes());
        }
        if let Some(finished) = &self.finished {
            Progress::with_done(Offset::ZERO, finished.clone()).put_ranges(&mut value);
        }
        value
    }

    pub(super) fn read(mut value: &[u8]) -> Option<Self> {
        let from = take_varint(&mut value)?;
        let to = from.checked_add(take_varint(&mut value)?)?;
        let (sum, rest) = value.split_first_chunk()?;
        let (from, to, sum) = (Offset::new(from), Offset::new(to), u32::from_be_bytes(*sum));
        let mut digest = Self { from, to, sum, unfinished_sum: None, finished: None };
        if let Some((sum, mut ranges)) = rest.split_first_chunk() {
            let has_ranges = !ranges.is_empty();
            digest.finished = take_ranges(Offset::ZERO, &mut ranges);
            // The second sum means nothing without its ranges.
            if !has_ranges || digest.finished.is_some() {
                digest.unfinished_sum = Some(u32::from_be_bytes(*sum));
            }
        }
        Some(digest)
    }
}
