//! Decides how an isolated tenant reads past the records that fill its room and cannot run.
//!
//! Its long groups get cursors of their own (a *split*), or it asks for a [loan](super::loans). If neither helps, it
//! is marked as [`Stuck`], which health reports.

use super::loans::{Loan, Stuck};
use super::tuning::{
    FREED_MIN, LAST_SPLIT_FREES, LOAN_GROWTH, LOAN_KEPT, SPLIT_FREES, SPLIT_RESERVE,
};
use crate::executor::TenantState;
use crate::executor::timeline::Nanos;
use crate::types::{Budget, Offset};

/// What one check finds out about an isolated tenant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) held: Budget,
    pub(crate) loan: Loan,
    pub(crate) cursor: Offset,
    /// `None` if it has no records in memory, which counts as paused.
    pub(crate) state: Option<TenantState>,
    /// Between two postponements all its groups run at once. More room for them would be taken from other tenants.
    pub(crate) is_postponed: bool,
    /// It has more records in the log, and whether it lacks room for them.
    pub(crate) is_behind: bool,
    pub(crate) is_full: bool,
    /// A group is ready, and not all have failed.
    pub(crate) has_untried: bool,
    pub(crate) are_workers_busy: bool,
}

/// Which groups of a tenant should get cursors of their own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Split {
    pub(crate) length_min: u64,
    /// The records that they must have together.
    pub(crate) records_min: u64,
    /// A loan has not helped.
    pub(crate) is_last_resort: bool,
}

/// The cursors that a split must leave for other tenants, if the member then has this many isolated groups.
pub(crate) const fn cursors_for_others(isolated: u64) -> usize {
    SPLIT_RESERVE.ceil_of(isolated) as usize
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fill {
    /// It has room, or it is paused or postponed.
    NotFull,
    /// It has room and unread records, but nothing to run, and workers are idle.
    WaitsForRead,
    /// It has no room, and some of its records have not been tried.
    Full,
    /// It has no room, and none of its records can start.
    Starved,
    /// It is starved although it has already asked for twice its records, so the loan was too small.
    Refused,
}

impl Observed {
    /// Its loan after this check, before the next division. `for_reads` is what it may borrow to make its reads larger.
    pub(crate) fn next_loan(&self, has_split: bool, for_reads: Budget, now: Nanos) -> Loan {
        let wanted = self.wanted(has_split, for_reads);
        let is_down = (self.is_circuit_open() || self.is_postponed) && wanted != Budget::ZERO;
        Loan { wanted, is_down, stuck: self.stuck(has_split, now), ..self.loan }
    }

    /// Whether it is full, and only further records can give it something to run or to probe with.
    pub(crate) fn must_read(&self) -> bool {
        match self.fill() {
            Fill::Starved | Fill::Refused => true,
            Fill::Full => self.is_circuit_open(),
            Fill::NotFull | Fill::WaitsForRead => false,
        }
    }

    /// `held` counts the records that fill its room.
    pub(crate) fn split(&self, held: impl FnOnce() -> u64) -> Option<Split> {
        let takes_short_groups = match self.fill() {
            Fill::NotFull | Fill::WaitsForRead => return None,
            Fill::Refused => true,
            Fill::Starved if !self.are_workers_busy => true,
            // If all of its groups fail, cursors for them gain nothing. Each must have failed first.
            Fill::Full | Fill::Starved if self.is_circuit_open() => return None,
            Fill::Full | Fill::Starved => false,
        };
        let (held, is_last_resort) = (held(), self.fill() == Fill::Refused);
        let freed = if is_last_resort { LAST_SPLIT_FREES } else { SPLIT_FREES };
        let length_min = if takes_short_groups { 2 } else { FREED_MIN.of(held).max(2) };
        Some(Split { length_min, records_min: freed.of(held).max(1), is_last_resort })
    }

    fn fill(&self) -> Fill {
        if !self.is_full {
            let is_idle = self.state.is_none()
                || self.may_run() && !self.is_circuit_open() && !self.has_untried;
            let waits = is_idle && self.is_behind && !self.are_workers_busy;
            if waits { Fill::WaitsForRead } else { Fill::NotFull }
        } else if !self.may_run() {
            Fill::NotFull
        } else if self.has_untried {
            Fill::Full
        } else if self.loan.wanted.records >= self.held_times(LOAN_GROWTH).records {
            Fill::Refused
        } else {
            Fill::Starved
        }
    }

    const fn is_paused(&self) -> bool {
        matches!(self.state, None | Some(TenantState::Paused))
    }

    const fn may_run(&self) -> bool {
        !self.is_paused() && !self.is_postponed
    }

    fn is_circuit_open(&self) -> bool {
        self.state == Some(TenantState::CircuitOpen)
    }

    const fn held_times(&self, factor: u64) -> Budget {
        Budget::new(self.held.records * factor, self.held.bytes * factor)
    }

    fn wanted(&self, has_split: bool, for_reads: Budget) -> Budget {
        let more = self.held_times(LOAN_GROWTH);
        let kept = self.loan.wanted.each(self.held_times(LOAN_KEPT), u64::min);
        let kept = if self.is_paused() { Budget::ZERO } else { kept };
        match self.fill() {
            // Also after a split: with more room, the next one frees more groups.
            Fill::Starved | Fill::Refused => more,
            Fill::Full if self.is_circuit_open() && !has_split => more,
            Fill::WaitsForRead => kept.each(for_reads, u64::max),
            Fill::Full | Fill::NotFull => kept,
        }
    }

    /// Starts, keeps or ends its stall.
    fn stuck(&self, has_split: bool, now: Nanos) -> Option<Stuck> {
        let stuck = match self.loan.stuck {
            _ if has_split => return None,
            Some(stuck) if self.cursor <= stuck.cursor => stuck,
            _ if self.fill() == Fill::Refused => Stuck { since: now, cursor: self.cursor },
            _ => return None,
        };
        let is_full = matches!(self.fill(), Fill::Full | Fill::Starved | Fill::Refused);
        let is_rewound = self.may_run() && self.cursor < stuck.cursor;
        (is_full || is_rewound).then_some(stuck)
    }
}
