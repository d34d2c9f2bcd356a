//! Compares a partition's progress with its dead letters. No I/O.
//!
//! A dead letter whose source record is not covered by the progress has one of two causes:
//!
//! - The previous owner crashed between writing it and committing. The record is terminal, so the claim *absorbs*
//!   it into the progress.
//! - The progress was reset. The record is delivered again, so the dead letter is *stale*.

use std::collections::BTreeMap;

use super::letter::{Letter, LetterKind};
use crate::Error;
use crate::types::{
    Checkpoint, Epoch, LogName, Marks, Offset, Oldest, Partition, Progress, Stored,
};

/// A dead letter that its writer did not commit.
#[derive(Clone, Debug)]
pub(crate) struct Absorbed {
    pub(crate) kind: LetterKind,
    /// It has not been redriven or discarded.
    pub(crate) waits: bool,
    /// The source record, without its payload.
    pub(crate) stored: Stored,
}

/// Unfinished dead letters were deleted from their log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Their groups had already continued without them.
    DeadLetters,
    /// Newer records of their groups must not run before them.
    HeldRecords,
}

impl Loss {
    pub(crate) fn of(oldest: Oldest, is_gone: impl Fn(Offset) -> bool) -> Option<Self> {
        if oldest.held.is_some_and(&is_gone) {
            return Some(Self::HeldRecords);
        }
        oldest.any.is_some_and(is_gone).then_some(Self::DeadLetters)
    }
}

/// Classifies the dead letters of one source partition in one log.
#[derive(Clone, Debug)]
pub(crate) struct Reconciler {
    progress: Progress,
    checkpoint: Option<Checkpoint>,
    closed_cleanly: bool,
    /// The progress says that groups are held in this log, and no dead letter has been seen.
    expects_held: bool,
    /// Dead letters from this epoch on continue the progress. `None` after a reset.
    continues_from: Option<Epoch>,
    absorbed: Vec<(Offset, Absorbed)>,
    stale: BTreeMap<Offset, Offset>,
}

impl Reconciler {
    pub(crate) fn new(progress: &Progress, log: LogName) -> Result<Self, Error> {
        let marks = Marks::from_bytes(&progress.marks)?;
        let checkpoint = marks.checkpoints.iter().flatten().find(|c| c.log == log).copied();
        // A writer that keeps no checkpoints still leaves these marks, which a reset removes.
        let predates_checkpoints =
            marks.checkpoints.is_none() && (marks.open || !marks.letters.is_empty());
        let continues_from = match checkpoint {
            Some(checkpoint) => Some(checkpoint.epoch),
            None => predates_checkpoints.then_some(Epoch::FIRST),
        };
        Ok(Self {
            progress: progress.clone(),
            checkpoint,
            closed_cleanly: !marks.open,
            expects_held: marks.letters.contains(&log),
            continues_from,
            absorbed: Vec::new(),
            stale: BTreeMap::new(),
        })
    }

    /// The partition of the dead-letter log, if the progress records it.
    pub(crate) fn partition(&self) -> Option<Partition> {
        self.checkpoint.map(|checkpoint| checkpoint.partition)
    }

    /// Takes the valid dead letter at offset `at`.
    pub(super) fn see(&mut self, at: Offset, letter: Letter, waits: bool) {
        self.expects_held = false;
        let Letter { kind, epoch, attempts, mut stored, .. } = letter;
        if self.progress.covers(stored.offset) {
            return;
        }
        // A claim commits the `open` mark before its first turn. If a later claim ran a turn and the mark is
        // missing, older progress has been restored over that commit.
        if self.closed_cleanly && attempts > 0 && self.checkpoint.is_some_and(|c| c.epoch < epoch) {
            self.continues_from = None;
            let waiting = self.absorbed.drain(..).filter(|(_, letter)| letter.waits);
            self.stale.extend(waiting.map(|(at, letter)| (letter.stored.offset, at)));
        }
        if self.continues_from.is_some_and(|from| from <= epoch) {
            stored.record = stored.record.with_payload(None);
            self.absorbed.push((at, Absorbed { kind, waits, stored }));
        } else if waits {
            self.stale.insert(stored.offset, at);
        }
    }

    /// What is missing, given that the log holds the offsets `earliest..end` and was read from `read_from` on.
    pub(super) fn loss(&self, earliest: Offset, read_from: Offset, end: Offset) -> Option<Loss> {
        if self.expects_held && read_from == earliest {
            return Some(Loss::HeldRecords);
        }
        Loss::of(self.checkpoint?.oldest, |at| !(earliest..end).contains(&at))
    }

    /// The absorbed dead letters with their offsets, and the offsets of the stale ones by source offset.
    pub(super) fn finish(self) -> (Vec<(Offset, Absorbed)>, BTreeMap<Offset, Offset>) {
        (self.absorbed, self.stale)
    }
}
