//! Enums that several modules share.

use std::fmt;

/// What becomes of records whose key is absent. Declared by the producer and by the subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum AbsentKey {
    /// Refused: a producer hands the record back, a consumer stops at it with an error.
    #[default]
    Reject,
    /// Each is a group of its own: no order among them. A producer spreads them over the
    /// partitions in turn.
    Spread,
    /// All of a partition are one group. A producer sends them to the partition of the empty key.
    Serial,
}

/// What became of the group of a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum LetterKind {
    /// It went on without the record.
    Dead,
    /// Its later records follow the dead one.
    Cascaded,
    /// Its records wait here, in order.
    Parked,
}

impl LetterKind {
    /// Whether later records of the group come here too.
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
