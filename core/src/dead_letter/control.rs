//! Encodes and decodes the control records that are stored between dead letters.

use std::fmt::Write as _;

use bytes::Bytes;

use super::letter::{Fields, LETTER_HEADER, SUBSCRIPTION_HEADER, offset_of, text_of};
use crate::store::Key;
use crate::types::{Epoch, GroupKey, Headers, LetterKind, Offset, Ranges, Record, Stored};

/// A change to the dead-letter state of one source partition. Offsets refer to the dead-letter log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlRecord {
    /// A member owns the partition from here on. Later writes of older epochs are ignored.
    Claimed { epoch: Epoch },
    /// Loading can start at `from`. `epoch` is the highest claim below it.
    Snapshot { from: Offset, epoch: Epoch },
    /// These letters were redriven, discarded or retired.
    Finished { letters: Ranges, epoch: Epoch },
    /// These letters are duplicates; the other copies remain valid.
    Repeats { letters: Ranges, epoch: Epoch },
    /// The group's redrive failed at this letter. Commands up to offset `heard` had been applied.
    Failed { letter: Offset, group: Option<GroupKey>, attempts: u32, heard: Offset, epoch: Epoch },
    /// The group's redrive extends to this dead letter, which was written after the operator's request.
    Extended { letter: Offset, group: Option<GroupKey>, epoch: Epoch },
    /// Command: run the letters again, in order.
    Redrive(Target),
    /// Command: drop the letters.
    Discard(Target),
    /// Command: let newer records run, and keep the letters.
    Release(Target),
    /// Command: leave this letter out of redrives.
    Skip { letter: Offset },
    /// Command: redrive this letter with another payload.
    Supersede { letter: Offset, payload: Option<Bytes> },
}

/// The groups that a command applies to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    /// Every group of the source partition that has a letter below the command.
    All,
    /// One group; `None` for records without a key.
    Group(Option<GroupKey>),
}

impl ControlRecord {
    pub(crate) fn write(&self, origin: &Key) -> Record {
        let (mut key, mut payload) = (None, Some(Bytes::new()));
        let mut text = Fields::write(self.word(), origin);
        // Writing into a string never fails.
        let _ = match self {
            Self::Claimed { epoch } => write!(text, " epoch={epoch}"),
            Self::Snapshot { from, epoch } => write!(text, " from={from} epoch={epoch}"),
            Self::Finished { letters, epoch } | Self::Repeats { letters, epoch } => {
                let ranges = letters.iter().map(|(from, to)| format!("{from}-{to}"));
                payload = Some(ranges.collect::<Vec<_>>().join(" ").into());
                write!(text, " epoch={epoch}")
            }
            Self::Failed { letter, group, attempts, heard, epoch } => {
                key.clone_from(group);
                write!(text, " letter={letter} attempts={attempts} heard={heard} epoch={epoch}")
            }
            Self::Extended { letter, group, epoch } => {
                key.clone_from(group);
                write!(text, " letter={letter} epoch={epoch}")
            }
            Self::Redrive(target) | Self::Discard(target) | Self::Release(target) => match target {
                Target::All => write!(text, " all=yes"),
                Target::Group(group) => {
                    key.clone_from(group);
                    Ok(())
                }
            },
            Self::Skip { letter } => write!(text, " letter={letter}"),
            Self::Supersede { letter, payload: new } => {
                payload.clone_from(new);
                write!(text, " letter={letter}")
            }
        };
        let headers = Headers::EMPTY
            .with(LETTER_HEADER, Some(text.as_bytes()))
            .with(SUBSCRIPTION_HEADER, Some(origin.subscription.as_bytes()));
        Record::from_parts(key, payload, headers, None)
    }

    /// Decodes a control record and the source partition that it concerns.
    pub(crate) fn read(stored: &Stored) -> Option<(Key, Self)> {
        let fields = Fields(text_of(stored, LETTER_HEADER)?);
        if LetterKind::read(fields.kind()).is_some() {
            return None;
        }
        let origin = fields.origin(text_of(stored, SUBSCRIPTION_HEADER)?)?;
        let epoch = || Epoch::new(fields.number("epoch")?);
        let letter = || offset_of(fields.get("letter")?);
        let group = || stored.key().cloned();
        let target = || match fields.get("all") {
            Some(_) => Target::All,
            None => Target::Group(group()),
        };
        let control = match fields.kind() {
            "claimed" => Self::Claimed { epoch: epoch()? },
            "stands" => {
                Self::Snapshot { from: Offset::new(fields.number("from")?), epoch: epoch()? }
            }
            "finished" => Self::Finished { letters: ranges(stored.payload())?, epoch: epoch()? },
            "repeats" => Self::Repeats { letters: ranges(stored.payload())?, epoch: epoch()? },
            "failed" => Self::Failed {
                letter: letter()?,
                group: group(),
                attempts: fields.number("attempts")?,
                heard: Offset::new(fields.number("heard")?),
                epoch: epoch()?,
            },
            "extended" => Self::Extended { letter: letter()?, group: group(), epoch: epoch()? },
            "redrive" => Self::Redrive(target()),
            "discard" => Self::Discard(target()),
            "release" => Self::Release(target()),
            "skip" => Self::Skip { letter: letter()? },
            "supersede" => {
                let payload = stored.record.payload().cloned();
                Self::Supersede { letter: letter()?, payload }
            }
            _ => return None,
        };
        Some((origin, control))
    }

    /// Whether an operator wrote it, rather than a member.
    pub(crate) const fn is_command(&self) -> bool {
        match self {
            Self::Claimed { .. }
            | Self::Snapshot { .. }
            | Self::Finished { .. }
            | Self::Repeats { .. }
            | Self::Extended { .. }
            | Self::Failed { .. } => false,
            Self::Redrive(_)
            | Self::Discard(_)
            | Self::Release(_)
            | Self::Skip { .. }
            | Self::Supersede { .. } => true,
        }
    }

    const fn word(&self) -> &'static str {
        match self {
            Self::Claimed { .. } => "claimed",
            Self::Snapshot { .. } => "stands",
            Self::Finished { .. } => "finished",
            Self::Repeats { .. } => "repeats",
            Self::Failed { .. } => "failed",
            Self::Extended { .. } => "extended",
            Self::Redrive(_) => "redrive",
            Self::Discard(_) => "discard",
            Self::Release(_) => "release",
            Self::Skip { .. } => "skip",
            Self::Supersede { .. } => "supersede",
        }
    }
}

/// Parses ascending, end-exclusive ranges such as "17-19 23-24".
fn ranges(text: &[u8]) -> Option<Ranges> {
    let mut ranges = Ranges::default();
    let mut end = Offset::ZERO;
    for range in std::str::from_utf8(text).ok()?.split(' ').filter(|range| !range.is_empty()) {
        let (from, to) = range.split_once('-')?;
        let (from, to) = (Offset::new(from.parse().ok()?), Offset::new(to.parse().ok()?));
        if from < end || from >= to {
            return None;
        }
        ranges.push(from, to);
        end = to;
    }
    Some(ranges)
}

#[cfg(test)]
mod tests {
    use super::super::letter::tests::{origin, stored};
    use super::*;

    #[test]
    fn every_control_record_reads_back_as_it_was_written() {
        let mut letters = Ranges::default();
        letters.push(Offset::new(17), Offset::new(19));
        letters.push(Offset::new(23), Offset::new(24));
        let (letter, from, epoch) = (Offset::new(17), Offset::new(4), Epoch::FIRST);
        let group = Some(GroupKey::from("case-7"));
        let records = [
            ControlRecord::Claimed { epoch },
            ControlRecord::Snapshot { from, epoch },
            ControlRecord::Finished { letters: letters.clone(), epoch },
            ControlRecord::Repeats { letters, epoch },
            ControlRecord::Failed {
                letter,
                group: group.clone(),
                attempts: 9,
                heard: letter,
                epoch,
            },
            ControlRecord::Extended { letter, group: group.clone(), epoch },
            ControlRecord::Redrive(Target::All),
            ControlRecord::Redrive(Target::Group(None)),
            ControlRecord::Discard(Target::Group(group.clone())),
            ControlRecord::Release(Target::Group(group)),
            ControlRecord::Skip { letter },
            ControlRecord::Supersede { letter, payload: None },
            ControlRecord::Supersede { letter, payload: Some("better".into()) },
        ];
        for control in records {
            let read = ControlRecord::read(&stored(30, control.write(&origin())));
            assert_eq!(read, Some((origin(), control)));
        }
    }

    #[test]
    fn malformed_and_unrelated_records_are_ignored() {
        for text in ["3-3", "5-4", "3-9 8-10", "x", "1"] {
            assert_eq!(ranges(text.as_bytes()), None, "{text}");
        }
        assert_eq!(ControlRecord::read(&stored(1, Record::new("a", "b"))), None);
        let odd = Record::new("a", "b").with_header(LETTER_HEADER, "redrive log=zz partition=1");
        assert_eq!(ControlRecord::read(&stored(1, odd)), None);
    }
}
