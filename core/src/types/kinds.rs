//! Enums that several modules share.

use std::fmt;

/// How records without a key are handled. A producer's default is `Reject`. A consumer's
/// [depends on its ordering key](crate::ConsumerBuilder::absent_key).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AbsentKey {
    /// A producer refuses the record and returns it. A consumer stops at it with an error.
    #[default]
    Reject,
    /// Each record is its own group, so they are unordered. A producer distributes them
    /// round-robin.
    Spread,
    /// The keyless records of a partition form one group. A producer sends them to the partition of
    /// the empty key.
    Serial,
    /// A record without its [ordering key](crate::ConsumerBuilder::ordering_key) fails as corrupt, and the failure policy
    /// applies. No group waits for it. A producer refuses a record without a key, as under `Reject`.
    Fail,
}

/// How a dead letter affects its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum LetterKind {
    /// The group continues without the record.
    Dead,
    /// The group's later records follow the record into the dead-letter log.
    Cascaded,
    /// The record and its successors wait in the park log, in order.
    Parked,
}

impl LetterKind {
    /// Whether later records of the group also go to the dead-letter log.
    #[must_use]
    pub const fn holds(self) -> bool {
        !matches!(self, Self::Dead)
    }

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Dead => "dead",
            Self::Cascaded => "cascaded",
            Self::Parked => "parked",
        }
    }

    pub(crate) fn read(word: &str) -> Option<Self> {
        [Self::Dead, Self::Cascaded, Self::Parked].into_iter().find(|kind| kind.word() == word)
    }
}

impl fmt::Display for LetterKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}
