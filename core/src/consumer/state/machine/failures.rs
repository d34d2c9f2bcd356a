//! Applies the failure policy, and follows diverted records until their dead letters are stored.

use std::time::Instant;

use super::State;
use crate::consumer::attempt::{Ended, Exhausted, Running, with_end};
use crate::consumer::config::Action;
use crate::consumer::observe::observe;
use crate::consumer::report::Warning;
use crate::consumer::state::dead_letter::{DivertWrite, WriteEnd, WriteResult, Written};
use crate::consumer::state::effects::Effects;
use crate::consumer::state::waits::Wait;
use crate::executor::{ExtendedExecutor, Rest, Scope, Turn, Verdict};
use crate::failure::Failure;
use crate::types::{AbsentKey, GroupKey, LetterKind, Offset, PartitionId};

impl State {
    /// Applies the policy to a record that will not be retried, and returns the verdict for its turn.
    pub(super) fn apply_policy(
        &mut self,
        Exhausted { claim, offset, group, action, cause, error }: Exhausted,
        verdict: Verdict,
        now: Instant,
        effects: &mut Effects,
    ) -> Verdict {
        let (partition, owned) = (claim.partition, self.assignment.owns(claim));
        let scope = Scope { partition, key: group.clone() };
        if action == Action::Block {
            self.add_failed(scope.clone(), offset, &cause.error, false);
        }
        self.failed_groups.stop_retrying(&scope);
        if !owned {
            // The new owner runs the record again.
            return verdict;
        }
        if action != Action::Stop {
            let (becomes, error) = (action.word(), cause.error.clone());
            effects.warnings.push(Warning::Failed { partition, offset, group, becomes, error });
        }
        match action {
            Action::Stop => self.fail(error, effects),
            Action::Block => {
                self.block_if_ungrouped(&scope, offset);
                self.waits.add(scope, Wait::Failed);
                self.count_blocked();
            }
            Action::Skip => {
                let group = scope.key.as_ref();
                observe(&self.config, claim, |it| it.skipped(offset, group, "failed for good"));
                self.summary.records_skipped += 1;
                let rest = Rest::Again { at: now, counted: false };
                return Verdict { terminal: verdict.terminal + 1, rest };
            }
            Action::Divert(kind, log) => {
                // A record that is a group by itself has no successors to hold.
                let alone =
                    scope.key.is_none() && self.config.options.absent_key == AbsentKey::Spread;
                let kind = if alone { LetterKind::Dead } else { kind };
                if let Some(hold) =
                    self.dead_letters.record_failed(&scope, offset, (kind, log), cause)
                {
                    self.waits.apply(&mut *self.executor, &scope, Some(hold));
                }
                return Verdict { rest: Rest::Divert, ..verdict };
            }
        }
        verdict
    }

    /// The outcome of a turn of one record that fails without reaching the handler. It is not retried.
    pub(super) fn fail_unstarted(
        &self,
        turn: &Turn,
        attempts: u32,
        failure: Failure,
        now: Instant,
    ) -> Ended {
        let running = Running { attempt: attempts, ..Running::of(turn) };
        let random = &mut fastrand::Rng::new();
        let (ended, _) = running.failed(&self.config, with_end(failure), now, random, |_, _| None);
        observe(&self.config, running.claim, |events| {
            events.began(&running);
            events.ended(&running, &ended);
        });
        ended
    }

    /// Call this while the record's turn is open. If no scope explains it then, it is a group by itself.
    fn block_if_ungrouped(&mut self, scope: &Scope, offset: Offset) {
        if self.executor.explain(scope).is_none() {
            self.waits.add_record(scope.partition, offset);
        }
    }

    /// Retries the blocked groups of a key, and those that wait as suspects of a crash. Returns whether there were any.
    pub(crate) fn unblock(&mut self, group: &GroupKey, effects: &mut Effects) -> bool {
        let scopes = self.waits.blocked_with(group);
        if !scopes.is_empty() {
            self.restart_outages(Some(group));
        }
        for scope in &scopes {
            self.waits.remove(scope, Wait::Failed);
        }
        self.update_holds(&scopes);
        scopes.iter().for_each(|scope| self.assignment.reopen(scope.partition));
        self.count_blocked();
        let mut is_changed = !scopes.is_empty();
        if let Some(executor) = self.executor.extended_mut() {
            for scope in self.retries.suspects_with(group) {
                is_changed |= executor.end_back_off(&scope);
            }
        }
        effects.wake_workers |= is_changed;
        is_changed
    }

    /// Not called when a partition is released, so that the final summary still counts its groups.
    pub(super) fn count_blocked(&mut self) {
        self.summary.groups_blocked = self.waits.blocked_count();
    }

    /// The executor has yielded a turn whose records go to a dead-letter log.
    pub(super) fn divert(&mut self, turn: Turn, now: Instant, effects: &mut Effects) {
        let (id, key) = (turn.id(), self.assignment.key(turn.partition()));
        match self.dead_letters.divert(turn, key, now) {
            Some(verdict) => self.complete(id, verdict, now, effects),
            None => effects.wake_driver = true,
        }
    }

    /// Returns the turns that are being written to the executor, for the partitions that `of` selects.
    pub(crate) fn cancel_writes(
        &mut self,
        of: impl Fn(PartitionId) -> bool,
        now: Instant,
        effects: &mut Effects,
    ) {
        for id in self.dead_letters.cancel_writes(of) {
            self.complete(id, Verdict::again(now, false), now, effects);
        }
    }

    pub(crate) fn finish_write(
        &mut self,
        write: &DivertWrite,
        result: WriteResult,
        now: Instant,
        effects: &mut Effects,
    ) {
        let verdict = match self.dead_letters.finish_write(write, result, now) {
            WriteEnd::Cancelled => return,
            WriteEnd::ClaimLost => Verdict::again(now, false),
            WriteEnd::Written(written) => self.written(write, written, effects),
        };
        self.complete(write.turn.id(), verdict, now, effects);
        effects.wake_workers = true;
    }

    fn written(
        &mut self,
        DivertWrite { turn, target, .. }: &DivertWrite,
        Written { verdict, changed, redrive_due, report, fatal }: Written,
        effects: &mut Effects,
    ) -> Verdict {
        let (stored, rest) = turn.records().split_at(verdict.terminal as usize);
        observe(&self.config, turn.claim(), |events| {
            let why = target.cause.as_ref().map_or("follows", |cause| &cause.error);
            stored.iter().for_each(|it| events.removed(it.offset, it.key(), target.kind, why));
        });
        *match target.kind {
            LetterKind::Parked => &mut self.summary.records_parked,
            LetterKind::Dead | LetterKind::Cascaded => &mut self.summary.records_dead,
        } += stored.len() as u64;
        effects.wake_driver |= redrive_due;
        if let Some(error) = fatal {
            self.fail(error, effects);
        }
        if let Some(error) = report {
            let mut error = self.config.in_partition(error, turn.partition());
            if let Some(refused) = rest.first() {
                error = error.at_offset(refused.offset);
            }
            if let Some(group) = turn.group() {
                error = error.in_group(group.clone());
            }
            let log = self.config.dead_letter_logs[target.log].info().name.clone();
            effects.warnings.push(Warning::LettersRefused { log, error: error.to_string() });
        }
        // Before the turn ends, because the group's next record may have to wait for a redrive.
        self.update_holds(&changed);
        if verdict.rest == Rest::Hold {
            let scope = turn.scope();
            if let Some(refused) = rest.first() {
                self.block_if_ungrouped(&scope, refused.offset);
            }
            self.waits.add(scope, Wait::Oversized);
            self.count_blocked();
        }
        verdict
    }
}
