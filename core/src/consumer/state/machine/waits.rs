//! Enters the decisions of the components in the ledger of waits, and applies its rules.

use std::time::Instant;

use super::State;
use crate::consumer::state::waits::Wait;
use crate::executor::{Explain, GroupState, Scope, Turn};
use crate::types::{Claim, Offset};

impl State {
    /// Brings the holds of these groups up to date with what the components know about them.
    pub(super) fn update_holds(&mut self, scopes: &[Scope]) {
        // Callers collect groups from hash maps. A simulation replays only if they resume in a fixed order.
        let mut scopes: Vec<_> = scopes.iter().collect();
        scopes.sort_unstable();
        for scope in scopes {
            if self.waits.remove(scope, Wait::Oversized) {
                self.count_blocked();
            }
            if self.barriers.waiter(scope).is_some() {
                self.waits.add(scope.clone(), Wait::Barrier);
            } else {
                self.waits.remove(scope, Wait::Barrier);
            }
            let head = || self.executor.explain(scope).map(|explain| explain.head);
            let letters = self.dead_letters.hold(scope, head);
            self.waits.apply(&mut *self.executor, scope, letters);
        }
    }

    /// Call this when a turn that may have been kept starts, or returns to its executor.
    pub(super) fn end_keep(&mut self, turn: &Turn, now: Instant) {
        if self.waits.end_keep(turn).is_some_and(Wait::stops_retry_clock) {
            self.retries.restart_one((turn.claim(), turn.offset()), now);
        }
    }

    /// A wait has ended for the records that `which` selects, including those that were backing off meanwhile.
    pub(super) fn end_wait(
        &mut self,
        wait: Wait,
        which: impl Fn(&(Claim, Offset)) -> bool,
        now: Instant,
    ) {
        if wait.stops_retry_clock() {
            self.retries.restart(which, now);
        }
    }

    /// Adds the reason for a wait, which the executor does not know.
    pub(super) fn refine(&self, scope: &Scope, explain: Explain) -> Explain {
        let head = explain.head;
        let derived = |explain: &Explain| self.derive_wait(scope, explain);
        self.waits
            .explain((scope, self.ordering()), explain, derived, || self.barrier_of(scope, head))
    }

    /// The first reason that applies to the group, among those that the ledger does not store.
    fn derive_wait(&self, scope: &Scope, explain: &Explain) -> Option<Wait> {
        match (explain.state, self.admission.postponed_until()) {
            (GroupState::BackingOff { until }, _) if self.retries.is_postponed(scope) => {
                Some(Wait::Postponed { until })
            }
            (GroupState::BackingOff { .. }, _) => {
                Some(Wait::Delayed { until: self.delayed_until(scope, explain)? })
            }
            (GroupState::Ready, Some(until)) => Some(Wait::Postponed { until }),
            (GroupState::Ready, None) if self.are_outputs_full() => Some(Wait::OutputsFull),
            (GroupState::Ready, None) => self
                .admission
                .waits_of(scope)
                .next()
                .or_else(|| self.crash_guard_wait(scope.partition, GroupState::Ready)),
            (state, _) => self.crash_guard_wait(scope.partition, state),
        }
    }
}
