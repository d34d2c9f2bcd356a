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
mod tenant;
#[cfg(test)]
mod tests;

pub(super) use reads::Need;
pub(super) use tenant::{KeptRecords, NewTenant};

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use self::tenant::TenantPart;
use super::entries::NIL;
use super::pace::Pace;
use super::plan::eviction::Usage;
use super::timers::Nanos;
use crate::types::{Budget, GroupCursor, Offset, Ranges};

/// The isolated groups of one claim, by an index that their chains store. An isolated tenant is read like a group.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    groups: Vec<Group>,
    /// Their records in memory.
    held: Budget,
    /// The groups without a chain, by hash.
    unresolved: HashMap<u64, u32>,
    /// The tenants, by hash.
    tenants: BTreeMap<u64, u32>,
    /// The fetch position of the claim.
    position: Offset,
    /// What each group may hold, and the quarters of that at which it needs a read.
    max: Budget,
    refill: u64,
    /// The groups whose cursors are below `position`, by cursor. A pass takes out those that it crosses.
    behind: BTreeSet<(Offset, u32)>,
    /// Those of them that need a read, by the pass since which they do and their cursor.
    low: BTreeSet<(u64, Offset, u32)>,
    /// The groups that the current pass of the second reader crosses.
    crossed: Vec<u32>,
    /// Finished before the claim, in groups that were not isolated then.
    finished_before: Arc<Ranges>,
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
    /// Finished before it was isolated, or before the claim. `None` if it was isolated then.
    finished_before: Option<Arc<Ranges>>,
    tenant: Option<Box<TenantPart>>,
    /// The offsets of its records in memory. Those that a drain drops stay here.
    unfinished: VecDeque<Offset>,
    bytes: u64,
    /// Bytes do not limit it, because the records that exceed them are evicted as they arrive.
    keeps_offsets: bool,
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

/// A group that is about to be isolated.
pub(super) struct NewGroup {
    pub(super) hash: u64,
    pub(super) chain: u32,
    /// Its records in memory. They are all that it has below `cursor`, or below the last of them.
    pub(super) unfinished: VecDeque<Offset>,
    pub(super) bytes: u64,
    pub(super) cursor: Offset,
    /// The ranges that were finished before the isolation.
    pub(super) finished_before: Arc<Ranges>,
}

impl Cursors {
    /// The claim's reader starts at `position`.
    pub(super) fn restore(
        cursors: &[GroupCursor],
        position: Offset,
        finished_before: Ranges,
        kept: Ranges,
    ) -> Self {
        let finished_before = Arc::new(finished_before);
        let mut all = Self { position, finished_before, kept, ..Self::default() };
        for it in cursors {
            let group = Group::new(it.group, NIL, it.next);
            all.insert(Group { last: it.witness, finished_below: it.next, ..group });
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

    pub(super) fn group_count(&self) -> usize {
        self.groups.len() - self.tenants.len()
    }

    #[inline]
    pub(super) const fn held(&self) -> Budget {
        self.held
    }

    pub(super) fn held_by(&self, index: u32) -> Budget {
        self.get(index).held()
    }

    /// What was finished before the claim, in the groups that were not isolated then.
    pub(super) fn finished_before(&self) -> Arc<Ranges> {
        Arc::clone(&self.finished_before)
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
        self.groups.iter().filter(|it| it.tenant.is_none()).map(cursor).collect()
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

    /// Isolates a group, and returns its index.
    pub(super) fn add(&mut self, new: NewGroup, now: Nanos) -> u32 {
        let NewGroup { hash, chain, unfinished, bytes, cursor, finished_before } = new;
        let cursor = unfinished.back().map_or(cursor, |last| cursor.max(last.after()));
        let finished_before = Some(finished_before);
        let mut group =
            Group { unfinished, bytes, finished_before, ..Group::new(hash, chain, cursor) };
        group.pace.start(now);
        self.insert(group)
    }

    fn insert(&mut self, group: Group) -> u32 {
        self.held = self.held.plus(group.held());
        self.groups.push(group);
        self.version += 1;
        let index = self.indexes().end - 1;
        self.register(index);
        index
    }

    /// Removes a group without records. The last group takes its index.
    pub(super) fn remove(&mut self, index: u32) {
        let last = self.indexes().end - 1;
        self.unlist(index);
        self.unlist(last);
        let group = self.groups.swap_remove(index as usize);
        if group.tenant.is_some() {
            self.tenants.remove(&group.hash);
        } else if group.chain == NIL {
            self.unresolved.remove(&group.hash);
        }
        if index != last {
            self.register(index);
        }
        if self.groups.is_empty() {
            self.kept = Ranges::default();
        }
        self.version += 1;
    }

    fn register(&mut self, index: u32) {
        let group = &self.groups[index as usize];
        if group.tenant.is_some() {
            self.tenants.insert(group.hash, index);
        } else if group.chain == NIL {
            self.unresolved.insert(group.hash, index);
        }
        self.list(index);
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
        self.held =
            self.held.minus_exact(Budget::new((group.unfinished.len() - keep) as u64, bytes));
        group.cursor = group.unfinished[keep];
        group.bytes -= bytes;
        group.unfinished.truncate(keep);
        group.unfinished.shrink_to_fit();
        self.list(index);
    }

    /// A record in memory is finished. Except in a tenant, it is the first.
    pub(super) fn finish(&mut self, index: u32, (offset, bytes): (Offset, u64), now: Nanos) {
        let group = &mut self.groups[index as usize];
        let step = if group.tenant.is_some() {
            group.finish_in_tenant(offset, group.cursor(self.position))
        } else {
            let before = std::mem::replace(&mut group.last, group.unfinished.pop_front());
            before.map(|before| offset.get().saturating_sub(before.get()))
        };
        group.pace.finish(step.unwrap_or(1), !group.unfinished.is_empty(), now);
        group.finished_below = group.finished_below.max(offset.after());
        group.bytes -= bytes;
        self.held = self.held.minus_exact(Budget::new(1, bytes));
        self.version += 1;
        self.note_if_low(index);
    }

    pub(super) fn usage(&self, index: u32) -> Usage {
        let group = self.get(index);
        Usage { held: group.bytes, room: group.max(self.max).bytes }
    }

    /// Records in memory have lost payloads of this size.
    pub(super) fn evicted(&mut self, index: u32, bytes: u64) {
        self.groups[index as usize].bytes -= bytes;
        self.held.bytes -= bytes;
        if bytes > 0 {
            self.groups[index as usize].forget_refusal();
            self.note_if_low(index);
        }
    }

    pub(super) fn set_keeps_offsets(&mut self, index: u32, yes: bool) {
        self.groups[index as usize].keeps_offsets = yes;
    }

    /// What limits the records of a group that has this room.
    pub(super) fn limit(&self, index: u32, room: Budget) -> Budget {
        self.get(index).limit(room)
    }

    /// Each group may hold `max` from now on, and one record beyond its bytes. It is read at `refill` quarters of that.
    pub(super) const fn set_max(&mut self, max: Budget, refill: u64) {
        (self.max, self.refill) = (max, refill);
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

    /// Whether this record of the group is the next that it needs from this reader.
    #[inline]
    pub(super) fn needs(&mut self, index: u32, reader: Feed, offset: Offset) -> bool {
        let group = &mut self.groups[index as usize];
        if group.feed != reader || offset < group.cursor {
            return false;
        }
        let was_finished = group.finished_before.as_ref().is_some_and(|it| it.contains(offset));
        !(self.kept.contains(offset) || was_finished || group.tenant_has(offset))
    }

    /// Returns whether the group has room for a record that it [needs](Self::needs).
    #[inline]
    pub(super) fn offer(&mut self, index: u32, (offset, bytes): (Offset, u64), now: Nanos) -> bool {
        let group = &mut self.groups[index as usize];
        group.misses = 0;
        let is_full = match group.tenant {
            Some(_) => group.tenant_refuses(offset),
            None => group.limit(self.max).minus(group.held()).is_spent(),
        };
        if is_full {
            group.cursor = offset;
            self.list(index);
            return false;
        }
        group.cursor = offset.after();
        match group.unfinished.back().filter(|last| offset < **last) {
            Some(_) => {
                let at = group.unfinished.partition_point(|it| *it < offset);
                group.unfinished.insert(at, offset);
            }
            None => group.unfinished.push_back(offset),
        }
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
        let is_read = group.cursor(position) == position && !group.is_finished_above(position);
        (group.unfinished.is_empty() && is_read).then_some(group.finished_below)
    }

    /// Decides which reader feeds a group that is in neither set, and adds it to those where it belongs.
    fn list(&mut self, index: u32) {
        let group = &mut self.groups[index as usize];
        group.forget_passed(group.cursor);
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
        if group.feed == Feed::Behind
            && group.low_since.is_none()
            && group.quarters(self.max) <= self.refill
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
            finished_before: None,
            tenant: None,
            unfinished: VecDeque::new(),
            bytes: 0,
            keeps_offsets: false,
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
        let cursor = self.cursor(position);
        self.unfinished.front().map_or(cursor, |first| cursor.min(*first))
    }

    const fn limit(&self, room: Budget) -> Budget {
        if self.keeps_offsets { Budget::new(room.records, u64::MAX) } else { room }
    }

    fn held(&self) -> Budget {
        Budget::new(self.unfinished.len() as u64, self.bytes)
    }

    fn quarters(&self, max: Budget) -> u64 {
        if let Some(part) = &self.tenant {
            return self.tenant_quarters(part);
        }
        let max = self.limit(max);
        let quarters = self.held().each(max, |held, max| (held * 4).div_ceil(max.max(1)));
        quarters.records.max(quarters.bytes)
    }

    /// How many records to read for one of its own.
    fn stride(&self) -> u64 {
        self.pace.stride() << self.misses.min(12)
    }
}
