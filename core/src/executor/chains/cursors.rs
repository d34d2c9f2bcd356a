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
//!
//! Groups that run at different speeds drift apart, and each would read the whole backlog. So if there are many, a
//! group does not leave behind one that is nearly as fast: it waits until that one has room for the next pass.

use std::collections::{BTreeSet, VecDeque};

use super::entries::NIL;
use super::pace::Pace;
use super::timers::Nanos;
use crate::types::{Budget, GroupCursor, Offset, Ranges};

/// The index of a group that is not isolated.
pub(super) const NOT_ISOLATED: u8 = u8::MAX;
/// The most that one pass reads.
const READ_MAX: Budget = Budget::new(4096, 2 << 20);
/// Up to this many groups with a backlog never wait for each other.
const INDEPENDENT_MAX: usize = 3;
/// How many times slower, in tenths, a group may become to share its passes: if the groups run at one or two speeds,
/// and otherwise.
const SLOWDOWN: (u64, u64) = (15, 50);
/// A group that is this many times slower than the fastest is stuck, or reads rarely.
const STUCK: u64 = 125;

/// What a claim needs to have read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// A group waits for a slower one. That ends by itself if the slower one is stuck.
    Waiting,
    Read(Offset, Budget),
}

/// The isolated groups of one claim, by an index that their chains store.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    groups: Vec<Group>,
    /// Their records in memory.
    held: Budget,
    /// The number of groups without a chain.
    unresolved: usize,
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
    cursor: Offset,
    /// Its last finished record, if that is known.
    last: Option<Offset>,
    /// No finished record of it is at or above this offset.
    finished_below: Offset,
    /// It takes records from the current pass.
    open: bool,
    /// The last pass that started at its cursor.
    served: u64,
    /// The passes that started at its cursor since it last took a record. Each doubles its next read.
    misses: u32,
    pace: Pace,
}

impl Cursors {
    pub(super) fn restore(cursors: &[GroupCursor], finished_before: Ranges, kept: Ranges) -> Self {
        let group = |it: &GroupCursor| Group {
            restored: true,
            last: it.witness,
            finished_below: it.next,
            ..Group::new(it.group, NIL, it.next)
        };
        let groups = cursors.iter().map(group).collect();
        Self { groups, unresolved: cursors.len(), finished_before, kept, ..Self::default() }
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn indexes(&self) -> std::ops::Range<u8> {
        0..self.groups.len() as u8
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
            GroupCursor { group: it.hash, next: it.head(), witness }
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

    pub(super) fn chain(&self, index: u8) -> Option<u32> {
        Some(self.get(index).chain).filter(|chain| *chain != NIL)
    }

    /// The offset from which the group's records are only in the log.
    pub(super) fn cursor(&self, index: u8) -> Offset {
        self.get(index).cursor
    }

    /// The offset below which the group is finished.
    pub(super) fn head(&self, index: u8) -> Offset {
        self.get(index).head()
    }

    /// Isolates a group that holds these records, all that it has below `position`.
    pub(super) fn add(
        &mut self,
        (hash, chain): (u64, u32),
        (unfinished, bytes): (VecDeque<Offset>, u64),
        position: Offset,
        now: Nanos,
    ) -> u8 {
        self.held = self.held.plus(Budget::new(unfinished.len() as u64, bytes));
        let mut group = Group { unfinished, bytes, ..Group::new(hash, chain, position) };
        group.pace.start(now);
        self.groups.push(group);
        self.version += 1;
        self.indexes().end - 1
    }

    /// Removes a group without records. The last group takes its index.
    pub(super) fn remove(&mut self, index: u8) {
        self.unresolved -= usize::from(self.groups.swap_remove(index.into()).chain == NIL);
        if self.groups.is_empty() {
            self.kept = Ranges::default();
        }
        self.version += 1;
    }

    /// The group with this key hash, if its chain is not known yet.
    #[inline]
    pub(super) fn find_unresolved(&self, hash: impl FnOnce() -> u64) -> Option<u8> {
        let hash = (self.unresolved > 0).then(hash)?;
        self.indexes().find(|index| self.chain(*index).is_none() && self.get(*index).hash == hash)
    }

    pub(super) fn resolve(&mut self, index: u8, chain: u32) {
        self.groups[usize::from(index)].chain = chain;
        self.unresolved -= 1;
    }

    /// Leaves the group's records after the first `keep` in the log. They had `bytes`.
    pub(super) fn truncate(&mut self, index: u8, keep: usize, bytes: u64) {
        let group = &mut self.groups[usize::from(index)];
        self.held = self.held.minus(Budget::new((group.unfinished.len() - keep) as u64, bytes));
        group.cursor = group.unfinished[keep];
        group.bytes -= bytes;
        group.unfinished.truncate(keep);
        group.unfinished.shrink_to_fit();
    }

    /// The group's first record in memory is finished.
    pub(super) fn finish(&mut self, index: u8, bytes: u64, now: Nanos) {
        let group = &mut self.groups[usize::from(index)];
        let before = std::mem::replace(&mut group.last, group.unfinished.pop_front());
        let step =
            group.last.zip(before).map(|(last, before)| last.get().saturating_sub(before.get()));
        group.pace.finish(step.unwrap_or(1), !group.unfinished.is_empty(), now);
        group.finished_below = group.last.map_or(group.finished_below, Offset::after);
        group.bytes -= bytes;
        self.held = self.held.minus(Budget::new(1, bytes));
        self.version += 1;
    }

    /// Starts a pass that has every record from `from` on.
    pub(super) fn begin_pass(&mut self, from: Offset) {
        self.passes += 1;
        for group in &mut self.groups {
            group.open = from <= group.cursor;
            if from == group.cursor {
                (group.served, group.misses) = (self.passes, group.misses.saturating_add(1));
            }
        }
    }

    /// Returns whether the group takes this record of the pass. It may hold `max`, and one record beyond its bytes.
    #[inline]
    pub(super) fn offer(
        &mut self,
        index: u8,
        (offset, bytes): (Offset, u64),
        max: Budget,
        now: Nanos,
    ) -> bool {
        let group = &mut self.groups[usize::from(index)];
        if !group.open || offset < group.cursor {
            return false;
        }
        if self.kept.contains(offset) || (!group.restored && self.finished_before.contains(offset))
        {
            return false;
        }
        group.misses = 0;
        if max.minus(group.held()).is_spent() {
            (group.open, group.cursor) = (false, offset);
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
        for group in self.groups.iter_mut().filter(|group| group.open) {
            group.cursor = group.cursor.max(end);
            self.version += u64::from(group.unfinished.is_empty());
        }
    }

    /// How many quarters of `max` the group holds, rounded up. A change can lead to a read.
    pub(super) fn quarters(&self, index: u8, max: Budget) -> u64 {
        self.get(index).quarters(max)
    }

    /// Whether a group has a backlog in the log, and holds at most this many quarters of `max`.
    pub(super) fn is_any_short(&self, position: Offset, max: Budget, quarters: u64) -> bool {
        self.groups.iter().any(|group| group.cursor < position && group.quarters(max) <= quarters)
    }

    /// The read for the [short](Self::is_any_short) group that was served longest ago, and need not wait.
    pub(super) fn next_read(
        &self,
        position: Offset,
        max: Budget,
        quarters: u64,
        now: Nanos,
    ) -> Need {
        let behind = self.groups.iter().filter(|group| group.cursor < position);
        let mut behind: Vec<_> =
            behind.map(|it| (it, it.quarters(max), it.pace.per_offset(now))).collect();
        behind.sort_by_key(|(group, ..)| (group.served, group.cursor));
        let (mut need, mut slowdown) = (Need::Nothing, None);
        for &(group, _, pace) in behind.iter().filter(|(_, held, _)| *held <= quarters) {
            let reach = max.records.saturating_mul(group.pace.stride());
            let slowest = pace.filter(|_| behind.len() > INDEPENDENT_MAX).map(|pace| {
                let paces = || behind.iter().filter_map(|(.., pace)| *pace).collect();
                pace.saturating_mul(*slowdown.get_or_insert_with(|| slowdown_for(paces()))) / 10
            });
            let mut companions = behind.iter().filter(|(other, _, pace)| {
                let distance = group.cursor.get().checked_sub(other.cursor.get());
                distance.is_some_and(|it| it <= reach) && pace.is_some_and(|it| Some(it) <= slowest)
            });
            // The read must not overflow the group with the most records in it.
            let read = companions.try_fold(
                (group.cursor, group.stride()),
                |(from, stride), (other, held, _)| {
                    (*held <= 3).then(|| (from.min(other.cursor), stride.min(other.stride())))
                },
            );
            if let Some((from, stride)) = read {
                let size = |max: u64, limit| max.div_ceil(4).saturating_mul(stride).min(limit);
                return Need::Read(from, max.each(READ_MAX, size));
            }
            need = Need::Waiting;
        }
        need
    }

    /// Moves the cursors below `earliest` to `to`, and returns the lowest of them.
    pub(super) fn skip(&mut self, earliest: Offset, to: Offset) -> Option<Offset> {
        self.version += 1;
        let deleted = self.groups.iter_mut().filter(|group| group.cursor < earliest.min(to));
        deleted.map(|group| std::mem::replace(&mut group.cursor, to)).min()
    }

    /// If the group is finished up to `position`, the offset below which its finished records are.
    pub(super) fn caught_up(&self, index: u8, position: Offset) -> Option<Offset> {
        let group = self.get(index);
        (group.unfinished.is_empty() && group.cursor == position).then_some(group.finished_below)
    }

    fn get(&self, index: u8) -> &Group {
        &self.groups[usize::from(index)]
    }
}

/// The [`SLOWDOWN`] among groups with these paces.
fn slowdown_for(mut paces: Vec<Nanos>) -> u64 {
    paces.sort_unstable();
    let stuck = paces.first().map_or(0, |fastest| fastest.saturating_mul(STUCK));
    paces.retain(|pace| *pace <= stuck);
    paces.dedup_by(|pace, faster| *pace <= faster.saturating_mul(SLOWDOWN.0) / 10);
    if paces.len() <= 2 { SLOWDOWN.0 } else { SLOWDOWN.1 }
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
            open: false,
            served: 0,
            misses: 0,
            pace: Pace::default(),
        }
    }

    fn head(&self) -> Offset {
        self.unfinished.front().copied().unwrap_or(self.cursor)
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

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Budget = Budget::new(4, 1 << 20);
    const END: Offset = Offset::new(100);

    fn at(cursors: &[u64]) -> Cursors {
        let cursor = |(group, next): (u64, &u64)| GroupCursor {
            group,
            next: Offset::new(*next),
            witness: None,
        };
        Cursors::restore(
            &(0..).zip(cursors).map(cursor).collect::<Vec<_>>(),
            Ranges::default(),
            Ranges::default(),
        )
    }

    /// Group 0 has the even offsets, and group 1 the odd ones. Returns the offsets that were taken.
    fn pass(cursors: &mut Cursors, offsets: std::ops::Range<u64>) -> Vec<u64> {
        cursors.begin_pass(Offset::new(offsets.start));
        let offer = |at: &u64| cursors.offer((at % 2) as u8, (Offset::new(*at), 1), MAX, 0);
        let taken = offsets.clone().filter(offer).collect();
        cursors.end_pass(Offset::new(offsets.end));
        taken
    }

    #[test]
    fn a_pass_serves_each_group_whose_cursor_it_crosses_until_that_is_full() {
        let mut cursors = at(&[10, 15]);
        assert_eq!(pass(&mut cursors, 10..20), [10, 12, 14, 15, 16, 17, 19]);
        assert_eq!([0, 1].map(|index| cursors.cursor(index).get()), [18, 20]);
        cursors.finish(0, 1, 0);
        // Taking offset 20 would skip offset 18.
        assert_eq!(pass(&mut cursors, 20..22), [21]);
        let heads: Vec<_> = cursors.snapshot().iter().map(|it| it.next.get()).collect();
        assert_eq!((heads, cursors.held()), (vec![12, 15], Budget::new(7, 7)));
    }

    #[test]
    fn groups_that_are_far_apart_take_turns_to_be_read() {
        let mut cursors = at(&[10, 51]);
        let starts = [(); 5].map(|()| {
            let Need::Read(from, _) = cursors.next_read(END, MAX, 1, 0) else { return None };
            pass(&mut cursors, from.get()..from.get() + 2);
            Some(from.get())
        });
        assert_eq!(starts, [Some(10), Some(51), Some(12), Some(53), None]);
    }

    #[test]
    fn of_many_groups_a_fast_one_waits_for_a_slower_one_until_that_has_room_or_is_stuck() {
        let max = Budget::new(8, 1 << 20);
        let mut cursors = Cursors::default();
        // Group 0 is short, and the others are full. Each has taken 100 ns for its first record.
        for (index, records) in [(0, 2), (1, 8), (2, 8), (3, 8)] {
            cursors.add((0, 0), ((0..records).map(Offset::new).collect(), 0), Offset::new(50), 0);
            cursors.finish(index, 0, 100);
        }
        cursors.finish(0, 0, 180);
        assert_eq!(cursors.next_read(END, max, 1, 100), Need::Waiting);
        let read = Need::Read(Offset::new(50), Budget::new(2, 1 << 18));
        assert_eq!(cursors.next_read(END, max, 1, 400), read);
        (1..4).for_each(|index| cursors.finish(index, 0, 150));
        assert_eq!(cursors.next_read(END, max, 1, 150), read);
    }

    #[test]
    fn groups_slow_down_much_only_if_they_run_at_many_speeds() {
        assert_eq!(slowdown_for(vec![10, 11, 12, 40, 1 << 40]), 15);
        assert_eq!(slowdown_for((1..=100).collect()), 50);
    }

    #[test]
    fn a_group_has_caught_up_only_when_it_is_read_and_finished() {
        let mut cursors = at(&[98, 101]);
        assert_eq!(cursors.caught_up(0, END), None);
        pass(&mut cursors, 98..100);
        assert_eq!(cursors.caught_up(0, END), None);
        cursors.finish(0, 1, 0);
        assert_eq!(
            [0, 1].map(|index| cursors.caught_up(index, END)),
            [Some(Offset::new(99)), None]
        );
    }
}
