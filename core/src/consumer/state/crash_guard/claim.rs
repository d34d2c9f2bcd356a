//! The crash marks of one claimed partition, and the snapshots that store them.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::Error;
use crate::runtime::later;
use crate::types::{Checkpoint, Claim, HandoverMarks, Marks, Offset, Progress};

/// A claim that has lasted this long forgets the unclean stops before it.
pub(super) const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// The same for every claim of a consumer.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// A record that was running during this many crashes is not run again.
    pub(super) crashes_max: u32,
    /// The room for the marks of records in the progress.
    pub(super) suspects_bytes_max: usize,
    /// The most records that an owner has in memory.
    pub(super) records_max: u64,
    /// Whether a marked record was the first unfinished one of its group.
    pub(super) marks_heads: bool,
}

pub(super) struct Guarded {
    claim: Claim,
    limits: Limits,
    marks: Marks,
    durable: Progress,
    /// Whether a commit of this claim records that turns may be running.
    is_open: bool,
    unverified: Option<Unverified>,
    forget_at: Option<Instant>,
    /// Passed to the policy under this claim. If an operator releases such a record, it runs.
    exhausted: HashSet<Offset>,
    /// Snapshot numbers: the last taken, the last durable, and the last that a turn waits for.
    made: u64,
    acked: u64,
    awaited: u64,
    /// Whether the last snapshot records that turns may be running.
    made_open: bool,
}

/// Records that may have been running at the last two unclean stops. They are marked before they run.
#[derive(Clone, Copy)]
struct Unverified {
    below: Offset,
    /// An upper bound for those that have not run since.
    left: u64,
}

/// What a claim knew when it was released without a last commit. Its process did not crash.
///
/// It replaces whatever other members have stored since, because members that are cut off or dropped in turn take each
/// other's stops for crashes. A record that did crash them crashes this process too, which erases this value.
pub(super) struct Released {
    crashed_below: Option<Offset>,
    suspects: BTreeMap<Offset, u32>,
    unverified: Option<Unverified>,
    forget_at: Option<Instant>,
}

/// The marks of a snapshot exceed the size limit of the store, so the claim runs unguarded.
pub(super) struct Disabled(pub(super) Option<Progress>);

impl Guarded {
    /// `end` is the end of the log if the last claim did not stop cleanly. `released` is this consumer's last claim.
    pub(super) fn new(
        claim: Claim,
        limits: Limits,
        (progress, end): (&Progress, Option<Offset>),
        released: Option<Released>,
        now: Instant,
    ) -> Result<Self, Error> {
        let mut marks = Marks::from_bytes(&progress.other_marks())?;
        let is_finished = finished_in(progress, limits.marks_heads);
        marks.suspects.retain(|offset, _| !is_finished(*offset));
        let was_open = std::mem::replace(&mut marks.open, true);
        let mut guarded = Self {
            claim,
            limits,
            marks,
            durable: progress.clone(),
            is_open: false,
            unverified: None,
            forget_at: None,
            exhausted: HashSet::new(),
            made: 0,
            acked: 0,
            // The first snapshot is always committed: it covers the dead letters of the last owner.
            awaited: 1,
            made_open: was_open,
        };
        match released.filter(|_| was_open) {
            Some(released) => guarded.resume(released),
            None => guarded.count_stop(end.filter(|_| was_open), now),
        }
        guarded.forget_weakest_suspects();
        Ok(guarded)
    }

    /// Continues where this consumer's last claim ended. The turns that it had marked did not crash.
    fn resume(&mut self, released: Released) {
        self.marks.suspects.retain(|offset, crashes| {
            *crashes = released.suspects.get(offset).map_or(0, |known| *known.min(crashes));
            *crashes > 0
        });
        self.marks.crashed_below = released.crashed_below;
        (self.unverified, self.forget_at) = (released.unverified, released.forget_at);
    }

    /// Starts to mark records if the last owner crashed before it had finished those of the crash before.
    fn count_stop(&mut self, end: Option<Offset>, now: Instant) {
        let (next, records_max) = (self.durable.next, self.limits.records_max);
        let before = self.marks.crashed_below.take();
        if let Some(end) = end.filter(|end| next < *end) {
            // Earlier versions store only their suspects.
            let has_suspects = self.suspects() > 0;
            let unfinished = before.filter(|below| next < *below);
            let below = unfinished.or_else(|| has_suspects.then_some(end));
            self.unverified = below.map(|below| Unverified { below, left: records_max.max(1) });
            // Gaps and isolated groups let an owner read further than this. A third crash covers the whole log.
            let read_to = Offset::new(self.durable.end().get().saturating_add(records_max));
            self.marks.crashed_below = Some(if below.is_some() { end } else { end.min(read_to) });
        }
        if self.marks.crashed_below.is_some() || !self.marks.suspects.is_empty() {
            self.forget_at = Some(later(now, FORGET_AFTER));
        }
    }

    /// Leaves room for the records of this claim. The forgotten ones are marked again when they run.
    fn forget_weakest_suspects(&mut self) {
        while self.marks.suspects.len() > 1
            && self.marks.suspects_bytes() > self.limits.suspects_bytes_max / 4 * 3
        {
            let weakest = self.marks.suspects.iter().rev().min_by_key(|(_, crashes)| **crashes);
            let Some((&offset, _)) = weakest else { break };
            self.marks.suspects.remove(&offset);
        }
    }

    pub(super) const fn claim(&self) -> Claim {
        self.claim
    }

    pub(super) const fn forget_at(&self) -> Option<Instant> {
        self.forget_at
    }

    /// Forgets all crashes, except those of the records that have exhausted their attempts.
    pub(super) fn forget(&mut self) {
        self.marks.suspects.retain(|_, crashes| *crashes >= self.limits.crashes_max);
        (self.marks.crashed_below, self.unverified, self.forget_at) = (None, None, None);
    }

    /// The claim ends on purpose, so the next one counts its unclean stop as the first.
    pub(super) const fn forget_stop(&mut self) {
        (self.marks.crashed_below, self.unverified) = (None, None);
    }

    /// The records that have crashes and will run again.
    pub(super) fn suspects(&self) -> usize {
        self.marks.suspects.values().filter(|crashes| **crashes < self.limits.crashes_max).count()
    }

    /// Whether its turns may start without being offered.
    pub(super) fn is_idle(&self) -> bool {
        self.is_open && self.unverified.is_none() && self.marks.suspects.is_empty()
    }

    /// The offset below which records are marked before they run.
    pub(super) fn marks_below(&self) -> Option<Offset> {
        self.unverified.map(|unverified| unverified.below)
    }

    pub(super) const fn awaits_first_commit(&self) -> bool {
        self.acked == 0
    }

    /// Whether the record must wait for a commit.
    pub(super) fn needs_commit(&self, offset: Offset) -> bool {
        !self.is_open || self.is_unverified(offset)
    }

    fn is_unverified(&self, offset: Offset) -> bool {
        self.marks_below().is_some_and(|below| offset < below)
    }

    pub(super) fn has_suspect(&self, first: Offset, last: Offset) -> bool {
        self.marks.suspects.range(first..=last.max(first)).next().is_some()
    }

    /// The crashes during which the record was running. While it is marked, that includes the next one.
    pub(super) fn crashes(&self, offset: Offset) -> u32 {
        self.marks.suspects.get(&offset).copied().unwrap_or(0)
    }

    /// Returns true once for a record that has as many crashes as attempts.
    pub(super) fn exhaust(&mut self, offset: Offset) -> bool {
        self.crashes(offset) >= self.limits.crashes_max && self.exhausted.insert(offset)
    }

    /// Marks an unverified record. If slow turns have taken all the room, it runs without a mark.
    pub(super) fn mark(&mut self, offset: Offset) {
        if self.is_unverified(offset) {
            self.marks.suspects.insert(offset, 1);
            if self.marks.suspects_bytes() > self.limits.suspects_bytes_max {
                self.marks.suspects.remove(&offset);
            }
        }
    }

    pub(super) fn mark_again(&mut self, offset: Offset) {
        let crashes = self.marks.suspects.entry(offset).or_default();
        *crashes = crashes.saturating_add(1);
    }

    /// Takes back a mark. The record's earlier crashes still count.
    pub(super) fn unmark(&mut self, offset: Offset) {
        match self.marks.suspects.get_mut(&offset) {
            Some(crashes @ 2..) => *crashes -= 1,
            _ => _ = self.marks.suspects.remove(&offset),
        }
    }

    /// The turn of a marked record has ended without a crash.
    pub(super) fn survived(&mut self, offset: Offset, is_done: bool) {
        if is_done {
            self.marks.suspects.remove(&offset);
        } else {
            self.unmark(offset);
        }
        self.unverified.take_if(|unverified| {
            unverified.left -= u64::from(offset < unverified.below);
            unverified.left == 0
        });
    }

    pub(super) fn set_checkpoints(&mut self, checkpoints: Vec<Checkpoint>) {
        let holding = checkpoints.iter().filter(|checkpoint| checkpoint.oldest.held.is_some());
        self.marks.letters = holding.map(|checkpoint| checkpoint.log).collect();
        self.marks.checkpoints = Some(if self.is_disabled() { Vec::new() } else { checkpoints });
    }

    pub(super) fn set_handovers(&mut self, handovers: HandoverMarks) {
        self.marks.handovers = handovers;
    }

    pub(super) const fn require_snapshot(&mut self) {
        self.awaited = self.made + 1;
    }

    /// Drops the marks that the `new` progress makes obsolete. Tickets are issued after this call.
    pub(super) fn begin_snapshot(&mut self, new: Option<&Progress>) {
        if let Some(new) = new {
            let is_finished = finished_in(new, self.limits.marks_heads);
            self.marks.suspects.retain(|offset, _| !is_finished(*offset));
            self.marks.crashed_below.take_if(|below| *below <= new.next);
            self.unverified.take_if(|unverified| unverified.below <= new.next);
        }
        self.made += 1;
    }

    /// The number of the current snapshot, which must now be committed.
    pub(super) const fn issue_ticket(&mut self) -> Option<u64> {
        self.awaited = self.made;
        Some(self.made)
    }

    pub(super) fn is_durable(&self, ticket: Option<u64>) -> bool {
        ticket.is_some_and(|ticket| ticket <= self.acked)
    }

    /// The progress to commit: `new` or the durable one, with the marks.
    pub(super) fn finish_snapshot(
        &mut self,
        new: Option<Progress>,
        drained: bool,
        fits: impl Fn(&Progress) -> bool,
    ) -> Result<Option<Progress>, Disabled> {
        self.made_open = self.marks.open && !drained;
        let mut marks = self.marks.clone();
        marks.open = self.made_open;
        let next = new.as_ref().unwrap_or(&self.durable).next;
        for checkpoint in marks.checkpoints.iter_mut().flatten() {
            checkpoint.replay = checkpoint.replay.and_then(|replay| replay.after(next));
        }
        let marks = marks.to_bytes();
        let unchanged = self.awaited <= self.acked && marks == self.durable.other_marks();
        let new = new.map(|new| new.with_other_marks(&marks));
        if new.as_ref().is_some_and(&fits) {
            return Ok(new);
        }
        if unchanged {
            return Ok(None);
        }
        let old = self.durable.with_other_marks(&marks);
        if fits(&old) {
            return Ok(Some(old));
        }
        let marks = self.disable();
        Err(Disabled(new.map(|new| new.with_other_marks(&marks)).filter(fits)))
    }

    /// Returns the marks that remain.
    fn disable(&mut self) -> Bytes {
        self.forget();
        self.marks.open = false;
        self.marks.suspects.clear();
        self.marks.checkpoints = Some(Vec::new());
        (self.is_open, self.acked) = (true, u64::MAX);
        self.marks.to_bytes()
    }

    /// For the rest of the claim, no turn waits for a mark.
    const fn is_disabled(&self) -> bool {
        self.acked == u64::MAX
    }

    pub(super) fn committed(&mut self, progress: &Progress) {
        self.durable = progress.clone();
        self.is_open = self.made_open || self.is_disabled();
        self.acked = self.acked.max(self.made);
    }

    /// `None` if the store records a clean stop.
    pub(super) fn release(self) -> Option<Released> {
        let durable = Marks::from_bytes(&self.durable.other_marks()).ok()?;
        (durable.open || self.made_open).then_some(Released {
            crashed_below: self.marks.crashed_below,
            suspects: self.marks.suspects,
            unverified: self.unverified,
            forget_at: self.forget_at,
        })
    }
}

/// Returns a test for whether a marked record is finished.
fn finished_in(progress: &Progress, is_head: bool) -> impl Fn(Offset) -> bool {
    let covers_head = is_head.then(|| progress.covers_heads());
    move |offset| covers_head.as_ref().map_or_else(|| progress.covers(offset), |it| it(offset))
}
