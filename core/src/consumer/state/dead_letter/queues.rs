//! Keeps the letters that scans have read for each redriven group, and where its next scan starts.
//!
//! ```text
//!  finished ... in the executor ... in its queue ... only in the log ... end of the redrive
//!               (one letter)                         ^ `from`
//! ```
//!
//! A scan never waits for a slow group. While the workers keep up, every group takes all its letters from each read.
//! Otherwise the read-ahead is *crowded*, and a group leaves the scan once it holds its share. The groups that run low
//! later share one scan again.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};

use super::Origin;
use crate::dead_letter::{Group, PartitionIndex};
use crate::types::{Budget, GroupKey, Offset, Stored};

/// The queues of one index. A group has one from its first scan until its last letter is finished or one fails.
#[derive(Default)]
pub(super) struct Queues {
    groups: HashMap<Group, Queue>,
    /// The groups outside a scan that have used half of their share. Only those count whose queue still `is_low`.
    low: Vec<Group>,
    /// One of them has used three quarters.
    needs_refill: bool,
    held: Budget,
}

/// A letter that is to run.
pub(super) type Queued = (Origin, Stored);

/// An index has at most one scan of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanKind {
    First,
    Refill,
}

/// The groups of a scan, and how far it has come.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) kind: ScanKind,
    /// With the offsets at which they start, the lowest last.
    groups: Vec<(Offset, Group)>,
    /// Where it reads next. `None` before its groups are known, and when it is complete.
    pub(super) from: Option<Offset>,
}

#[derive(Default)]
struct Queue {
    /// The executor has its first letter.
    is_active: bool,
    is_low: bool,
    letters: VecDeque<Queued>,
    held: Budget,
    share: Budget,
    /// Its letters below this offset have been read.
    from: Offset,
    /// The scan that it takes letters from.
    scan: Option<ScanKind>,
}

impl Scan {
    pub(super) const fn new(kind: ScanKind) -> Self {
        Self { kind, groups: Vec::new(), from: None }
    }
}

impl Queues {
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn contains(&self, group: &Group) -> bool {
        self.groups.contains_key(group)
    }

    pub(super) const fn held(&self) -> Budget {
        self.held
    }

    pub(super) const fn needs_refill(&self) -> bool {
        self.needs_refill
    }

    /// The number of groups that have letters in their queues.
    pub(super) fn holders(&self) -> usize {
        self.groups.values().filter(|it| !it.letters.is_empty()).count()
    }

    /// Starts the first scan of these groups, each of which gets this `share`.
    pub(super) fn begin_first(
        &mut self,
        groups: Vec<Group>,
        share: Budget,
        index: &PartitionIndex,
    ) -> Scan {
        let start = |group: Group| Some((index.group(&group)?.first, group));
        let groups: Vec<_> = groups.into_iter().filter_map(start).collect();
        let queue = || Queue { share, scan: Some(ScanKind::First), ..Queue::default() };
        self.groups.extend(groups.iter().map(|(_, group)| (group.clone(), queue())));
        scan_of(ScanKind::First, groups)
    }

    /// Starts a scan for the groups that are low.
    pub(super) fn begin_refill(&mut self, share: Budget) -> Scan {
        self.needs_refill = false;
        let groups = std::mem::take(&mut self.low).into_iter().filter_map(|group| {
            let queue = self.groups.get_mut(&group).filter(|it| it.is_low)?;
            queue.is_low = false;
            (queue.share, queue.scan) = (share, Some(ScanKind::Refill));
            Some((queue.from, group))
        });
        scan_of(ScanKind::Refill, groups.collect())
    }

    /// Whether the group takes its letter at `at` from this scan.
    pub(super) fn takes(&self, scan: &Scan, group: &Group, at: Offset) -> bool {
        self.groups.get(group).is_some_and(|it| it.is_in(scan.kind) && it.from <= at)
    }

    /// Like [`takes`](Self::takes), before any letter of a read is added. The group may leave the scan instead.
    pub(super) fn stays_for(
        &mut self,
        scan: &Scan,
        group: &Group,
        at: Offset,
        is_crowded: bool,
    ) -> bool {
        let queue = self.groups.get_mut(group).filter(|it| it.is_in(scan.kind) && it.from <= at);
        queue.is_some_and(|it| it.stays(scan.from.unwrap_or_default(), is_crowded))
    }

    /// Adds a letter that the group [takes](Self::takes). Returns it if it is the next to run.
    pub(super) fn push(&mut self, group: &Group, letter: Queued) -> Option<Queued> {
        let (queue, size) = (self.groups.get_mut(group)?, size(&letter));
        queue.from = letter.0.letter.after();
        if !std::mem::replace(&mut queue.is_active, true) {
            return Some(letter);
        }
        (queue.held, self.held) = (queue.held.plus(size), self.held.plus(size));
        queue.letters.push_back(letter);
        None
    }

    /// The group's letter in the executor is finished. Returns the next to run.
    pub(super) fn pop(&mut self, group: &Group, index: &PartitionIndex) -> Option<Queued> {
        let queue = self.groups.get_mut(group)?;
        let next = queue.letters.pop_front();
        let size = next.as_ref().map_or(Budget::ZERO, size);
        (queue.held, self.held) = (queue.held.minus(size), self.held.minus(size));
        queue.is_active = next.is_some();
        // Only here, so that a group that is stuck causes no reads.
        if queue.scan.is_none() && queue.holds_at_most(2) && index.unread_upto(group).is_some() {
            self.needs_refill |= queue.holds_at_most(4);
            if !std::mem::replace(&mut queue.is_low, true) {
                self.low.push(group.as_ref().map(GroupKey::detached));
            }
        }
        if next.is_none() {
            self.remove_if_finished(group, index);
        }
        next
    }

    pub(super) fn remove_if_finished(&mut self, group: &Group, index: &PartitionIndex) {
        if self.groups.get(group).is_some_and(|it| !it.is_active)
            && index.unread_upto(group).is_none()
        {
            self.remove(group);
        }
    }

    pub(super) fn remove(&mut self, group: &Group) {
        if let Some(queue) = self.groups.remove(group) {
            self.held = self.held.minus(queue.held);
        }
        if self.groups.is_empty() {
            *self = Self::default();
        } else if self.low.len() > 2 * self.groups.len() {
            self.low.retain(|group| self.groups.get(group).is_some_and(|it| it.is_low));
        }
    }

    /// The scan has read everything that it needs below `position`. Moves it to where a group needs it next.
    pub(super) fn advance(
        &mut self,
        scan: &mut Scan,
        position: Offset,
        is_crowded: bool,
        index: &mut PartitionIndex,
    ) {
        while let Some((from, group)) = scan.groups.last() {
            if let Some(queue) = self.groups.get_mut(group).filter(|it| it.is_in(scan.kind)) {
                if index.unread_upto(group).is_none_or(|upto| upto < position) {
                    index.end_scan(group);
                    self.remove_if_finished(group, index);
                } else if queue.stays(position, is_crowded) {
                    scan.from = Some(position.max(*from));
                    return;
                }
            }
            scan.groups.pop();
        }
        scan.from = None;
    }

    /// Leaves in the log what each queue holds beyond `max`.
    pub(super) fn truncate(&mut self, max: Budget, index: &mut PartitionIndex) {
        for (group, queue) in &mut self.groups {
            let before = queue.held;
            while queue.held.minus(max) != Budget::ZERO
                && let Some(letter) = queue.letters.pop_back()
            {
                (queue.held, queue.from) = (queue.held.minus(size(&letter)), letter.0.letter);
            }
            let dropped = before.minus(queue.held);
            if dropped.records > 0 {
                index.rewind(group, queue.from, dropped.records as u32);
                queue.scan = None;
                queue.letters.shrink_to_fit();
                self.held = self.held.minus(dropped);
            }
        }
    }
}

impl Queue {
    fn is_in(&self, kind: ScanKind) -> bool {
        self.scan == Some(kind)
    }

    /// Leaves its scan, which has read everything below `position`, if it holds enough.
    fn stays(&mut self, position: Offset, is_crowded: bool) -> bool {
        if is_crowded && self.share.minus(self.held).is_spent() {
            (self.scan, self.from) = (None, self.from.max(position));
        }
        self.scan.is_some()
    }

    /// Whether it holds at most one of this many `parts` of its share.
    const fn holds_at_most(&self, parts: u64) -> bool {
        self.held.records * parts <= self.share.records
            && self.held.bytes * parts <= self.share.bytes
    }
}

fn scan_of(kind: ScanKind, mut groups: Vec<(Offset, Group)>) -> Scan {
    groups.sort_by_key(|(from, _)| Reverse(*from));
    Scan { kind, from: groups.last().map(|(from, _)| *from), groups }
}

fn size((_, stored): &Queued) -> Budget {
    Budget::new(1, stored.record.size_bytes() as u64)
}
