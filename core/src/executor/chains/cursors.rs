//! Tracks how far each isolated group of a claim has been read and finished.
//!
//! ```text
//!  finished ........ in memory ........ only in the log ........ not read yet
//!                    ^ head             ^ cursor                 ^ fetch position of the claim
//! ```
//!
//! Any read of the partition is a *pass*. A group whose cursor the pass crosses takes its records until it is
//! full, so groups with nearby cursors share their reads, and the claim's own reader serves those that have caught
//! up.

mod reads;
#[cfg(test)]
mod tests;

pub(super) use reads::Need;

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::entries::NIL;
use super::pace::Pace;
use super::timers::Nanos;
use crate::types::{Budget, GroupCursor, Offset, Ranges};

/// The isolated groups of one claim, by an index that their chains store.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    groups: Vec<Group>,
    /// Their records in memory.
    held: Budget,
    /// The groups without a chain, by hash.
    unresolved: HashMap<u64, u32>,
    /// The fetch position of the claim.
    position: Offset,
    /// What each group may hold.
    max: Budget,
    /// The groups whose cursors are below `position`, by cursor. A pass takes out those that it crosses.
    behind: BTreeSet<(Offset, u32)>,
    /// Those of them that hold at most half of `max`, by the pass since which they do and their cursor.
    low: BTreeSet<(u64, Offset, u32)>,
    /// The groups that the current pass of the second reader crosses.
    crossed: Vec<u32>,
    /// Finished before the claim, in groups that were not isolated then.
    finished_before: Ranges,
    /// Finished in any group: before the first was isolated, or by a skip.
    kept: Ranges,
    /// Skipped by an operator. A cursor cannot express that, so they are always kept.
    skipped: BTreeSet<Offset>,
    passes: u64,
    version: u64,
}

#[derive(Debug)]
struct Group {
    hash: u64,
    /// `NIL` after a claim, until a record reveals the key.
    chain: u32,
    /// It was isolated before the claim.
    restored: bool,
    /// The offsets of its records in memory. Those that a drain drops stay here.
    unfinished: VecDeque<Offset>,
    bytes: u64,
    /// While it follows the claim's reader, the fetch position counts if that is higher.
    cursor: Offset,
    feed: Feed,
    /// Its key in [`Cursors::low`].
    low_since: Option<u64>,
    /// Its last finished record, if that is known.
    last: Option<Offset>,
    /// No finished record of it is at or above this offset.
    finished_below: Offset,
    /// The last pass that started at its cursor.
    served: u64,
    /// The passes that started at its cursor since it last took a record. Each doubles its next read.
    misses: u32,
    pace: Pace,
}

/// Which reader a group takes records from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feed {
    /// The claim's own. Moving its position costs nothing per group.
    Main,
    /// The current pass of the second reader.
    Pass,
    /// None, until a pass crosses its cursor.
    Behind,
}

impl Cursors {
    /// The claim's reader starts at `position`.
    pub(super) fn restore(
        cursors: &[GroupCursor],
        position: Offset,
        finished_before: Ranges,
        kept: Ranges,
    ) -> Self {
        let mut all = Self { position, finished_before, kept, ..Self::default() };
        for (index, it) in (0..).zip(cursors) {
            let group = Group::new(it.group, NIL, it.next);
            all.groups.push(Group {
                restored: true,
                last: it.witness,
                finished_below: it.next,
                ..group
            });
            all.unresolved.insert(it.group, index);
            all.list(index);
        }
        all
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn indexes(&self) -> std::ops::Range<u32> {
        0..self.groups.len() as u32
    }

    #[inline]
    pub(super) const fn held(&self) -> Budget {
        self.held
    }

    /// Increases whenever the [`snapshot`](Self::snapshot) may have changed.
    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn snapshot(&self) -> Vec<GroupCursor> {
        let cursor = |it: &Group| {
            let witness = it.unfinished.front().copied().or(it.last);
            GroupCursor { group: it.hash, next: it.head(self.position), witness }
        };
        self.groups.iter().map(cursor).collect()
    }

    pub(super) const fn kept(&self) -> &Ranges {
        &self.kept
    }

    pub(super) fn keep(&mut self, ranges: Ranges) {
        self.kept = ranges;
    }

    pub(super) fn set_skipped(&mut self, skipped: BTreeSet<Offset>) {
        self.skipped = skipped;
    }

    /// Call this before groups are isolated.
    pub(super) fn keep_skipped(&mut self) {
        self.kept = self.kept.with(self.skipped.iter().copied());
    }

    pub(super) fn chain(&self, index: u32) -> Option<u32> {
        Some(self.get(index).chain).filter(|chain| *chain != NIL)
    }

    /// The offset from which the group's records are only in the log.
    pub(super) fn cursor(&self, index: u32) -> Offset {
        self.get(index).cursor(self.position)
    }

    /// The offset below which the group is finished.
    pub(super) fn head(&self, index: u32) -> Offset {
        self.get(index).head(self.position)
    }

    /// Isolates a group that holds these records, all that it has below `position`.
    pub(super) fn add(
        &mut self,
        (hash, chain): (u64, u32),
        (unfinished, bytes): (VecDeque<Offset>, u64),
        position: Offset,
        now: Nanos,
    ) -> u32 {
        self.position = position;
        self.held = self.held.plus(Budget::new(unfinished.len() as u64, bytes));
        let mut group = Group { unfinished, bytes, ..Group::new(hash, chain, position) };
        group.pace.start(now);
        self.groups.push(group);
        self.version += 1;
        self.indexes().end - 1
    }

    /// Removes a group without records. The last group takes its index.
    pub(super) fn remove(&mut self, index: u32) {
        let last = self.indexes().end - 1;
        self.unlist(index);
        self.unlist(last);
        let group = self.groups.swap_remove(index as usize);
        if group.chain == NIL {
            self.unresolved.remove(&group.hash);
        }
        if index != last {
            self.list(index);
            let hash = self.get(index).hash;
            self.unresolved
                .get_mut(&hash)
                .filter(|it| **it == last)
                .into_iter()
                .for_each(|it| *it = index);
        }
        if self.groups.is_empty() {
            self.kept = Ranges::default();
        }
        self.version += 1;
    }

    /// The group with this key hash, if its chain is not known yet.
    #[inline]
    pub(super) fn find_unresolved(&self, hash: impl FnOnce() -> u64) -> Option<u32> {
        self.unresolved.get(&(!self.unresolved.is_empty()).then(hash)?).copied()
    }

    pub(super) fn resolve(&mut self, index: u32, chain: u32) {
        let group = &mut self.groups[index as usize];
        group.chain = chain;
        self.unresolved.remove(&group.hash);
    }

    /// Leaves the group's records after the first `keep` in the log. They had `bytes`.
    pub(super) fn truncate(&mut self, index: u32, keep: usize, bytes: u64) {
        self.unlist(index);
        let group = &mut self.groups[index as usize];
        self.held = self.held.minus(Budget::new((group.unfinished.len() - keep) as u64, bytes));
        group.cursor = group.unfinished[keep];
        group.bytes -= bytes;
        group.unfinished.truncate(keep);
        group.unfinished.shrink_to_fit();
        self.list(index);
    }

    /// The group's first record in memory is finished.
    pub(super) fn finish(&mut self, index: u32, bytes: u64, now: Nanos) {
        let group = &mut self.groups[index as usize];
        let before = std::mem::replace(&mut group.last, group.unfinished.pop_front());
        let step =
            group.last.zip(before).map(|(last, before)| last.get().saturating_sub(before.get()));
        group.pace.finish(step.unwrap_or(1), !group.unfinished.is_empty(), now);
        group.finished_below = group.last.map_or(group.finished_below, Offset::after);
        group.bytes -= bytes;
        self.held = self.held.minus(Budget::new(1, bytes));
        self.version += 1;
        self.note_if_low(index);
    }

    /// Each group may hold `max` from now on, and one record beyond its bytes.
    pub(super) const fn set_max(&mut self, max: Budget) {
        self.max = max;
    }

    /// The claim's reader is about to [offer](Self::offer) every record from its position up to `end`.
    pub(super) fn advance(&mut self, end: Offset) {
        self.version += u64::from(end > self.position);
        self.position = self.position.max(end);
    }

    /// The second reader is about to [offer](Self::offer) every record in `from..end`.
    pub(super) fn begin_pass(&mut self, from: Offset, end: Offset) {
        self.passes += 1;
        self.crossed = self.behind.range((from, 0)..(end.max(from), 0)).map(|it| it.1).collect();
        for at in 0..self.crossed.len() {
            let index = self.crossed[at];
            self.unlist(index);
            let group = &mut self.groups[index as usize];
            group.feed = Feed::Pass;
            if from == group.cursor {
                (group.served, group.misses) = (self.passes, group.misses.saturating_add(1));
            }
        }
    }

    /// Returns whether the group takes this record from this reader.
    #[inline]
    pub(super) fn offer(
        &mut self,
        index: u32,
        reader: Feed,
        (offset, bytes): (Offset, u64),
        now: Nanos,
    ) -> bool {
        let group = &mut self.groups[index as usize];
        if group.feed != reader || offset < group.cursor {
            return false;
        }
        if self.kept.contains(offset) || (!group.restored && self.finished_before.contains(offset))
        {
            return false;
        }
        group.misses = 0;
        if self.max.minus(group.held()).is_spent() {
            group.cursor = offset;
            self.list(index);
            return false;
        }
        group.cursor = offset.after();
        group.unfinished.push_back(offset);
        group.pace.start(now);
        group.bytes += bytes;
        self.held = self.held.plus(Budget::new(1, bytes));
        true
    }

    /// The pass has offered every record below `end`.
    pub(super) fn end_pass(&mut self, end: Offset) {
        for index in std::mem::take(&mut self.crossed) {
            let group = &mut self.groups[index as usize];
            if group.feed == Feed::Pass {
                group.cursor = group.cursor.max(end);
                self.version += u64::from(group.unfinished.is_empty());
                self.list(index);
            }
        }
    }

    /// How many quarters of `max` the group holds, rounded up. A change can lead to a read.
    pub(super) fn quarters(&self, index: u32, max: Budget) -> u64 {
        self.get(index).quarters(max)
    }

    /// Moves the cursors below `earliest` to `to`, and returns the lowest of them.
    pub(super) fn skip(&mut self, earliest: Offset, to: Offset) -> Option<Offset> {
        self.version += 1;
        let deleted: Vec<_> = self.behind.range(..(earliest.min(to), 0)).copied().collect();
        for &(_, index) in &deleted {
            self.unlist(index);
            self.groups[index as usize].cursor = to;
            self.list(index);
        }
        deleted.first().map(|(cursor, _)| *cursor)
    }

    /// If the group is finished up to the fetch position, the offset below which its finished records are.
    pub(super) fn caught_up(&self, index: u32) -> Option<Offset> {
        let (group, position) = (self.get(index), self.position);
        (group.unfinished.is_empty() && group.cursor(position) == position)
            .then_some(group.finished_below)
    }

    /// Decides which reader feeds a group that is in neither set, and adds it to those where it belongs.
    fn list(&mut self, index: u32) {
        let group = &mut self.groups[index as usize];
        group.feed = if group.cursor < self.position { Feed::Behind } else { Feed::Main };
        if group.feed == Feed::Behind {
            self.behind.insert((group.cursor, index));
            self.note_if_low(index);
        }
    }

    /// Takes a group out of both sets, so that its cursor or index can change.
    fn unlist(&mut self, index: u32) {
        let group = &mut self.groups[index as usize];
        group.cursor = group.cursor(self.position);
        self.behind.remove(&(group.cursor, index));
        if let Some(since) = group.low_since.take() {
            self.low.remove(&(since, group.cursor, index));
        }
    }

    fn note_if_low(&mut self, index: u32) {
        let group = &mut self.groups[index as usize];
        if group.feed == Feed::Behind && group.low_since.is_none() && group.quarters(self.max) <= 2
        {
            group.low_since = Some(self.passes);
            self.low.insert((self.passes, group.cursor, index));
        }
    }

    fn get(&self, index: u32) -> &Group {
        &self.groups[index as usize]
    }
}

impl Group {
    fn new(hash: u64, chain: u32, cursor: Offset) -> Self {
        Self {
            hash,
            chain,
            restored: false,
            unfinished: VecDeque::new(),
            bytes: 0,
            cursor,
            last: None,
            finished_below: Offset::ZERO,
            feed: Feed::Main,
            low_since: None,
            served: 0,
            misses: 0,
            pace: Pace::default(),
        }
    }

    fn cursor(&self, position: Offset) -> Offset {
        if self.feed == Feed::Main { self.cursor.max(position) } else { self.cursor }
    }

    fn head(&self, position: Offset) -> Offset {
        self.unfinished.front().copied().unwrap_or_else(|| self.cursor(position))
    }

    fn held(&self) -> Budget {
        Budget::new(self.unfinished.len() as u64, self.bytes)
    }

    fn quarters(&self, max: Budget) -> u64 {
        let quarters = self.held().each(max, |held, max| (held * 4).div_ceil(max.max(1)));
        quarters.records.max(quarters.bytes)
    }

    /// How many records to read for one of its own.
    fn stride(&self) -> u64 {
        self.pace.stride() << self.misses.min(12)
    }
}
