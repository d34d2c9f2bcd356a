//! Decides when the executor checks its claims.

use super::tuning::{RECHECK_MIN, RECHECK_PER_RECORD, SAMPLE_FULL, SAMPLE_SOON, STUCK_AFTER};
use crate::executor::timeline::Nanos;

/// When all claims are checked next.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LagCheck {
    not_before: Nanos,
    /// When a claim needs it, even if nothing changes.
    due: Option<Nanos>,
    /// A counter of the executor's changes, as of the last check.
    changes: u64,
    changed_at: Nanos,
    repeats: bool,
    has_evicted: bool,
}

impl LagCheck {
    /// Returns false if it is too soon for a check.
    #[inline]
    pub(crate) const fn begin(&mut self, changes: u64, now: Nanos) -> bool {
        let is_due = now >= self.not_before;
        if is_due {
            if changes != self.changes {
                self.changed_at = now;
            }
            (self.changes, self.repeats, self.has_evicted) = (changes, false, false);
        }
        is_due
    }

    /// The check has covered this many `records`, and a claim needs the next one at `due`.
    pub(crate) fn end(&mut self, due: Option<Nanos>, records: u64, now: Nanos) {
        let after_eviction = (records * RECHECK_PER_RECORD).clamp(RECHECK_MIN, SAMPLE_SOON);
        self.not_before =
            now.saturating_add(if self.has_evicted { after_eviction } else { SAMPLE_SOON });
        self.due = due.map(|due| due.max(self.not_before));
    }

    /// When a sample will find every open turn stuck, unless that has passed.
    pub(crate) fn stuck_at(&self, now: Nanos) -> Option<Nanos> {
        Some(self.changed_at + STUCK_AFTER + SAMPLE_FULL).filter(|at| now < *at)
    }

    pub(crate) const fn next_at(&self, changes: u64) -> Option<Nanos> {
        if self.repeats || changes != self.changes { Some(self.not_before) } else { self.due }
    }

    pub(crate) const fn repeat_soon(&mut self) {
        self.repeats = true;
    }

    pub(crate) const fn has_evicted(&mut self) {
        (self.repeats, self.has_evicted) = (true, true);
    }
}
