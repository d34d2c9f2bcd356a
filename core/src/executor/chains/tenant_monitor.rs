//! Observes the tenants in a full window, and isolates those that are [chosen](super::plan::tenants).

use std::collections::BTreeMap;

use super::Chains;
use super::chain::State;
use super::plan::tenants::{Candidate, FullChecks, Window};
use super::plan::tuning::{BUSY_FULL_QUARTERS, FULL_QUARTERS, SAMPLE_SOON};
use super::timers::Nanos;
use crate::executor::Scope;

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
            true => live.is_filled(BUSY_FULL_QUARTERS, live.allowance(), ranges_max),
            false => live.is_filled(FULL_QUARTERS, live.ceiling(self.claims.pool()), ranges_max),
        };
        let live = self.claims.live_mut(slot)?;
        live.full_checks.observe(is_full);
        let checks = live.full_checks;
        if checks.is_choice_due(is_busy) {
            let chosen = self.choose_tenants(slot, is_busy, may_isolate);
            // Fewer need less of the progress.
            let counts = std::iter::successors(Some(chosen.len()), |count| Some(count / 2));
            if counts
                .take_while(|count| *count > 0)
                .any(|it| self.isolate_tenants(slot, &chosen[..it], now))
            {
                let live = self.claims.live_mut(slot)?;
                (live.full_checks, live.blocked_since) = (FullChecks::default(), None);
                return Some(now + SAMPLE_SOON);
            }
        }
        let soon = checks.is_undecided().then_some(now + SAMPLE_SOON);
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
        let window = Window {
            held,
            room: self.tenant_room(slot, is_busy),
            cursors: live.cursors.indexes().len(),
            are_workers_busy: is_busy,
            is_progress_limited: !live.limit.is_unlimited(),
            is_read: live.stall(self.claims.ranges_max()).is_none()
                && live.limit.fits(2 * live.window.ranges(), live.window.span()),
        };
        let waits = |chain: &&u32| {
            matches!(self.groups.get(**chain).state, State::BackingOff | State::Waiting)
        };
        let candidates = all.iter().map(|(&id, (records, chains))| Candidate {
            id,
            records: *records,
            groups: chains.len(),
            waiting_groups: chains.iter().filter(waits).count(),
            state: tenants.state(id),
            is_postponed: tenants.is_postponed(id),
            has_ready: tenants.has_ready(id),
        });
        let allowed = |id| all[&id].1.iter().filter(|it| may_isolate(&self.scope_of(**it))).count();
        let chosen = window.choose(candidates, allowed);
        chosen.into_iter().filter_map(|id| Some((id, all.remove(&id)?.1))).collect()
    }
}
