//! Handles turns of several records, and turns that share a call of a bulk handler.

use std::time::{Duration, Instant};

use super::State;
use crate::consumer::attempt::Running;
use crate::consumer::state::effects::Effects;
use crate::consumer::state::short_turns::FailedBatch;
use crate::executor::{ExtendedExecutor, Order, Scope, Turn, TurnId};
use crate::failure::{Class, Failure};
use crate::types::{GroupKey, PartitionId};

impl State {
    /// Shortens the group's next turns, after a batch has failed without naming the bad record.
    pub(crate) fn shorten_turns(&mut self, running: &Running, failure: &Failure) {
        let Some(&last) = running.rest.last() else { return };
        let (claim, records) = (running.claim, running.rest.len() + 1);
        let batch = FailedBatch { claim, last, records, is_timeout: failure.is_timeout() };
        let scope =
            self.batch_scope(claim.partition, running.group.as_ref().map(GroupKey::detached));
        self.short_turns.shorten(scope, batch, |it| self.executor.explain(it).is_some());
        if failure.class() != Class::Transient {
            self.admission.batch_rejected();
            if let Some(executor) = self.executor.extended_mut() {
                executor.tenant_batch_rejected(running.id);
            }
        }
    }

    /// Cuts the turn to the length that [`shorten_turns`](Self::shorten_turns) has set for its group, if any.
    pub(super) fn pass_short_turns(&mut self, turn: Turn) -> Turn {
        if self.short_turns.is_empty() {
            return turn;
        }
        let scope = self.batch_scope(turn.partition(), turn.group().cloned());
        match self.short_turns.records_max(&scope, turn.claim(), turn.offset()) {
            Some(count) => turn.into_first(count),
            None => turn,
        }
    }

    /// Makes turns wait for the windows of a bulk handler, or says why they cannot.
    pub(crate) fn set_window(
        &mut self,
        records_max: u32,
        time: Duration,
    ) -> Result<(), &'static str> {
        let options = &self.config.options;
        if options.keeps_newest {
            return Err(
                "a window passes on all records of a key; remove `keep_newest`, or use `Bulk::new`",
            );
        }
        if options.batch != (1, Duration::ZERO) {
            return Err("a window decides itself how many records a turn has; remove `batch`");
        }
        let custom =
            "a window needs the default executor; remove `executor` or `Slots`, or use `Bulk::new`";
        self.executor.extended_mut().ok_or(custom)?.set_window(records_max, time);
        Ok(())
    }

    /// Under `until_end`, the last records do not wait for the time of their window.
    pub(super) fn end_last_window(&mut self, now: Instant) {
        if let Some(executor) = self.executor.extended_mut()
            && executor.has_window()
            && self.assignment.is_read_to_end()
        {
            executor.end_window(now);
        }
    }

    /// Whether this many turns are all that can start, while further records wait.
    pub(crate) fn is_backlog_behind(&self, turns: usize) -> bool {
        self.open_turns() == turns
            && !self.has_startable_turns()
            && self.executor.load().held.records > turns as u64
    }

    /// Whether each of these turns of one tenant may go to a bulk handler. If all may, their call counts as started.
    pub(crate) fn begin_call(
        &mut self,
        turns: &[Turn],
        is_late: bool,
        now: Instant,
        effects: &mut Effects,
    ) -> Vec<bool> {
        // They may be what is left of an overdue call that has failed.
        turns.iter().for_each(|turn| self.end_overdue(turn.id(), now));
        let tenant = turns.first().and_then(|it| self.tenant_of_turn(it.id()));
        let is_over_limit = self.dependency.is_over_limit(tenant.as_ref());
        let is_down = self.dependency.is_down(tenant.as_ref());
        let allowed = Vec::from_iter(turns.iter().map(|turn| {
            let is_held_back = is_over_limit
                || is_down && !self.running.is_probe(turn.id())
                || is_late && self.is_turn_draining(turn)
                || turn.is_redriven() && self.dead_letters.may_be_withdrawn(turn);
            !is_held_back && self.may_start(turn)
        }));
        if allowed.iter().all(|it| *it) {
            let successes = self.dependency.begin_call(turns.len(), tenant.as_ref());
            effects.wake_driver |= self.running.begin_call(turns, successes, now);
            self.summary.bulk_calls += 1;
            self.summary.bulk_turns += turns.len() as u64;
        }
        allowed
    }

    /// Lowers the concurrency if this turn's timeout shows an overload.
    pub(crate) fn note_timeout(&mut self, id: TurnId, now: Instant, effects: &mut Effects) {
        let tenant = self.tenant_of_turn(id);
        if let Some(turn) = self.running.get_mut(id).filter(|_| self.dependency.has_breaker()) {
            effects.warnings.extend(self.dependency.timed_out(&turn.call(tenant.as_ref()), now));
        }
    }

    /// The scope whose turns are shortened. It has no key under an order per partition, where a batch mixes keys.
    fn batch_scope(&self, partition: PartitionId, key: Option<GroupKey>) -> Scope {
        Scope { partition, key: key.filter(|_| self.ordering() == Order::PerGroup) }
    }
}
