//! Decides which tenants to isolate.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Chains;
use super::chain::State;
use super::lag::SAMPLE_SOON;
use super::timers::Nanos;
use crate::executor::{Scope, TenantState};

/// A tenant with fewer groups in a claim is isolated group by group.
const GROUPS_MIN: usize = 8;
/// The records that a tenant must hold while workers are idle and while they are busy, or else 1/32 of the claim's.
const RECORDS_MIN: (u64, u64) = (16, 64);
/// How many consecutive checks must find the claim full.
const CHECKS_MIN: u32 = 2;

impl Chains {
    /// Returns when the claim needs its next check.
    #[cold]
    pub(super) fn check_tenants(
        &mut self,
        slot: u32,
        is_busy: bool,
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Option<Nanos> {
        self.tenants.as_ref()?;
        let live = self.claims.live_mut(slot).filter(|live| !live.draining)?;
        if !is_busy && live.ready > 0 && !std::mem::replace(&mut live.is_throttled, true) {
            self.claims.force_credit(slot);
        }
        // What applies to the group without a key applies to the whole partition.
        let partition = Scope { partition: self.claims.get(slot).id, key: None };
        if self.isolated_max == 0 || !may_isolate(&partition) {
            return None;
        }
        let mut has_split = false;
        for index in self.claims.live(slot)?.cursors.tenant_indexes() {
            has_split |= self.check_isolated_tenant(slot, index, is_busy, now);
        }
        if has_split {
            self.make_room_in_progress(slot, 0, now);
            self.share_with_isolated(slot, now);
        }
        let (live, ranges_max) = (self.claims.live(slot)?, self.claims.ranges_max());
        // While workers are busy, a claim may read much less far ahead than its budget allows.
        let is_full = match is_busy {
            true => live.is_filled(2, live.allowance(), ranges_max),
            false => live.is_filled(3, live.ceiling(self.claims.pool()), ranges_max),
        };
        let live = self.claims.live_mut(slot)?;
        live.full_checks = if is_full { live.full_checks.saturating_add(1) } else { 0 };
        let checks = live.full_checks;
        // Each attempt walks the window, and a backlog of many small tenants keeps it full.
        if checks >= CHECKS_MIN && (!is_busy || checks % 4 == CHECKS_MIN) {
            let chosen = self.choose_tenants(slot, is_busy, may_isolate);
            // Fewer need less of the progress.
            let counts = std::iter::successors(Some(chosen.len()), |count| Some(count / 2));
            if counts
                .take_while(|count| *count > 0)
                .any(|it| self.isolate_tenants(slot, &chosen[..it], now))
            {
                let live = self.claims.live_mut(slot)?;
                (live.full_checks, live.blocked_since) = (0, None);
                return Some(now + SAMPLE_SOON);
            }
        }
        let soon = (1..CHECKS_MIN).contains(&checks).then_some(now + SAMPLE_SOON);
        soon.or_else(|| self.first_doubt_ends(slot, now))
    }

    /// When the first isolated tenant of the claim stops counting as postponed.
    fn first_doubt_ends(&self, slot: u32, now: Nanos) -> Option<Nanos> {
        let (live, tenants) = self.claims.live(slot).zip(self.tenants.as_ref())?;
        let until = |index| {
            tenants.doubted_until(tenants.of(live.cursors.tenant_chains(index).next()?), now)
        };
        live.cursors.tenant_indexes().into_iter().filter_map(until).min()
    }

    /// The tenants that fill the claim, largest first, with their chains.
    fn choose_tenants(
        &self,
        slot: u32,
        is_busy: bool,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Vec<(u32, Vec<u32>)> {
        let Some((live, tenants)) = self.claims.live(slot).zip(self.tenants.as_ref()) else {
            return Vec::new();
        };
        let mut all = BTreeMap::<_, (u64, Vec<_>)>::new();
        let (for_bytes, mut held) = (self.lacks_only_bytes(slot), live.main_held().records);
        for (chain, len) in live.chains(&self.groups).filter(|it| self.groups.get(it.0).has_key()) {
            let (records, chains) = all.entry(tenants.of(chain)).or_default();
            if for_bytes && self.is_evicted(live, chain) {
                held -= u64::from(len);
            } else {
                *records += u64::from(len);
            }
            chains.push(chain);
        }
        let room = self.tenant_room(slot, is_busy);
        let least = (held / 32).clamp(2, if is_busy { RECORDS_MIN.1 } else { RECORDS_MIN.0 });
        // A wide backlog can also arrive a few groups at a time.
        let has_many = live.cursors.indexes().len() >= GROUPS_MIN;
        let is_candidate = |(id, (records, chains)): &(u32, (u64, Vec<u32>))| {
            let is_wide = chains.len() >= GROUPS_MIN || has_many && chains.len() > 1;
            let allowed = || chains.iter().filter(|it| may_isolate(&self.scope_of(**it))).count();
            match tenants.state(*id) {
                TenantState::Paused | TenantState::CircuitOpen if !is_busy => *records >= 2,
                TenantState::Limited if !is_busy && tenants.is_postponed(*id) => *records >= 2,
                TenantState::Active => {
                    // Many small tenants that cannot run fill a claim as one large one does.
                    let is_stuck = !is_busy && !tenants.has_ready(*id) && live.limit.is_unlimited();
                    // Most of its groups may be about to be parked.
                    (*records >= least || is_stuck) && is_wide && 2 * allowed() > chains.len()
                }
                _ => *records >= least,
            }
        };
        let mut all: Vec<_> = all.into_iter().filter(is_candidate).collect();
        // Under a size limit, stuck groups take more of the progress in a tenant's cursor than in the window. So their
        // tenant is isolated last, and only if the claim cannot be read otherwise.
        let is_cheap = |(id, (_, chains)): &(u32, (u64, Vec<u32>))| {
            live.limit.is_unlimited() || tenants.has_ready(*id) && !self.gets_stuck(*id, chains)
        };
        let cheap = all.iter().filter(|it| is_cheap(it));
        let is_read = live.stall(self.claims.ranges_max()).is_none()
            && live.limit.fits(2 * live.window.ranges(), live.window.span());
        if is_read || cheap.map(|(_, (records, _))| records).sum::<u64>() >= held.div_ceil(4) {
            all.retain(is_cheap);
        }
        all.sort_by_key(|(_, (records, _))| Reverse(*records));
        // Isolating some of many equal tenants would only let the rest fill the claim.
        let excluded = all.get(room).map_or(0, |(_, (records, _))| records * 4);
        let frees_enough = |least: &u64| {
            let sizes = all.iter().map(|(_, (records, _))| *records);
            sizes.filter(|records| records >= least).sum::<u64>() >= held / 8
        };
        // The small ones stay, unless the large ones free too little.
        let large = all.first().map_or(0, |(_, (most, _))| most / 16).max(excluded);
        let Some(least) = [large, excluded].into_iter().find(frees_enough) else {
            return Vec::new();
        };
        all.retain(|(_, (records, _))| *records >= least);
        all.into_iter().map(|(id, (_, chains))| (id, chains)).collect()
    }

    /// Whether several of these chains are postponed, blocked or waiting to retry, although their tenant runs.
    fn gets_stuck(&self, tenant: u32, chains: &[u32]) -> bool {
        let is_stuck = |chain: &&u32| {
            matches!(self.groups.get(**chain).state, State::BackingOff | State::Waiting)
        };
        let state = self.tenants.as_ref().map(|it| it.state(tenant));
        matches!(state, Some(TenantState::Active | TenantState::Limited))
            && chains.iter().filter(is_stuck).count() >= GROUPS_MIN
    }
}
