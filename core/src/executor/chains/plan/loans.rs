//! Lends budget to the isolated tenants whose stuck records fill their part, so that their other groups are read.
//!
//! A loan can be taken back at any time, because the records are still in the log. So no tenant can use up what
//! another needs: borrowers get equal amounts, unless they want less.

use super::tuning::LOAN_TOLERANCE;
use crate::executor::timeline::Nanos;
use crate::types::{Budget, Offset};

/// The room that a tenant wants and has instead of an equal part, if that is more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loan {
    pub(crate) wanted: Budget,
    pub(crate) granted: Budget,
    /// Its circuit breaker is open or it is postponed, so more records are less likely to help.
    pub(crate) is_down: bool,
    pub(crate) stuck: Option<Stuck>,
}

/// None of a tenant's records could run, and it could get no more. That lasts until its cursor passes this one,
/// because the retries of its stuck records make no room. A smaller loan moves the cursor back; then it also ends when
/// a record finishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stuck {
    pub(crate) since: Nanos,
    pub(crate) cursor: Offset,
}

/// What each borrower gets; `None` if that is close to what all have.
pub(crate) fn grants(loans: &[Loan], lendable: Budget) -> Option<Vec<Budget>> {
    let records = divide(loans, lendable, |it| it.records);
    let bytes = divide(loans, lendable, |it| it.bytes);
    let grants: Vec<_> = records.into_iter().zip(bytes).map(|(a, b)| Budget::new(a, b)).collect();
    let differs = |old: u64, new: u64| old.abs_diff(new) > LOAN_TOLERANCE.of(old);
    let changes = |(loan, new): (&Loan, &Budget)| {
        differs(loan.granted.records, new.records) || differs(loan.granted.bytes, new.bytes)
    };
    loans.iter().zip(&grants).any(changes).then_some(grants)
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
