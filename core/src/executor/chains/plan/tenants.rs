//! Chooses the tenants to isolate from a full window.

use std::cmp::Reverse;

use super::tuning::{
    BUSY_CHOICE_EVERY, BUSY_RECORDS_MIN, CHEAP_FREES, CHECKS_MIN, FREED_MIN, MOSTLY, OUTLIER,
    SMALL, TENANT_PART_MIN, TENANT_RECORDS_MIN, WIDE_GROUPS,
};
use crate::executor::TenantState;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// The records that fill it.
    pub(crate) held: u64,
    /// How many more tenants can be isolated.
    pub(crate) room: usize,
    /// The groups and tenants that are isolated from it.
    pub(crate) cursors: usize,
    pub(crate) are_workers_busy: bool,
    pub(crate) is_progress_limited: bool,
    /// Reading has not stopped, and the progress has ample room.
    pub(crate) is_read: bool,
}

/// A tenant's part of the window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) id: u32,
    pub(crate) records: u64,
    pub(crate) groups: usize,
    /// Those that are postponed, blocked or in a backoff.
    pub(crate) waiting_groups: usize,
    pub(crate) state: TenantState,
    pub(crate) is_postponed: bool,
    pub(crate) has_ready: bool,
}

/// How many consecutive checks have found a window full.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FullChecks(u32);

impl FullChecks {
    pub(crate) const fn observe(&mut self, is_full: bool) {
        self.0 = if is_full { self.0.saturating_add(1) } else { 0 };
    }

    pub(crate) const fn is_undecided(self) -> bool {
        0 < self.0 && self.0 < CHECKS_MIN
    }

    pub(crate) const fn is_choice_due(self, is_busy: bool) -> bool {
        self.0 >= CHECKS_MIN && (!is_busy || self.0 % BUSY_CHOICE_EVERY == CHECKS_MIN)
    }
}

impl Window {
    /// The ids of the tenants to isolate, largest first. `allowed` counts a tenant's groups that may be isolated.
    pub(crate) fn choose(
        &self,
        tenants: impl Iterator<Item = Candidate>,
        allowed: impl Fn(u32) -> usize,
    ) -> Vec<u32> {
        let mut all: Vec<_> = tenants.filter(|it| self.qualifies(it, &allowed)).collect();
        let cheap: u64 = all.iter().filter(|it| self.is_cheap(it)).map(|it| it.records).sum();
        if self.is_read || cheap >= CHEAP_FREES.ceil_of(self.held) {
            all.retain(|it| self.is_cheap(it));
        }
        all.sort_by_key(|it| Reverse(it.records));
        let excluded = all.get(self.room).map_or(0, |it| it.records * OUTLIER);
        let from = |least| all.iter().filter(move |it| it.records >= least);
        let frees_enough =
            |least: &u64| from(*least).map(|it| it.records).sum::<u64>() >= FREED_MIN.of(self.held);
        // The small ones stay, unless the large ones free too little.
        let large = all.first().map_or(0, |it| SMALL.of(it.records)).max(excluded);
        let Some(least) = [large, excluded].into_iter().find(frees_enough) else {
            return Vec::new();
        };
        from(least).map(|it| it.id).collect()
    }

    fn qualifies(&self, tenant: &Candidate, allowed: impl Fn(u32) -> usize) -> bool {
        let Candidate { id, records, groups, .. } = *tenant;
        let is_idle = !self.are_workers_busy;
        let enough = if is_idle { TENANT_RECORDS_MIN } else { BUSY_RECORDS_MIN };
        let is_large = records >= TENANT_PART_MIN.of(self.held).clamp(2, enough);
        match tenant.state {
            TenantState::Paused | TenantState::CircuitOpen if is_idle => records >= 2,
            TenantState::Limited if is_idle && tenant.is_postponed => records >= 2,
            TenantState::Active => {
                // A wide backlog can also arrive a few groups at a time.
                let is_wide = groups >= WIDE_GROUPS || self.cursors >= WIDE_GROUPS && groups > 1;
                // Many small tenants that cannot run fill a claim as one large one does.
                let is_stuck = is_idle && !tenant.has_ready && !self.is_progress_limited;
                // Most of its groups may be about to be parked.
                (is_large || is_stuck) && is_wide && allowed(id) as u64 > MOSTLY.of(groups as u64)
            }
            _ => is_large,
        }
    }

    /// Under a size limit, stuck groups take more of the progress in a tenant's cursor than in the window. So their
    /// tenant is isolated last, and only if the claim cannot be read otherwise.
    const fn is_cheap(&self, tenant: &Candidate) -> bool {
        let runs = matches!(tenant.state, TenantState::Active | TenantState::Limited);
        !self.is_progress_limited
            || tenant.has_ready && !(runs && tenant.waiting_groups >= WIDE_GROUPS)
    }
}
