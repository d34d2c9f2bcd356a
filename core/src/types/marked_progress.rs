//! Reads and changes the [`Marks`] of a progress.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::ops::Range;

use bytes::Bytes;

use super::key_digest::StoredDigest;
use super::marks::GROWTH;
use super::{
    Continuation, Epoch, GrowthMark, HandoverMarks, KeyDigest, LogName, LogUuid, Marks, Offset,
    Progress, Timestamp,
};

impl Progress {
    /// The number of crashes during which the unfinished record at `offset` was running. A running member counts a
    /// crash before it starts a suspect, and removes it afterwards. Always 0 if every policy is `Stop`.
    #[must_use]
    pub fn crashes(&self, offset: Offset) -> u32 {
        self.decode_marks().suspects.get(&offset).copied().unwrap_or(0)
    }

    /// Whether a dead-letter log holds parked or cascaded groups of this partition. Their records count as finished.
    #[must_use]
    pub fn has_parked_groups(&self) -> bool {
        !self.decode_marks().letters.is_empty()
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

    /// Its marks, other than the cursors. Malformed marks count as none.
    pub(crate) fn decode_marks(&self) -> Marks {
        Marks::from_bytes(&self.other_marks()).unwrap_or_default()
    }

    /// A copy with changed marks. Malformed marks stay as they are, so that the claim reports them.
    pub(crate) fn with_marks(&self, change: impl FnOnce(&mut Marks)) -> Self {
        let Ok(before) = Marks::from_bytes(&self.other_marks()) else { return self.clone() };
        let mut marks = before.clone();
        change(&mut marks);
        if marks == before { self.clone() } else { self.with_other_marks(&marks.to_bytes()) }
    }

    /// See [`Marks::skipped`].
    pub(crate) fn skipped(&self) -> BTreeSet<Offset> {
        self.decode_marks().skipped
    }

    pub(crate) fn with_skipped(&self, skipped: &BTreeSet<Offset>) -> Self {
        self.with_marks(|marks| marks.skipped.clone_from(skipped))
    }

    /// The checksum of the keys that the cursors of isolated groups depend on.
    pub(crate) fn key_digest(&self) -> Option<KeyDigest> {
        Some(self.decode_marks().key_digest?.resolve(&self.done))
    }

    pub(crate) fn with_key_digest(&self, digest: Option<KeyDigest>) -> Self {
        self.with_marks(|marks| {
            marks.key_digest = digest.map(|it| StoredDigest::new(it, &self.done));
        })
    }

    crate::internal! {
        /// The time until which an earlier owner may run turns that it has handed over. Not a public API.
        #[must_use]
        pub fn handed_over_until(&self) -> Option<Timestamp> {
            self.handovers().into_values().max()
        }
    }

    pub(crate) fn handovers(&self) -> HandoverMarks {
        self.decode_marks().handovers
    }

    /// Whether the last owner keeps the order when a Kafka topic gains partitions. Not a public API.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn follows_growth(&self) -> bool {
        self.growth().is_some()
    }

    /// Whether keys may have unfinished records in several partitions, because a Kafka topic has gained some and now
    /// has this many.
    #[must_use]
    pub fn is_growing(&self, partitions: NonZeroU32) -> bool {
        self.growth().is_some_and(|mark| mark.is_changing() || mark.count < partitions)
    }

    pub(crate) fn growth(&self) -> Option<GrowthMark> {
        self.decode_marks().growth
    }

    pub(crate) fn with_growth(&self, growth: Option<GrowthMark>) -> Self {
        self.with_marks(|marks| {
            marks.others.remove(&GROWTH);
            marks.growth = growth;
        })
    }

    /// A copy with padding instead of its growth mark, so that an executor reserves the size of any.
    pub(crate) fn with_room_for_growth(&self) -> Self {
        self.with_marks(|marks| {
            marks.others.insert(GROWTH, Bytes::from_static(&[0; GrowthMark::BYTES_MAX]));
            marks.growth = None;
        })
    }

    /// See [`Marks::left_by_seek`].
    pub(crate) fn left_by_seek(&self) -> Option<Self> {
        self.decode_marks().left_by_seek
    }

    /// Of the marks of `left`, only its cursors are kept.
    pub(crate) fn with_left_by_seek(&self, left: Option<&Self>) -> Self {
        self.with_marks(|marks| {
            marks.left_by_seek = left.map(|it| it.with_other_marks(&Bytes::new()));
        })
    }

    /// The epoch of the claim that committed the dead-letter checkpoints. Later claims have started no turn.
    pub(crate) fn committer(&self) -> Option<Epoch> {
        let marks = self.decode_marks();
        match marks.checkpoints?.first()?.continuation {
            Continuation::Epoch(epoch) | Continuation::Raised(epoch) => Some(epoch),
            Continuation::Reset => marks.committer,
        }
    }

    pub(crate) fn with_committer(&self, epoch: Option<Epoch>) -> Self {
        self.with_marks(|marks| marks.committer = epoch)
    }

    /// A copy that names a dead-letter log by its `current` identity instead of its `former` one.
    pub(crate) fn with_renamed_log(&self, former: Option<LogUuid>, current: LogUuid) -> Self {
        let Some(former) = former.map(LogName::from) else { return self.clone() };
        self.with_marks(|marks| {
            if marks.letters.remove(&former) {
                marks.letters.insert(current.into());
            }
            for checkpoint in marks.checkpoints.iter_mut().flatten().filter(|it| it.log == former) {
                checkpoint.log = current.into();
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use siphasher::sip::SipHasher13;

    use super::*;
    use crate::types::key_digest::UnfinishedSum;
    use crate::types::{Fingerprint, Record, RoutingEpoch, Stored, Timestamp};

    #[test]
    fn the_progress_left_by_a_seek_is_stored_without_its_marks() {
        let left = Progress::at(Offset::new(2)).and([Offset::new(4)]);
        let marked = Progress::default()
            .with_left_by_seek(Some(&left.with_marks(|marks| marks.is_copied = true)));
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
        let marked = Progress::default().with_marks(|marks| marks.fingerprint = Some(found));
        let hash = SipHasher13::new().hash(b"\0\0\0\0\0\0\0\x07keypayload");
        assert_eq!(marked.marks, [&[101, 10, 0xac, 2][..], &hash.to_be_bytes()].concat());
        assert_eq!(marked.decode_marks().fingerprint, Some(found));
        assert_eq!(marked.with_marks(|marks| marks.fingerprint = None), Progress::default());
    }

    #[test]
    fn the_encoding_is_stable_and_each_mark_can_be_removed() {
        let open = Progress { marks: Bytes::from_static(&[1, 0]), ..Progress::default() };
        let skipped = [0, 300].map(Offset::new).into();
        let [from, to] = [5, 9].map(Offset::new);
        let digest = KeyDigest { from, to, sum: 0x0102_0304, unfinished: None };
        let all = open
            .with_marks(|marks| marks.is_copied = true)
            .with_key_digest(Some(digest.clone()))
            .with_skipped(&skipped);
        assert_eq!(all.marks[..], [1, 0, 6, 3, 0, 0xac, 2, 7, 6, 5, 4, 1, 2, 3, 4, 100, 0]);
        assert_eq!(
            (all.skipped(), all.key_digest(), all.decode_marks().is_copied),
            (skipped, Some(digest), true)
        );
        assert_eq!(
            all.with_marks(|marks| marks.is_copied = false)
                .with_key_digest(None)
                .with_skipped(&BTreeSet::new()),
            open
        );
    }
}
