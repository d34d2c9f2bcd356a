//! Holds a group whose next record waits for another partition, and releases it.

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Instant;

use super::State;
use crate::ErrorKind;
use crate::consumer::report::Warning;
use crate::consumer::state::barriers::{Applies, EarlierLetters, Obstacle, View, Waiter};
use crate::consumer::state::commit::CommitDue;
use crate::consumer::state::effects::Effects;
use crate::executor::{BarrierWait, ExtendedExecutor, Order, Scope, Turn};
use crate::log::Chunk;
use crate::resize::{Barrier, Predecessor};
use crate::types::{Claim, LogId, Offset, PartitionId};

impl State {
    /// The order that the executor keeps.
    pub(crate) fn ordering(&self) -> Order {
        self.executor.ordering()
    }

    /// Whether all earlier records of an open turn's group are finished. A custom executor must confirm that, because
    /// `ordering` has a default, which a wrapper around an unordered executor may have kept.
    pub(crate) fn is_in_order(&self, turn: &Turn) -> bool {
        let is_head =
            || self.executor.explain(&turn.scope()).is_some_and(|it| it.head == turn.offset());
        match self.ordering() {
            _ if turn.is_redriven() => false,
            Order::Unordered => false,
            Order::PerGroup if self.has_custom_executor() => is_head(),
            _ => true,
        }
    }

    /// Returns the chunk if it can be admitted without looking up its barriers. Its log has `count` partitions.
    pub(crate) fn queue_for_barriers(
        &mut self,
        claim: Claim,
        chunk: Chunk,
        has_barriers: bool,
        count: NonZeroU32,
    ) -> Option<Chunk> {
        let may_wait = has_barriers && self.ordering() != Order::Unordered;
        if !may_wait
            && !self.barriers.queues(claim)
            && !self.may_follow_growth(claim.partition, &chunk, count)
        {
            return Some(chunk);
        }
        if self.assignment.owns(claim) {
            self.barriers.queue(claim, chunk);
        }
        None
    }

    /// Call this before the records are admitted.
    pub(crate) fn add_barriers(&mut self, claim: Claim, barriers: Vec<(Barrier, Applies)>) {
        if !self.assignment.owns(claim) {
            return;
        }
        if self.restores_state() {
            self.barriers.add_unrestored(claim.partition, &barriers);
        }
        self.barriers.add(claim, barriers);
    }

    /// Returns the part of the turn that is in front of any barrier.
    #[inline]
    pub(super) fn pass_barriers(
        &mut self,
        turn: Turn,
        is_diverted: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if self.barriers.is_empty() || turn.is_redriven() {
            return Some(turn);
        }
        self.stop_at_barrier(turn, is_diverted, now, effects)
    }

    #[inline(never)]
    fn stop_at_barrier(
        &mut self,
        turn: Turn,
        is_diverted: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        let turn = match self.barriers.first_wait(&turn, is_diverted) {
            None => turn,
            Some((0, wait)) => {
                effects.wake_driver |= self.barriers.add_waiter(&turn, wait, now);
                self.update_holds(&[turn.scope()]);
                self.return_turn(&turn, now, effects);
                return None;
            }
            Some((index, _)) => turn.into_first(index),
        };
        if is_diverted { Some(turn) } else { self.pass_restored(turn, now, effects) }
    }

    /// Applies what was read about a partition that groups wait for. Returns whether it has changed.
    pub(crate) fn set_view(
        &mut self,
        source: PartitionId,
        view: (View, u64),
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let mut released = self.barriers.set_view(source, view, now);
        // A redrive of such a record would not see the state that its predecessors leave.
        let to_park =
            if self.restores_state() { Vec::new() } else { self.barriers.take_to_park(source) };
        for (scope, offset, holder) in to_park {
            self.dead_letters.follow(&scope, offset, holder, source.partition);
            released.get_or_insert_default().push((scope, offset));
        }
        for (scope, offset) in released.iter().flatten() {
            self.update_holds(std::slice::from_ref(scope));
            if self.assignment.end_of(scope.partition).is_some_and(|end| *offset < end) {
                self.assignment.reopen(scope.partition);
            }
        }
        if released.is_some() {
            effects.wake_all();
        } else if self.assignment.claim(source).is_some() && self.commits.due() != CommitDue::No {
            // The commit interval may be long.
            self.commit_now(effects);
        }
        if let Some(wait) = self.barriers.long_wait(source, now) {
            effects.warnings.push(warning(wait, now));
        }
        self.fail_if_end_is_unreachable(effects);
        released.is_some()
    }

    /// Continues the postponed redrives of a log whose earlier letters are finished, and reports those that have
    /// begun to wait for an operator.
    pub(crate) fn resume_redrives(
        &mut self,
        log: LogId,
        earlier: &EarlierLetters,
        now: Instant,
        effects: &mut Effects,
    ) {
        let (resumed, stuck) = self.dead_letters.resume(log, earlier, now);
        self.update_holds(&resumed);
        resumed.iter().for_each(|scope| self.assignment.reopen(scope.partition));
        let groups = stuck.len();
        let longest = stuck.into_iter().min_by_key(|(_, it)| (it.since, it.offset));
        if let Some((scope, waiter)) = longest {
            effects.warnings.push(warning((scope, waiter, groups), now));
        }
        effects.wake_driver |= !resumed.is_empty();
    }

    /// The claims of a log with unfinished records of groups that can be isolated, and the offsets among which those
    /// are. After `None`, the next record wakes the driver.
    pub(crate) fn unfinished_claims(&self, log: LogId) -> Option<Vec<(Claim, Range<Offset>)>> {
        let executor = self.executor.extended()?;
        let partitions = self.assignment.partitions().into_iter().filter(|it| it.log == log);
        let claims = partitions.filter_map(|it| self.assignment.claim(it));
        let claims: Vec<_> = claims.filter_map(|it| Some((it, executor.unfinished(it)?))).collect();
        (!claims.is_empty() || self.commits.due() != CommitDue::No).then_some(claims)
    }

    /// Isolates the groups that keep the claim's progress from passing `end`.
    pub(crate) fn isolate_below(&mut self, claim: Claim, end: Offset, now: Instant) {
        if let Some((executor, may_isolate)) = self.isolation() {
            executor.isolate_below(claim, end, now, may_isolate);
        }
    }

    /// Fails `until_end` if records behind parked groups keep a partition from being read to its end.
    fn fail_if_end_is_unreachable(&mut self, effects: &mut Effects) {
        if !self.config.options.until_end || self.lifecycle.stop_reason().is_some() {
            return;
        }
        let is_cut_off = |id: &PartitionId| {
            let read = self.assignment.admitted(*id).zip(self.assignment.end_of(*id));
            read.is_some_and(|(admitted, end)| admitted < end)
                && self.explain_partition(*id).is_some_and(|it| it.stall.is_some())
        };
        let Some(partition) = self.barriers.crowded_by_parked().find(is_cut_off) else { return };
        if !self.waits.is_idle(&*self.executor)
            || self.executor.extended().is_some_and(|it| it.awaits_backlog())
            || self.dead_letters.writes() > 0
            || self.dead_letters.has_redrives()
            || self.awaits_barriers(|| true)
        {
            return;
        }
        let error = self.config.error(ErrorKind::Full).with_hint(
            "this run cannot reach the end: after a resize, records that wait for their parked groups fill the \
             partition; redrive those groups, or raise the memory budget",
        );
        self.fail(self.config.in_partition(error, partition), effects);
    }

    /// Whether `until_end` must keep running for a group that waits at a barrier. `is_idle`: no record of this
    /// member can run.
    pub(super) fn awaits_barriers(&self, is_idle: impl Fn() -> bool) -> bool {
        let mut is_quiet = None;
        let mut is_quiet = || {
            *is_quiet.get_or_insert_with(|| {
                self.commits.due() == CommitDue::No
                    && self.commit_in_flight.as_ref().is_none_or(|it| it.peek().is_some())
                    && is_idle()
            })
        };
        self.waiters_before_end().any(|(scope, waiter)| {
            let (source, end) = (waiter.source(&scope), waiter.wait.until.end());
            let (is_parked, is_stalled) =
                (waiter.wait.obstacle == Obstacle::Parked, self.barriers.is_stalled(source));
            let Some(admitted) = self.assignment.admitted(source) else {
                // If its owner is only slow, that member inherits the partitions of this one.
                return !is_parked && !is_stalled;
            };
            // A redrive may have completed since the view was read.
            let letters = self.dead_letters.letters_of(&Scope { partition: source, ..scope });
            let is_stuck = is_parked
                && letters.is_some_and(|it| it.kind.holds() && it.source < end)
                || self.barriers.is_current(source)
                    // A cycle of doubtful waits is broken before the partition counts as stalled.
                    && (is_stalled || end <= admitted && !self.barriers.has_doubts(source.log))
                    && is_quiet();
            !is_stuck
        })
    }

    /// `until_end` stops although these groups wait.
    pub(super) fn report_left_at_barriers(&mut self, now: Instant, effects: &mut Effects) {
        let left = self.waiters_before_end().count();
        if left > 0 {
            self.summary.groups_blocked = self.waits.blocked_count() + left;
            let longest = self.barriers.awaited().filter_map(|it| self.barriers.longest(it));
            effects.warnings.extend(longest.map(|it| warning(it, now)));
        }
    }

    fn waiters_before_end(&self) -> impl Iterator<Item = (Scope, &Waiter)> {
        self.barriers.waiters().filter(|(scope, waiter)| {
            self.assignment.end_of(scope.partition).is_some_and(|end| waiter.offset < end)
        })
    }

    /// What the group waits for, if its `head` is at a barrier.
    pub(super) fn barrier_of(&self, scope: &Scope, head: Offset) -> Option<BarrierWait> {
        let waiter = match self.ordering() {
            // Any scope refers to the whole partition.
            Order::PerPartition => {
                self.barriers.waiters().find(|(it, _)| it.partition == scope.partition)?.1
            }
            _ => self.barriers.waiter(scope)?,
        };
        (waiter.offset == head).then(|| describe(waiter))
    }
}

fn describe(Waiter { wait, .. }: &Waiter) -> BarrierWait {
    let (offset, all_below) = match wait.until {
        Predecessor::Record(offset) => (offset, false),
        Predecessor::Below(end) | Predecessor::Removed { end, .. } => (end, true),
    };
    let parked = wait.obstacle != Obstacle::Unfinished;
    BarrierWait { partition: wait.partition, offset, all_below, parked }
}

fn warning((scope, waiter, groups): (Scope, Waiter, usize), now: Instant) -> Warning {
    Warning::BarrierWaits {
        partition: scope.partition,
        group: scope.key,
        offset: waiter.offset,
        barrier: describe(&waiter),
        groups,
        for_how_long: now.saturating_duration_since(waiter.since),
    }
}
