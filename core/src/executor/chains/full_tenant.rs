//! Observes an isolated tenant, and applies the [decision](super::plan::full_tenant) on how it reads past stuck records.

use super::Chains;
use super::evict::Activity;
use super::plan::full_tenant::{Observed, cursors_for_others};
use super::timers::Nanos;
use crate::types::Offset;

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
        let loan = tenant.next_loan(has_split, for_reads, now);
        if let Some(live) = self.claims.live_mut(slot) {
            live.cursors.set_loan(index, loan);
        }
        // The next check finds out whether it got the loan.
        if loan.wanted != tenant.loan.wanted {
            self.lag_check.repeat_soon();
        }
        has_split
    }

    pub(super) fn observe_tenant(
        &self,
        slot: u32,
        index: u32,
        is_busy: bool,
        now: Nanos,
    ) -> Option<Observed> {
        let (live, tenants) = (self.claims.live(slot)?, self.tenants.as_ref()?);
        let cursors = &live.cursors;
        let id = cursors.tenant_chains(index).next().map(|chain| tenants.of(chain));
        let is_postponed =
            |id| tenants.is_postponed(id) || tenants.doubted_until(id, now).is_some();
        // If retries keep all the tenant's workers busy, some of them are always ready.
        let is_stuck = |chain| {
            live.head(self.groups.get(chain)).is_retry()
                || self.activity(live, chain, is_busy) == Activity::Waits
        };
        let is_full = cursors.is_tenant_full(index);
        let has_only_retries =
            |id| is_full && !tenants.is_stopped(id) && cursors.tenant_chains(index).all(is_stuck);
        Some(Observed {
            held: cursors.held_by(index),
            loan: cursors.loan(index),
            cursor: cursors.cursor(index),
            state: id.map(|id| tenants.state(id)),
            is_postponed: id.is_some_and(is_postponed),
            is_behind: cursors.is_behind(index),
            is_full,
            has_untried: id.is_some_and(|id| tenants.has_untried(id) && !has_only_retries(id)),
            are_workers_busy: is_busy,
        })
    }

    /// The tenant's chains that should get their own cursors, ascending.
    fn choose_split(&self, slot: u32, index: u32, tenant: &Observed, is_busy: bool) -> Vec<u32> {
        let Some(live) = self.claims.live(slot) else {
            return Vec::new();
        };
        // Eviction frees the bytes of waiting groups at a lower cost.
        let for_bytes = self.evicting.contains(&slot) && live.cursors.lacks_only_bytes(index);
        let counts = |chain| !for_bytes || !self.is_evicted(live, chain);
        let is_candidate = |chain| {
            counts(chain) && !(for_bytes && self.activity(live, chain, is_busy).is_waiting())
        };
        let held =
            || live.cursors.tenant_chains(index).filter(|chain| counts(*chain)).count() as u64;
        let Some(split) = tenant.split(held) else { return Vec::new() };
        let is_long = |chain| {
            u64::from(self.groups.get(chain).len) >= split.length_min && is_candidate(chain)
        };
        let chains =
            self.chains_to_split(slot, index, split.records_min, |_, chain| is_long(chain));
        if !chains.is_empty() || !split.is_last_resort {
            return chains;
        }
        // A rewind keeps the records of open turns, such as the first of each paused group. They can fill the
        // tenant's room above its cursor, and then the rest of those groups is never read.
        self.chains_to_split(slot, index, split.records_min, |offset, chain| {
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
            let left = cursors_for_others(self.claims.pool().isolated() + chains.len() as u64);
            chains.len() <= room && chains.len() + left <= self.cursors_left(live)
        } else {
            live.cursors.group_count() + chains.len() <= live.limit.cursors_in_tenants_max()
        };
        // Under a size limit the parts of the tenants then shrink, which makes room for the rest.
        chains.truncate(if fits { room } else { 0 });
        chains
    }
}
