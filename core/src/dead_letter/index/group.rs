//! The dead-letter state of one group, and what operator commands do to it.
//!
//! A command covers the letters below an offset: those that the operator could have seen. The owner may park more
//! records before it reads the command. They wait only because of the covered letters, so they run.

use crate::dead_letter::encoding::{Encode, encode_fields};
use crate::types::{LetterKind, Offset};

/// An operator command that targets whole groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Command {
    Redrive,
    Discard,
    Release,
}

/// A command in the log. Applying it twice changes nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) command: Command,
    pub(super) at: Offset,
    /// It covers the letters below this offset.
    pub(super) below: Offset,
}

/// What the commands so far mean for a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Keep,
    Run,
    Drop,
}

/// The unfinished letters of one group.
#[derive(Clone, Debug)]
pub(crate) struct GroupEntry {
    /// A lower bound for the offset of its first unfinished letter.
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// A lower bound for the source offset of its first unfinished letter.
    pub(crate) source: Offset,
    /// The highest source offset of its letters.
    pub(crate) last_source: Offset,
    pub(crate) letters: u64,
    /// The exclusive or of the [`digest`]s of the letters that were added.
    pub(super) digest: u64,
    /// All of its source records below this offset are handled. Only letters that hold the group
    /// raise it: they are written in source order, so a lower one is a duplicate.
    pub(super) handled_below: Offset,
    /// The kind of its parked or cascaded letters, and the offset after the last of them.
    held_as: LetterKind,
    held_below: Offset,
    /// The last of those whose own record failed.
    last_failure: Offset,
    /// Boxed, because a large index consists of groups that no command has reached.
    commands: Option<Box<Commands>>,
}

/// What commands have done to a group.
#[derive(Clone, Copy, Debug)]
struct Commands {
    phase: Phase,
    /// The parked and cascaded letters from this offset on run, because a command has ended their reason to wait.
    runs_from: Option<Offset>,
    /// What the commands in effect cover; zero if there is none.
    discarded_below: Offset,
    released_below: Offset,
    redriven_below: Offset,
    /// The offset of the last redrive command.
    redriven_at: Offset,
}

impl Commands {
    const NONE: Self = Self {
        phase: Phase::Idle,
        runs_from: None,
        discarded_below: Offset::ZERO,
        released_below: Offset::ZERO,
        redriven_below: Offset::ZERO,
        redriven_at: Offset::ZERO,
    };
}

// A load applies the commands again.
encode_fields!(GroupEntry {
    first, last, source, last_source, letters, digest, handled_below, held_as, held_below, last_failure;
    ..Self::new(Offset::ZERO, Offset::ZERO)
});

/// The `SplitMix64` hash of a letter's offset. Summaries store it.
pub(super) const fn digest(at: Offset) -> u64 {
    let hash = at.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// The redrive state of a group.
///
/// ```text
///  Idle ──command──> Requested ──scan──> Redriving ──all letters durably finished──> removed
///   ^                                        │ fails permanently, or letters remain
///   └────────────────────────────────────────┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    Requested,
    /// The letters up to and including `upto` are being redriven, discarded or `kept`. `open` of
    /// them are scheduled, and `read` is set once the scan has read them all.
    Redriving {
        upto: Offset,
        open: u32,
        read: bool,
        kept: Option<Kept>,
    },
}

/// The letters that a scan has left in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    first: Offset,
    /// The offset after the last parked or cascaded one.
    held_below: Offset,
    /// A later command may cover them, so no other letter may overtake them in this scan.
    is_outdated: bool,
}

impl GroupEntry {
    /// An entry without letters, for a group whose first letter is at `at`.
    pub(super) const fn new(at: Offset, source: Offset) -> Self {
        Self {
            first: at,
            last: at,
            source,
            last_source: source,
            letters: 0,
            digest: 0,
            handled_below: Offset::ZERO,
            held_as: LetterKind::Dead,
            held_below: Offset::ZERO,
            last_failure: at,
            commands: None,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.commands().phase
    }

    pub(super) fn set_phase(&mut self, phase: Phase) {
        self.commands_mut().phase = phase;
    }

    /// `None` implies [`Phase::Idle`].
    pub(super) fn phase_mut(&mut self) -> Option<&mut Phase> {
        self.commands.as_mut().map(|commands| &mut commands.phase)
    }

    /// How its newer records are treated. A released group stays held until the records that were
    /// parked after the release have run.
    pub(crate) fn kind(&self) -> LetterKind {
        let is_free = self.commands().released_below > Offset::ZERO && !self.has_successors();
        if is_free { LetterKind::Dead } else { self.held_as }
    }

    /// `failed` is set if the letter's own record failed, and not just a predecessor.
    pub(super) fn add(&mut self, at: Offset, kind: LetterKind, source: Offset, failed: bool) {
        (self.last, self.source) = (at, self.source.min(source));
        self.last_source = self.last_source.max(source);
        self.letters += 1;
        self.digest ^= digest(at);
        if kind.holds() {
            (self.held_as, self.held_below) = (self.held_as.max(kind), at.after());
            self.handled_below = source.after();
            if failed {
                self.last_failure = at;
                if let Some(commands) = &mut self.commands {
                    (commands.runs_from, commands.released_below) = (None, Offset::ZERO);
                }
            }
        }
    }

    pub(super) fn request(&mut self, Request { command, at, below }: Request) {
        if below <= self.first {
            return;
        }
        // A failure after the command keeps the group held.
        let ends_hold = self.last_failure < below;
        let commands = self.commands_mut();
        if ends_hold {
            commands.runs_from.get_or_insert(below);
            if command == Command::Release && commands.released_below == Offset::ZERO {
                commands.released_below = below;
            }
        }
        match command {
            Command::Redrive => {
                commands.redriven_below = commands.redriven_below.max(below);
                commands.redriven_at = commands.redriven_at.max(at);
            }
            Command::Discard => commands.discarded_below = commands.discarded_below.max(below),
            Command::Release => {}
        }
        if let Phase::Redriving { kept: Some(kept), .. } = &mut commands.phase {
            kept.is_outdated = true;
        }
    }

    /// The records that the letter at `at` waited for in another partition are finished.
    pub(super) fn stop_following(&mut self, at: Offset) {
        if self.last_failure == at {
            self.commands_mut().runs_from = Some(at);
        }
    }

    /// Whether a scan may find a letter to run or to drop.
    pub(super) fn is_due(&self) -> bool {
        self.first < self.covered_below() || self.has_successors()
    }

    pub(super) fn is_discarded(&self, at: Offset) -> bool {
        at < self.commands().discarded_below
    }

    pub(super) fn is_released(&self, at: Offset) -> bool {
        at < self.commands().released_below
    }

    pub(super) fn fate(&self, at: Offset, kind: LetterKind) -> Fate {
        let is_successor = kind.holds() && self.commands().runs_from.is_some_and(|from| from <= at);
        match self.phase() {
            Phase::Redriving { kept: Some(Kept { is_outdated: true, .. }), .. } => Fate::Keep,
            _ if self.is_discarded(at) => Fate::Drop,
            _ if at < self.commands().redriven_below || is_successor => Fate::Run,
            _ => Fate::Keep,
        }
    }

    /// A letter at which a failure would end the requested redrive, if there is one.
    pub(super) fn running_letter(&self) -> Option<Offset> {
        if self.is_discarded(self.first) {
            return None;
        }
        let is_redriven = self.first < self.commands().redriven_below;
        is_redriven.then_some(self.first).or_else(|| self.last_successor())
    }

    /// The last letter to run, if the commands no longer cover it once the letters before it are finished.
    pub(super) fn extension(&self) -> Option<Offset> {
        let keeps_none = self.commands().runs_from? <= self.covered_below().max(self.first);
        self.last_successor().filter(|last| keeps_none && self.covered_below() <= *last)
    }

    /// Whether a scan has yet to read letters that must not be missing.
    pub(super) fn is_redrive_unread(&self) -> bool {
        matches!(self.phase(), Phase::Redriving { read: false, .. })
            && !self.is_discarded(self.first)
    }

    /// The scan leaves this letter in the log.
    pub(super) fn keep(&mut self, at: Offset, kind: LetterKind) {
        if let Some(Phase::Redriving { kept, .. }) = self.phase_mut() {
            let new = Kept { first: at, held_below: Offset::ZERO, is_outdated: false };
            let kept = kept.get_or_insert(new);
            if kind.holds() {
                kept.held_below = at.after();
            }
        }
    }

    /// The letters from `at` on are scanned again. This many of them were open.
    pub(super) fn rewind(&mut self, at: Offset, letters: u32) {
        if let Some(Phase::Redriving { open, read, kept, .. }) = self.phase_mut() {
            (*open, *read) = (open.saturating_sub(letters), false);
            kept.take_if(|kept| at <= kept.first);
        }
    }

    /// Ends the scan in front of the letter at `at`. Those that it ran before are finished.
    pub(super) fn interrupt(&mut self, at: Offset) {
        self.first = match std::mem::replace(&mut self.commands_mut().phase, Phase::Idle) {
            Phase::Redriving { kept: Some(kept), .. } => kept.first.min(at),
            _ => at,
        };
    }

    /// Up to where a failure of the letter at `at` ends the commands, if its attempt began after those up to `heard`.
    /// A redrive continues if it covers earlier letters that the scan had passed when the command came.
    pub(super) fn ended_by_failure(&self, at: Offset, heard: Offset) -> Offset {
        let Commands { phase, redriven_below, redriven_at, .. } = *self.commands();
        match phase {
            Phase::Redriving { kept: Some(kept), .. } if kept.first < at.min(redriven_below) => {
                heard.min(Offset::new(redriven_at.get() - 1))
            }
            _ => heard,
        }
    }

    /// The letter at `at` has failed in an attempt that began after the commands up to `heard`.
    pub(super) fn fail(&mut self, at: Offset, heard: Offset) {
        self.interrupt(at);
        let is_held = at < self.held_below;
        if is_held {
            self.last_failure = self.last_failure.max(at);
        }
        let commands = self.commands_mut();
        if is_held && commands.released_below <= at {
            commands.released_below = Offset::ZERO;
        }
        commands.runs_from = Some(commands.released_below).filter(|below| *below > Offset::ZERO);
        let (at, below) = (commands.redriven_at, std::mem::take(&mut commands.redriven_below));
        if heard < at {
            self.request(Request { command: Command::Redrive, at, below });
        }
    }

    /// Ends a scan whose letters are finished or kept. Returns whether any letter remains.
    pub(super) fn complete(&mut self) -> bool {
        let Phase::Redriving { upto, kept, .. } = self.phase() else { return true };
        self.interrupt(upto.after());
        if self.held_below <= upto.after() {
            self.held_below = kept.map_or(Offset::ZERO, |kept| kept.held_below);
        }
        if self.held_below == Offset::ZERO {
            self.held_as = LetterKind::Dead;
        }
        kept.is_some() || upto < self.last
    }

    fn commands(&self) -> &Commands {
        self.commands.as_deref().unwrap_or(&Commands::NONE)
    }

    fn commands_mut(&mut self) -> &mut Commands {
        self.commands.get_or_insert_with(|| Box::new(Commands::NONE))
    }

    fn covered_below(&self) -> Offset {
        self.commands().discarded_below.max(self.commands().redriven_below)
    }

    fn has_successors(&self) -> bool {
        self.commands().runs_from.is_some_and(|from| from < self.held_below)
    }

    fn last_successor(&self) -> Option<Offset> {
        self.has_successors().then(|| Offset::new(self.held_below.get() - 1))
    }
}
