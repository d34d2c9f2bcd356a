//! Passes claims and turns through the crash guard.

use std::time::Instant;

use super::State;
use crate::Error;
use crate::consumer::report::Warning;
use crate::consumer::state::crash_guard::{ISOLATION_MAX, Offered, Outside, Step};
use crate::consumer::state::effects::Effects;
use crate::consumer::state::waits::Wait;
use crate::executor::{ExtendedExecutor, GroupState, Turn, Verdict};
use crate::failure::Failure;
use crate::runtime::later;
use crate::store::Key;
use crate::types::{Claim, Offset, PartitionId, Progress};

impl State {
    /// Returns the progress from which the executor starts.
    pub(super) fn guard_claim(
        &mut self,
        claim: Claim,
        progress: Progress,
        end: Option<Offset>,
        now: Instant,
        effects: &mut Effects,
    ) -> Result<Progress, Error> {
        let Some(guard) = &mut self.crash_guard else { return Ok(progress) };
        let progress = guard.claimed(claim, &progress, end, now)?;
        let partition = claim.partition;
        if let Some(below) = guard.marks_below(partition) {
            effects.warnings.push(Warning::CrashLoop { partition, below });
        }
        // The store must record that turns are running before the first one starts.
        self.commit_now(effects);
        Ok(progress)
    }

    /// Whether this consumer, or a dropped one of this process, has left the partition without a last commit.
    pub(crate) fn has_survived(&self, partition: PartitionId, key: &Key) -> bool {
        self.crash_guard.as_ref().is_some_and(|guard| guard.has_released(partition))
            || self.dropped_claims.contains(key)
    }

    /// What the guard wants before the executor is asked for another turn.
    #[inline]
    pub(super) fn crash_guard_step(&mut self, now: Instant, effects: &mut Effects) -> Step<Turn> {
        match &self.crash_guard {
            Some(guard) if !guard.is_idle() || guard.forget_at().is_some() => {
                self.step_guard(now, effects)
            }
            _ => Step::Take(None),
        }
    }

    #[inline(never)]
    fn step_guard(&mut self, now: Instant, effects: &mut Effects) -> Step<Turn> {
        self.forget_crashes(now, effects);
        while let Some(guard) = self.crash_guard.as_mut().filter(|guard| !guard.is_idle()) {
            let outside = Outside {
                running: self.executor.load().open.saturating_sub(self.waits.kept_live()),
                has_ready: self.executor.extended().is_some_and(|it| it.has_ready())
                    || guard.awaits_suspects(),
            };
            let acquire = || self.suspect_lease.acquire(now, later(now, 2 * ISOLATION_MAX));
            let step = guard.step(now, outside, acquire);
            match step {
                Step::Commit => self.commit_now(effects),
                Step::Wait(Some(at)) | Step::Take(Some(at)) => {
                    self.wake_workers_at(at, effects);
                    return step;
                }
                _ => return step,
            }
        }
        Step::Take(None)
    }

    fn forget_crashes(&mut self, now: Instant, effects: &mut Effects) {
        let Some(guard) = &mut self.crash_guard else { return };
        if guard.forget_at().is_some_and(|at| at <= now) {
            guard.forget(now);
            effects.wake_driver |= self.commits.mark_dirty();
        }
        if let Some(at) = guard.forget_at() {
            self.wake_workers_at(at, effects);
        }
    }

    /// Whether a group in this state waits for the search for a record that crashes the process.
    pub(super) fn crash_guard_wait(
        &self,
        partition: PartitionId,
        state: GroupState,
    ) -> Option<Wait> {
        let guard = self.crash_guard.as_ref()?;
        let waits = match state {
            GroupState::Ready => guard.is_holding(),
            GroupState::Committing => guard.is_holding() || guard.marks_below(partition).is_some(),
            _ => false,
        };
        waits.then_some(Wait::CrashGuard)
    }

    /// Returns the turn, unless one more crash would send it to the policy and other keys should run first. A process
    /// that exits at each error also crashes during an outage, but then no turn succeeds.
    pub(super) fn pass_last_crash(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if self.summary.turns_done > 0 || turn.is_redriven() {
            return Some(turn);
        }
        let has_others = self.running.len() > 0 || self.has_startable_turns();
        let guard = self.crash_guard.as_mut();
        let until =
            guard.and_then(|it| it.yields_until((turn.claim(), turn.offset()), has_others, now));
        let Some(until) = until else { return Some(turn) };
        self.put_off(&turn, until, now, effects);
        None
    }

    /// Returns the turn if it may start now. The dead-letter log counts the crashes of a redrive.
    #[inline]
    pub(super) fn guard_turn(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if turn.is_redriven() {
            return self.confirm_redrive_turn(turn, now, effects);
        }
        if self.crash_guard.as_ref().is_none_or(|guard| guard.is_idle()) {
            return Some(turn);
        }
        self.offer(turn, now, effects)
    }

    #[cold]
    fn offer(&mut self, turn: Turn, now: Instant, effects: &mut Effects) -> Option<Turn> {
        let Some(guard) = &mut self.crash_guard else { return Some(turn) };
        let last = turn.records().last().map_or_else(|| turn.offset(), |stored| stored.offset);
        let needs_head = guard.needs_head(turn.claim(), turn.offset(), last);
        let turn = if needs_head { turn.into_head() } else { turn };
        let id = turn.id();
        match guard.offer((id, turn.claim(), turn.offset()), turn) {
            Offered::Start(turn) => return Some(turn),
            Offered::Kept => {
                if let Some(executor) = self.executor.extended_mut() {
                    executor.keep_tenant_turn(id);
                }
                if let Some((turn, is_suspect)) = guard.kept().rfind(|(it, _)| it.id() == id) {
                    self.waits.keep(turn, if is_suspect { Wait::Suspect } else { Wait::CrashMark });
                }
                self.commit_now(effects);
            }
            Offered::Exhausted(turn, crashes) => {
                let why = format!("the process ended {crashes} times while this record ran");
                let ended = self.fail_unstarted(&turn, crashes, Failure::permanent(why), now);
                self.end_turn(ended, now, effects);
            }
        }
        None
    }

    /// Returns the turns that wait for their marks to the executor. They have not run.
    pub(super) fn cancel_guarded_turns(&mut self, partition: PartitionId, now: Instant) {
        let Some(guard) = &mut self.crash_guard else { return };
        for turn in guard.cancel_waiting(partition) {
            self.end_keep(&turn, now);
            self.hidden.take(turn.id());
            if let Some(executor) = self.executor.extended_mut() {
                executor.tenant_turn_ended(turn.id(), false, now);
            }
            self.executor.complete(turn.id(), Verdict::again(now, false), now);
            self.dead_letters.note_turn_ended();
        }
    }

    /// Releases the process-wide lease once no suspect needs it.
    #[inline]
    pub(super) fn release_suspect_lease(&mut self, effects: &mut Effects) {
        if self.suspect_lease.is_held()
            && !self.crash_guard.as_ref().is_some_and(|it| it.is_isolating())
        {
            effects.wake_consumers = self.suspect_lease.release();
        }
    }
}
