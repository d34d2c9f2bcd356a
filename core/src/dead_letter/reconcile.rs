//! Compares a partition's progress with its dead letters. No I/O.
//!
//! A dead letter whose source record is not covered by the progress has one of two causes:
//!
//! - The previous owner crashed between writing it and committing. The record is terminal, so the claim *absorbs*
//!   it into the progress.
//! - The progress was reset. The record is delivered again, so the dead letter is *retired*.
//!
//! A dead letter is also retired if an operator has skipped its source record while that was not covered.
//!
//! All require that the source log has not reused the offset for another record.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::index::PartitionIndex;
use super::letter::Letter;
use crate::Error;
use crate::types::{
    Checkpoint, Epoch, GroupKey, Headers, IsolatedProgress, LetterKind, LogName, Marks, Offset,
    Oldest, Partition, Progress, Record, Stored, TenantRule,
};

/// A dead letter whose source record the progress does not cover.
#[derive(Clone, Debug)]
pub(crate) struct Uncovered {
    /// Its offset in the dead-letter log.
    pub(crate) at: Offset,
    pub(crate) kind: LetterKind,
    /// It has not been redriven or discarded.
    pub(crate) waits: bool,
    /// The source record, without its payload.
    pub(crate) stored: Stored,
    /// Its key came from another ordering, so it says nothing about the cursors of isolated groups.
    pub(crate) is_foreign: bool,
    /// The earlier records of its group were finished when it was written.
    pub(crate) covers_predecessors: bool,
    fingerprint: u64,
    /// A crash left it uncovered, not a reset.
    from_crash: bool,
    /// An operator has skipped its source record, so it must not be redriven.
    pub(crate) is_skipped: bool,
}

/// Distinguishes records that have had the same offset. Never stored.
pub(crate) fn fingerprint(stored: &Stored) -> u64 {
    let mut hasher = DefaultHasher::new();
    (stored.key(), stored.payload(), stored.log_time.as_millis()).hash(&mut hasher);
    hasher.finish()
}

/// What a claim does with uncovered dead letters. Those that are in no list stay as they are.
#[derive(Debug, Default)]
pub(crate) struct Resolution {
    pub(crate) absorbed: Vec<Uncovered>,
    pub(crate) retired: Vec<Uncovered>,
    /// Unfinished, but the source log was truncated or restored and reuses their offsets.
    pub(crate) displaced: Vec<Uncovered>,
    /// They keep holding their group after a reset, because the source of one of them is gone.
    pub(crate) still_held: Vec<Uncovered>,
    /// Those of them whose source exists. It is not delivered, or it would run again after their redrive.
    pub(crate) not_replayed: Vec<Uncovered>,
}

impl Resolution {
    /// `source` has the fingerprints of the source records that still exist, and `end` is the end of their log.
    pub(crate) fn new(
        uncovered: Vec<Uncovered>,
        source: &BTreeMap<Offset, u64>,
        end: Offset,
    ) -> Self {
        let (mut resolution, mut still_held) = (Self::default(), HashSet::new());
        for letter in uncovered.into_iter().rev() {
            let (offset, group) = (letter.stored.offset, letter.stored.key().cloned());
            let record = source.get(&offset);
            if offset >= end || record.is_some_and(|record| *record != letter.fingerprint) {
                if letter.waits {
                    resolution.displaced.push(letter);
                }
            } else if letter.is_skipped {
                if letter.waits {
                    resolution.retired.push(letter);
                }
            } else if letter.from_crash {
                resolution.absorbed.push(letter);
            } else if letter.waits && record.is_none() {
                // It is the only copy. Earlier records of its group must stay in front of it.
                if letter.kind.holds() {
                    still_held.insert(group);
                    resolution.still_held.push(letter);
                }
            } else if letter.waits && still_held.contains(&group) {
                resolution.not_replayed.push(Uncovered { waits: false, ..letter.clone() });
                resolution.still_held.push(letter);
            } else if letter.waits {
                resolution.retired.push(letter);
            }
        }
        resolution.absorbed.reverse();
        resolution.still_held.reverse();
        resolution
    }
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
    isolated: Option<IsolatedProgress>,
    tenants: Option<TenantRule>,
    skipped: BTreeSet<Offset>,
    checkpoint: Option<Checkpoint>,
    closed_cleanly: bool,
    /// The progress says that groups are held in this log, and no dead letter has been seen.
    expects_held: bool,
    /// Dead letters from this epoch on continue the progress. `None` after a reset.
    continues_from: Option<Epoch>,
    uncovered: Vec<Uncovered>,
}

impl Reconciler {
    pub(crate) fn new(progress: &Progress, log: LogName) -> Result<Self, Error> {
        let marks =
            Marks::from_bytes(&progress.with_real_epochs().as_ref().unwrap_or(progress).marks)?;
        let mut checkpoint = marks.checkpoints.iter().flatten().find(|c| c.log == log).copied();
        let expects_held = marks.letters.contains(&log);
        if let Some(outdated) =
            checkpoint.as_mut().filter(|c| c.oldest.held.is_some() != expects_held)
        {
            // An older version carried the checkpoint along without updating it.
            (outdated.oldest, outdated.newest) = (Oldest::default(), None);
        }
        // A writer that keeps no checkpoints still leaves these marks, which a reset removes.
        let predates_checkpoints =
            marks.checkpoints.is_none() && (marks.open || !marks.letters.is_empty());
        let continues_from = match checkpoint {
            Some(checkpoint) => Some(checkpoint.continuation.stored()),
            None => predates_checkpoints.then_some(Epoch::FIRST),
        };
        Ok(Self {
            progress: progress.clone(),
            isolated: progress.isolated(),
            tenants: None,
            skipped: progress.skipped(),
            checkpoint,
            closed_cleanly: !marks.open,
            expects_held,
            continues_from,
            uncovered: Vec::new(),
        })
    }

    /// Sets the tenant function, which the cursors of tenants need.
    pub(crate) fn with_tenants(self, rule: Option<&TenantRule>) -> Self {
        Self { isolated: self.progress.isolated_under(rule), tenants: rule.cloned(), ..self }
    }

    /// For a load that ends at `end`, although the progress may know later letters.
    pub(crate) fn below(mut self, end: Offset) -> Self {
        if let Some(Checkpoint { oldest, newest, .. }) = &mut self.checkpoint {
            for offset in [&mut oldest.any, &mut oldest.held, newest] {
                offset.take_if(|at| end <= *at);
            }
        }
        Self { expects_held: false, ..self }
    }

    pub(super) const fn tenants(&self) -> Option<&TenantRule> {
        self.tenants.as_ref()
    }

    /// Whether the progress says that the log has unfinished dead letters. Call it before [`see`](Self::see).
    pub(crate) fn expects_letters(&self) -> bool {
        self.expects_held || self.checkpoint.is_some_and(|it| it.oldest.any.is_some())
    }

    /// Whether a seek has passed records whose letters were retired for a replay. No claim has restored those yet.
    pub(super) fn abandons_replay(&self) -> bool {
        self.checkpoint.is_some_and(|it| it.abandons_replay(self.progress.next, self.progress.next))
    }

    /// The offset, at most `end`, below which the progress refers to no record of the log. `None` if it does not say,
    /// or if retired letters may have to be restored.
    pub(super) fn needs_nothing_below(&self, end: Offset) -> Option<Offset> {
        let checkpoint =
            self.checkpoint.filter(|it| it.unfinished_replay(self.progress.next).is_none());
        Some(checkpoint?.oldest.any.map_or(end, |oldest| oldest.min(end)))
    }

    /// The partition of the dead-letter log, if the progress records it.
    pub(crate) fn partition(&self) -> Option<Partition> {
        self.checkpoint.map(|checkpoint| checkpoint.partition)
    }

    /// Whether `epoch` is later than that of the claim that committed the progress.
    pub(super) fn precedes(&self, epoch: Epoch) -> bool {
        self.checkpoint.is_some_and(|checkpoint| checkpoint.continuation.stored() < epoch)
    }

    /// Whether the claim with this `epoch` is known to have committed nothing.
    pub(super) fn is_uncommitted(&self, epoch: Epoch) -> bool {
        self.checkpoint.is_some() && self.progress.committer().is_some_and(|last| last < epoch)
    }

    /// Whether an operator has skipped the record at `source`.
    pub(super) fn is_skipped(&self, source: Offset) -> bool {
        self.skipped.contains(&source)
    }

    /// The log has a dead letter of this source partition at `at`, valid or not.
    pub(super) fn note_present(&mut self, at: Offset) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.newest.take_if(|newest| *newest == at);
        }
    }

    /// Takes the letters of an index that was restored from a summary. Returns false if some may be uncovered.
    pub(super) fn see_summarized(&mut self, index: &PartitionIndex) -> bool {
        self.expects_held &= index.groups().next().is_none();
        let isolated = self.isolated.as_ref();
        // The records of a held group finish in order, so the outer ones decide.
        index.groups().all(|(group, entry)| {
            let covers = |at| {
                self.progress.covers(at) || isolated.is_some_and(|it| it.covers(at, group.as_ref()))
            };
            covers(entry.source)
                && covers(entry.last_source)
                && self
                    .skipped
                    .range(entry.source..)
                    .next()
                    .is_none_or(|at| entry.last_source < *at)
        }) && index
            .dead_sources()
            .all(|at| self.progress.covers(at) || isolated.is_some_and(|it| it.others.covers(at)))
    }

    /// Takes the valid dead letter at offset `at`.
    pub(super) fn see(
        &mut self,
        at: Offset,
        letter: Letter,
        waits: bool,
        is_foreign: impl Fn(&Letter) -> bool,
    ) {
        self.expects_held = false;
        let is_skipped = self.skipped.contains(&letter.stored.offset);
        if !is_skipped && self.progress.covers(letter.stored.offset) {
            return;
        }
        let is_foreign = is_foreign(&letter);
        let original = letter.ordering_key.is_some().then(|| letter.original());
        let Letter { kind, epoch, attempts, is_in_order, mut stored, .. } = letter;
        let is_covered = |it: &IsolatedProgress| {
            it.covers(stored.offset, stored.key()) || is_foreign && it.others.covers(stored.offset)
        };
        if !is_skipped && self.isolated.as_ref().is_some_and(is_covered) {
            return;
        }
        // A claim commits the `open` mark before its first turn. If a later claim ran a turn and the mark is
        // missing, older progress has been restored over that commit.
        let is_restored = self.closed_cleanly && attempts > 0 && self.precedes(epoch);
        if is_restored && self.continues_from.take().is_some() {
            self.uncovered.iter_mut().for_each(|letter| letter.from_crash = false);
        }
        let from_crash = self.continues_from.is_some_and(|from| from <= epoch);
        if from_crash || waits {
            let fingerprint = match original {
                Some(record) => fingerprint(&Stored { record, ..stored }),
                None => fingerprint(&stored),
            };
            // A reset can uncover a whole log, and headers keep their record's buffer alive.
            let headers = if from_crash { stored.headers().clone() } else { Headers::EMPTY };
            stored.record =
                Record::from_parts(stored.key().map(GroupKey::detached), None, headers, None);
            self.uncovered.push(Uncovered {
                at,
                kind,
                waits,
                stored,
                is_foreign,
                covers_predecessors: is_in_order && !is_foreign,
                fingerprint,
                from_crash,
                is_skipped,
            });
        }
    }

    /// What is missing, given that the log holds the offsets `earliest..end` and was read from `read_from` on.
    pub(super) fn loss(&self, earliest: Offset, read_from: Offset, end: Offset) -> Option<Loss> {
        if self.expects_held && read_from == earliest {
            return Some(Loss::HeldRecords);
        }
        let Checkpoint { oldest, newest, .. } = self.checkpoint?;
        // The end of the log proves nothing after a restore, because other records reuse the lost offsets.
        if newest.is_some_and(|unseen| unseen >= read_from) {
            return Loss::of(oldest, |_| true);
        }
        Loss::of(oldest, |at| !(earliest..end).contains(&at))
    }

    /// The uncovered dead letters, in the order of their log.
    pub(super) fn finish(self) -> Vec<Uncovered> {
        self.uncovered
    }
}
