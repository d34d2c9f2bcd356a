//! Notices partitions that no member of the group owns.
//!
//! A static member that restarts gets its old assignment without a rebalance, even if it now
//! subscribes to other topics (KAFKA-12759). A leader that cannot see a topic leaves it out too.

use std::time::{Duration, Instant};

/// The time from an assignment to the first check, in which the group usually becomes stable.
const CHECK_AFTER: Duration = Duration::from_secs(1);
/// The interval between checks, until every partition has an owner.
const CHECK_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Coverage {
    /// How long a partition may be without an owner because its previous owner drains it.
    grace: Duration,
    /// The member is static, and has not forced a rebalance yet.
    may_rebalance: bool,
    was_assigned: bool,
    /// The current assignment is the first and is not empty, so it probably predates this process.
    is_inherited: bool,
    /// When the next check is due; `None` while one is in flight, or all partitions have owners.
    check_at: Option<Instant>,
    unowned_since: Option<Instant>,
    is_reported: bool,
}

/// What to do about partitions without an owner.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    Rebalance,
    Report,
}

impl Coverage {
    pub(crate) const fn new(grace: Duration, may_rebalance: bool) -> Self {
        Self {
            grace,
            may_rebalance,
            was_assigned: false,
            is_inherited: false,
            check_at: None,
            unowned_since: None,
            is_reported: false,
        }
    }

    /// A new client has joined, which may have inherited an assignment for other topics.
    pub(crate) const fn restart(&mut self, may_rebalance: bool) {
        *self = Self::new(self.grace, may_rebalance);
    }

    pub(crate) fn assigned(&mut self, is_empty: bool, now: Instant) {
        self.is_inherited = !std::mem::replace(&mut self.was_assigned, true) && !is_empty;
        (self.check_at, self.unowned_since) = (Some(now + CHECK_AFTER), None);
    }

    /// Schedules a check, although the assignment has not changed.
    pub(crate) fn check_again(&mut self, now: Instant) {
        if self.was_assigned {
            self.check_at.get_or_insert(now + CHECK_EVERY);
        }
    }

    pub(crate) const fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    /// Whether to describe the group now. Returns `true` once per response.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        self.check_at.take_if(|at| *at <= now).is_some()
    }

    /// Handles the result of a check; `None` if it failed or the group is rebalancing.
    pub(crate) fn checked(&mut self, is_covered: Option<bool>, now: Instant) -> Option<Remedy> {
        if is_covered == Some(true) {
            (self.unowned_since, self.is_reported) = (None, false);
            return None;
        }
        self.check_at.get_or_insert(now + CHECK_EVERY);
        is_covered?;
        let since = *self.unowned_since.get_or_insert(now);
        let is_overdue = now.saturating_duration_since(since) >= self.grace;
        if self.may_rebalance && (self.is_inherited || is_overdue) {
            self.may_rebalance = false;
            return Some(Remedy::Rebalance);
        }
        (is_overdue && !std::mem::replace(&mut self.is_reported, true)).then_some(Remedy::Report)
    }

    pub(crate) const fn may_rebalance(&self) -> bool {
        self.may_rebalance
    }

    /// Whether the last check found partitions without an owner.
    pub(crate) const fn has_unowned(&self) -> bool {
        self.unowned_since.is_some()
    }

    /// Whether such partitions were reported, and still have no owner.
    pub(crate) const fn is_reported(&self) -> bool {
        self.is_reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(40);

    #[test]
    fn a_restarted_static_member_forces_one_rebalance_and_then_reports() {
        let (mut coverage, now) = (Coverage::new(GRACE, true), Instant::now());
        coverage.assigned(false, now);
        assert_eq!(coverage.checked(Some(false), now), Some(Remedy::Rebalance));
        coverage.assigned(false, now);
        assert_eq!(coverage.checked(Some(false), now), None);
        assert_eq!(coverage.checked(None, now + GRACE), None);
        assert_eq!(coverage.checked(Some(false), now + GRACE), Some(Remedy::Report));
        assert_eq!(coverage.checked(Some(false), now + GRACE), None, "reported once");
        assert!(coverage.is_reported() && coverage.take_due(now + GRACE + CHECK_EVERY));
        assert_eq!(coverage.checked(Some(true), now + GRACE), None);
        assert!(!coverage.is_reported() && coverage.check_at().is_none());
    }

    #[test]
    fn a_new_member_waits_for_others_to_drain() {
        for (is_static, remedy) in [(true, Remedy::Rebalance), (false, Remedy::Report)] {
            let (mut coverage, now) = (Coverage::new(GRACE, is_static), Instant::now());
            coverage.assigned(true, now);
            assert_eq!(coverage.checked(Some(false), now), None);
            assert_eq!(coverage.checked(Some(false), now + GRACE), Some(remedy));
        }
    }
}
