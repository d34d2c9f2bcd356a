//! What is durably finished in a partition that barriers refer to.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::dead_letter::{Group, HeldGroup};
use crate::resize::Predecessor;
use crate::types::{GroupKey, IsolatedProgress, LetterKind, Offset, Partition, Progress};

const ANYWHERE: Predecessor = Predecessor::Below(Offset::new(u64::MAX));

/// The committed progress of a partition, and the groups that were held in it afterwards. A barrier that a view
/// has let pass stays passed, so an old view causes only waits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    progress: Progress,
    isolated: Option<IsolatedProgress>,
    skipped: BTreeSet<Offset>,
    /// By dead-letter log.
    held: Vec<Arc<HashMap<Group, HeldGroup>>>,
    /// It was read after the log had reported this many [removals](Predecessor::Removed).
    removals: Option<u64>,
    /// The partition's earliest offset, read after the progress.
    earliest: Offset,
}

/// What a record waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) partition: Partition,
    pub(crate) until: Predecessor,
    pub(crate) obstacle: Obstacle,
}

/// Why a record cannot pass a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Unfinished,
    /// Its group is parked or cascading.
    Parked,
    Redriving,
}

impl View {
    /// `isolated` has the cursors of the progress, if the consumer can use them.
    pub(crate) fn new(
        progress: &Progress,
        isolated: Option<IsolatedProgress>,
        held: Vec<Arc<HashMap<Group, HeldGroup>>>,
    ) -> Self {
        Self {
            progress: Progress::with_done(progress.next, progress.done.clone()),
            isolated,
            skipped: progress.skipped(),
            held,
            removals: None,
            earliest: Offset::ZERO,
        }
    }

    pub(crate) fn read_after(self, removals: Option<u64>) -> Self {
        Self { removals, ..self }
    }

    /// Each held group that has a key, and the source offset at which it begins.
    pub(crate) fn held_groups(&self) -> impl Iterator<Item = (&GroupKey, Offset)> {
        let held = self.held.iter().flat_map(|groups| groups.iter());
        held.filter_map(|(group, held)| Some((group.as_ref()?, held.source)))
    }

    /// Whether a group is not held, and its record at `offset` is finished.
    pub(crate) fn has_finished(&self, group: &GroupKey, offset: Offset) -> bool {
        let group = Some(group.clone());
        !self.held.iter().any(|groups| groups.contains_key(&group))
            && self.is_committed(Predecessor::Record(offset), &group)
    }

    /// The offset below which every record is finished or has a dead letter.
    pub(crate) const fn next(&self) -> Offset {
        self.progress.next
    }

    /// Whether a record is finished or has a dead letter. Its group and tenant are given by their hashes.
    pub(crate) fn covers_hashed(&self, offset: Offset, group: u64, tenant: u64) -> bool {
        self.progress.covers(offset)
            || self.isolated.as_ref().is_some_and(|it| it.covers_hashed(offset, group, tenant))
    }

    /// The source offset from which a group is held.
    pub(crate) fn held_from(&self, group: &Group) -> Option<Offset> {
        self.held(ANYWHERE, group).map(|(_, held)| held.source)
    }

    /// The obstacle of a [`Moved`](super::Moved) wait. A record is parked only after its own waits, so all held records
    /// of the group are earlier than one that is unfinished.
    pub(super) fn obstacle_of_moved(&self, until: Predecessor, group: &Group) -> Option<Obstacle> {
        self.held_obstacle(ANYWHERE, group).or_else(|| self.obstacle(until, group))
    }

    pub(crate) fn starting_at(self, earliest: Offset) -> Self {
        Self { earliest, ..self }
    }

    pub(super) fn obstacle(&self, until: Predecessor, group: &Group) -> Option<Obstacle> {
        // Progress passes a parked record.
        self.held_obstacle(until, group)
            .or_else(|| (!self.is_committed(until, group)).then_some(Obstacle::Unfinished))
    }

    pub(super) fn held_obstacle(&self, until: Predecessor, group: &Group) -> Option<Obstacle> {
        let (_, held) = self.held(until, group)?;
        Some(if held.is_redriving { Obstacle::Redriving } else { Obstacle::Parked })
    }

    /// How and in which dead-letter log the group is held.
    pub(super) fn holder(&self, until: Predecessor, group: &Group) -> Option<(LetterKind, usize)> {
        self.held(until, group).map(|(log, held)| (held.kind, log))
    }

    fn held(&self, until: Predecessor, group: &Group) -> Option<(usize, &HeldGroup)> {
        // Later records of the group may be parked too, if it has moved back.
        let mut held =
            self.held.iter().enumerate().filter_map(|(log, it)| Some((log, it.get(group)?)));
        held.find(|(_, held)| held.source < until.end())
    }

    pub(super) fn is_deleted(&self, until: Predecessor) -> bool {
        matches!(until, Predecessor::Record(offset) if offset < self.earliest)
    }

    /// Whether the predecessor is finished or has a dead letter.
    pub(crate) fn is_committed(&self, until: Predecessor, group: &Group) -> bool {
        let (isolated, key) = (self.isolated.as_ref(), group.as_ref());
        match until {
            // A skip says nothing about the earlier records of its group.
            Predecessor::Record(offset) if self.skipped.contains(&offset) => {
                self.is_committed(Predecessor::Below(offset), group)
            }
            // `out_of_range` may have passed it while a member still has earlier records of its group in memory.
            Predecessor::Record(offset) if offset < self.earliest => {
                self.is_committed(Predecessor::Below(offset.after()), group)
            }
            Predecessor::Record(offset) => {
                self.progress.covers(offset) || isolated.is_some_and(|it| it.covers(offset, key))
            }
            Predecessor::Below(end) => {
                end <= self.progress.next || isolated.is_some_and(|it| end <= it.next_of(key))
            }
            // An older view may be from before the group was parked.
            Predecessor::Removed { end, removals } => {
                let removed = Predecessor::Below(end.min(self.earliest));
                end <= self.progress.next
                    || Some(removals) <= self.removals && self.is_committed(removed, group)
            }
        }
    }

    /// Whether only isolated and held groups can be unfinished up to `until`.
    pub(super) fn passes_most(&self, until: Predecessor) -> bool {
        until.end() <= self.isolated.as_ref().map_or(self.progress.next, |it| it.others.next)
    }

    pub(super) fn passes_all(&self, until: Predecessor) -> bool {
        let mut held = self.held.iter().flat_map(|groups| groups.values());
        until.end() <= self.progress.next && held.all(|held| until.end() <= held.source)
    }
}
