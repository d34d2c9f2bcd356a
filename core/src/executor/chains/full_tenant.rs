//! Decides how an isolated tenant reads past the records that fill its room and cannot run.
//!
//! Its long groups get cursors of their own (a *split*), or it asks for a [loan](super::loans). If neither helps, it
//! is marked as [`Stuck`], which health reports.

use super::Chains;
use super::cursors::{Loan, Stuck};
use super::timers::Nanos;
use crate::executor::TenantState;
use crate::types::{Budget, Offset};

/// What one check finds out about an isolated tenant.
#[derive(Debug)]
struct Observed {
    held: Budget,
    loan: Loan,
    cursor: Offset,
    state: TenantState,
    /// Between two postponements all its groups run at once. More room for them would be taken from other tenants.
    is_postponed: bool,
    fill: Fill,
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
    fn may_run(&self) -> bool {
        self.state != TenantState::Paused && !self.is_postponed
    }

    fn is_circuit_open(&self) -> bool {
        self.state == TenantState::CircuitOpen
    }

    fn must_read(&self) -> bool {
        match self.fill {
            Fill::Starved | Fill::Refused => true,
            Fill::Full => self.is_circuit_open(),
            Fill::NotFull | Fill::WaitsForRead => false,
        }
    }

    /// The length from which a group should get its own cursor, if any should.
    fn length_to_split(&self, held: u64, is_busy: bool) -> Option<u64> {
        match self.fill {
            Fill::NotFull | Fill::WaitsForRead => None,
            Fill::Refused => Some(2),
            Fill::Starved if !is_busy => Some(2),
            // If all of its groups fail, cursors for them gain nothing. Each must have failed first.
            Fill::Full | Fill::Starved if self.is_circuit_open() => None,
            Fill::Full | Fill::Starved => Some((held / 8).max(2)),
        }
    }

    /// The loan to ask for. `for_reads` is what a tenant may borrow to make its reads larger.
    fn wanted(&self, has_split: bool, for_reads: Budget) -> Budget {
        let twice = self.held.plus(self.held);
        let kept = self.loan.wanted.each(twice.plus(twice), u64::min);
        let kept = if self.state == TenantState::Paused { Budget::ZERO } else { kept };
        match self.fill {
            // Also after a split: with more room, the next one frees more groups.
            Fill::Starved | Fill::Refused => twice,
            Fill::Full if self.is_circuit_open() && !has_split => twice,
            Fill::WaitsForRead => kept.each(for_reads, u64::max),
            Fill::Full | Fill::NotFull => kept,
        }
    }

    /// Starts, keeps or ends its stall.
    fn stuck(&self, has_split: bool, now: Nanos) -> Option<Stuck> {
        let stuck = match self.loan.stuck {
            _ if has_split => return None,
            Some(stuck) if self.cursor <= stuck.cursor => stuck,
            _ if self.fill == Fill::Refused => Stuck { since: now, cursor: self.cursor },
            _ => return None,
        };
        let is_full = matches!(self.fill, Fill::Full | Fill::Starved | Fill::Refused);
        let is_rewound = self.may_run() && self.cursor < stuck.cursor;
        (is_full || is_rewound).then_some(stuck)
    }
}

impl Chains {
    /// Returns true if some of the tenant's groups got cursors of their own.
    pub(super) fn check_isolated_tenant(
        &mut self,
        slot: u32,
        index: u32,
        is_busy: bool,
        now: Nanos,
    ) -> bool {
        let Some(tenant) = self.observe_tenant(slot, index, is_busy, now) else { return false };
        let chains = self.choose_split(slot, index, &tenant, is_busy);
        let has_split = !chains.is_empty() && self.isolate_in_tenant(slot, index, &chains, now);

        let for_reads = self.claims.pool().loan_for_reads(tenant.loan.granted);
        let wanted = tenant.wanted(has_split, for_reads);
        let is_down = (tenant.is_circuit_open() || tenant.is_postponed) && wanted != Budget::ZERO;
        let stuck = tenant.stuck(has_split, now);
        if let Some(live) = self.claims.live_mut(slot) {
            live.cursors.set_loan(index, Loan { wanted, is_down, stuck, ..tenant.loan });
        }
        // The next check finds out whether it got the loan.
        if wanted != tenant.loan.wanted {
            self.lag_check.repeat_soon();
        }
        has_split
    }

    /// Whether an isolated tenant is full, and only further records can give it something to run or to probe with.
    pub(super) fn must_tenant_read(
        &self,
        slot: u32,
        index: u32,
        is_busy: bool,
        now: Nanos,
    ) -> bool {
        self.observe_tenant(slot, index, is_busy, now).is_some_and(|it| it.must_read())
    }

    fn observe_tenant(&self, slot: u32, index: u32, is_busy: bool, now: Nanos) -> Option<Observed> {
        let (cursors, tenants) = (&self.claims.live(slot)?.cursors, self.tenants.as_ref()?);
        // A tenant without records in memory has no id, and counts as paused.
        let id = cursors.tenant_chains(index).next().map(|chain| tenants.of(chain));
        let is_postponed =
            |id| tenants.is_postponed(id) || tenants.doubted_until(id, now).is_some();
        let mut tenant = Observed {
            held: cursors.held_by(index),
            loan: cursors.loan(index),
            cursor: cursors.cursor(index),
            state: id.map_or(TenantState::Paused, |id| tenants.state(id)),
            is_postponed: id.is_some_and(is_postponed),
            fill: Fill::NotFull,
        };
        if !cursors.is_tenant_full(index) {
            let is_idle =
                |id| tenant.may_run() && !tenant.is_circuit_open() && !tenants.has_ready(id);
            if !is_busy && cursors.is_behind(index) && id.is_none_or(is_idle) {
                tenant.fill = Fill::WaitsForRead;
            }
        } else if tenant.may_run() {
            let has_asked = tenant.loan.wanted.records >= tenant.held.plus(tenant.held).records;
            tenant.fill = match id.is_some_and(|id| !tenants.has_untried(id)) {
                true if has_asked => Fill::Refused,
                true => Fill::Starved,
                false => Fill::Full,
            };
        }
        Some(tenant)
    }

    /// The tenant's chains that should get their own cursors, ascending.
    fn choose_split(&self, slot: u32, index: u32, tenant: &Observed, is_busy: bool) -> Vec<u32> {
        let Some(live) = self
            .claims
            .live(slot)
            .filter(|_| !matches!(tenant.fill, Fill::NotFull | Fill::WaitsForRead))
        else {
            return Vec::new();
        };
        // Eviction frees the bytes of waiting groups at a lower cost.
        let for_bytes = self.evicting.contains(&slot) && live.cursors.lacks_only_bytes(index);
        let counts = |chain| !for_bytes || !self.is_evicted(live, chain);
        let is_candidate = |chain| {
            counts(chain) && !(for_bytes && self.activity(live, chain, is_busy).is_waiting())
        };
        let held = live.cursors.tenant_chains(index).filter(|chain| counts(*chain)).count() as u64;
        let Some(length) = tenant.length_to_split(held, is_busy) else { return Vec::new() };
        let is_refused = tenant.fill == Fill::Refused;
        let to_free = (held / if is_refused { 16 } else { 4 }).max(1);
        let is_long =
            |chain| u64::from(self.groups.get(chain).len) >= length && is_candidate(chain);
        let chains = self.chains_to_split(slot, index, to_free, |_, chain| is_long(chain));
        if !chains.is_empty() || !is_refused {
            return chains;
        }
        // A rewind keeps the records of open turns, such as the first of each paused group. They can fill the
        // tenant's room above its cursor, and then the rest of those groups is never read.
        self.chains_to_split(slot, index, to_free, |offset, chain| {
            offset >= tenant.cursor || is_long(chain)
        })
    }

    /// The chains of a tenant's chosen records, ascending. Returns none unless those are at least `to_free` records
    /// and there is room for the cursors.
    fn chains_to_split(
        &self,
        slot: u32,
        index: u32,
        to_free: u64,
        is_chosen: impl Fn(Offset, u32) -> bool,
    ) -> Vec<u32> {
        let Some(live) = self.claims.live(slot) else { return Vec::new() };
        let records = live.cursors.tenant_records(index);
        let chosen = records.filter(|&(offset, chain)| is_chosen(offset, chain));
        let mut chains: Vec<_> = chosen.map(|(_, chain)| chain).collect();
        let freed = chains.len() as u64;
        chains.sort_unstable();
        chains.dedup();
        if freed < to_free {
            return Vec::new();
        }
        // They must leave room for the cursors of other tenants.
        let room = self.isolation_room(slot, chains.iter().copied());
        let fits = if live.limit.is_unlimited() {
            let left = (self.claims.pool().isolated() as usize + chains.len()).div_ceil(8);
            chains.len() <= room && chains.len() + left <= self.cursors_left(live)
        } else {
            live.cursors.group_count() + chains.len() <= live.limit.cursors_in_tenants_max()
        };
        // Under a size limit the parts of the tenants then shrink, which makes room for the rest.
        chains.truncate(if fits { room } else { 0 });
        chains
    }
}
