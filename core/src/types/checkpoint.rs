//! What committed progress records about a dead-letter log.
//!
//! ```text
//! checkpoint: log: u32, big endian | epoch | partition | oldest + 1 | oldest_held + 1
//! newest:     log: u32, big endian | offset
//! replay:     log: u32, big endian | epoch | from | to | claimed
//! ```
//!
//! All fields after the first are varints, and 0 stands for no oldest offset.

use std::fmt;

use super::progress::{put_varint, take_varint};
use super::{Epoch, LogUuid, Offset, Partition};

/// Links the progress of a source partition to its dead letters in one log. The next claim compares the two
/// to detect a reset of the progress and a loss of dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) log: LogName,
    pub(crate) continuation: Continuation,
    /// The partition of the dead-letter log that stores the dead letters.
    pub(crate) partition: Partition,
    pub(crate) oldest: Oldest,
    /// The last dead letter of a held group, or of any group if none is held. A restored or truncated log lacks it.
    pub(crate) newest: Option<Offset>,
    pub(crate) replay: Option<Replay>,
}

/// Which dead letters continue the progress, so that their source records count as finished. It is stored as one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuation {
    /// Those from the claim that committed it on. The progress already accounts for those of older epochs.
    Epoch(Epoch),
    /// None, because the progress was moved, as by a seek. Stored as [`Epoch::LAST`].
    Reset,
    /// As `Epoch` for a reader that can use the cursors beside it, and as `Reset` for any other. Stored with a high bit
    /// set; see `raised_epochs.rs`.
    Raised(Epoch),
}

impl Continuation {
    const RAISED_BIT: u64 = 1 << 52;
    /// Only lower epochs are raised, so that the result is never [`Epoch::LAST`].
    const RAISABLE_BELOW: u64 = Self::RAISED_BIT / 2;

    pub(crate) fn from_stored(stored: Epoch) -> Self {
        match Epoch::new(stored.get() ^ Self::RAISED_BIT) {
            _ if stored == Epoch::LAST => Self::Reset,
            Some(real) if real.get() < Self::RAISABLE_BELOW => Self::Raised(real),
            _ => Self::Epoch(stored),
        }
    }

    /// Unless it is `Epoch`, this is above the epoch of every dead letter.
    pub(crate) fn stored(self) -> Epoch {
        match self {
            Self::Epoch(epoch) => epoch,
            Self::Reset => Epoch::LAST,
            Self::Raised(epoch) => {
                Epoch::new(epoch.get() | Self::RAISED_BIT).unwrap_or(Epoch::LAST)
            }
        }
    }

    /// Returns `None` if it cannot be raised.
    pub(super) const fn raised(self) -> Option<Self> {
        match self {
            Self::Epoch(epoch) if epoch.get() < Self::RAISABLE_BELOW => Some(Self::Raised(epoch)),
            _ => None,
        }
    }

    /// Returns `None` if it is not raised.
    pub(super) const fn lowered(self) -> Option<Self> {
        match self {
            Self::Raised(epoch) => Some(Self::Epoch(epoch)),
            _ => None,
        }
    }
}

/// Dead letters were retired because their source records are delivered again, and the progress has not passed all of
/// those yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    /// The source offsets that it has yet to pass.
    pub(crate) from: Offset,
    pub(crate) to: Offset,
    /// The offset of the record that starts the claim. The `retired` records after it list those dead letters.
    pub(crate) claimed: Offset,
}

impl Replay {
    /// What is left once every record below `next` is finished.
    pub(crate) fn after(self, next: Offset) -> Option<Self> {
        (next < self.to).then(|| Self { from: self.from.max(next), ..self })
    }

    /// Joins two replays of one claim.
    pub(crate) fn and(self, other: Self) -> Self {
        Self { from: self.from.min(other.from), to: self.to.max(other.to), ..self }
    }
}

/// Where the unfinished dead letters of a source partition start in their log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Oldest {
    pub(crate) any: Option<Offset>,
    /// Among parked and cascaded groups.
    pub(crate) held: Option<Offset>,
}

impl Oldest {
    /// Includes a group whose dead letters start at `first`.
    pub(crate) fn with(self, first: Offset, is_held: bool) -> Self {
        let lower = |oldest: Option<Offset>| Some(oldest.map_or(first, |oldest| oldest.min(first)));
        Self { any: lower(self.any), held: if is_held { lower(self.held) } else { self.held } }
    }
}

impl Checkpoint {
    /// The longest encoding, including `newest` and the head of its mark.
    pub(crate) const BYTES_MAX: usize = (4 + 10 + 5 + 10 + 10) + (2 + 4 + 10);

    /// Whether records of its replay are skipped if progress that is stored at `next` continues at `to`.
    pub(crate) fn abandons_replay(&self, next: Offset, to: Offset) -> bool {
        self.unfinished_replay(next).is_some_and(|replay| replay.from < to)
    }

    /// What is left of its replay, in progress that is stored at `next`.
    pub(crate) fn unfinished_replay(&self, next: Offset) -> Option<Replay> {
        // Unless a seek has set `next`, the records below it have run.
        if self.continuation == Continuation::Reset {
            self.replay
        } else {
            self.replay?.after(next)
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.log.0.to_be_bytes());
        put_varint(out, self.continuation.stored().get());
        put_varint(out, self.partition.get().into());
        for offset in [self.oldest.any, self.oldest.held] {
            put_varint(out, offset.map_or(0, |offset| offset.after().get()));
        }
    }

    pub(super) fn write_newest(&self, out: &mut Vec<u8>) {
        if let Some(newest) = self.newest {
            out.extend_from_slice(&self.log.0.to_be_bytes());
            put_varint(out, newest.get());
        }
    }

    pub(super) fn read_newest(mut bytes: &[u8], all: &mut [Self]) -> Option<()> {
        while let Some((log, rest)) = bytes.split_first_chunk() {
            bytes = rest;
            let newest = Offset::new(take_varint(&mut bytes)?);
            if let Some(checkpoint) = all.iter_mut().find(|it| it.log.0.to_be_bytes() == *log) {
                checkpoint.newest = Some(newest);
            }
        }
        bytes.is_empty().then_some(())
    }

    pub(super) fn write_replay(&self, out: &mut Vec<u8>) {
        if let Some(Replay { from, to, claimed }) = self.replay {
            out.extend_from_slice(&self.log.0.to_be_bytes());
            for number in [self.continuation.stored().get(), from.get(), to.get(), claimed.get()] {
                put_varint(out, number);
            }
        }
    }

    pub(super) fn read_replays(mut bytes: &[u8], all: &mut [Self]) -> Option<()> {
        while let Some((log, rest)) = bytes.split_first_chunk() {
            bytes = rest;
            let epoch = take_varint(&mut bytes)?;
            let mut offset = || take_varint(&mut bytes).map(Offset::new);
            let replay = Replay { from: offset()?, to: offset()?, claimed: offset()? };
            // An older version carries the mark into a later epoch without updating it.
            let is_of = |it: &&mut Self| {
                (it.log.0.to_be_bytes(), it.continuation.stored().get()) == (*log, epoch)
            };
            if let Some(checkpoint) = all.iter_mut().find(is_of) {
                checkpoint.replay = Some(replay);
            }
        }
        bytes.is_empty().then_some(())
    }

    pub(super) fn read_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        while let Some((log, rest)) = bytes.split_first_chunk() {
            bytes = rest;
            let log = LogName(u32::from_be_bytes(*log));
            let continuation = Continuation::from_stored(Epoch::new(take_varint(&mut bytes)?)?);
            let partition = Partition::new(take_varint(&mut bytes)?.try_into().ok()?);
            let mut offset = || Some(take_varint(&mut bytes)?.checked_sub(1).map(Offset::new));
            let oldest = Oldest { any: offset()?, held: offset()? };
            all.push(Self { log, continuation, partition, oldest, newest: None, replay: None });
        }
        bytes.is_empty().then_some(all)
    }
}

/// The short name of a dead-letter log: the first 32 bits of its [`LogUuid`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogName(pub(super) u32);

impl From<LogUuid> for LogName {
    fn from(uuid: LogUuid) -> Self {
        Self((uuid.as_u128() >> 96) as u32)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}…", self.0)
    }
}

impl fmt::Debug for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_continuation_has_its_stored_epoch() {
        let epoch = |number| Epoch::new(number).unwrap();
        let highest_raisable = (1 << 51) - 1;
        for (continuation, stored) in [
            (Continuation::Epoch(epoch(7)), 7),
            (Continuation::Epoch(epoch(3 << 51)), 3 << 51),
            (Continuation::Raised(epoch(7)), (1 << 52) + 7),
            (Continuation::Raised(epoch(highest_raisable)), (1 << 52) + highest_raisable),
            (Continuation::Reset, (1 << 53) - 1),
        ] {
            assert_eq!(continuation.stored(), epoch(stored));
            assert_eq!(Continuation::from_stored(epoch(stored)), continuation);
        }
        assert_eq!(Continuation::Epoch(epoch(highest_raisable + 1)).raised(), None);
    }

    #[test]
    fn the_encoding_is_stable_and_truncation_is_detected() {
        let checkpoint = Checkpoint {
            log: LogName(0x0102_0304),
            continuation: Continuation::Epoch(Epoch::new(300).unwrap()),
            partition: Partition::new(7),
            oldest: Oldest::default().with(Offset::ZERO, false),
            newest: None,
            replay: None,
        };
        let mut bytes = Vec::new();
        checkpoint.write(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 0xac, 2, 7, 1, 0]);
        assert_eq!(Checkpoint::read_all(&bytes.repeat(2)), Some(vec![checkpoint; 2]));
        for length in 1..bytes.len() {
            assert_eq!(Checkpoint::read_all(&bytes[..length]), None, "{length}");
        }
        let with_newest = Checkpoint { newest: Some(Offset::new(8)), ..checkpoint };
        let (mut bytes, mut read) = (Vec::new(), [checkpoint]);
        with_newest.write_newest(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 8]);
        assert_eq!((Checkpoint::read_newest(&bytes, &mut read), read), (Some(()), [with_newest]));

        let [from, to, claimed] = [3, 9, 1].map(Offset::new);
        let replaying = Checkpoint { replay: Some(Replay { from, to, claimed }), ..checkpoint };
        let later = Checkpoint { continuation: Continuation::Reset, ..checkpoint };
        let (mut bytes, mut read) = (Vec::new(), [later, checkpoint]);
        replaying.write_replay(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 0xac, 2, 3, 9, 1]);
        assert_eq!(
            (Checkpoint::read_replays(&bytes, &mut read), read),
            (Some(()), [later, replaying])
        );
    }
}
