//! Tells the components that follow the handler's dependency how turns start and end.

use std::time::Instant;

use super::State;
use crate::consumer::attempt::Ended;
use crate::consumer::report::Warning;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::overload::TimedOut;
use crate::consumer::state::running::{Stamp, group_hash};
use crate::executor::{ExtendedExecutor, Rest, Turn, TurnId};
use crate::observe::TurnEnd;
use crate::runtime::later;
use crate::types::GroupKey;

impl State {
    /// The concurrency, or less after timeouts.
    pub(super) fn turns_max(&self) -> usize {
        self.admission.concurrency().min(self.overload.turns_max())
    }

    pub(super) fn tenant_of_turn(&self, turn: TurnId) -> Option<GroupKey> {
        self.executor.extended()?.tenant_of_turn(turn).cloned()
    }

    /// Returns the turn, unless it would take the place of the records that have not timed out.
    pub(super) fn pass_overload(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        if !self.overload.is_limited() {
            return Some(turn);
        }
        let tenant =
            self.config.options.tenant.as_ref().and_then(|it| it.tenant_of(turn.group()).ok());
        let Some(delay) =
            self.overload.delay(hash_of(&turn), tenant.as_ref(), turn.attempt() > 1, now)
        else {
            return Some(turn);
        };
        self.put_off(&turn, later(now, delay), now, effects);
        None
    }

    /// The turn goes to a handler.
    #[inline]
    pub(super) fn note_running(&mut self, turn: &Turn, now: Instant, effects: &mut Effects) {
        let is_first = turn.attempt() == 1 && !turn.is_redriven();
        let mut stamp = Stamp { is_first, successes: self.summary.turns_done, ..Stamp::default() };
        if let Some(evidence) = &mut self.evidence {
            evidence.started(&mut stamp, || hash_of(turn));
        }
        if self.overload.is_limited() {
            let tenant = self.tenant_of_turn(turn.id());
            self.overload.started(turn.id(), hash_of(turn), tenant.as_ref());
        }
        effects.wake_driver |= self.running.started(turn, stamp, now);
    }

    /// Call this before the executor learns of the end.
    #[inline]
    pub(super) fn note_result(&mut self, ended: &Ended, now: Instant, effects: &mut Effects) {
        if let (Some(evidence), Some(record)) = (&mut self.evidence, &ended.exhausted) {
            evidence.forget(group_hash(
                record.claim.partition,
                record.group.as_ref(),
                record.offset,
            ));
        }
        let Some(turn) = self.running.ended(ended.id) else { return };
        self.overload.ended(ended.id);
        effects.wake_workers |= self.overload.is_limited();
        let tenant = self.executor.extended().and_then(|it| it.tenant_of_turn(ended.id));
        if ended.verdict.terminal > 0 {
            self.no_success.succeeded(tenant);
        }
        if ended.end != TurnEnd::Done {
            let is_attempt = ended.exhausted.is_some()
                || matches!(ended.verdict.rest, Rest::Again { counted: true, .. });
            if turn.stamp.is_first && is_attempt {
                self.no_success.first_attempt_failed(now);
            }
        } else if let Some(evidence) = &mut self.evidence {
            let group = || turn.group_hash();
            evidence.succeeded(turn.stamp, group, tenant);
            self.overload.succeeded((group, tenant), turn.since, self.admission.concurrency(), now);
        }
    }

    pub(super) fn note_timeout(&mut self, id: TurnId, now: Instant, effects: &mut Effects) {
        let (Some(turn), tenant) = (self.running.get(id), self.tenant_of_turn(id)) else { return };
        let timed_out = TimedOut {
            group: turn.group_hash(),
            tenant: tenant.as_ref(),
            since: turn.since,
            successes: self.summary.turns_done - turn.stamp.successes,
            is_alone: self.running.len() == 1,
        };
        if let Some(turns) = self.overload.timed_out(timed_out, self.admission.concurrency(), now) {
            effects.warnings.push(Warning::Overloaded { turns });
        }
    }

    /// The turn has made its tenant, or the consumer, wait at least `until` then.
    pub(crate) fn note_wait(
        &mut self,
        turn: TurnId,
        until: Instant,
        now: Instant,
        effects: &mut Effects,
    ) {
        let tenant = self.tenant_of_turn(turn);
        if let Some(for_how_long) = self.no_success.waits(tenant.as_ref(), until, now) {
            effects.warnings.push(Warning::KeepsWaiting { tenant, for_how_long });
        }
    }
}

fn hash_of(turn: &Turn) -> u64 {
    group_hash(turn.partition(), turn.group(), turn.offset())
}
