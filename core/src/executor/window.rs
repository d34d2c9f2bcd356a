//! Tracks which delivered records of a claim are finished.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::types::{Offset, Progress, Ranges};

/// Tracks the delivered, unfinished offsets of one claim and computes its [`Progress`]. A building
/// block for implementations of [`GroupExecutor`](crate::GroupExecutor).
///
/// Only unfinished records take memory. They form an ordered linked list, and the finished ranges
/// are the spaces between its nodes. One stuck record followed by a million finished ones takes one
/// node.
///
/// ```text
///  delivered    10  11  12      15  16  17  18      20 .. 23      fetch position 24
///  unfinished   10              15              (nothing)
///  snapshot     next 10, done 11..15, 16..24
/// ```
///
/// Offsets that do not exist, such as Kafka transaction markers, cost nothing: they never create or
/// split a finished range.
///
/// ```
/// use procession_core::{Offset, OffsetWindow, Progress};
/// let mut window = OffsetWindow::new(&Progress::at(Offset::new(10)));
/// let stuck = window.deliver(Offset::new(10)).unwrap();
/// let quick = window.deliver(Offset::new(14)).unwrap(); // 11 to 13 do not exist
/// window.advance(Offset::new(15));
/// window.finish(quick);
/// assert_eq!(window.watermark(), Offset::new(10));
/// assert!(window.snapshot().covers(Offset::new(14)));
/// window.finish(stuck);
/// assert_eq!(window.watermark(), Offset::new(15));
/// ```
#[derive(Debug)]
pub struct OffsetWindow {
    nodes: Vec<Node>,
    free: u32,
    first: u32,
    last: u32,
    unfinished: u32,
    /// The fetch position: all delivered offsets are below it.
    next: Offset,
    /// Whether there is a finished record between the last node and the fetch position.
    done_above: bool,
    /// The number of finished ranges between the first node and the fetch position.
    ranges: usize,
    /// Ranges from the fetch position on that were finished before the claim.
    ahead: VecDeque<(Offset, Offset)>,
    marks: Bytes,
    version: u64,
}

/// How finishing a record changes the number of finished ranges, whatever else finishes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeEffect {
    /// May add a range.
    Adds,
    /// Extends an existing range.
    Extends,
    /// Adds no range and may remove one: it is the first unfinished record, or the only one between
    /// two ranges.
    Shrinks,
}

const NIL: u32 = (1 << 31) - 1;
const DONE_BELOW: u32 = 1 << 31;

#[derive(Clone, Copy, Debug)]
struct Node {
    offset: Offset,
    /// The previous node. The top bit is set if there is a finished record between the two.
    prev_and_done: u32,
    next: u32,
}

impl Node {
    const fn prev(self) -> u32 {
        self.prev_and_done & !DONE_BELOW
    }

    const fn done_below(self) -> bool {
        self.prev_and_done & DONE_BELOW != 0
    }

    const fn set_prev(&mut self, prev: u32) {
        self.prev_and_done = prev | (self.prev_and_done & DONE_BELOW);
    }
}

impl OffsetWindow {
    /// Creates a window that resumes from `progress`, with nothing delivered.
    #[must_use]
    pub fn new(progress: &Progress) -> Self {
        Self {
            nodes: Vec::new(),
            free: NIL,
            first: NIL,
            last: NIL,
            unfinished: 0,
            next: progress.next,
            done_above: false,
            ranges: 0,
            ahead: progress.done.iter().collect(),
            marks: progress.marks.clone(),
            version: 0,
        }
    }

    /// Registers the record at `offset` as delivered and returns its slot, a small index that is
    /// reused after [`finish`](Self::finish). Returns `None` if the offset is below the fetch
    /// position or was finished before the claim.
    ///
    /// # Panics
    /// Panics if 2^31 - 1 records are already unfinished.
    #[inline]
    pub fn deliver(&mut self, offset: Offset) -> Option<u32> {
        if offset < self.next {
            return None;
        }
        self.drop_ahead_to(offset);
        if self.ahead.front().is_some_and(|(from, _)| *from <= offset) {
            self.advance(offset.after());
            return None;
        }
        self.next = offset.after();
        let done = if self.done_above { DONE_BELOW } else { 0 };
        self.done_above = false;
        let node = Node { offset, prev_and_done: self.last | done, next: NIL };
        let slot = self.allocate(node);
        match self.last {
            NIL => self.first = slot,
            last => self.nodes[last as usize].next = slot,
        }
        self.last = slot;
        self.unfinished += 1;
        Some(slot)
    }

    /// Moves the fetch position to `next`: every lower offset was delivered or does not exist. A
    /// lower position is ignored.
    pub fn advance(&mut self, next: Offset) {
        if next <= self.next {
            return;
        }
        let watermark = self.watermark();
        self.drop_ahead_to(next);
        if self.ahead.front().is_some_and(|(from, _)| *from < next) {
            self.mark_done_above();
        }
        self.next = next;
        if self.watermark() != watermark {
            self.version += 1;
        }
    }

    /// Marks the record in `slot` as finished. The slot must come from [`deliver`](Self::deliver)
    /// and be unfinished; any other slot panics or corrupts the window.
    #[inline]
    pub fn finish(&mut self, slot: u32) {
        self.unlink(slot, true);
        self.release(slot);
    }

    /// Treats the record in `slot` as an offset that does not exist, which adds no range. The slot keeps its offset
    /// until it is [released](Self::release).
    pub(super) fn detach(&mut self, slot: u32) {
        self.unlink(slot, false);
        let node = &mut self.nodes[slot as usize];
        (node.prev_and_done, node.next) = (NIL, NIL);
    }

    /// Returns a [detached](Self::detach) slot for a record.
    pub(super) fn deliver_detached(&mut self, offset: Offset) -> u32 {
        self.allocate(Node { offset, prev_and_done: NIL, next: NIL })
    }

    /// Frees a detached slot.
    #[inline]
    pub(super) fn release(&mut self, slot: u32) {
        self.nodes[slot as usize].next = self.free;
        self.free = slot;
    }

    #[inline(always)]
    fn unlink(&mut self, slot: u32, finished: bool) {
        let node = self.nodes[slot as usize];
        let (prev, next) = (node.prev(), node.next);
        match prev {
            NIL => self.first = next,
            prev => self.nodes[prev as usize].next = next,
        }
        match next {
            NIL => self.last = prev,
            next => self.nodes[next as usize].set_prev(prev),
        }
        if node.done_below() {
            self.ranges -= 1;
        }
        // The first unfinished record moves the watermark past the range above it. Any other record
        // joins that range or starts one.
        let done = prev != NIL && (finished || node.done_below() || self.is_done_below(next));
        let was = match next {
            NIL => std::mem::replace(&mut self.done_above, done),
            next => {
                let next = &mut self.nodes[next as usize];
                let was = next.done_below();
                next.prev_and_done = prev | if done { DONE_BELOW } else { 0 };
                was
            }
        };
        self.ranges = self.ranges + usize::from(done) - usize::from(was);
        self.unfinished -= 1;
        self.version += 1;
    }

    /// The lowest unfinished offset; the fetch position if there is none.
    #[must_use]
    pub fn watermark(&self) -> Offset {
        match (self.nodes.get(self.first as usize), self.ahead.front()) {
            (Some(first), _) => first.offset,
            (None, Some((from, to))) if *from <= self.next => *to,
            (None, _) => self.next,
        }
    }

    /// The next offset to read.
    #[must_use]
    pub const fn fetch_position(&self) -> Offset {
        self.next
    }

    /// The number of delivered records that are unfinished.
    #[must_use]
    pub const fn unfinished(&self) -> usize {
        self.unfinished as usize
    }

    /// The number of finished ranges in a snapshot. May be one too high.
    #[must_use]
    pub fn ranges(&self) -> usize {
        self.ranges + self.ahead.len()
    }

    /// A counter that increases when a record finishes or the watermark moves. Snapshots with the
    /// same version cover the same records.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The offset in `slot`.
    #[must_use]
    pub fn offset(&self, slot: u32) -> Offset {
        self.nodes[slot as usize].offset
    }

    /// The slots of unfinished records, by ascending offset.
    pub fn slots(&self) -> impl Iterator<Item = u32> + '_ {
        let first = (self.first != NIL).then_some(self.first);
        std::iter::successors(first, |slot| self.after(*slot))
    }

    /// The slot of the next unfinished record.
    pub(super) fn after(&self, slot: u32) -> Option<u32> {
        let next = self.nodes[slot as usize].next;
        (next != NIL).then_some(next)
    }

    /// Returns the current progress, in time at most linear in the unfinished records and ranges.
    #[must_use]
    pub fn snapshot(&self) -> Progress {
        let next = self.watermark();
        let mut done = Ranges::default();
        for slot in self.range_ends() {
            let node = self.nodes[slot as usize];
            done.push(self.offset(node.prev()).after(), node.offset);
        }
        if self.done_above {
            done.push(self.offset(self.last).after(), self.next);
        }
        for (from, to) in &self.ahead {
            let from = (*from).max(self.next).max(next);
            if from < *to {
                done.push(from, *to);
            }
        }
        Progress { next, done, marks: self.marks.clone() }
    }

    /// The slots at which finished ranges end, ascending. Ranges cluster at the ends of the list,
    /// so searching from both avoids walking a backlog at every commit.
    fn range_ends(&self) -> impl Iterator<Item = u32> {
        let count = self.ranges - usize::from(self.done_above);
        let (mut low, mut high) = (Vec::new(), Vec::new());
        let (mut front, mut back) = (self.first, self.last);
        while low.len() + high.len() < count {
            let (first, last) = (self.nodes[front as usize], self.nodes[back as usize]);
            if first.done_below() {
                low.push(front);
            }
            if last.done_below() && back != front {
                high.push(back);
            }
            (front, back) = (first.next, last.prev());
        }
        low.into_iter().chain(high.into_iter().rev())
    }

    /// What finishing the record in `slot` does to a snapshot.
    pub(super) fn effect(&self, slot: u32) -> RangeEffect {
        let node = self.nodes[slot as usize];
        let above = match node.next {
            NIL => {
                self.done_above || self.ahead.front().is_some_and(|(from, _)| *from <= self.next)
            }
            next => self.nodes[next as usize].done_below(),
        };
        match (node.done_below(), above) {
            _ if node.prev() == NIL => RangeEffect::Shrinks,
            (true, true) => RangeEffect::Shrinks,
            (false, false) => RangeEffect::Adds,
            _ => RangeEffect::Extends,
        }
    }

    /// The slots of the unfinished records right below and above the one in `slot`.
    pub(super) fn neighbors(&self, slot: u32) -> impl Iterator<Item = u32> + use<> {
        let node = self.nodes[slot as usize];
        [node.prev(), node.next].into_iter().filter(|slot| *slot != NIL)
    }

    /// Whether there is a finished range below the record in `slot`, or below the fetch position for `NIL`.
    fn is_done_below(&self, slot: u32) -> bool {
        if slot == NIL { self.done_above } else { self.nodes[slot as usize].done_below() }
    }

    /// The number of [`ranges`](Self::ranges) if these slots were detached.
    pub(super) fn ranges_without(&self, is_detached: impl Fn(u32) -> bool) -> usize {
        // `None` below the first record that stays.
        let (mut ranges, mut done) = (self.ahead.len(), None);
        for slot in self.slots().chain([NIL]) {
            done = done.map(|done| done || self.is_done_below(slot));
            if slot == NIL || !is_detached(slot) {
                ranges += usize::from(done.replace(false) == Some(true));
            }
        }
        ranges
    }

    /// For each of `count` owners, the gaps after its unfinished records that contain finished ones.
    pub(super) fn finished_gaps(
        &self,
        count: usize,
        owner_of: impl Fn(u32) -> Option<usize>,
    ) -> Vec<Ranges> {
        // Each owner's last record, and the number of ranges below it.
        let (mut gaps, mut last) = (vec![Ranges::default(); count], vec![None; count]);
        let mut reach = |owner: usize, offset: Offset, ranges: usize| {
            let before: Option<(Offset, usize)> = last[owner].replace((offset, ranges));
            if let Some((from, _)) =
                before.filter(|(from, below)| *below < ranges && from.after() < offset)
            {
                gaps[owner].push(from.after(), offset);
            }
        };
        let mut ranges = 0;
        for slot in self.slots() {
            ranges += usize::from(self.is_done_below(slot));
            if let Some(owner) = owner_of(slot) {
                reach(owner, self.offset(slot), ranges);
            }
        }
        (0..count).for_each(|owner| reach(owner, self.next, ranges + usize::from(self.done_above)));
        gaps
    }

    /// The ranges from the fetch position on that were finished before the claim.
    pub(super) fn ranges_ahead(&self) -> impl Iterator<Item = (Offset, Offset)> {
        self.ahead
            .iter()
            .map(|(from, to)| (self.next.max(*from), *to))
            .filter(|(from, to)| from < to)
    }

    /// Turns the gaps above the unfinished records below `end` into finished ranges, so that snapshots cover the
    /// detached records in them. Changes nothing and returns false unless that many ranges `fit`.
    pub(super) fn cover_gaps(&mut self, end: Offset, fit: impl FnOnce(usize) -> bool) -> bool {
        let gap_above = |slot: u32| {
            let Node { offset, next, .. } = self.nodes[slot as usize];
            let above = if next == NIL { self.next } else { self.offset(next) };
            (offset.after() < above && !self.is_done_below(next)).then_some(next)
        };
        let below = self.slots().take_while(|slot| self.offset(*slot) < end);
        let gaps: Vec<_> = below.filter_map(gap_above).collect();
        if !gaps.is_empty() && !fit(self.ranges() + gaps.len()) {
            return false;
        }
        self.ranges += gaps.len();
        for above in gaps {
            match above {
                NIL => self.done_above = true,
                above => self.nodes[above as usize].prev_and_done |= DONE_BELOW,
            }
        }
        true
    }

    /// Whether ranges that were finished before the claim are still to be read past.
    pub(super) fn has_ranges_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The number of slots, in use or free.
    pub(super) const fn capacity(&self) -> usize {
        self.nodes.len()
    }

    /// Removes the free slots and renumbers the others, in order. Returns the new number of each old slot.
    pub(super) fn compact(&mut self) -> Vec<Option<u32>> {
        let mut moved = vec![Some(0); self.nodes.len()];
        while self.free != NIL {
            moved[self.free as usize] = None;
            self.free = self.nodes[self.free as usize].next;
        }
        moved.iter_mut().flatten().zip(0..).for_each(|(new, number)| *new = number);
        let renumber = |slot: u32| moved.get(slot as usize).copied().flatten().unwrap_or(NIL);
        let used = self.nodes.iter().zip(&moved).filter(|(_, new)| new.is_some());
        let renumbered = |(node, _): (&Node, _)| {
            let mut node = Node { next: renumber(node.next), ..*node };
            node.set_prev(renumber(node.prev()));
            node
        };
        self.nodes = used.map(renumbered).collect();
        (self.first, self.last) = (renumber(self.first), renumber(self.last));
        moved
    }

    /// The slot of the last unfinished record.
    pub(super) fn last(&self) -> Option<u32> {
        (self.last != NIL).then_some(self.last)
    }

    /// The distance from the watermark to the highest offset that a snapshot can contain.
    pub(super) fn span(&self) -> u64 {
        let end = self.ahead.back().map_or(self.next, |(_, to)| self.next.max(*to));
        end.get() - self.watermark().get()
    }

    /// Drops the previously finished ranges that end at or below `position`.
    fn drop_ahead_to(&mut self, position: Offset) {
        while self.ahead.front().is_some_and(|(_, to)| *to <= position) {
            self.ahead.pop_front();
            self.mark_done_above();
        }
    }

    const fn mark_done_above(&mut self) {
        if self.first != NIL && !self.done_above {
            self.done_above = true;
            self.ranges += 1;
        }
    }

    fn allocate(&mut self, node: Node) -> u32 {
        if self.free == NIL {
            assert!(
                self.nodes.len() < NIL as usize,
                "a claim cannot hold more than 2^31 - 1 records"
            );
            self.nodes.push(node);
            return self.nodes.len() as u32 - 1;
        }
        let slot = self.free;
        self.free = self.nodes[slot as usize].next;
        self.nodes[slot as usize] = node;
        slot
    }
}

#[cfg(test)]
mod tests;
