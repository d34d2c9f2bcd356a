//! A claim's part of the [window](super::bulk_window) of a bulk handler.

use super::timers::Nanos;
use crate::types::{Budget, Offset};

/// Records that arrive this soon after their claim have probably waited for a window of the last owner.
const BACKLOG_WITHIN: Nanos = 10_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Collected {
    /// The records below it belong to windows that have closed.
    end: Offset,
    held: Budget,
    /// When the claim began, until its first record.
    claimed_at: Option<Nanos>,
}

impl Collected {
    pub(super) fn new(now: Nanos) -> Self {
        Self { claimed_at: Some(now), ..Self::default() }
    }

    /// Counts a record. Returns whether it is the first of a backlog that the claim has found.
    pub(super) fn add(&mut self, bytes: u64, now: Nanos) -> bool {
        self.held = self.held.plus(Budget::new(1, bytes));
        self.claimed_at.take().is_some_and(|at| now < at + BACKLOG_WITHIN)
    }

    /// The records in the open window.
    pub(super) const fn held(&self) -> Budget {
        self.held
    }

    pub(super) const fn close(&mut self, end: Offset) {
        (self.end, self.held) = (end, Budget::ZERO);
    }

    /// The offset at which a turn that begins at `head` ends. `None` if that is in the open window: such a turn is a
    /// retry or has a backlog, and takes what is there.
    pub(super) fn end_for(&self, head: Offset) -> Option<Offset> {
        (head < self.end).then_some(self.end)
    }
}
