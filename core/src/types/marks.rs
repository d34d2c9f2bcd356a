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
//! 6, 7, 100-103    see `extra_marks.rs`
//!   8 replays      n x replay                         one per checkpoint whose retired dead letters are being replayed
//! 255 reserved                                        added and removed by the Kafka backend
//! ```
//!
//! Unknown tags are preserved. Progress without marks means that the last owner shut down cleanly.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::progress::{put_varint, take_varint};
use super::{Checkpoint, LogName, LogUuid, Offset, Progress};
use crate::{Error, ErrorKind};

const OPEN: u8 = 1;
const SUSPECTS: u8 = 2;
const LETTERS: u8 = 3;
const CHECKPOINTS: u8 = 4;
const NEWEST: u8 = 5;
const REPLAYS: u8 = 8;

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
    /// Entries with unknown tags.
    pub(crate) others: BTreeMap<u8, Bytes>,
}

impl Marks {
    /// An upper bound for the encoded size with this many suspects and dead-letter logs, excluding
    /// checkpoints, unknown entries and `crashed_below`.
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
        if self.open {
            let mut value = Vec::new();
            if let Some(below) = self.crashed_below {
                put_varint(&mut value, below.get());
            }
            entries.insert(OPEN, value.into());
        }
        if !self.suspects.is_empty() {
            entries.insert(SUSPECTS, self.encode_suspects().into());
        }
        if !self.letters.is_empty() {
            let names = self.letters.iter().flat_map(|name| name.0.to_be_bytes());
            entries.insert(LETTERS, names.collect());
        }
        // An empty list matters only beside other marks, where it distinguishes this writer from an older one.
        if let Some(all) =
            self.checkpoints.as_ref().filter(|all| !entries.is_empty() || !all.is_empty())
        {
            let mut value = Vec::new();
            all.iter().for_each(|checkpoint| checkpoint.write(&mut value));
            entries.insert(CHECKPOINTS, value.into());
            let mut value = Vec::new();
            all.iter().for_each(|checkpoint| checkpoint.write_newest(&mut value));
            entries.extend((!value.is_empty()).then(|| (NEWEST, value.into())));
            let mut value = Vec::new();
            all.iter().for_each(|checkpoint| checkpoint.write_replay(&mut value));
            entries.extend((!value.is_empty()).then(|| (REPLAYS, value.into())));
        }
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
            match *tag {
                OPEN => {
                    marks.open = true;
                    marks.crashed_below = take_varint(&mut &*value).map(Offset::new);
                }
                SUSPECTS => marks.suspects = read_suspects(value)?,
                LETTERS => marks.letters = read_letters(value)?,
                CHECKPOINTS => marks.checkpoints = Some(Checkpoint::read_all(value)?),
                NEWEST => {
                    let all = marks.checkpoints.as_deref_mut().unwrap_or_default();
                    Checkpoint::read_newest(value, all)?;
                }
                REPLAYS => {
                    let all = marks.checkpoints.as_deref_mut().unwrap_or_default();
                    Checkpoint::read_replays(value, all)?;
                }
                other => _ = marks.others.insert(other, bytes.slice_ref(value)),
            }
        }
        Some(marks)
    }
}

impl Progress {
    /// The number of crashes during which the unfinished record at `offset` was running. A running member counts a
    /// crash before it starts a suspect, and removes it afterwards. Always 0 if every policy is `Stop`.
    #[must_use]
    pub fn crashes(&self, offset: Offset) -> u32 {
        Marks::read(&self.marks).and_then(|marks| marks.suspects.get(&offset).copied()).unwrap_or(0)
    }

    /// A copy that names a dead-letter log by its `current` identity instead of its `former` one.
    pub(crate) fn with_renamed_log(&self, former: Option<LogUuid>, current: LogUuid) -> Self {
        let mut renamed = self.clone();
        let Some(former) = former.map(LogName::from) else { return renamed };
        let Some(mut marks) = Marks::read(&self.marks) else { return renamed };
        let mut is_named = marks.letters.remove(&former);
        marks.letters.extend(is_named.then(|| LogName::from(current)));
        for checkpoint in marks.checkpoints.iter_mut().flatten().filter(|it| it.log == former) {
            (checkpoint.log, is_named) = (current.into(), true);
        }
        if is_named {
            renamed.marks = marks.to_bytes();
        }
        renamed
    }

    /// Whether a dead-letter log holds parked or cascaded groups of this partition. Their records count as finished.
    #[must_use]
    pub fn has_parked_groups(&self) -> bool {
        Marks::read(&self.marks).is_some_and(|marks| !marks.letters.is_empty())
    }
}

fn read_suspects(mut value: &[u8]) -> Option<BTreeMap<Offset, u32>> {
    let (mut suspects, mut offset) = (BTreeMap::new(), 0_u64);
    while !value.is_empty() {
        offset = offset.checked_add(take_varint(&mut value)?)?;
        suspects.insert(Offset::new(offset), u32::try_from(take_varint(&mut value)?).ok()?);
    }
    Some(suspects)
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
    fn what_others_have_marked_is_kept() {
        let theirs = [100, 2, 0xff, 0, 200, 0];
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
