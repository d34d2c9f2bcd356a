//! A set of offsets that costs what its gaps cost: finished offsets grow together.

use std::collections::{BTreeMap, VecDeque};

/// The lowest range is at hand: of most sets it is the only one. What is finished out of order lies
/// shortly above it, as bits; what is far above, as ranges.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ranges {
    /// Empty only if the set is. Its end is never in the set.
    low: (i64, i64),
    /// 64 offsets a word, from `base` on; those of `low` are not looked at.
    near: VecDeque<u64>,
    /// A multiple of 64, not above the word of `low.1`.
    base: i64,
    /// Ranges above `low` that are not in `near`: no two touch.
    far: BTreeMap<i64, i64>,
}

/// How far above the lowest range offsets are bits: 8 KiB of them.
const NEAR: i64 = 1 << 16;

impl Ranges {
    pub(crate) const fn is_empty(&self) -> bool {
        self.low.0 == self.low.1
    }

    #[inline]
    pub(crate) fn contains(&self, offset: i64) -> bool {
        if offset < self.low.1 {
            return self.low.0 <= offset;
        }
        self.is_near(offset) || self.far_end(offset).is_some()
    }

    /// Whether all of them are in it, both ends included.
    pub(crate) fn covers(&self, from: i64, last: i64) -> bool {
        let mut from = from;
        loop {
            let end = if from < self.low.1 {
                (self.low.0 <= from).then_some(self.low.1)
            } else {
                self.near_end(from).or_else(|| self.far_end(from))
            };
            match end {
                Some(end) if last < end => return true,
                Some(end) => from = end,
                None => return false,
            }
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, offset: i64) {
        let end = offset.saturating_add(1);
        if self.is_empty() {
            self.low = (offset, end);
            self.rebase();
            self.grow();
        } else if offset == self.low.1 {
            self.low.1 = end;
            self.grow();
        } else if offset < self.low.0 {
            if end < self.low.0 {
                // Seldom: a lower one comes late.
                self.all_far();
                self.far.insert(self.low.0, self.low.1);
                self.low = (offset, end);
                self.rebase();
            }
            self.low.0 = offset;
        } else if offset > self.low.1 && self.far_end(offset).is_none() {
            match self.bit(offset) {
                Some((word, bit)) => {
                    if self.near.len() <= word {
                        self.near.resize(word + 1, 0);
                    }
                    self.near[word] |= bit;
                }
                None => self.insert_far(offset, end),
            }
        }
    }

    pub(crate) fn remove(&mut self, offset: i64) {
        let end = offset.saturating_add(1);
        if self.is_near(offset) {
            if let Some((word, bit)) = self.bit(offset) {
                self.near[word] &= !bit;
            }
        } else if self.low.0 <= offset && offset < self.low.1 {
            let (from, to) = self.low;
            // Seldom: a redrive, a reset.
            self.all_far();
            if end < to {
                self.far.insert(end, to);
            }
            self.low = (from, offset);
            if self.is_empty()
                && let Some(low) = self.far.pop_first()
            {
                self.low = low;
            }
            self.rebase();
        } else if offset >= self.low.1
            && let Some((&from, &to)) = self.far.range(..=offset).next_back()
            && offset < to
        {
            self.far.remove(&from);
            for (from, to) in [(from, offset), (end, to)] {
                if from < to {
                    self.far.insert(from, to);
                }
            }
        }
    }

    /// Takes out every offset that is not below `from`.
    pub(crate) fn cut(&mut self, from: i64) {
        self.all_far();
        self.far.split_off(&from);
        if let Some((_, to)) = self.far.range_mut(..from).next_back() {
            *to = (*to).min(from);
        }
        self.low.1 = self.low.1.min(from).max(self.low.0);
        self.rebase();
    }

    /// The end of the lowest range moves over what lies behind it.
    #[inline]
    fn grow(&mut self) {
        loop {
            let end = self.low.1;
            if self.is_near(end) {
                self.low.1 = end.saturating_add(1);
            } else if let Some(to) = self.far.remove(&end) {
                self.low.1 = to;
            } else {
                break;
            }
        }
        // Whole words below it are of no use any more.
        while self.base < self.low.1 & !63 && self.near.pop_front().is_some() {
            self.base += 64;
        }
        if self.near.is_empty() {
            self.base = self.low.1 & !63;
        }
    }

    /// Where the bit of an offset above the lowest range is, if it has one.
    #[inline]
    fn bit(&self, offset: i64) -> Option<(usize, u64)> {
        let at = offset.checked_sub(self.base)?;
        (0..NEAR).contains(&at).then(|| ((at >> 6) as usize, 1 << (at & 63)))
    }

    #[inline]
    fn is_near(&self, offset: i64) -> bool {
        offset >= self.low.1
            && self
                .bit(offset)
                .is_some_and(|(word, bit)| self.near.get(word).is_some_and(|w| w & bit != 0))
    }

    /// The end of what is near and follows without a gap, up to the end of the word.
    fn near_end(&self, offset: i64) -> Option<i64> {
        let (word, bit) = self.bit(offset).filter(|_| offset >= self.low.1)?;
        let bits = self.near.get(word)? >> bit.trailing_zeros();
        (bits & 1 == 1).then(|| offset.saturating_add(i64::from(bits.trailing_ones())))
    }

    /// The end of the far range that the offset lies in.
    #[inline]
    fn far_end(&self, offset: i64) -> Option<i64> {
        if self.far.is_empty() {
            return None;
        }
        self.far.range(..=offset).next_back().map(|(_, to)| *to).filter(|to| offset < *to)
    }

    fn insert_far(&mut self, offset: i64, end: i64) {
        let end = self.far.remove(&end).unwrap_or(end);
        if let Some((_, to)) = self.far.range_mut(..offset).next_back()
            && *to == offset
        {
            *to = end;
            return;
        }
        self.far.insert(offset, end);
    }

    /// What lies near is far from now on.
    fn all_far(&mut self) {
        let near = std::mem::take(&mut self.near);
        for (word, bits) in near.into_iter().enumerate() {
            for bit in (0..64).filter(|bit| bits >> bit & 1 == 1) {
                let offset = self.base + word as i64 * 64 + bit;
                if offset > self.low.1 {
                    self.insert_far(offset, offset.saturating_add(1));
                }
            }
        }
    }

    /// The lowest range has another end, and nothing is near.
    fn rebase(&mut self) {
        debug_assert!(self.near.iter().all(|word| *word == 0), "bits would move");
        self.near.clear();
        self.base = self.low.1 & !63;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_of_ranges_holds_what_a_plain_set_holds() {
        let mut ranges = Ranges::default();
        let mut plain = std::collections::BTreeSet::new();
        let mut state = 7_u64;
        for _ in 0..40_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            // Most lie near each other, some far off.
            let offset = (state >> 40) as i64 % 24 + if state >> 62 == 0 { 70_000 } else { 0 };
            match (state >> 33) % 16 {
                0..=8 => {
                    ranges.insert(offset);
                    plain.insert(offset);
                }
                9..=14 => {
                    ranges.remove(offset);
                    plain.remove(&offset);
                }
                _ => {
                    ranges.cut(offset);
                    plain.retain(|held| *held < offset);
                }
            }
            assert_eq!(ranges.is_empty(), plain.is_empty());
            for probe in (-1..25).chain(69_999..70_025) {
                assert_eq!(ranges.contains(probe), plain.contains(&probe), "{ranges:?}");
                let last = probe + (state >> 20) as i64 % 5;
                let all = (probe..=last).all(|offset| plain.contains(&offset));
                assert_eq!(ranges.covers(probe, last), all, "{ranges:?} {probe}..={last}");
            }
            // No two ranges touch: that is what keeps the set small.
            let mut end = (!ranges.is_empty()).then_some(ranges.low.1);
            for (from, to) in &ranges.far {
                assert!(end < Some(*from) && from < to && end.is_some(), "{ranges:?}");
                end = Some(*to);
            }
            assert!(!ranges.contains(ranges.low.1), "{ranges:?}");
        }
    }
}
