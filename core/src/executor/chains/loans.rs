//! Lends budget to the isolated tenants whose stuck records fill their part, so that their other groups are read.
//!
//! A loan can be taken back at any time, because the records are still in the log. So no tenant can use up what
//! another needs: borrowers get equal amounts, unless they want less.

use super::Chains;
use super::cursors::Loan;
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
        let records = divide(&loans, lendable, |it| it.records);
        let bytes = divide(&loans, lendable, |it| it.bytes);
        let grants: Vec<_> =
            records.into_iter().zip(bytes).map(|(a, b)| Budget::new(a, b)).collect();
        // Each change visits every isolated group.
        let differs = |(loan, new): (&Loan, &Budget)| {
            let change = loan.granted.each(*new, |old, new| (old.abs_diff(new) > old / 32).into());
            change != Budget::ZERO
        };
        if !loans.iter().zip(&grants).any(differs) {
            return;
        }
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

/// Max-min fair division, first among the tenants that are not down.
fn divide(loans: &[Loan], lendable: Budget, amount: fn(Budget) -> u64) -> Vec<u64> {
    let (mut grants, mut left) = (vec![0; loans.len()], amount(lendable));
    for is_down in [false, true] {
        let mut order: Vec<_> =
            (0..loans.len()).filter(|at| loans[*at].is_down == is_down).collect();
        order.sort_by_key(|at| amount(loans[*at].wanted));
        for (served, &at) in order.iter().enumerate() {
            grants[at] = amount(loans[at].wanted).min(left / (order.len() - served) as u64);
            left -= grants[at];
        }
    }
    grants
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_wishes_are_met_and_tenants_that_are_down_get_the_rest() {
        let loan = |(records, is_down)| Loan {
            wanted: Budget::new(records, 0),
            is_down,
            ..Loan::default()
        };
        let loans = [(900, false), (10, false), (500, true), (400, false)].map(loan);
        let of = |records| divide(&loans, Budget::new(records, 0), |it| it.records);
        assert_eq!([of(610), of(1_400)], [[300, 10, 0, 300], [900, 10, 90, 400]]);
    }
}
