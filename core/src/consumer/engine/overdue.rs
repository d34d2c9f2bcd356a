//! The calls of those who poll overdue turns.

use std::time::Instant;

use super::Engine;
use crate::consumer::attempt::Running;
use crate::executor::TurnId;
use crate::sync::atomic::Ordering;

impl Engine {
    /// Makes the turns of a call overdue, which has run for at least the usual limit `since` then. While the service
    /// is slow, it returns when to ask again instead.
    pub(crate) fn check_overdue(&self, call: &[Running], since: Instant) -> Option<Instant> {
        let now = self.runtime.now();
        let again_at = self.update(|state, effects| {
            let again_at = state.check_overdue(call, since, now, effects);
            self.overdue.store(state.running().overdue(), Ordering::Relaxed);
            again_at
        });
        if again_at.is_none() {
            self.wake_workers();
        }
        again_at
    }

    /// At least the number of overdue turns. Each worker may exceed its share by that, and the state limits the sum.
    #[inline]
    pub(crate) fn overdue(&self) -> usize {
        self.overdue.load(Ordering::Relaxed)
    }

    /// The overdue turn whose call must be dropped, so that another can start.
    pub(crate) fn requested_drop(&self) -> Option<TurnId> {
        self.locked(|state| state.running().requested_drop())
    }

    /// The turn's call was dropped. The turn stays open, and so holds its key.
    pub(crate) fn call_dropped(&self, turn: TurnId) {
        self.update(|state, effects| {
            state.running().call_dropped(turn);
            effects.wake_workers = true;
        });
    }

    pub(super) fn wake_poller_of(&self, turn: TurnId) {
        match self.stream_driver() {
            Some(driver) => driver.wake_turn(turn),
            None => self.wake_workers(),
        }
    }
}
