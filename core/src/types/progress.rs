//! The progress of a subscription in one partition.

use bytes::Bytes;

use super::{Offset, Ranges};
use crate::{Error, ErrorKind};

/// The finished records of a partition: every offset below `next`, and every offset in `done`.
///
/// A store treats it as opaque bytes ([`to_bytes`](Self::to_bytes)). The format is versioned:
///
/// ```text
/// version: u8 = 1 | next: varint | ranges: varint | ranges x (gap: varint, length: varint) | marks: rest
/// ```
///
/// Each range starts `gap` after the end of the previous one, or after `next` for the first.
/// Varints are unsigned LEB128. `marks` holds other consumer state, such as whether the last owner
/// shut down cleanly and which records may have crashed its process.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Progress {
    /// The lowest offset that may be unfinished. Reading resumes here.
    pub next: Offset,
    /// Finished offsets above `next`.
    pub done: Ranges,
    /// Opaque consumer state. Stores and executors must preserve it.
    pub marks: Bytes,
}

const VERSION: u8 = 1;

impl Progress {
    /// Progress with nothing finished at or above `next`.
    #[must_use]
    pub fn at(next: Offset) -> Self {
        Self { next, ..Self::default() }
    }

    /// Progress with finished ranges above `next`.
    #[must_use]
    pub fn with_done(next: Offset, done: Ranges) -> Self {
        Self { next, done, marks: Bytes::new() }
    }

    /// A copy in which these records are finished too.
    #[must_use]
    pub(crate) fn and(&self, finished: impl IntoIterator<Item = Offset>) -> Self {
        self.and_ranges(finished.into_iter().map(|offset| (offset, offset.after())))
    }

    /// A copy in which these ranges are finished too.
    #[must_use]
    pub(crate) fn and_ranges(&self, finished: impl Iterator<Item = (Offset, Offset)>) -> Self {
        let mut all: Vec<_> = finished.chain(self.done.iter()).collect();
        all.sort_unstable();
        let (mut next, mut done) = (self.next, Ranges::default());
        for (from, to) in all {
            if from <= next {
                next = next.max(to);
            } else {
                done.push(from, to);
            }
        }
        Self { next, done, marks: self.marks.clone() }
    }

    /// Whether the record at `offset` is finished, by `next` and `done`. While groups are
    /// [isolated](Self::isolated), further records may be.
    #[must_use]
    pub fn covers(&self, offset: Offset) -> bool {
        offset < self.next || self.done.contains(offset)
    }

    /// The number of offsets from `earliest` to `end` that it does not [cover](Self::covers). While groups are
    /// [isolated](Self::isolated), this is an upper bound.
    #[must_use]
    pub fn lag(&self, earliest: Offset, end: Offset) -> u64 {
        let from = self.next.max(earliest);
        let between = |from: Offset, to: Offset| to.min(end).get().saturating_sub(from.get());
        let done: u64 = self.done.iter().map(|(done, to)| between(done.max(from), to)).sum();
        between(from, end) - done
    }

    /// The offset after the highest finished one, or `next` if there is none above it. This includes
    /// what [`isolated`](Self::isolated) covers, and what is in an overflow log.
    #[must_use]
    pub fn end(&self) -> Offset {
        if let Some(pointer) = self.overflow() {
            return pointer.end;
        }
        let end = self.done.iter().last().map_or(self.next, |(_, to)| to);
        let Some(isolated) = self.isolated() else { return end };
        let tenants = isolated.tenants.iter().map(|it| it.progress.end());
        let cursors = isolated.cursors.iter().map(|it| it.next).chain(tenants);
        cursors.fold(end.max(isolated.others.end()), Offset::max)
    }

    /// Encodes the progress in the versioned format.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_varint(&mut out, self.next.get());
        self.put_ranges(&mut out);
        out.extend_from_slice(&self.marks);
        out
    }

    pub(super) fn put_ranges(&self, out: &mut Vec<u8>) {
        put_varint(out, self.done.len() as u64);
        let mut end = self.next;
        for (from, to) in self.done.iter() {
            put_varint(out, from.get() - end.get());
            put_varint(out, to.get() - from.get());
            end = to;
        }
    }

    /// An upper bound for the length of [`to_bytes`](Self::to_bytes), without marks, for `ranges`
    /// finished ranges of which the last ends `span` offsets above `next`. For stores with a size
    /// limit.
    ///
    /// The bound is exact when `next` takes ten bytes (from 2^63), and at most nine bytes too high
    /// otherwise.
    ///
    /// ```
    /// use procession_core::{Offset, Progress, Ranges};
    /// let mut done = Ranges::default();
    /// done.push(Offset::new(11), Offset::new(300));
    /// let bytes = Progress::with_done(Offset::new(10), done).to_bytes().len();
    /// assert!(bytes <= Progress::bytes_max(1, 290));
    /// ```
    #[must_use]
    pub const fn bytes_max(ranges: usize, span: u64) -> usize {
        let numbers = 2 * ranges as u64;
        let mut bytes = 1 + VARINT_MAX + varint_bytes(ranges as u64) + 2 * ranges;
        // Every number is at least one, and they sum to the span. A varint grows by a byte at each
        // power of 128, and each further byte uses more of the span than the previous one. So the
        // encoding is longest when all numbers have the same length, as far as the span allows.
        let mut left = span.saturating_sub(numbers);
        let mut power = 1;
        while power < 1 << 63 {
            let longer = left / (127 * power);
            if longer < numbers {
                return bytes + longer as usize;
            }
            left -= numbers * 127 * power;
            bytes += 2 * ranges;
            power <<= 7;
        }
        bytes
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    /// [`ErrorKind::Version`] for an unknown format version; [`ErrorKind::Corrupt`] for truncated
    /// or malformed bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        let corrupt = || {
            Error::new(ErrorKind::Corrupt, "decode progress")
                .with_hint("the stored progress is truncated or malformed; restore or reset it")
        };
        let (version, mut rest) = bytes.split_first().ok_or_else(corrupt)?;
        if *version != VERSION {
            let hint = format!(
                "format version {version} is not supported (expected {VERSION}); \
            upgrade the program"
            );
            return Err(Error::new(ErrorKind::Version, "decode progress").with_hint(hint));
        }
        let next = Offset::new(take_varint(&mut rest).ok_or_else(corrupt)?);
        let done = take_ranges(next, &mut rest).ok_or_else(corrupt)?;
        Ok(Self { next, done, marks: Bytes::copy_from_slice(rest) })
    }
}

/// Reads the output of [`Progress::put_ranges`].
pub(super) fn take_ranges(next: Offset, rest: &mut &[u8]) -> Option<Ranges> {
    let (mut done, mut end) = (Ranges::default(), next.get());
    for _ in 0..take_varint(rest)? {
        let from = end.checked_add(take_varint(rest).filter(|gap| *gap > 0)?)?;
        end = from.checked_add(take_varint(rest).filter(|length| *length > 0)?)?;
        done.push(Offset::new(from), Offset::new(end));
    }
    Some(done)
}

/// The maximum length of a varint.
const VARINT_MAX: usize = 10;

const fn varint_bytes(value: u64) -> usize {
    // Zero takes one byte.
    ((64 - (value | 1).leading_zeros()) as usize).div_ceil(7)
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let low = u64::from(byte & 0x7f);
        if shift == 63 && low > 1 {
            return None;
        }
        value |= low << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Progress {
        let mut done = Ranges::default();
        done.push(Offset::new(11), Offset::new(300));
        done.push(Offset::new(1 << 40), Offset::new(u64::MAX));
        Progress::with_done(Offset::new(10), done)
    }

    #[test]
    fn survives_a_round_trip() {
        for progress in [Progress::default(), Progress::at(Offset::new(u64::MAX)), sample()] {
            assert_eq!(Progress::from_bytes(&progress.to_bytes()).unwrap(), progress);
        }
    }

    #[test]
    fn a_cut_encoding_is_corrupt_and_a_newer_one_is_a_version_error() {
        let bytes = sample().to_bytes();
        for cut in 0..bytes.len() {
            assert_eq!(Progress::from_bytes(&bytes[..cut]).unwrap_err().kind(), ErrorKind::Corrupt);
        }
        let mut newer = bytes;
        newer[0] = 9;
        assert_eq!(Progress::from_bytes(&newer).unwrap_err().kind(), ErrorKind::Version);
    }

    /// Numbers of random lengths, from one byte to as many as the offsets have room for.
    fn random(rng: &mut fastrand::Rng) -> Progress {
        let next = Offset::new(rng.u64(..) >> rng.u32(0..64));
        let mut end = next.get();
        let mut done = Ranges::default();
        let bits_max = rng.u32(1..60);
        for _ in 0..rng.usize(0..200) {
            let mut number = || {
                let bits = rng.u32(0..bits_max);
                rng.u64(1..2 << bits)
            };
            let Some(from) = end.checked_add(number()) else { break };
            let Some(to) = from.checked_add(number()) else { break };
            done.push(Offset::new(from), Offset::new(to));
            end = to;
        }
        Progress::with_done(next, done)
    }

    #[test]
    fn no_encoding_is_longer_than_its_bound() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let progress = random(&mut rng);
            let span = progress.end().get() - progress.next.get();
            let (bytes, ranges) = (progress.to_bytes().len(), progress.done.len());
            assert!(bytes <= Progress::bytes_max(ranges, span), "{progress:?}");
            // The bound never decreases as the span grows.
            let more = Progress::bytes_max(ranges, span.saturating_add(rng.u64(..)));
            assert!(more >= Progress::bytes_max(ranges, span), "{progress:?}");
        }
    }

    /// Spends the span on making numbers longer, the cheapest first.
    #[test]
    fn the_worst_encoding_is_as_long_as_its_bound() {
        for ranges in [0, 1, 3, 127, 128, 1_000] {
            for shift in 0..63 {
                let span = (1_u64 << shift).max(2 * ranges as u64);
                let mut numbers = vec![1_u64; 2 * ranges];
                let mut left = span - numbers.len() as u64;
                for power in (0..9).map(|power| 1 << (7 * power)) {
                    for number in numbers.iter_mut().filter(|number| **number == power) {
                        if left >= 127 * power {
                            left -= 127 * power;
                            *number = 128 * power;
                        }
                    }
                }
                if let Some(last) = numbers.last_mut() {
                    *last += left;
                }
                let mut end = 1 << 63;
                let mut done = Ranges::default();
                for pair in numbers.chunks(2) {
                    let from = end + pair[0];
                    end = from + pair[1];
                    done.push(Offset::new(from), Offset::new(end));
                }
                let bytes = Progress::with_done(Offset::new(1 << 63), done).to_bytes().len();
                assert_eq!(bytes, Progress::bytes_max(ranges, span), "{ranges} ranges in {span}");
            }
        }
    }

    #[test]
    fn what_is_finished_besides_joins_what_it_touches() {
        let offsets = |all: &[u64]| all.iter().copied().map(Offset::new).collect::<Vec<_>>();
        let progress = Progress::at(Offset::new(10)).and(offsets(&[12, 14, 11, 3]));
        assert_eq!(progress.next, Offset::new(10));
        assert_eq!(format!("{:?}", progress.done), "[11..13, 14..15]");
        let progress = progress.and(offsets(&[10]));
        assert_eq!((progress.next, progress.done.len()), (Offset::new(13), 1));
    }

    #[test]
    fn covers_what_is_finished_and_nothing_else() {
        let progress = sample();
        assert!(progress.covers(Offset::new(9)) && !progress.covers(Offset::new(10)));
        assert!(progress.covers(Offset::new(11)) && !progress.covers(Offset::new(300)));
    }
}
