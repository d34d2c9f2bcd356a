//! The consumer state that is committed with the offsets of a partition.
//!
//! ```text
//! marks:     entries x (tag: u8 | length: varint | value), by ascending tag
//!   0 isolated     see `isolated.rs`                  the cursors of isolated groups, or a pointer (`overflow.rs`)
//!   1 open         (empty), or offset: varint         a claim started turns and has not shut down cleanly; the offset
//!                                                     is `crashed_below`, which earlier versions ignore and drop
//!   2 suspects     n x (gap: varint, crashes: varint) unfinished records, ascending; gap from the previous
//!   3 letters      n x u32, big endian                logs that hold groups of the partition, ascending
//!   4 checkpoints  n x checkpoint                     one per dead-letter log; see `checkpoint.rs`
//!   5 newest       n x newest                         one per checkpoint with unfinished dead letters
//!   6 skipped      n x (gap: varint)                  records that an operator skipped, ascending
//!   7 keys         see `key_digest.rs`                only beside cursors
//!   8 replays      n x replay                         one per checkpoint whose retired dead letters are being replayed
//! 100 copied       (empty)                            two stores have this progress
//! 101 finished     see `fingerprint.rs`               only in a custom store
//! 102 left         progress                           what a seek replaced during a replay of dead letters
//! 103 committer    epoch: varint                      the checkpoints' epoch before they were reset
//! 104 handovers    n x (epoch, seconds: varint)        claims whose turns ran on after a handoff; see `HandoverMarks`
//! 105 growth       see `growth_mark.rs`               the partition count of a Kafka topic, and a change of it
//! 255 reserved                                        added and removed by the Kafka backend
//! ```
//!
//! Unknown tags are preserved. Progress without marks means that the last owner shut down cleanly. A malformed value is
//! an error for tags 2 to 5 and 8, and counts as absent for the others.
//!
//! To add a mark, give it a tag, a field of [`Marks`], and a case in `write_entries` and `read_entry`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::key_digest::StoredDigest;
use super::progress::{put_varint, take_varint};
use super::{Checkpoint, Epoch, Fingerprint, GrowthMark, LogName, Offset, Progress, Timestamp};
use crate::{Error, ErrorKind};

const OPEN: u8 = 1;
const SUSPECTS: u8 = 2;
const LETTERS: u8 = 3;
const CHECKPOINTS: u8 = 4;
const NEWEST: u8 = 5;
const SKIPPED: u8 = 6;
const KEYS: u8 = 7;
const REPLAYS: u8 = 8;
const COPIED: u8 = 100;
const FINISHED: u8 = 101;
const LEFT: u8 = 102;
const COMMITTER: u8 = 103;
const HANDOVERS: u8 = 104;
pub(super) const GROWTH: u8 = 105;

/// The claims whose entries in the stored controls count, each with the time at which its turns are cancelled. That
/// time is stored in whole seconds.
pub(crate) type HandoverMarks = BTreeMap<Epoch, Timestamp>;

/// The decoded marks of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Marks {
    /// Turns were started, and no clean shutdown was recorded since.
    pub(crate) open: bool,
    /// The claim followed an unclean stop, at which records below this offset may have been running. Stored only if
    /// it is `open`.
    pub(crate) crashed_below: Option<Offset>,
    /// Records that may have crashed the process, with the number of crashes while each ran.
    pub(crate) suspects: BTreeMap<Offset, u32>,
    /// The logs that hold groups. A consumer that ignored one would let newer records overtake the
    /// held ones.
    pub(crate) letters: BTreeSet<LogName>,
    /// One for each dead-letter log of the writer. `None` if the writer keeps no checkpoints.
    pub(crate) checkpoints: Option<Vec<Checkpoint>>,
    /// Finished records that never ran, because an operator skipped them. Unlike other finished records, they may
    /// still have a dead letter, and earlier records of their groups may be unfinished.
    pub(crate) skipped: BTreeSet<Offset>,
    /// See [`Progress::key_digest`].
    pub(crate) key_digest: Option<StoredDigest>,
    /// A subscription over several logs wrote the progress to two stores, and nothing else has changed it since.
    pub(crate) is_copied: bool,
    pub(crate) fingerprint: Option<Fingerprint>,
    /// The progress that a seek replaced. Retired letters of the records that it covers must not be restored.
    pub(crate) left_by_seek: Option<Progress>,
    /// See [`Progress::committer`].
    pub(crate) committer: Option<Epoch>,
    pub(crate) handovers: HandoverMarks,
    pub(crate) growth: Option<GrowthMark>,
    /// Entries with unknown tags, and the room for `growth`.
    pub(crate) others: BTreeMap<u8, Bytes>,
}

impl Marks {
    /// An upper bound for the encoded size with this many suspects and dead-letter logs. It covers only
    /// `open`, `suspects` and `letters`.
    pub(crate) const fn bytes_max(suspects: usize, logs: usize) -> usize {
        let letters = if logs > 0 { 1 + 10 + 4 * logs } else { 0 };
        2 + 1 + 10 + 15 * suspects + letters
    }

    /// The most [`suspects_bytes`](Self::suspects_bytes) that fit beside `crashed_below` into the
    /// [`bytes_max`](Self::bytes_max) of this many suspects.
    pub(crate) const fn suspects_bytes_max(suspects: usize) -> usize {
        (15 * suspects).saturating_sub(10)
    }

    pub(crate) fn suspects_bytes(&self) -> usize {
        self.encode_suspects().len()
    }

    fn encode_suspects(&self) -> Vec<u8> {
        let (mut value, mut last) = (Vec::new(), 0);
        for (offset, crashes) in &self.suspects {
            put_varint(&mut value, offset.get() - last);
            put_varint(&mut value, u64::from(*crashes));
            last = offset.get();
        }
        value
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut entries = self.others.clone();
        self.write_entries(&mut entries);
        let mut out = Vec::new();
        for (tag, value) in entries {
            out.push(tag);
            put_varint(&mut out, value.len() as u64);
            out.extend_from_slice(&value);
        }
        out.into()
    }

    /// # Errors
    /// [`ErrorKind::Corrupt`] if the bytes are malformed.
    pub(crate) fn from_bytes(bytes: &Bytes) -> Result<Self, Error> {
        Self::read(bytes).ok_or_else(|| {
            Error::new(ErrorKind::Corrupt, "decode progress").with_hint(
                "the stored marks are truncated or malformed; restore or reset the progress",
            )
        })
    }

    fn read(bytes: &Bytes) -> Option<Self> {
        let (mut marks, mut rest) = (Self::default(), &bytes[..]);
        while let Some((tag, behind)) = rest.split_first() {
            rest = behind;
            let length = usize::try_from(take_varint(&mut rest)?).ok()?;
            let (value, behind) = rest.split_at_checked(length)?;
            rest = behind;
            marks.read_entry(*tag, value)?;
        }
        Some(marks)
    }

    fn write_entries(&self, entries: &mut BTreeMap<u8, Bytes>) {
        let mut put = |tag, value: Vec<u8>| _ = entries.insert(tag, value.into());
        if self.open {
            put(OPEN, varints(self.crashed_below.map(Offset::get)));
        }
        if !self.suspects.is_empty() {
            put(SUSPECTS, self.encode_suspects());
        }
        if !self.letters.is_empty() {
            put(LETTERS, self.letters.iter().flat_map(|name| name.0.to_be_bytes()).collect());
        }
        if !self.skipped.is_empty() {
            put(SKIPPED, encode_gaps(&self.skipped));
        }
        if let Some(digest) = &self.key_digest {
            put(KEYS, digest.to_bytes());
        }
        if self.is_copied {
            put(COPIED, Vec::new());
        }
        if let Some(fingerprint) = self.fingerprint {
            put(FINISHED, fingerprint.to_bytes());
        }
        if let Some(left) = &self.left_by_seek {
            put(LEFT, left.to_bytes());
        }
        if let Some(epoch) = self.committer {
            put(COMMITTER, varints([epoch.get()]));
        }
        if !self.handovers.is_empty() {
            let seconds =
                |at: &Timestamp| u64::try_from(at.as_millis()).unwrap_or(0).div_ceil(1000);
            let numbers = self.handovers.iter().flat_map(|(epoch, at)| [epoch.get(), seconds(at)]);
            put(HANDOVERS, varints(numbers));
        }
        if let Some(growth) = self.growth {
            put(GROWTH, growth.to_bytes());
        }
        // This must be last: an empty list matters only beside other marks, where it distinguishes this writer from an
        // older one.
        if let Some(all) = &self.checkpoints
            && (!all.is_empty() || !entries.is_empty())
        {
            write_checkpoints(all, entries);
        }
    }

    /// Returns `None` if the value is malformed, and the marks are unusable without it.
    fn read_entry(&mut self, tag: u8, mut value: &[u8]) -> Option<()> {
        match tag {
            OPEN => {
                self.open = true;
                self.crashed_below = take_varint(&mut value).map(Offset::new);
            }
            SUSPECTS => self.suspects = read_suspects(value)?,
            LETTERS => self.letters = read_letters(value)?,
            CHECKPOINTS => self.checkpoints = Some(Checkpoint::read_all(value)?),
            NEWEST => {
                Checkpoint::read_newest(
                    value,
                    self.checkpoints.as_deref_mut().unwrap_or_default(),
                )?;
            }
            REPLAYS => {
                Checkpoint::read_replays(
                    value,
                    self.checkpoints.as_deref_mut().unwrap_or_default(),
                )?;
            }
            SKIPPED => self.skipped = read_gaps(value),
            KEYS => self.key_digest = StoredDigest::read(value),
            COPIED => self.is_copied = true,
            FINISHED => self.fingerprint = Fingerprint::read(value),
            LEFT => self.left_by_seek = Progress::from_bytes(value).ok(),
            COMMITTER => self.committer = take_varint(&mut value).and_then(Epoch::new),
            HANDOVERS => {
                self.handovers = std::iter::from_fn(|| take_handover(&mut value)).collect();
            }
            GROWTH => {
                self.growth = GrowthMark::read(value);
                match self.growth {
                    Some(_) => self.others.remove(&tag),
                    None => self.others.insert(tag, Bytes::copy_from_slice(value)),
                };
            }
            _ => _ = self.others.insert(tag, Bytes::copy_from_slice(value)),
        }
        Some(())
    }
}

fn write_checkpoints(all: &[Checkpoint], entries: &mut BTreeMap<u8, Bytes>) {
    let (mut checkpoints, mut newest, mut replays) = (Vec::new(), Vec::new(), Vec::new());
    for checkpoint in all {
        checkpoint.write(&mut checkpoints);
        checkpoint.write_newest(&mut newest);
        checkpoint.write_replay(&mut replays);
    }
    entries.insert(CHECKPOINTS, checkpoints.into());
    if !newest.is_empty() {
        entries.insert(NEWEST, newest.into());
    }
    if !replays.is_empty() {
        entries.insert(REPLAYS, replays.into());
    }
}

fn varints(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut value = Vec::new();
    for number in numbers {
        put_varint(&mut value, number);
    }
    value
}

fn encode_gaps(offsets: &BTreeSet<Offset>) -> Vec<u8> {
    let (mut value, mut last) = (Vec::new(), 0);
    for offset in offsets {
        put_varint(&mut value, offset.get() - last);
        last = offset.get();
    }
    value
}

fn read_gaps(mut value: &[u8]) -> BTreeSet<Offset> {
    let (mut offsets, mut last) = (BTreeSet::new(), 0_u64);
    while let Some(offset) = take_varint(&mut value).and_then(|gap| last.checked_add(gap)) {
        offsets.insert(Offset::new(offset));
        last = offset;
    }
    offsets
}

fn read_suspects(mut value: &[u8]) -> Option<BTreeMap<Offset, u32>> {
    let (mut suspects, mut offset) = (BTreeMap::new(), 0_u64);
    while !value.is_empty() {
        offset = offset.checked_add(take_varint(&mut value)?)?;
        suspects.insert(Offset::new(offset), u32::try_from(take_varint(&mut value)?).ok()?);
    }
    Some(suspects)
}

fn take_handover(value: &mut &[u8]) -> Option<(Epoch, Timestamp)> {
    let epoch = Epoch::new(take_varint(value)?)?;
    let millis = i64::try_from(take_varint(value)?.saturating_mul(1000)).unwrap_or(i64::MAX);
    Some((epoch, Timestamp::from_millis(millis)))
}

fn read_letters(value: &[u8]) -> Option<BTreeSet<LogName>> {
    let (names, rest) = value.as_chunks();
    let names = names.iter().map(|name| LogName(u32::from_be_bytes(*name)));
    rest.is_empty().then(|| names.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Marks {
        let suspects = [(0, 1), (7, 300), (u64::MAX, u32::MAX)];
        let suspects = suspects.map(|(offset, deaths)| (Offset::new(offset), deaths)).into();
        let letters = [LogName(7), LogName(u32::MAX)].into();
        Marks { open: true, suspects, letters, ..Marks::default() }
    }

    #[test]
    fn survive_a_round_trip_and_no_marks_are_no_bytes() {
        for marks in [Marks::default(), sample(), Marks { open: false, ..sample() }] {
            assert_eq!(Marks::from_bytes(&marks.to_bytes()).unwrap(), marks);
        }
        assert!(Marks::default().to_bytes().is_empty());
    }

    #[test]
    fn an_earlier_crash_is_stored_in_the_open_mark() {
        let crashed_below = Some(Offset::new(300));
        let marks = Marks { open: true, crashed_below, ..Marks::default() };
        assert_eq!(marks.to_bytes()[..], [1, 2, 0xac, 2]);
        assert_eq!(Marks::from_bytes(&marks.to_bytes()).unwrap(), marks);
        assert!(Marks { open: false, ..marks }.to_bytes().is_empty());
    }

    #[test]
    fn a_handover_is_stored_with_its_end_in_whole_seconds() {
        let at = |millis| HandoverMarks::from([(Epoch::FIRST, Timestamp::from_millis(millis))]);
        let bytes = Marks { handovers: at(299_001), ..Marks::default() }.to_bytes();
        assert_eq!(bytes[..], [104, 3, 1, 0xac, 2]);
        assert_eq!(Marks::from_bytes(&bytes).unwrap().handovers, at(300_000));
    }

    #[test]
    fn what_others_have_marked_is_kept() {
        let theirs = [150, 2, 0xff, 0, 200, 0];
        let bytes = [&theirs[..], &sample().to_bytes()].concat().into();
        let marks = Marks::from_bytes(&bytes).unwrap();
        assert_eq!((marks.open, marks.suspects.len()), (true, 3));
        let closed = Marks { others: marks.others, ..Marks::default() };
        assert_eq!(closed.to_bytes(), &theirs[..]);
    }

    #[test]
    fn cut_marks_are_corrupt() {
        let bytes = sample().to_bytes();
        // A cut between two entries leaves valid marks.
        let whole = [2, bytes.len() - 10];
        for cut in (1..bytes.len()).filter(|cut| !whole.contains(cut)) {
            let error = Marks::from_bytes(&bytes.slice(..cut)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{cut}");
        }
    }

    #[test]
    fn no_marks_are_longer_than_their_bound() {
        let far = |n: u64| (Offset::new(n << 57), u32::MAX);
        for count in [0, 1, 60, 128] {
            let suspects = (0..count).map(far).collect();
            let marks = Marks { suspects, ..sample() };
            assert!(marks.to_bytes().len() <= Marks::bytes_max(count as usize, 2), "{count}");
        }
    }
}
