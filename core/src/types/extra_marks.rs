//! The [marks](super::Marks) that a claim removes or checks before the executor gets the progress.
//!
//! ```text
//!   6 skipped   n x (gap: varint)                            records that an operator skipped, ascending
//!   7 keys      from: varint | length: varint | sum: u32     see `KeyDigest`; only beside cursors
//!               [sum: u32 | [ranges]]                        see `UnfinishedSum`; by default, the progress's own ranges
//! 100 copied    (empty)                                      two stores have this progress
//! 101 finished  offset: varint | hash: u64                    see `Fingerprint`; only in a custom store
//! 102 left      progress                                      what a seek replaced during a replay of dead letters
//! 103 committer epoch: varint                                 the checkpoints' epoch before it was set to the last one
//! ```
//!
//! Earlier versions preserve them like any unknown tag, and a seek removes them, except the skips below its position.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::ops::Range;

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::progress::{put_varint, take_ranges, take_varint};
use super::raised_epochs::real;
use super::{Epoch, Marks, Offset, Progress, Ranges, Stored};

const SKIPPED: u8 = 6;
const KEYS: u8 = 7;
const COPIED: u8 = 100;
const FINISHED: u8 = 101;
const LEFT: u8 = 102;
const COMMITTER: u8 = 103;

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

/// Identifies a finished record, so that a claim notices a log that has given its offset to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) offset: Offset,
    hash: u64,
}

impl Fingerprint {
    pub(crate) fn of(stored: &Stored) -> Self {
        let mut hasher = SipHasher13::new();
        hasher.write(&stored.log_time.as_millis().to_be_bytes());
        hasher.write(stored.key().map_or(&[], AsRef::as_ref));
        hasher.write(stored.payload());
        Self { offset: stored.offset, hash: hasher.finish() }
    }
}

impl Progress {
    /// Finished records that never ran, because an operator skipped them. Unlike other finished records, they may
    /// still have a dead letter, and earlier records of their groups may be unfinished.
    pub(crate) fn skipped(&self) -> BTreeSet<Offset> {
        let value = self.mark(SKIPPED).unwrap_or_default();
        let (mut rest, mut offset) = (&value[..], 0_u64);
        std::iter::from_fn(|| {
            offset = offset.checked_add(take_varint(&mut rest)?)?;
            Some(Offset::new(offset))
        })
        .collect()
    }

    pub(crate) fn with_skipped(&self, skipped: &BTreeSet<Offset>) -> Self {
        let (mut value, mut last) = (Vec::new(), 0);
        for offset in skipped {
            put_varint(&mut value, offset.get() - last);
            last = offset.get();
        }
        self.with_mark(SKIPPED, (!value.is_empty()).then(|| value.into()))
    }

    /// The records that the next owner reads to check the cursors of [isolated](Self::isolated) groups against its
    /// `tenant` and `ordering_key` functions, if there are any. Some are finished, and a few may be below
    /// [`next`](Self::next). Retention should keep them, or the cursors may be discarded.
    #[must_use]
    pub fn checked_records(&self) -> Option<Range<Offset>> {
        let KeyDigest { from, to, .. } = self.key_digest()?;
        // A writer that does not know the digest preserves it.
        self.isolated().map(|_| from..to)
    }

    pub(crate) fn key_digest(&self) -> Option<KeyDigest> {
        let value = self.mark(KEYS)?;
        let mut rest = &value[..];
        let from = take_varint(&mut rest)?;
        let to = from.checked_add(take_varint(&mut rest)?)?;
        let (sum, rest) = rest.split_first_chunk()?;
        let unfinished = rest.split_first_chunk().and_then(|(sum, mut ranges)| {
            let finished = match ranges {
                [] => self.done.clone(),
                _ => take_ranges(Offset::ZERO, &mut ranges)?,
            };
            Some(UnfinishedSum { finished, sum: u32::from_be_bytes(*sum) })
        });
        let (from, to) = (Offset::new(from), Offset::new(to));
        Some(KeyDigest { from, to, sum: u32::from_be_bytes(*sum), unfinished })
    }

    pub(crate) fn with_key_digest(&self, digest: Option<KeyDigest>) -> Self {
        let encode = |KeyDigest { from, to, sum, unfinished }| {
            let mut value = Vec::new();
            put_varint(&mut value, from.get());
            put_varint(&mut value, to.get() - from.get());
            value.extend(sum.to_be_bytes());
            if let Some(UnfinishedSum { finished, sum }) = unfinished {
                value.extend(sum.to_be_bytes());
                if finished != self.done {
                    Self::with_done(Offset::ZERO, finished).put_ranges(&mut value);
                }
            }
            value.into()
        };
        self.with_mark(KEYS, digest.map(encode))
    }

    /// Whether a subscription over several logs wrote it to two stores, and nothing else has changed it since.
    pub(crate) fn is_copied(&self) -> bool {
        self.mark(COPIED).is_some()
    }

    pub(crate) fn with_copied(&self, is_copied: bool) -> Self {
        self.with_mark(COPIED, is_copied.then(Bytes::new))
    }

    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        let value = self.mark(FINISHED)?;
        let mut rest = &value[..];
        let offset = Offset::new(take_varint(&mut rest)?);
        Some(Fingerprint { offset, hash: u64::from_be_bytes(*rest.first_chunk()?) })
    }

    pub(crate) fn with_fingerprint(&self, fingerprint: Option<Fingerprint>) -> Self {
        let encode = |Fingerprint { offset, hash }| {
            let mut value = Vec::new();
            put_varint(&mut value, offset.get());
            value.extend(hash.to_be_bytes());
            value.into()
        };
        self.with_mark(FINISHED, fingerprint.map(encode))
    }

    /// The progress that a seek replaced. Retired letters of the records that it covers must not be restored.
    pub(crate) fn left_by_seek(&self) -> Option<Self> {
        Self::from_bytes(&self.mark(LEFT)?).ok()
    }

    pub(crate) fn with_left_by_seek(&self, left: Option<&Self>) -> Self {
        self.with_mark(LEFT, left.map(|it| it.with_other_marks(&Bytes::new()).to_bytes().into()))
    }

    /// The epoch of the claim that committed the dead-letter checkpoints. Later claims have started no turn.
    pub(crate) fn committer(&self) -> Option<Epoch> {
        match Marks::from_bytes(&self.other_marks()).ok()?.checkpoints?.first()?.epoch {
            Epoch::LAST => Epoch::new(take_varint(&mut &self.mark(COMMITTER)?[..])?),
            epoch => real(epoch.get()).map_or(Some(epoch), Epoch::new),
        }
    }

    pub(crate) fn with_committer(&self, epoch: Option<Epoch>) -> Self {
        let value = epoch.map(|epoch| {
            let mut value = Vec::new();
            put_varint(&mut value, epoch.get());
            value.into()
        });
        self.with_mark(COMMITTER, value)
    }

    fn mark(&self, tag: u8) -> Option<Bytes> {
        Marks::from_bytes(&self.other_marks()).ok()?.others.remove(&tag)
    }

    /// Malformed marks stay as they are, so that the claim reports them.
    fn with_mark(&self, tag: u8, value: Option<Bytes>) -> Self {
        let marks = Marks::from_bytes(&self.other_marks()).ok();
        let Some(mut marks) = marks.filter(|it| it.others.get(&tag) != value.as_ref()) else {
            return self.clone();
        };
        marks.others.remove(&tag);
        marks.others.extend(value.map(|value| (tag, value)));
        self.with_other_marks(&marks.to_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Record, RoutingEpoch, Timestamp};

    #[test]
    fn the_progress_left_by_a_seek_is_stored_without_its_marks() {
        let left = Progress::at(Offset::new(2)).and([Offset::new(4)]);
        let marked = Progress::default().with_left_by_seek(Some(&left.with_copied(true)));
        let bytes = left.to_bytes();
        assert_eq!(marked.marks, [&[102, bytes.len() as u8][..], &bytes].concat());
        assert_eq!(marked.left_by_seek(), Some(left));
        assert_eq!(marked.with_left_by_seek(None), Progress::default());
    }

    #[test]
    fn a_digest_lists_the_finished_ranges_only_if_the_progress_has_others() {
        let [from, finished, to] = [5, 7, 9].map(Offset::new);
        let (with, without) = (Progress::at(from).and([finished]), Progress::at(from));
        let unfinished = Some(UnfinishedSum { finished: with.done.clone(), sum: 2 });
        let digest = KeyDigest { from, to, sum: 1, unfinished };
        for (progress, ranges) in [(with, &[][..]), (without, &[1, 7, 1][..])] {
            let marked = progress.with_key_digest(Some(digest.clone()));
            assert_eq!(marked.marks[2..], [&[5, 4, 0, 0, 0, 1, 0, 0, 0, 2][..], ranges].concat());
            assert_eq!(marked.key_digest().as_ref(), Some(&digest));
        }
    }

    #[test]
    fn a_fingerprint_is_stable() {
        let (offset, log_time) = (Offset::new(300), Timestamp::from_millis(7));
        let (routing, record) = (RoutingEpoch::FIRST, Record::new("key", "payload"));
        let found = Fingerprint::of(&Stored { offset, sequence: None, log_time, routing, record });
        let marked = Progress::default().with_fingerprint(Some(found));
        let hash = SipHasher13::new().hash(b"\0\0\0\0\0\0\0\x07keypayload");
        assert_eq!(marked.marks, [&[101, 10, 0xac, 2][..], &hash.to_be_bytes()].concat());
        assert_eq!(marked.fingerprint(), Some(found));
        assert_eq!(marked.with_fingerprint(None), Progress::default());
    }

    #[test]
    fn the_encoding_is_stable_and_each_mark_can_be_removed() {
        let open = Progress { marks: Bytes::from_static(&[1, 0]), ..Progress::default() };
        let skipped = [0, 300].map(Offset::new).into();
        let [from, to] = [5, 9].map(Offset::new);
        let digest = KeyDigest { from, to, sum: 0x0102_0304, unfinished: None };
        let all =
            open.with_copied(true).with_key_digest(Some(digest.clone())).with_skipped(&skipped);
        assert_eq!(all.marks[..], [1, 0, 6, 3, 0, 0xac, 2, 7, 6, 5, 4, 1, 2, 3, 4, 100, 0]);
        assert_eq!(
            (all.skipped(), all.key_digest(), all.is_copied()),
            (skipped, Some(digest), true)
        );
        assert_eq!(
            all.with_copied(false).with_key_digest(None).with_skipped(&BTreeSet::new()),
            open
        );
    }
}
