//! Ends the wait for an outage that has lasted too long: the failure policy takes its backlog, or `until_end` fails.

use std::time::Instant;

use super::State;
use crate::ErrorKind;
use crate::consumer::attempt::Running;
use crate::consumer::observe::observe;
use crate::consumer::state::effects::Effects;
use crate::executor::{ExtendedExecutor, Fate, Turn};
use crate::failure::Failure;
use crate::observe::TurnEnd;
use crate::types::{GroupKey, Offset};

impl State {
    /// A turn has failed under an open circuit breaker. Returns true if that gives up its backlog.
    pub(super) fn give_up(
        &mut self,
        running: &Running,
        error: &str,
        now: Instant,
        effects: &mut Effects,
    ) -> bool {
        let read = || self.assignment.positions().collect();
        let kept = if self.admission.give_up(read, now) {
            Some(self.admission.take_deferred())
        } else {
            self.executor.extended_mut().and_then(|it| it.give_up_tenant(running.id, read, now))
        };
        let Some(kept) = kept else { return false };
        for turn in kept {
            // Only these redrives are given up. A later one may follow a repair, so it waits for a probe.
            if turn.is_redriven()
                && !self.admission.is_turn_paused(&turn)
                && !self.dead_letters.withdraw(&turn)
            {
                self.end_keep(&turn, now);
                self.fail_untried(turn, error, now, effects);
            } else {
                self.return_turn(&turn, now, effects);
            }
        }
        effects.wake_workers = true;
        true
    }

    /// Stops an `until_end` run in which the same records have failed for as long as their retries last. They may be bad
    /// records or an outage, so they stay unfinished instead of going to the policy.
    pub(super) fn limit_outage_at_end(
        &mut self,
        running: &Running,
        offset: Offset,
        error: &str,
        now: Instant,
        effects: &mut Effects,
    ) {
        let options = &self.config.options;
        let gives_up = options.circuit_breaker.is_some_and(|it| it.give_up_after.is_some());
        if !options.until_end || gives_up || self.lifecycle.stop_reason().is_some() {
            return;
        }
        let limit = options.retry.outage_limit();
        let since = self.dependency.without_news_since(now);
        // A turn that has run all this time may still succeed.
        if now.saturating_duration_since(since) < limit
            || self.running.oldest_beside(running.id).is_some_and(|start| start <= since)
        {
            return;
        }
        let error = self.config.error(ErrorKind::Exhausted).at_offset(offset).with_hint(format!(
            "this run cannot reach the end: every turn has failed for {limit:?}; nothing was skipped; fix the cause \
             and run again, or raise `retry_for` to wait longer; the last one had a {error}"
        ));
        self.fail(self.config.in_partition(error, running.claim.partition), effects);
    }

    /// Returns the turn, unless its circuit breaker is giving up a backlog.
    pub(super) fn pass_outage(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        let may_give_up =
            self.config.options.circuit_breaker.is_some_and(|it| it.give_up_after.is_some());
        if !may_give_up || turn.is_redriven() || self.admission.is_turn_paused(&turn) {
            return Some(turn);
        }
        let of_tenant =
            self.executor.extended_mut().and_then(|executor| executor.tenant_fate(&turn));
        match of_tenant.or_else(|| self.admission.fate(&turn, now)) {
            None => return Some(turn),
            Some(Fate::Policy(error)) => self.fail_untried(turn, &error, now, effects),
            Some(Fate::Wait(until)) => self.put_off(&turn, until, now, effects),
        }
        None
    }

    /// An operator has let a group run again, or all.
    pub(super) fn restart_outages(&mut self, group: Option<&GroupKey>) {
        self.admission.restart_outage();
        if let Some(executor) = self.executor.extended_mut() {
            executor.restart_outages(group);
        }
    }

    fn fail_untried(&mut self, turn: Turn, error: &str, now: Instant, effects: &mut Effects) {
        self.retries.turn_taken(&turn);
        self.failed_groups.turn_taken(&turn);
        self.waits.turn_taken(&turn);
        let turn = self.hide_records(turn).into_head();
        let running = Running { attempt: turn.attempt() - 1, ..Running::of(&turn) };
        self.retries.forget((running.claim, running.offset));
        let why = format!("the outage has outlasted `give_up_after`; the last probe had a {error}");
        let ended = running.given_up(&self.config, (Failure::transient(why), TurnEnd::Transient));
        observe(&self.config, running.claim, |events| {
            events.began(&running);
            events.ended(&running, &ended);
        });
        self.end_turn(ended, now, effects);
    }
}
