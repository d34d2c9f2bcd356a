//! Decides which tenants to isolate, and which groups of an isolated tenant.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Chains;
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
        if self.isolated_max == 0 {
            return None;
        }
        for index in self.claims.live(slot)?.cursors.tenant_indexes() {
            self.check_groups_of_tenant((slot, index), is_busy, now, may_isolate);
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
        (1..CHECKS_MIN).contains(&checks).then_some(now + SAMPLE_SOON)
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
        for (chain, len) in live.chains(&self.groups).filter(|it| self.groups.get(it.0).has_key()) {
            let (records, chains) = all.entry(tenants.of(chain)).or_default();
            *records += u64::from(len);
            chains.push(chain);
        }
        let (held, room) = (live.main_held().records, self.tenant_room(slot));
        let least = (held / 32).clamp(2, if is_busy { RECORDS_MIN.1 } else { RECORDS_MIN.0 });
        // A wide backlog can also arrive a few groups at a time.
        let has_many = live.cursors.indexes().len() >= GROUPS_MIN;
        let is_candidate = |(id, (records, chains)): &(u32, (u64, Vec<u32>))| {
            let is_wide = chains.len() >= GROUPS_MIN || has_many && chains.len() > 1;
            *records >= least
                && (is_wide || tenants.state(*id) != TenantState::Active)
                && may_isolate(&self.scope_of(chains[0]))
        };
        let mut all: Vec<_> = all.into_iter().filter(is_candidate).collect();
        all.sort_by_key(|(_, (records, _))| Reverse(*records));
        // Isolating some of many equal tenants would only let the rest fill the claim.
        let excluded = all.get(room).map_or(0, |(_, (records, _))| records * 4);
        let least = all.first().map_or(0, |(_, (most, _))| most / 16).max(excluded);
        all.retain(|(_, (records, _))| *records >= least);
        if all.iter().map(|(_, (records, _))| records).sum::<u64>() < held / 8 {
            all.clear();
        }
        all.into_iter().map(|(id, (_, chains))| (id, chains)).collect()
    }

    /// Isolates the long groups that keep a tenant's other groups from being read.
    fn check_groups_of_tenant(
        &mut self,
        (slot, index): (u32, u32),
        is_busy: bool,
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Option<()> {
        let live = self.claims.live(slot).filter(|live| live.cursors.is_tenant_full(index))?;
        let (tenants, mut chains) = (self.tenants.as_ref()?, self.chains_of_tenant(slot, index));
        let (id, held) = (tenants.of(*chains.first()?), live.cursors.held_by(index).records);
        if matches!(tenants.state(id), TenantState::Paused | TenantState::CircuitOpen) {
            return None;
        }
        let is_starved = !is_busy && !tenants.has_ready(id);
        let least = if is_starved { 2 } else { (held / 8).max(2) };
        let len = |chain: &u32| u64::from(self.groups.get(*chain).len);
        chains.retain(|chain| len(chain) >= least && may_isolate(&self.scope_of(*chain)));
        // If all of a tenant's groups fail, they must leave room for the cursors of other tenants.
        let has_room = live.cursors.group_count() + 2 * chains.len() <= self.isolation_room(slot);
        let frees = chains.iter().map(len).sum::<u64>() >= (held / 4).max(1);
        (has_room && frees && self.isolate_in_tenant(slot, index, &chains, now)).then_some(())
    }
}
