//! Builds a [`PartitionIndex`] from the records of a dead-letter log.

mod summary;

pub(in crate::dead_letter) use summary::IndexSummary;

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use super::{Command, Group, OffsetSet, PartitionIndex, Request};
use crate::dead_letter::control::{ControlRecord, Target};
use crate::dead_letter::letter::Letter;
use crate::store::Key;
use crate::types::{Epoch, Offset};

/// An index while it is loaded. No I/O.
///
/// Loading takes two passes over the log. The first [applies](Self::apply) the control records, which say what is
/// finished. The second [reads](Self::see) the letters; only unfinished ones take memory. [`finish`](Self::finish) then
/// applies the operator commands.
#[derive(Clone, Debug)]
pub(in crate::dead_letter) struct IndexBuilder {
    index: PartitionIndex,
    /// The finished letters that are duplicates.
    repeats: OffsetSet,
    /// The source offset of the last valid letter read.
    last_source: Option<Offset>,
    /// For each group whose redrive failed, the last offset whose commands had been applied by then.
    failed: HashMap<Group, Offset>,
    /// Redrives of earlier owners that extend beyond their command and have not failed since.
    extended: HashMap<Group, Request>,
    /// The offset of each unfinished letter of a held group, by source offset, if a finished copy may follow.
    copies: BTreeMap<Offset, Offset>,
    /// The finished and invalid letters that follow an unfinished one of their group.
    holes: OffsetSet,
    /// The offsets that a summary has supplied.
    summarized: Range<Offset>,
    is_exact: bool,
}

impl IndexBuilder {
    pub(in crate::dead_letter) fn new(key: Arc<Key>) -> Self {
        Self {
            index: PartitionIndex::new(key),
            repeats: OffsetSet::default(),
            last_source: None,
            failed: HashMap::new(),
            extended: HashMap::new(),
            copies: BTreeMap::new(),
            holes: OffsetSet::default(),
            summarized: Range::default(),
            is_exact: true,
        }
    }

    /// What has been loaded so far. No command has taken effect in it.
    pub(in crate::dead_letter) const fn index(&self) -> &PartitionIndex {
        &self.index
    }

    #[cfg(test)]
    pub(in crate::dead_letter) const fn index_mut(&mut self) -> &mut PartitionIndex {
        &mut self.index
    }

    /// Applies the control record at offset `at`.
    pub(in crate::dead_letter) fn apply(&mut self, at: Offset, control: ControlRecord) {
        let index = &mut self.index;
        if control.is_command()
            || matches!(control, ControlRecord::Finished { .. } | ControlRecord::Failed { .. })
        {
            index.crashes = 0;
        }
        match control {
            ControlRecord::Resumed => index.crashes = index.crashes.saturating_add(1),
            ControlRecord::Retired { .. } => {}
            ControlRecord::Claimed { epoch } => index.claims.push(at, epoch),
            ControlRecord::Snapshot { from, epoch }
            | ControlRecord::Summary { from, epoch, .. } => {
                if index.claims.last().is_none() {
                    index.claims.push(from, epoch);
                }
            }
            // The newer owner never saw this record, so every later owner must ignore it too.
            ControlRecord::Finished { epoch, .. }
            | ControlRecord::Repeats { epoch, .. }
            | ControlRecord::Extended { epoch, .. }
            | ControlRecord::Failed { epoch, .. }
                if index.claims.is_fenced(at, epoch) => {}
            ControlRecord::Finished { letters, .. } => {
                letters.iter().for_each(|(from, to)| index.finished.add(from, to));
            }
            ControlRecord::Repeats { letters, .. } => {
                for (from, to) in letters.iter() {
                    index.finished.add(from, to);
                    self.repeats.add(from, to);
                }
            }
            ControlRecord::Failed { letter, group, attempts, heard, .. } => {
                index.attempts.insert(letter, attempts);
                self.extended.remove(&group);
                self.failed.insert(group, heard);
            }
            ControlRecord::Extended { letter, group, .. } => {
                let request = Request { command: Command::Redrive, at, below: letter.after() };
                self.extended.insert(group, request);
            }
            ControlRecord::Redrive(..)
            | ControlRecord::Discard(..)
            | ControlRecord::Release(..)
            | ControlRecord::Skip { .. }
            | ControlRecord::Supersede { .. } => index.apply(at, control),
        }
    }

    /// Applies a release, for a reader that starts below `from`. Retention may have removed the claims that void
    /// letters there.
    pub(in crate::dead_letter) fn release(&mut self, from: Offset, epoch: Epoch) {
        self.index.claims.prepend(from, epoch);
        if from > Offset::ZERO {
            self.index.finished.add(Offset::ZERO, from);
        }
    }

    /// Loads the letter at offset `at`. Call it in log order, after applying all control records.
    /// Returns `false` for a letter that is fenced or whose predecessor is missing.
    pub(in crate::dead_letter) fn see(&mut self, at: Offset, letter: &Letter) -> bool {
        let is_valid = self.load_letter(at, letter);
        if is_valid && !self.index.finished.contains(at) {
            if letter.kind.holds() && self.index.finished.has_above(at) {
                self.copies.insert(letter.stored.offset, at);
            }
        } else if self.index.groups.contains_key(&letter.stored.key().cloned()) {
            self.holes.add(at, at.after());
        }
        is_valid
    }

    /// Applies the operator commands, except the redrives that have failed since.
    pub(in crate::dead_letter) fn finish(self) -> PartitionIndex {
        let Self { mut index, failed, extended, .. } = self;
        let resumed = extended.into_iter().map(|(group, request)| (Target::Group(group), request));
        index.commands.splice(..0, resumed);
        index.settle_except(|group, request| {
            request.command == Command::Redrive
                && failed.get(group).is_some_and(|heard| request.at <= *heard)
        });
        index
    }

    fn load_letter(&mut self, at: Offset, letter: &Letter) -> bool {
        if self.index.claims.is_fenced(at, letter.epoch) {
            return false;
        }
        let (group, origin) = (letter.stored.key(), letter.stored.offset);
        let is_stored = |before| self.last_source.is_none_or(|last| last == before);
        if !letter.behind.is_none_or(is_stored) {
            // The log stored this letter but not its predecessor, so both are written again.
            if !self.index.finished.contains(at) {
                self.index.repeat(at);
            }
            return false;
        }
        self.last_source = Some(origin);
        if !self.index.finished.contains(at) {
            self.index.add(at, letter.kind, group.cloned(), origin, letter.class.is_some());
        } else if !self.index.groups.is_empty() && !self.repeats.contains(at) {
            self.finish_copy(&group.cloned(), origin);
        }
        let index = &mut self.index;
        if letter.follows && !index.finished.contains(at) && !index.attempts.contains_key(&at) {
            index.follow(at, group, letter.stored.routing);
        }
        true
    }

    /// Finishes an earlier copy of a finished letter. A write with an unknown outcome can leave
    /// such a copy, and redriving it would run the record after newer ones.
    fn finish_copy(&mut self, group: &Group, origin: Offset) {
        let index = &mut self.index;
        let Some(entry) = index.groups.get_mut(group) else { return };
        self.is_exact &= !(self.summarized.contains(&entry.first) && origin < entry.handled_below);
        let copy = index.dead.remove(&origin).or_else(|| self.copies.remove(&origin));
        let Some(copy) = copy else { return };
        index.letters -= entry.letters.min(1);
        entry.letters = entry.letters.saturating_sub(1);
        if entry.letters == 0 {
            index.remove(group);
        }
        index.finish(copy);
    }
}
