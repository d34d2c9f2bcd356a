//! Divides the budget among the claims and the isolated groups.

use super::eviction::Usage;
use super::tuning::{
    CLAIM_RESERVE, CREDIT_GROWTH, CREDIT_STEP_MAX, CURSORS_MIN, EARLY_REFILL_TURNS, GROUP_MAX,
    GROUP_TURNS_MIN, ISOLATED_FLOOR, ISOLATED_MAX, ISOLATED_SHARE, LEFT_FREE, NEVER_ISOLATED,
    READ_LOAN, TENANT_GROUPS, TENANT_GROUPS_MIN, WINDOW_FLOOR,
};
use crate::types::Budget;

/// The budget, and how much of it is in use.
///
/// Credit cannot be taken back, so a claim is *charged* for what it holds and what it may still receive. If the
/// pool lends, a claim gets credit in steps of at most half a share, so an idle one is charged little.
#[derive(Debug)]
pub(crate) struct Pool {
    budget: Budget,
    lends: bool,
    turn_records_max: u64,
    /// Claims among which the budget is shared: those that are not draining.
    claims: u64,
    share: Budget,
    charged: Budget,
    isolated: u64,
    tenants: u64,
    per_group: Budget,
    /// The sum of the [loans](super::loans) to isolated tenants.
    lent: Budget,
    /// What isolated groups and tenants may hold together.
    reserved: Budget,
}

impl Pool {
    pub(crate) fn new(budget: Budget, lends: bool, turn_records_max: u32) -> Self {
        Self {
            budget,
            lends,
            turn_records_max: turn_records_max.into(),
            claims: 0,
            share: budget,
            charged: Budget::ZERO,
            isolated: 0,
            tenants: 0,
            per_group: Budget::ZERO,
            lent: Budget::ZERO,
            reserved: Budget::ZERO,
        }
    }

    pub(crate) fn set_turn_records_max(&mut self, records: u32) {
        self.turn_records_max = records.into();
    }

    pub(crate) const fn budget(&self) -> Budget {
        self.budget
    }

    /// An equal share of the budget.
    pub(crate) const fn share(&self) -> Budget {
        self.share
    }

    /// A claim joins or leaves. The caller must clear the charges, and charge each claim again.
    pub(crate) fn divide(&mut self, joins: bool) {
        self.claims = if joins { self.claims + 1 } else { self.claims - 1 };
        self.share = part(self.budget, self.claims);
    }

    pub(crate) const fn clear_charges(&mut self) {
        self.charged = Budget::ZERO;
    }

    /// Replaces a claim's charge with what it uses now, or with its reserve if that is more.
    pub(crate) fn charge(&mut self, charge: &mut Budget, used: Budget) {
        let new = used.each(CLAIM_RESERVE.part_of(self.share), u64::max);
        self.charged = self.charged.minus(*charge).plus(new);
        *charge = new;
    }

    /// The most that the claim with this charge can get now. Above an equal share it gets three quarters of what
    /// is free, so claims that compete for it end up with equal parts.
    pub(crate) fn ceiling(&self, charge: Budget) -> Budget {
        if !self.lends {
            return self.share;
        }
        let free = self.budget.minus(self.reserved).minus(self.charged.minus(charge));
        free.each(self.share, |free, share| {
            free.min(share).max(LEFT_FREE.rest_of(free)).max(CLAIM_RESERVE.of(share)).max(1)
        })
    }

    /// What a claim may hold. It gets more than an equal share only while it has nothing ready to run.
    pub(crate) fn allowance(&self, charge: Budget, held: Budget, is_starved: bool) -> Budget {
        let ceiling = self.ceiling(charge);
        if !self.lends || self.claims <= 1 {
            return ceiling;
        }
        let ceiling = if is_starved { ceiling } else { ceiling.each(self.share, u64::min) };
        let step = |held: u64, share: u64| {
            held.saturating_mul(CREDIT_GROWTH).min(CREDIT_STEP_MAX.ceil_of(share))
        };
        let wanted = held.plus(held.each(self.share, step));
        wanted.each(CLAIM_RESERVE.part_of(self.share), u64::max).each(ceiling, u64::min)
    }

    /// An isolated group is read when it holds at most this many quarters of what it may. They must cover its running
    /// turn and the next.
    pub(crate) const fn refill_quarters(&self) -> u64 {
        if self.turn_records_max > 1
            && self.per_group.records < EARLY_REFILL_TURNS * self.turn_records_max
        {
            2
        } else {
            1
        }
    }

    /// What each isolated group may hold. With the tenants they get half of the budget, or one record each.
    pub(crate) const fn per_group(&self) -> Budget {
        self.per_group
    }

    /// What each isolated tenant may hold, once there are this many `more`.
    pub(crate) fn per_tenant_with(&self, more: usize) -> Budget {
        let (parts, whole) = (self.parts() + more as u64 * TENANT_GROUPS, self.for_isolated());
        let whole = whole.each(whole, |all, _| all.saturating_mul(TENANT_GROUPS));
        part(whole, parts).each(self.group_max(), u64::min)
    }

    /// What isolated tenants may borrow, while the windows hold this much. The isolated groups and tenants keep an
    /// eighth of the budget, or one record of `record_bytes` each.
    pub(crate) fn lendable(&self, in_windows: Budget, record_bytes: u64) -> Budget {
        let cursors = self.isolated + self.tenants;
        let kept = Budget::new(cursors, cursors * record_bytes)
            .each(ISOLATED_FLOOR.part_of(self.budget), u64::max);
        self.budget.minus(in_windows.each(self.for_windows(), u64::max)).minus(kept)
    }

    /// What a tenant with this loan asks for if it runs out of records between two reads: twice its room, up to a small
    /// part of the budget. Beside many isolated groups, an equal part is only a few records.
    pub(crate) fn loan_for_reads(&self, granted: Budget) -> Budget {
        let (equal, most) = (self.per_tenant_with(0), READ_LOAN.part_of(self.budget));
        if most.minus(equal) == Budget::ZERO {
            return Budget::ZERO;
        }
        let room = equal.each(granted, u64::max);
        room.plus(room).each(most, u64::min)
    }

    pub(crate) const fn lent(&self) -> Budget {
        self.lent
    }

    pub(crate) fn set_lent(&mut self, lent: Budget) {
        self.lent = lent;
        self.set_isolated(self.isolated, self.tenants);
    }

    /// The number of isolated groups.
    pub(crate) const fn isolated(&self) -> u64 {
        self.isolated
    }

    /// How many more groups can be isolated. One that runs needs room for its records of `record_bytes` each, and for
    /// its batches. Those that are `stuck`, isolated or not yet, need only an entry.
    pub(crate) fn isolation_room(&self, record_bytes: u64, member: Usage, stuck: u64) -> u64 {
        let stuck = stuck.saturating_add(self.tenants * TENANT_GROUPS_MIN);
        self.free_parts(record_bytes, member, stuck).max(CURSORS_MIN.saturating_sub(self.isolated))
    }

    /// The same for tenants. While workers are idle, those that fill a window are stuck.
    pub(crate) fn tenant_room(&self, record_bytes: u64, member: Usage, is_busy: bool) -> usize {
        let stuck = if is_busy { self.isolated } else { u64::MAX };
        let room = self.free_parts(record_bytes, member, stuck) / TENANT_GROUPS_MIN;
        room.max(CURSORS_MIN.saturating_sub(self.tenants)) as usize
    }

    pub(crate) fn add_isolated(&mut self, groups: usize) {
        self.set_isolated(self.isolated + groups as u64, self.tenants);
    }

    pub(crate) fn remove_isolated(&mut self, groups: usize) {
        self.set_isolated(self.isolated - groups as u64, self.tenants);
    }

    pub(crate) fn add_tenants(&mut self, tenants: usize) {
        self.set_isolated(self.isolated, self.tenants + tenants as u64);
    }

    pub(crate) fn remove_tenant(&mut self, lent: Budget) {
        self.lent = self.lent.minus_exact(lent);
        self.set_isolated(self.isolated, self.tenants - 1);
    }

    fn set_isolated(&mut self, groups: u64, tenants: u64) {
        (self.isolated, self.tenants) = (groups, tenants);
        self.per_group = part(self.for_isolated(), self.parts()).each(self.group_max(), u64::min);
        let total = |group: u64, tenant: u64| group * groups + tenant * tenants;
        self.reserved = self.per_group.each(self.per_tenant_with(0), total).plus(self.lent);
    }

    /// What the isolated groups and tenants divide, without the loans.
    fn for_isolated(&self) -> Budget {
        self.budget
            .minus(self.for_windows())
            .minus(self.lent)
            .each(ISOLATED_SHARE.part_of(self.budget), u64::min)
    }

    /// What loans always leave to the groups that are not isolated.
    fn for_windows(&self) -> Budget {
        self.budget.each(self.budget, |all, _| WINDOW_FLOOR.of(all))
    }

    const fn parts(&self) -> u64 {
        self.isolated + self.tenants * TENANT_GROUPS
    }

    fn free_parts(&self, record_bytes: u64, member: Usage, stuck: u64) -> u64 {
        // Without batches one record is enough, and such groups may take three quarters of the records.
        let most = NEVER_ISOLATED.rest_of(self.budget.records).min(ISOLATED_MAX);
        let (records, group) = match self.turn_records_max {
            1 => (most, 1),
            batch => (ISOLATED_SHARE.of(self.budget.records), GROUP_TURNS_MIN * batch),
        };
        let in_bytes =
            ISOLATED_SHARE.of(self.budget.bytes) / record_bytes.max(1).saturating_mul(group);
        let mut parts = (records / group).min(in_bytes);
        // The member is oversized if stuck groups cannot be evicted.
        if parts < most && !member.is_oversized() {
            parts = parts.saturating_add(stuck);
        }
        parts.min(most).saturating_sub(self.isolated + self.tenants * TENANT_GROUPS_MIN)
    }

    fn group_max(&self) -> Budget {
        let records = GROUP_MAX.records.max(GROUP_TURNS_MIN * self.turn_records_max);
        Budget::new(records, GROUP_MAX.bytes * self.turn_records_max)
    }
}

/// At least one record and one byte.
fn part(whole: Budget, parts: u64) -> Budget {
    whole.each(whole, |whole, _| (whole / parts.max(1)).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn both(amount: u64) -> Budget {
        Budget::new(amount, amount)
    }

    fn idle_claims<const N: usize>() -> (Pool, [Budget; N]) {
        let (mut pool, mut charges) = (Pool::new(both(100_000), true, 1), [Budget::ZERO; N]);
        (0..N).for_each(|_| pool.divide(true));
        charges.iter_mut().for_each(|charge| pool.charge(charge, Budget::ZERO));
        (pool, charges)
    }

    /// The claim receives all that it may hold.
    fn fill(pool: &mut Pool, charge: &mut Budget, is_starved: bool) {
        let allowance = pool.allowance(*charge, *charge, is_starved);
        pool.charge(charge, allowance);
    }

    #[test]
    fn a_starved_claim_borrows_what_idle_ones_do_not_use_and_leaves_them_their_reserves() {
        let (mut pool, mut charges) = idle_claims::<100>();
        (0..10).for_each(|_| fill(&mut pool, &mut charges[0], false));
        assert_eq!(charges[0], both(1_000));
        (0..200).for_each(|_| fill(&mut pool, &mut charges[0], true));
        assert_eq!(charges[0], both(56_438));
        for charge in &mut charges[1..] {
            (0..10).for_each(|_| fill(&mut pool, charge, true));
            assert!(charge.records >= 250);
        }
        assert!(charges.iter().map(|it| it.records).sum::<u64>() <= 100_000);
    }

    #[test]
    fn claims_that_compete_end_up_with_equal_parts() {
        let (mut pool, mut charges) = idle_claims::<8>();
        (0..200).for_each(|_| fill(&mut pool, &mut charges[0], true));
        for _ in 0..50 {
            charges.iter_mut().for_each(|charge| fill(&mut pool, charge, true));
        }
        assert_eq!(charges, [both(12_500); 8]);
    }

    #[test]
    fn isolated_groups_take_at_most_half_of_the_budget() {
        let (mut pool, [charge]) = idle_claims();
        pool.add_isolated(50);
        assert_eq!((pool.per_group(), pool.ceiling(charge)), (both(1_000), both(50_000)));
        assert_eq!(
            [1, 500, 5_000].map(|bytes| pool.isolation_room(
                bytes,
                Usage { held: 0, room: 100_000 },
                0
            )),
            [49_950, 50, 0]
        );
        pool.remove_isolated(50);
        assert_eq!(pool.ceiling(charge), both(100_000));
    }
}
