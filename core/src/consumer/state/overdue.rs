//! Lists the overdue turns, and chooses whose call is dropped when too many are open.

use std::collections::VecDeque;

use crate::executor::TurnId;

#[derive(Default)]
pub(super) struct OverdueTurns {
    count: usize,
    /// Those whose call is still open and can be dropped, oldest first.
    open: VecDeque<TurnId>,
    /// The first of those should be dropped. No further call starts before that, so the limit is never exceeded.
    is_drop_requested: bool,
}

impl OverdueTurns {
    #[inline]
    pub(super) const fn count(&self) -> usize {
        self.count
    }

    #[inline]
    pub(super) fn droppable(&self) -> usize {
        self.open.len()
    }

    pub(super) fn add(&mut self, id: TurnId, is_droppable: bool) {
        self.count += 1;
        self.open.extend(is_droppable.then_some(id));
    }

    pub(super) fn remove(&mut self, id: TurnId) {
        self.count -= 1;
        self.close(id);
    }

    /// Returns the turn whose call to drop, unless that was requested already.
    pub(super) fn request_drop(&mut self) -> Option<TurnId> {
        let oldest = *self.open.front()?;
        (!std::mem::replace(&mut self.is_drop_requested, true)).then_some(oldest)
    }

    pub(super) fn requested_drop(&self) -> Option<TurnId> {
        self.open.front().copied().filter(|_| self.is_drop_requested)
    }

    /// The turn's call has ended or was dropped. Either makes room.
    pub(super) fn close(&mut self, id: TurnId) {
        if let Some(index) = self.open.iter().position(|it| *it == id) {
            self.open.remove(index);
            self.is_drop_requested = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_drop_is_requested_at_a_time_and_a_dropped_turn_stays_overdue() {
        let [first, second, third] = [0, 1, 2].map(|index| TurnId { index, generation: 0 });
        let mut turns = OverdueTurns::default();
        for id in [first, second, third] {
            turns.add(id, true);
        }
        assert_eq!([turns.request_drop(), turns.request_drop()], [Some(first), None]);
        turns.close(first);
        assert_eq!((turns.count(), turns.droppable(), turns.requested_drop()), (3, 2, None));

        assert_eq!(turns.request_drop(), Some(second));
        turns.remove(third);
        assert_eq!(turns.requested_drop(), None, "the call that has ended makes room");
    }
}
