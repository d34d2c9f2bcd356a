//! Decides when a commit is due, and which commit problems to report.

use std::collections::HashSet;
use std::mem::{replace, take};
use std::time::{Duration, Instant};

use crate::consumer::report::Warning;
use crate::types::{Claim, Offset};

#[derive(Default)]
pub(crate) struct CommitSchedule {
    /// Progress has changed since the last snapshot.
    dirty: bool,
    /// Turns wait for a commit.
    urgent: bool,
    /// The last commit failed.
    failing: bool,
    /// The first request to the store since the last one that succeeded.
    pending_since: Option<Instant>,
    /// When a health check first saw that the next commit is due.
    due_since: Option<Instant>,
    /// Claims whose progress was reported as large.
    large: HashSet<Claim>,
    /// How many records the consumer had finished at the last snapshot, and at the last durable one.
    done_at_snapshot: u64,
    done_durably: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitDue {
    No,
    AfterInterval,
    Now,
}

impl CommitSchedule {
    /// Notes new progress. Returns true if there was none before, so that the driver must be woken.
    pub(super) const fn mark_dirty(&mut self) -> bool {
        !replace(&mut self.dirty, true)
    }

    pub(super) const fn request_now(&mut self) {
        self.urgent = true;
    }

    pub(super) const fn due(&self) -> CommitDue {
        match (self.urgent, self.dirty) {
            (true, _) => CommitDue::Now,
            (false, true) => CommitDue::AfterInterval,
            (false, false) => CommitDue::No,
        }
    }

    /// Snapshots are being taken. Returns whether turns wait for them.
    pub(super) fn begin(&mut self) -> bool {
        (self.dirty, self.due_since) = (false, None);
        take(&mut self.urgent)
    }

    /// Schedules a failed commit again. `urgent` is what [`begin`](Self::begin) returned.
    pub(super) const fn retry(&mut self, urgent: bool) {
        self.dirty = true;
        self.urgent |= urgent;
    }

    /// Records the result of a commit. Returns true if it differs from the previous result.
    pub(crate) const fn record_result(&mut self, failed: bool) -> bool {
        if !failed {
            self.cancel_pending();
        }
        replace(&mut self.failing, failed) != failed
    }

    /// A request to the store begins.
    pub(crate) fn note_request(&mut self, now: Instant) {
        self.pending_since.get_or_insert(now);
    }

    /// How long the store has not acknowledged a commit, although it was asked to.
    pub(super) fn pending_for(&self, now: Instant) -> Duration {
        self.pending_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// How long a commit has been due without being started, counted from the first call that saw it.
    pub(super) fn not_started_for(&mut self, now: Instant) -> Duration {
        if self.due() == CommitDue::No || self.pending_since.is_some() {
            self.due_since = None;
            return Duration::ZERO;
        }
        now.saturating_duration_since(*self.due_since.get_or_insert(now))
    }

    /// Nothing needs to be committed any more, so an earlier failure no longer matters.
    pub(super) const fn cancel_pending(&mut self) {
        (self.pending_since, self.done_durably) = (None, self.done_at_snapshot);
    }

    /// The snapshots that are being taken cover this many finished records.
    pub(super) const fn note_done(&mut self, records: u64) {
        self.done_at_snapshot = records;
    }

    pub(super) const fn done_durably(&self) -> u64 {
        self.done_durably
    }

    /// Warns when progress exceeds half of the store's limit, and again only after it fell to a quarter.
    pub(super) fn check_size(
        &mut self,
        claim: Claim,
        next: Offset,
        bytes: usize,
        bytes_max: usize,
    ) -> Option<Warning> {
        if bytes <= bytes_max / 4 {
            self.release(claim);
        }
        let partition = claim.partition;
        let warning = Warning::ProgressGrows { partition, next, bytes, bytes_max };
        (bytes > bytes_max / 2 && self.large.insert(claim)).then_some(warning)
    }

    pub(super) fn release(&mut self, claim: Claim) {
        self.large.remove(&claim);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::CLAIM;

    #[test]
    fn a_failed_commit_keeps_its_urgency() {
        let mut commits = CommitSchedule::default();
        assert!(commits.mark_dirty() && !commits.mark_dirty());
        assert_eq!(commits.due(), CommitDue::AfterInterval);
        commits.request_now();
        let urgent = commits.begin();
        assert_eq!(commits.due(), CommitDue::No);
        commits.retry(urgent);
        assert_eq!(commits.due(), CommitDue::Now);
        let changes = [true, true, false].map(|failed| commits.record_result(failed));
        assert_eq!(changes, [true, false, true]);
    }

    #[test]
    fn large_progress_is_reported_again_only_after_it_shrank() {
        let mut commits = CommitSchedule::default();
        let warns = |bytes| commits.check_size(CLAIM, Offset::ZERO, bytes, 100).is_some();
        assert_eq!([50, 51, 26, 90, 25, 51].map(warns), [false, true, false, false, false, true]);
    }
}
