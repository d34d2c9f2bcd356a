//! Applies the [division of the loans](super::plan::loans).

use super::Chains;
use super::plan::loans::{Loan, grants};
use super::timers::Nanos;
use crate::types::Budget;

/// A tenant's cursor that wants a loan, or has one.
struct Borrower {
    slot: u32,
    index: u32,
    loan: Loan,
}

impl Chains {
    /// Divides what can be lent among the tenants that want it.
    pub(super) fn divide_loans(&mut self, now: Nanos) {
        if self.tenants.is_none() || self.isolating.is_empty() {
            return;
        }
        let (mut borrowers, mut in_windows) = (Vec::new(), self.held);
        for &slot in &self.isolating {
            let Some(live) = self.claims.live(slot) else { continue };
            in_windows = in_windows.minus(live.cursors.held());
            let borrower = |index| Borrower { slot, index, loan: live.cursors.loan(index) };
            let all = live.cursors.tenant_indexes().into_iter().map(borrower);
            borrowers.extend(all.filter(|it| it.loan != Loan::default()));
        }
        let pool = self.claims.pool();
        let lendable = pool.lendable(in_windows, self.held.bytes / self.held.records.max(1));
        let loans: Vec<_> = borrowers.iter().map(|it| it.loan).collect();
        let Some(grants) = grants(&loans, lendable) else { return };
        let before = pool.lent();
        for (Borrower { slot, index, loan }, &granted) in borrowers.into_iter().zip(&grants) {
            if let Some(live) = self.claims.live_mut(slot) {
                live.cursors.set_loan(index, Loan { granted, ..loan });
            }
        }
        let lent = grants.into_iter().fold(Budget::ZERO, Budget::plus);
        self.claims.pool_mut().set_lent(lent);
        self.limit_isolated(now);
        if before.minus(lent) != Budget::ZERO {
            (0..self.claims.len()).for_each(|slot| self.claims.check_allowance(slot));
        }
    }
}
