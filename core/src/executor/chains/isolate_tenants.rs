//! Takes tenants with a backlog out of their claim's window, each under one cursor, and divides the claim's progress
//! among them.

use std::collections::{BTreeMap, HashMap};

use super::Chains;
use super::cursors::{KeptRecords, NewTenant};
use super::live_claim::LiveClaim;
use super::plan::tuning::REWIND_MARGIN;
use super::timers::Nanos;
use crate::executor::{LagEvent, Scope};
use crate::types::{Budget, GroupKey, Offset, Progress, Ranges, TenantRule};

/// The bytes of the progress that a tenant's ranges get at least, which limits the number of isolated tenants.
const TENANT_BYTES_MIN: usize = 48;

/// When a tenant is cut to its part of the progress, it keeps one record for this many bytes.
const RECORD_BYTES: usize = 8;

/// Which of a tenant's records stay in memory.
struct Cut {
    /// The first one that does not; `None` if all stay.
    at: Option<Offset>,
    kept: KeptRecords,
    /// How many stay in each chain.
    chains: BTreeMap<u32, u32>,
}

impl Chains {
    /// How many more tenants of the claim can be isolated.
    pub(super) fn tenant_room(&self, slot: u32, is_busy: bool) -> usize {
        let Some(live) = self.claims.live(slot) else { return 0 };
        let in_progress = live.limit.tenants_max(TENANT_BYTES_MIN);
        let in_budget = self.claims.pool().tenant_room(live.record_bytes(), self.usage(), is_busy);
        let in_setting = self.isolated_max.saturating_sub(live.cursors.indexes().len());
        in_progress.saturating_sub(live.cursors.tenant_count()).min(in_budget).min(in_setting)
    }

    /// Isolates tenants with their chains, which must be all that have keys in the window. Returns false if the
    /// progress has no room for them.
    pub(super) fn isolate_tenants(
        &mut self,
        slot: u32,
        chosen: &[(u32, Vec<u32>)],
        now: Nanos,
    ) -> bool {
        self.make_room_in_progress(slot, chosen.len(), now);
        let Some((live, tenants)) = self.claims.live(slot).zip(self.tenants.as_ref()) else {
            return false;
        };
        let bytes_each = live.limit.per_tenant(live.cursors.tenant_count() + chosen.len());
        let max = self.claims.pool().per_tenant_with(chosen.len());
        let max = Budget::new(max.records.min((bytes_each / RECORD_BYTES) as u64), max.bytes);
        let owners: HashMap<_, _> = (chosen.iter().enumerate())
            .flat_map(|(number, (_, chains))| chains.iter().map(move |chain| (*chain, number)))
            .collect();
        let owner = |entry| owners.get(&live.entries.chain_of(entry)).copied();
        let gaps = live.window.finished_gaps(chosen.len(), owner);
        let plan = |((id, chains), gaps): (&(u32, Vec<u32>), Ranges)| {
            let (name, cut) =
                (tenants.name(*id).clone(), self.cut(live, chains, max, Offset::ZERO));
            let finished_below = tenants.finished_below(*id, slot).max(live.cursors_end);
            let mut done = Ranges::default();
            let gaps = gaps.iter().take_while(|(from, _)| *from < finished_below);
            gaps.chain(live.window.ranges_ahead()).for_each(|(from, to)| done.push(from, to));
            let cursor = cut.at.unwrap_or_else(|| live.window.fetch_position());
            let finished_below = finished_below.min(live.window.fetch_position());
            let (hash, kept) = (TenantRule::hash(&name), cut.kept);
            (NewTenant { name, hash, kept, cursor, done, finished_below }, cut.chains)
        };
        let plans: Vec<_> = chosen.iter().zip(gaps).map(plan).collect();
        let running: usize = owners.keys().map(|chain| self.running_in_window(*chain)).sum();
        let bytes = plans.iter().map(|(new, _)| new.bytes_needed()).sum::<usize>();
        let limit = live.limit.with_tenants(live.tenant_bytes(bytes_each).saturating_add(bytes));
        let limit = limit.with_cursors(live.cursors.indexes().len() + chosen.len());
        let ranges = live.window.ranges_without(|entry| owner(entry).is_some());
        if !limit.fits_beside_cursors(ranges + live.running - running, live.window.span()) {
            return false;
        }
        let Some(live) = self.claims.live_mut(slot) else { return false };
        live.begin_isolation();
        (live.limit, live.running) = (limit, live.running - running);
        for (new, chains) in plans {
            self.detach_tenant(slot, &new, &chains, now);
        }
        self.claims.pool_mut().add_tenants(chosen.len());
        self.share_with_isolated(slot, now);
        self.resume_all_aside(slot, now);
        true
    }

    /// Cuts the isolated tenants to the part of the progress that they have once there are this many `more`. A tenant
    /// that waits would never return the rest.
    pub(super) fn make_room_in_progress(&mut self, slot: u32, more: usize, now: Nanos) {
        let Some(live) = self.claims.live(slot) else { return };
        let each = live.limit.per_tenant(live.cursors.tenant_count() + more);
        let max = Budget::new((each / RECORD_BYTES) as u64, u64::MAX);
        let mut over = live.cursors.tenant_indexes();
        over.retain(|index| live.cursors.tenant_bytes(*index).1 > each);
        // A record below a finished one leaves a hole, in memory or not.
        let over: Vec<_> = over.iter().map(|it| (*it, live.cursors.finished_below(*it))).collect();
        for (index, keep_below) in over {
            self.rewind_tenant((slot, index), max, keep_below, now);
        }
    }

    fn detach_tenant(
        &mut self,
        slot: u32,
        new: &NewTenant,
        chains: &BTreeMap<u32, u32>,
        now: Nanos,
    ) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        let (index, mut records) = (live.cursors.add_tenant(new, now), 0);
        for chain in chains.keys() {
            let it = self.groups.get_mut(*chain);
            live.entries.ring(it.tail, it.len).for_each(|entry| live.window.detach(entry));
            it.set_tenant_cursor(index);
            records += u64::from(it.len);
        }
        let (partition, offset) = (live.claim.partition, live.cursors.head(index));
        let tenant = new.name.clone();
        self.lag_events.push(LagEvent::TenantIsolated { partition, tenant, offset, records });
        for (chain, keep) in chains {
            self.drop_after(*chain, *keep, now);
        }
    }

    /// Keeps the first records of these chains up to `max`, and those that are running, being diverted or below
    /// `keep_below`.
    fn cut(&self, live: &LiveClaim, chains: &[u32], mut max: Budget, keep_below: Offset) -> Cut {
        let mut records = Vec::new();
        for &chain in chains {
            let it = self.groups.get(chain);
            let head = live.entries.get(live.entries.first(it.tail));
            let is_diverted = head.is_diverted() || it.is_diverted();
            let pinned = self.running(chain).max(is_diverted.into());
            let entries = live.entries.ring(it.tail, it.len).enumerate();
            records
                .extend(entries.map(|(at, it)| (live.window.offset(it), it, chain, at < pinned)));
        }
        records.sort_unstable();
        let chains = chains.iter().map(|chain| (*chain, 0)).collect();
        let mut cut = Cut { at: None, kept: KeptRecords::default(), chains };
        for (offset, entry, chain, is_pinned) in records {
            let has_room = !max.is_spent() || offset < keep_below;
            let fits = cut.at.is_none() && has_room;
            if !fits && !is_pinned {
                cut.at.get_or_insert(offset);
                continue;
            }
            let bytes = live.entries.bytes(entry);
            max = max.minus(Budget::new(1, bytes));
            cut.kept.records.push((offset, chain));
            cut.kept.bytes += bytes;
            cut.chains.entry(chain).and_modify(|count| *count += 1);
        }
        cut
    }

    /// The chains that have records under a tenant's cursor, ascending.
    pub(super) fn chains_of_tenant(&self, slot: u32, index: u32) -> Vec<u32> {
        let Some(live) = self.claims.live(slot) else { return Vec::new() };
        let mut chains: Vec<_> = live.cursors.tenant_chains(index).collect();
        chains.sort_unstable();
        chains.dedup();
        chains.retain(|chain| {
            let it = self.groups.get(*chain);
            it.is_under_tenant_cursor() && (it.slot, it.cursor_index()) == (slot, index)
        });
        chains
    }

    /// Gives each isolated tenant of the claim its part of the budget and of the progress.
    pub(super) fn limit_tenants(&mut self, slot: u32, now: Nanos) {
        let max = self.claims.pool().per_tenant_with(0);
        let Some(live) = self.claims.live(slot).filter(|live| !live.draining) else { return };
        let indexes = live.cursors.tenant_indexes();
        for &index in &indexes {
            self.truncate_tenant(slot, index, max, now);
        }
        let Some(live) = self.claims.live_mut(slot) else { return };
        // A part shrinks at once, and grows only if the other groups have room.
        let each = live.limit.per_tenant(indexes.len());
        let parts = indexes.iter().map(|index| live.cursors.tenant_bytes(*index).1.max(each));
        let grown = live.limit.with_tenants(parts.fold(0, usize::saturating_add));
        let grows =
            grown.fits_beside_cursors(live.window.ranges() + live.running, live.window.span());
        for &index in &indexes {
            let bytes = if grows { each } else { live.cursors.tenant_bytes(index).0.min(each) };
            let max = max.each(live.cursors.loan(index).granted, u64::max);
            live.cursors.limit_tenant(index, max, bytes);
        }
        live.limit = live.limit.with_tenants(live.tenant_bytes(each));
        self.backlog_wanted |= !indexes.is_empty();
    }

    /// Leaves the records that a tenant may no longer hold in the log.
    fn truncate_tenant(&mut self, slot: u32, index: u32, max: Budget, now: Nanos) {
        let Some(live) = self.claims.live(slot) else { return };
        let max = live.cursors.limit(index, max.each(live.cursors.loan(index).granted, u64::max));
        let margin = max.each(max, |max, _| REWIND_MARGIN.of(max) + 1);
        if max.plus(margin).minus(live.cursors.held_by(index)).is_spent() {
            self.rewind_tenant((slot, index), max, Offset::ZERO, now);
        }
    }

    fn rewind_tenant(
        &mut self,
        (slot, index): (u32, u32),
        max: Budget,
        keep_below: Offset,
        now: Nanos,
    ) {
        let Some(live) = self.claims.live(slot) else { return };
        let Cut { at: Some(cursor), kept, chains } =
            self.cut(live, &self.chains_of_tenant(slot, index), max, keep_below)
        else {
            return;
        };
        if let Some(live) = self.claims.live_mut(slot) {
            live.cursors.rewind_tenant(index, cursor, kept);
        }
        for (chain, keep) in chains {
            self.drop_after(chain, keep, now);
        }
    }

    /// Gives these chains of an isolated tenant cursors of their own, so that its other groups are read. Returns false
    /// if the progress has no room for them. Otherwise [`share_with_isolated`](Self::share_with_isolated) must follow.
    pub(super) fn isolate_in_tenant(
        &mut self,
        slot: u32,
        index: u32,
        chains: &[u32],
        now: Nanos,
    ) -> bool {
        let Some(live) = self.claims.live_mut(slot) else { return false };
        let limit = live.limit.with_cursors(live.cursors.indexes().len() + chains.len());
        if !limit.fits_beside_cursors(live.window.ranges() + live.running, live.window.span()) {
            return false;
        }
        let rings = chains.iter().map(|chain| self.groups.get(*chain));
        let entries = rings.flat_map(|it| live.entries.ring(it.tail, it.len));
        let bytes = entries.map(|entry| live.entries.bytes(entry)).sum();
        let is_chosen = |chain| chains.binary_search(&chain).is_ok();
        let (cursor, finished) = live.cursors.split_off(index, is_chosen, bytes);
        live.limit = limit;
        for chain in chains {
            self.add_cursor(*chain, cursor, &finished, None, now);
        }
        self.claims.pool_mut().add_isolated(chains.len());
        true
    }

    /// What is finished of a group that has no records in memory, if its tenant is isolated in that partition.
    pub(crate) fn tenant_progress(&self, scope: &Scope) -> Option<Progress> {
        let live = self.claims.live(self.claims.find(scope.partition)?)?;
        Some(live.cursors.tenant_progress(self.tenant_cursor_of(live, scope.key.as_ref())?))
    }

    /// The oldest group in memory of a group's tenant, if that is isolated in the partition.
    pub(crate) fn oldest_of_tenant(&self, scope: &Scope) -> Option<Scope> {
        let live =
            self.claims.live(self.claims.find(scope.partition)?).filter(|it| !it.draining)?;
        let index = self.tenant_cursor_of(live, scope.key.as_ref())?;
        Some(self.scope_of(live.cursors.tenant_chains(index).next()?))
    }

    /// The index of the cursor that the group's tenant has in this claim.
    pub(super) fn tenant_cursor_of(&self, live: &LiveClaim, key: Option<&GroupKey>) -> Option<u32> {
        let tenants = self.tenants.as_ref().filter(|_| live.cursors.tenant_count() > 0)?;
        live.cursors.find_tenant(tenants.rule().hash_of(key?))
    }
}

impl LiveClaim {
    /// The bytes of the progress that its isolated tenants can take, if each is allowed at most `each`.
    fn tenant_bytes(&self, each: usize) -> usize {
        let bytes =
            self.cursors.tenant_indexes().into_iter().map(|it| self.cursors.tenant_bytes(it));
        bytes.map(|(allowed, needed)| allowed.min(each).max(needed)).fold(0, usize::saturating_add)
    }
}
