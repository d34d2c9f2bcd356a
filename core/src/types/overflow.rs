//! The small progress that a store gets in place of one that is in an overflow log.
//!
//! It has the form of [isolated progress](super::isolated) without cursors, under an `ordering` that no consumer has.
//! A consumer that does not follow the pointer therefore discards the mark, and repeats from `next`.
//!
//! ```text
//! value:   2: u32 | next: varint | 0: u8 | others | covered: varint | pointer
//! pointer: partition: u32 | index: u64 | checksum: u64 | end: u64
//! ```
//!
//! `others` equals the enclosing progress, whose only finished ranges are the skipped records.

use bytes::Bytes;

use super::isolated::{TAG, checksum};
use super::progress::put_varint;
use super::{Continuation, KeyDigest, Marks, Offset, Partition, Progress};

/// Record keys have 0 or 1, and key extractors 4 or more.
const ORDERING: u32 = 2;

/// Where the overflow log has the whole progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OverflowPointer {
    pub(crate) partition: Partition,
    /// The record that lists the chunks, and its checksum.
    pub(crate) index: Offset,
    pub(crate) checksum: u64,
    /// Its [`Progress::end`], by which backends detect a truncated source log.
    pub(crate) end: Offset,
}

impl OverflowPointer {
    /// The most that progress with a pointer needs, with this many dead-letter logs and no skipped records.
    pub(crate) const fn progress_bytes_max(logs: usize) -> usize {
        128 * (1 + logs)
    }
}

impl Progress {
    /// The pointer, unless there is none or another writer has changed the offsets since.
    pub(crate) fn overflow(&self) -> Option<OverflowPointer> {
        let value = self.split_marks()?.0.strip_prefix(&ORDERING.to_be_bytes())?;
        let (partition, rest) = value.strip_prefix(&self.as_others()[..])?.split_first_chunk()?;
        let (&[index, checksum, end], []) = rest.as_chunks() else { return None };
        Some(OverflowPointer {
            partition: Partition::new(u32::from_be_bytes(*partition)),
            index: Offset::new(u64::from_be_bytes(index)),
            checksum: u64::from_be_bytes(checksum),
            end: Offset::new(u64::from_be_bytes(end)),
        })
    }

    /// What to commit in its place, if that fits into `bytes_max`.
    pub(crate) fn replaced_by(&self, pointer: OverflowPointer, bytes_max: usize) -> Option<Self> {
        let skipped = self.skipped();
        let offsets =
            Self::at(self.next).and(skipped.iter().copied().filter(|it| self.covers(*it)));
        let mut value = [&ORDERING.to_be_bytes()[..], &offsets.as_others()].concat();
        value.extend(pointer.partition.get().to_be_bytes());
        for number in [pointer.index.get(), pointer.checksum, pointer.end.get()] {
            value.extend(number.to_be_bytes());
        }
        let mut mark = vec![TAG];
        put_varint(&mut mark, 4 + value.len() as u64);
        let small =
            Self { marks: [&mark[..], &checksum(&value), &value].concat().into(), ..offsets };
        let plain = self.for_repeat();
        // Retention of the source log needs its offsets.
        let digest = self.key_digest().map(|it| KeyDigest { unfinished: None, ..it });
        let (checked, all) =
            (plain.with_key_digest(digest).marks, plain.with_key_digest(None).marks);
        // The overflow log has every mark. Without it, only these are needed to keep order.
        let Marks { open, letters, checkpoints, handovers, growth, .. } =
            Marks::from_bytes(&all).ok()?;
        let least = Marks { open, letters, checkpoints, handovers, ..Marks::default() };
        let needed = Marks { growth, ..least.clone() }.to_bytes();
        let with = |marks: &Bytes| {
            small.with_other_marks(marks).with_skipped(&skipped).with_committer(self.committer())
        };
        [checked, all, needed, least.to_bytes()]
            .iter()
            .map(with)
            .find(|it| it.to_bytes().len() <= bytes_max)
    }

    /// A copy without cursors or a pointer, from which a claim continues as it does after a seek.
    ///
    /// The records of old dead letters are then uncovered, and run again. A claim that absorbed the newer letters of
    /// their groups would pass them.
    pub(crate) fn for_repeat(&self) -> Self {
        let mut plain = self.without_cursors();
        if let Ok(mut marks) = Marks::from_bytes(&plain.marks) {
            for checkpoint in marks.checkpoints.iter_mut().flatten() {
                checkpoint.continuation = Continuation::Reset;
            }
            plain.marks = marks.to_bytes();
        }
        plain.with_committer(self.committer())
    }

    /// The part of the mark between `ordering` and the pointer.
    fn as_others(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.next.get());
        out.push(0);
        out.extend(Self::with_done(self.next, self.done.clone()).to_bytes());
        put_varint(&mut out, self.done.covered());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Checkpoint, Epoch, LogName, Oldest, Replay};

    const POINTER: OverflowPointer = OverflowPointer {
        partition: Partition::new(1),
        index: Offset::new(2),
        checksum: 3,
        end: Offset::new(31),
    };

    #[test]
    fn a_pointer_reads_as_isolated_progress_that_covers_only_skipped_records() {
        let whole = Progress::at(Offset::new(10)).and([20, 30].map(Offset::new));
        let small = whole.with_skipped(&[Offset::new(20)].into()).replaced_by(POINTER, 99).unwrap();
        let pointer = [&[0, 0, 0, 1][..], &[2, 3, 31].map(u64::to_be_bytes).concat()].concat();
        let value = [&[0, 0, 0, 2, 10, 0, 1, 10, 1, 10, 1, 1][..], &pointer].concat();
        assert_eq!(small.marks, [&[0, 44][..], &checksum(&value), &value, &[6, 1, 20]].concat());
        assert_eq!((small.overflow(), small.end()), (Some(POINTER), whole.end()));
        let isolated = small.isolated().unwrap();
        assert!(isolated.cursors.is_empty() && !isolated.uses_record_keys());
        assert_eq!(isolated.others, Progress::at(whole.next).and([Offset::new(20)]));
        // Neither a writer that preserves the mark nor one that rewrites it leaves a pointer.
        assert_eq!(small.and([Offset::new(12)]).overflow(), None);
        assert_eq!(small.and_records([(Offset::new(12), None)], None).overflow(), None);
    }

    #[test]
    fn the_marks_of_parked_groups_fit_at_any_offset() {
        let (far, log) = (Offset::new(1 << 63), LogName(7));
        let checkpoint = Checkpoint {
            log,
            continuation: Continuation::Epoch(Epoch::FIRST),
            partition: Partition::new(u32::MAX),
            oldest: Oldest::default().with(far, true),
            newest: Some(far),
            replay: Some(Replay { from: far, to: far, claimed: far }),
        };
        let marks = |continuation, suspects| Marks {
            open: true,
            suspects: (0..suspects).map(|at| (Offset::new(at), 1)).collect(),
            letters: [log].into(),
            checkpoints: Some(vec![Checkpoint { continuation, ..checkpoint }]),
            ..Marks::default()
        };
        for (suspects, kept) in [(1, 1), (128, 0)] {
            let whole = Progress {
                marks: marks(checkpoint.continuation, suspects).to_bytes(),
                ..Progress::at(far)
            };
            let small = whole.replaced_by(POINTER, OverflowPointer::progress_bytes_max(1)).unwrap();
            let committer = [103, 1, Epoch::FIRST.get() as u8];
            assert_eq!(
                small.other_marks(),
                [&marks(Continuation::Reset, kept).to_bytes()[..], &committer].concat()
            );
            assert_eq!(small.committer(), Some(Epoch::FIRST));
        }
    }
}
