//! Sets of offsets, as half-open ranges.

use std::fmt;

use super::Offset;

/// A set of offsets, as ascending half-open ranges that are non-empty and do not touch.
///
/// ```
/// use procession_core::{Offset, Ranges};
/// let mut ranges = Ranges::default();
/// ranges.push(Offset::new(3), Offset::new(5));
/// ranges.push(Offset::new(5), Offset::new(6)); // merged into the last range
/// ranges.push(Offset::new(9), Offset::new(10));
/// assert_eq!(ranges.len(), 2);
/// assert!(ranges.contains(Offset::new(5)) && !ranges.contains(Offset::new(6)));
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Ranges(Vec<(Offset, Offset)>);

impl Ranges {
    /// Appends `from..to`, merging it into the last range if they touch or overlap.
    ///
    /// # Panics
    /// If the range is empty, or starts below the start of the last one.
    pub fn push(&mut self, from: Offset, to: Offset) {
        assert!(from < to, "range {from}..{to} is empty");
        match self.0.last_mut() {
            Some(last) if from <= last.1 => {
                assert!(from >= last.0, "range {from}..{to} starts below the last range");
                last.1 = last.1.max(to);
            }
            _ => self.0.push((from, to)),
        }
    }

    /// A copy that has these offsets too.
    pub(crate) fn with(&self, offsets: impl IntoIterator<Item = Offset>) -> Self {
        let mut all: Vec<_> =
            offsets.into_iter().map(|it| (it, it.after())).chain(self.iter()).collect();
        all.sort_unstable();
        let mut ranges = Self::default();
        all.into_iter().for_each(|(from, to)| ranges.push(from, to));
        ranges
    }

    /// Whether `offset` is in one of the ranges.
    #[must_use]
    pub fn contains(&self, offset: Offset) -> bool {
        let at = self.0.partition_point(|(_, to)| *to <= offset);
        self.0.get(at).is_some_and(|(from, _)| *from <= offset)
    }

    /// The number of ranges.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// The number of offsets in the ranges.
    pub(crate) fn covered(&self) -> u64 {
        self.iter().map(|(from, to)| to.get() - from.get()).sum()
    }

    /// Whether there are no ranges.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Offset, Offset)> + '_ {
        self.0.iter().copied()
    }
}

impl fmt::Debug for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(from, to)| from.get()..to.get())).finish()
    }
}
