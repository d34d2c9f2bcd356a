//! The stored form of a handover: the turns that keep running on a member after their partition has moved.
//!
//! ```text
//! name:  turns LOG PARTITION EPOCH
//! value: FORMAT RENEWAL LEASE_MS ORDERING MEMBER, and then for each group one of:
//!          runs,HEAD,AGE_MS,GROUP       its turn runs
//!          done,THROUGH,GROUP           its turn has finished the group's records up to this offset
//! GROUP: =KEY, or - for the records without a key, or @OFFSET for one such record that is a group by itself
//! ```
//!
//! `FORMAT` is 1, and a later format keeps the first three fields. `MEMBER` and `KEY` are escaped like the names of
//! controls. Keys are stored whole, because two keys with one hash would share a result. A lease above [`LEASE`] says
//! that the member has cancelled the running turns.
//!
//! The owner of the partition stores a [`Note`] beside an entry that is not renewed. Releases before 0.2 ignore it.
//!
//! ```text
//! name:  turns LOG PARTITION EPOCH waited
//! value: HASH_OF_THE_ENTRY WAITED_MS
//! ```

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use siphasher::sip::SipHasher13;

use super::encoding::{escape, unescape};
use crate::types::{AbsentKey, Epoch, GroupKey, LogUuid, Offset, Partition};

const PREFIX: &str = "turns ";
const NOTE_SUFFIX: &str = " waited";
const FORMAT: &str = "1";

/// How long an entry holds its keys without a renewal.
pub(crate) const LEASE: Duration = Duration::from_secs(45);
/// The shortest lease of an entry whose turns were cancelled.
pub(crate) const CANCELLED_LEASE_MIN: Duration = Duration::from_secs(46);

/// Whether an entry of the stored controls is a handover, and not a control.
pub(crate) fn is_handover(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// A partition, by the identity that all members share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) log: LogUuid,
    pub(crate) partition: Partition,
}

/// The claim whose turns an entry lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) place: Place,
    pub(crate) epoch: Epoch,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    Key(GroupKey),
    /// All records without a key.
    Keyless,
    /// A record without a key, under `AbsentKey::Spread`.
    Record(Offset),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TurnState {
    /// `age` is how long it had run when the entry was written.
    Running {
        head: Offset,
        age: Duration,
    },
    Finished {
        through: Offset,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Each write has a higher number.
    pub(crate) renewal: u64,
    pub(crate) lease: Duration,
    /// The rule that assigns records to groups. `None` if the entry cannot be decoded, so that any key may run.
    pub(crate) ordering: Option<u32>,
    pub(crate) member: String,
    /// A turn that has ended without finishing a record is left out.
    pub(crate) turns: BTreeMap<Group, TurnState>,
}

/// Says that an entry was stored at least `waited` before the note, so that a later owner need not wait again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    /// Identifies one renewal. Its number would not, because a name can be used again.
    pub(crate) entry_hash: u64,
    pub(crate) waited: Duration,
}

impl Note {
    /// The hash of an entry's stored value.
    pub(crate) fn hash(entry: &str) -> u64 {
        SipHasher13::new().hash(entry.as_bytes())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (hash, waited_ms) = text.split_once(' ')?;
        let waited = Duration::from_millis(waited_ms.parse().ok()?);
        Some(Self { entry_hash: u64::from_str_radix(hash, 16).ok()?, waited })
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x} {}", self.entry_hash, self.waited.as_millis())
    }
}

impl Name {
    /// The name of the entry's [`Note`].
    pub(crate) fn of_note(self) -> String {
        format!("{self}{NOTE_SUFFIX}")
    }

    /// The inverse of [`of_note`](Self::of_note).
    pub(crate) fn parse_note(text: &str) -> Option<Self> {
        Self::parse(text.strip_suffix(NOTE_SUFFIX)?)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [log, partition, epoch] = text.strip_prefix(PREFIX)?.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let place = Place {
            log: LogUuid::from_u128(u128::from_str_radix(log, 16).ok()?),
            partition: Partition::new(partition.parse().ok()?),
        };
        Some(Self { place, epoch: Epoch::new(epoch.parse().ok()?)? })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { log, partition } = self.place;
        write!(f, "{PREFIX}{:032x} {} {}", log.as_u128(), partition.get(), self.epoch.get())
    }
}

impl Group {
    /// The group of a record.
    pub(crate) fn of(key: Option<&GroupKey>, offset: Offset, absent_key: AbsentKey) -> Self {
        match key {
            Some(key) => Self::Key(key.detached()),
            None if absent_key == AbsentKey::Spread => Self::Record(offset),
            None => Self::Keyless,
        }
    }

    pub(crate) const fn key(&self) -> Option<&GroupKey> {
        match self {
            Self::Key(key) => Some(key),
            Self::Keyless | Self::Record(_) => None,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        match text.split_at_checked(1)? {
            ("=", key) => Some(Self::Key(unescape(key)?.into())),
            ("-", "") => Some(Self::Keyless),
            ("@", offset) => Some(Self::Record(Offset::new(offset.parse().ok()?))),
            _ => None,
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "={}", escape(key.as_ref())),
            Self::Keyless => f.write_str("-"),
            Self::Record(offset) => write!(f, "@{}", offset.get()),
        }
    }
}

impl Entry {
    pub(crate) fn parse(text: &str) -> Self {
        let mut words = text.split(' ');
        let is_known = words.next() == Some(FORMAT);
        let mut number = || words.next().and_then(|it| it.parse().ok());
        let renewal = number().unwrap_or(0);
        let lease = number().map_or(LEASE, Duration::from_millis);
        let unknown =
            Self { renewal, lease, ordering: None, member: String::new(), turns: BTreeMap::new() };
        let mut decode = || {
            let ordering = Some(words.next()?.parse().ok()?);
            let member = String::from_utf8(unescape(words.next()?)?).ok()?;
            let turns = words.by_ref().map(parse_turn).collect::<Option<_>>()?;
            Some(Self { renewal, lease, ordering, member, turns })
        };
        decode().filter(|_| is_known).unwrap_or(unknown)
    }

    /// Whether its member has cancelled the running turns. It holds their keys, because their calls may go on.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.lease >= CANCELLED_LEASE_MIN
    }

    /// Whether a turn may still run.
    pub(crate) fn is_running(&self) -> bool {
        self.ordering.is_none()
            || self.turns.values().any(|it| matches!(it, TurnState::Running { .. }))
    }
}

fn parse_turn(word: &str) -> Option<(Group, TurnState)> {
    let (kind, rest) = word.split_once(',')?;
    let (offset, rest) = rest.split_once(',')?;
    let offset = Offset::new(offset.parse().ok()?);
    match kind {
        "runs" => {
            let (age_ms, group) = rest.split_once(',')?;
            let age = Duration::from_millis(age_ms.parse().ok()?);
            Some((Group::parse(group)?, TurnState::Running { head: offset, age }))
        }
        "done" => Some((Group::parse(rest)?, TurnState::Finished { through: offset })),
        _ => None,
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { renewal, lease, ordering, member, turns } = self;
        let (ordering, member) = (ordering.unwrap_or_default(), escape(member.as_bytes()));
        write!(f, "{FORMAT} {renewal} {} {ordering} {member}", lease.as_millis())?;
        turns.iter().try_for_each(|(group, state)| match state {
            TurnState::Running { head, age } => {
                write!(f, " runs,{},{},{group}", head.get(), age.as_millis())
            }
            TurnState::Finished { through } => write!(f, " done,{},{group}", through.get()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_note_is_stable_and_is_no_entry() {
        let text = "turns 000000000000000000000000000000ab 3 7 waited";
        assert_eq!(Name::parse_note(text).unwrap().of_note(), text);
        assert!(is_handover(text) && Name::parse(text).is_none());

        let note = Note { entry_hash: 0xcd, waited: Duration::from_secs(6) };
        let text = "00000000000000cd 6000";
        assert_eq!((note.to_string().as_str(), Note::parse(text)), (text, Some(note)));
    }

    #[test]
    fn the_stored_form_is_stable() {
        let place = Place { log: LogUuid::from_u128(0xab), partition: Partition::new(3) };
        let name = Name { place, epoch: Epoch::new(7).unwrap() };
        let text = "turns 000000000000000000000000000000ab 3 7";
        assert_eq!((name.to_string().as_str(), Name::parse(text)), (text, Some(name)));

        let running = TurnState::Running { head: Offset::new(12), age: Duration::from_secs(2) };
        let finished = TurnState::Finished { through: Offset::new(9) };
        let turns = [
            (Group::Key("".into()), finished),
            (Group::Key(b"a, b%\xff".to_vec().into()), running),
            (Group::Keyless, finished),
            (Group::Record(Offset::new(12)), running),
        ];
        let member = "web 1".to_owned();
        let entry =
            Entry { renewal: 4, lease: LEASE, ordering: Some(5), member, turns: turns.into() };
        let text =
            "1 4 45000 5 web%201 done,9,= runs,12,2000,=a,%20b%25%FF done,9,- runs,12,2000,@12";
        assert_eq!((entry.to_string().as_str(), Entry::parse(text)), (text, entry));
    }

    #[test]
    fn an_entry_that_cannot_be_decoded_keeps_its_lease_and_has_no_results() {
        for text in ["2 4 60000 5 web done,9,=a", "1 4 60000 5 web done,9,=a paused,9,=b"] {
            let entry = Entry::parse(text);
            assert_eq!((entry.renewal, entry.lease.as_secs()), (4, 60));
            assert!(entry.is_running() && entry.turns.is_empty());
        }
        assert!(Entry::parse("?").is_running());
    }
}
