//! The dead-letter state of one group.

use crate::types::{LetterKind, Offset};

/// An operator command that targets whole groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Redrive,
    Discard,
    Release,
}

/// The unfinished letters of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupEntry {
    pub(crate) kind: LetterKind,
    /// A lower bound for the offset of its first unfinished letter.
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// A lower bound for the source offset of its first unfinished letter.
    pub(crate) source: Offset,
    pub(crate) letters: u64,
    /// All of its source records below this offset are handled. Only letters that hold the group
    /// raise it: they are written in source order, so a lower one is a duplicate.
    pub(super) handled_below: Offset,
    /// The last letter that holds the group because its own record failed.
    pub(super) last_failure: Offset,
    /// The offset of the command that last set the phase to `Requested`.
    pub(super) requested_at: Offset,
    pub(crate) phase: Phase,
}

/// The redrive state of a group.
///
/// ```text
///  Idle ──command──> Requested ──scan──> Redriving ──all letters durably finished──> removed
///   ^                                        │ fails permanently
///   └────────────────────────────────────────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    Requested(Command),
    /// The letters up to and including `upto` are being redriven or discarded. `open` of them are
    /// with the executor, and `read` is set once the scan has read them all. `next` is the command
    /// for letters added since.
    Redriving {
        command: Command,
        upto: Offset,
        open: u32,
        read: bool,
        next: Option<Command>,
    },
}

impl GroupEntry {
    /// An entry without letters, for a group whose first letter is at `at`.
    pub(super) const fn new(kind: LetterKind, at: Offset, source: Offset) -> Self {
        Self {
            kind,
            first: at,
            last: at,
            source,
            letters: 0,
            handled_below: Offset::ZERO,
            last_failure: at,
            requested_at: Offset::ZERO,
            phase: Phase::Idle,
        }
    }

    pub(super) const fn is_redrive_unread(&self) -> bool {
        matches!(self.phase, Phase::Redriving { command: Command::Redrive, read: false, .. })
    }
}
