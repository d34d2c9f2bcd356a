//! Takes lagging groups out of their claim's window, and puts them back when they have caught up.
//!
//! To the window, the records of an isolated group are offsets that do not exist. Its cursor alone says which of
//! them are finished.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Chains;
use super::chain::State;
use super::cursors::NewGroup;
use super::entries::NIL;
use super::evict::Activity;
use super::live_claim::LiveClaim;
use super::timers::Nanos;
use crate::executor::LagEvent;
use crate::types::{Budget, Claim, GroupCursor, Offset, Ranges};

/// The most groups per commit that try to rejoin alone.
const REJOIN_ATTEMPTS_MAX: usize = 128;

impl Chains {
    /// What happened since the last call.
    #[inline]
    pub(crate) fn take_lag_events(&mut self) -> Option<Vec<LagEvent>> {
        (!self.lag_events.is_empty()).then(|| std::mem::take(&mut self.lag_events))
    }

    /// These records of a new claim must not run even if their groups are isolated later.
    pub(crate) fn keep_skipped(&mut self, claim: Claim, skipped: BTreeSet<Offset>) {
        if let Some(live) = self.claims.find_live(claim).and_then(|it| self.claims.live_mut(it)) {
            live.cursors.set_skipped(skipped);
        }
    }

    /// How many more groups of the claim can be isolated, if these chains are the candidates.
    pub(super) fn isolation_room(&self, slot: u32, chains: impl Iterator<Item = u32>) -> usize {
        let Some(live) = self.claims.live(slot) else { return 0 };
        let max = self.isolated_max.min(live.limit.cursors_max());
        let left = max.saturating_sub(live.cursors.indexes().len()) as u64;
        let room = |stuck: u64| {
            let pool = self.claims.pool();
            left.min(pool.isolation_room(live.record_bytes(), self.usage(), stuck)) as usize
        };
        // Counting the stuck groups walks every isolated group, so do it only if their number matters.
        if room(0) == room(u64::MAX) {
            return room(0);
        }
        // If no turn can start, the ready chains wait for the limits of their tenants.
        let is_busy = self.has_ready();
        let is_stuck = |live, chain| {
            self.groups.get(chain).len > 0 && self.activity(live, chain, is_busy) != Activity::Runs
        };
        let mut stuck = chains.filter(|chain| is_stuck(live, *chain)).count();
        for other in self.isolating.iter().filter_map(|slot| self.claims.live(*slot)) {
            let chains = other.cursors.indexes().filter_map(|index| other.cursors.chain(index));
            stuck += chains.filter(|chain| is_stuck(other, *chain)).count();
        }
        room(stuck as u64)
    }

    /// The same for stuck groups, without a size limit of the progress.
    pub(super) fn cursors_left(&self, live: &LiveClaim) -> usize {
        let in_budget =
            self.claims.pool().isolation_room(live.record_bytes(), self.usage(), u64::MAX);
        self.isolated_max.saturating_sub(live.cursors.indexes().len()).min(in_budget as usize)
    }

    /// Returns false if the progress has no room for the cursors.
    pub(super) fn isolate(
        &mut self,
        slot: u32,
        chains: &[(u32, Option<Duration>)],
        now: Nanos,
    ) -> bool {
        let Some(live) = self.claims.live(slot) else { return true };
        let mut chains = chains.to_vec();
        chains.sort_unstable();
        let is_chosen = |entry| {
            chains.binary_search_by_key(&live.entries.chain_of(entry), |(chain, _)| *chain).is_ok()
        };
        let running: usize = chains.iter().map(|(chain, _)| self.running_in_window(*chain)).sum();
        let ranges = live.window.ranges_without(is_chosen) + live.running - running;
        let limit = live.limit.with_cursors(live.cursors.indexes().len() + chains.len());
        if !limit.fits(ranges, live.window.span()) {
            return false;
        }
        let Some(live) = self.claims.live_mut(slot).filter(|_| !chains.is_empty()) else {
            return true;
        };
        live.begin_isolation();
        (live.limit, live.running) = (limit, live.running - running);
        let (position, finished) = (live.window.fetch_position(), live.cursors.finished_before());
        for &(chain, _) in &chains {
            let it = self.groups.get(chain);
            live.entries.ring(it.tail, it.len).for_each(|entry| live.window.detach(entry));
        }
        for &(chain, service_time) in &chains {
            self.add_cursor(chain, position, &finished, service_time, now);
        }
        self.claims.pool_mut().add_isolated(chains.len());
        self.share_with_isolated(slot, now);
        self.resume_all_aside(slot, now);
        true
    }

    /// The number of records in the chain's turn under its current claim.
    pub(super) fn running(&self, chain: u32) -> usize {
        let it = self.groups.get(chain);
        if it.state == State::Running { self.turns.records(it.link.0) as usize } else { 0 }
    }

    /// Those of them that the progress limit counts.
    pub(super) fn running_in_window(&self, chain: u32) -> usize {
        if self.groups.get(chain).runs_in_window() { self.running(chain) } else { 0 }
    }

    /// Gives a chain whose records are not in the window a cursor.
    pub(super) fn add_cursor(
        &mut self,
        chain: u32,
        cursor: Offset,
        finished_before: &Arc<Ranges>,
        service_time: Option<Duration>,
        now: Nanos,
    ) {
        let (scope, it) = (self.scope_of(chain), self.groups.get_mut(chain));
        let Some(live) = self.claims.live_mut(it.slot) else { return };
        let unfinished =
            live.entries.ring(it.tail, it.len).map(|entry| live.window.offset(entry)).collect();
        let bytes = live.bytes_of(it);
        let hash = GroupCursor::hash_of(scope.key.as_ref());
        let finished_before = Arc::clone(finished_before);
        let index = live
            .cursors
            .add(NewGroup { hash, chain, unfinished, bytes, cursor, finished_before }, now);
        it.set_cursor_index(Some(index));
        let (offset, records) = (live.cursors.head(index), it.len.into());
        self.lag_events.push(LagEvent::Isolated { scope, offset, records, service_time });
    }

    /// The claim has more cursors, so each isolated group and tenant of the member may hold less.
    pub(super) fn share_with_isolated(&mut self, slot: u32, now: Nanos) {
        self.isolating.insert(slot);
        self.limit_isolated(now);
        self.claims.force_credit(slot);
    }

    /// Gives each isolated group and tenant of the member its present part of the budget.
    pub(super) fn limit_isolated(&mut self, now: Nanos) {
        let (max, refill) = (self.claims.pool().per_group(), self.claims.pool().refill_quarters());
        for slot in self.isolating.clone() {
            if let Some(live) = self.claims.live_mut(slot) {
                live.cursors.set_max(max, refill);
            }
            for chain in self.isolated_chains(slot) {
                self.truncate(chain, now);
            }
            self.limit_tenants(slot, now);
        }
        self.backlog_wanted = true;
    }

    /// The chains that have cursors of their own.
    pub(super) fn isolated_chains(&self, slot: u32) -> Vec<u32> {
        let cursors = self.claims.live(slot).map(|live| &live.cursors).into_iter();
        cursors.flat_map(|it| it.indexes().filter_map(|index| it.chain(index))).collect()
    }

    /// Leaves the records that the group may not hold in the log.
    fn truncate(&mut self, chain: u32, now: Nanos) {
        let (it, running) = (self.groups.get(chain), self.running(chain));
        let Some(live) = self.claims.live(it.slot).filter(|live| !live.draining) else { return };
        let mut room = live.cursors.limit(it.cursor_index(), self.claims.pool().per_group());
        let fits = |entry: &u32| {
            let fits = !room.is_spent();
            room = room.minus(Budget::new(1, live.entries.bytes(*entry)));
            fits
        };
        let keep = live.entries.ring(it.tail, it.len).take_while(fits).count().max(running) as u32;
        let (slot, index) = (it.slot, it.cursor_index());
        if let Some((dropped, live)) =
            self.drop_after(chain, keep, now).zip(self.claims.live_mut(slot))
        {
            live.cursors.truncate(index, keep as usize, dropped.bytes);
        }
    }

    /// Leaves the records of an isolated chain after the first `keep` in the log. Returns them, if there were any.
    pub(super) fn drop_after(&mut self, chain: u32, keep: u32, now: Nanos) -> Option<Budget> {
        let it = Some(self.groups.get(chain)).filter(|it| keep < it.len)?;
        let (slot, len, state, until) = (it.slot, it.len, it.state, it.until());
        if keep == 0 {
            // Its backoff still applies when the head is read again.
            let backs_off = if state == State::BackingOff { until } else { 0 };
            let dropped = self.drop_all(chain, backs_off, now);
            self.count_reloaded(slot);
            return dropped;
        }
        // The ready queues count a chain by its length.
        if state == State::Ready {
            self.remove_ready(chain);
        }
        let (it, live) = (self.groups.get_mut(chain), self.claims.live_mut(slot)?);
        let first;
        ((it.tail, first), it.len) = (live.entries.cut(it.tail, keep), keep);
        let dropped = live.release_detached(first, len - keep);
        self.held = self.held.minus_exact(dropped);
        self.count_reloaded(slot);
        if state == State::Ready {
            self.make_ready(chain, now);
        }
        Some(dropped)
    }

    fn drop_all(&mut self, chain: u32, not_before: Nanos, now: Nanos) -> Option<Budget> {
        let free_at = self.stop(chain).max(not_before);
        let it = self.groups.get_mut(chain);
        if let Some(tenants) = &mut self.tenants {
            tenants.keep_failure(chain, it.key().as_ref());
        }
        let live = self.claims.live_mut(it.slot)?;
        let first = live.entries.first(std::mem::replace(&mut it.tail, NIL));
        let (offset, attempts) = (live.window.offset(first), live.entries.get(first).attempts());
        self.loading.remove(&(it.slot, offset));
        if attempts > 0 {
            live.dropped_attempts.insert(offset, attempts);
        }
        let dropped = live.release_detached(first, std::mem::take(&mut it.len));
        self.held = self.held.minus_exact(dropped);
        it.leave_tenant_cursor();
        if !it.has_open_turn() {
            self.retire(chain, free_at, now);
        }
        Some(dropped)
    }

    /// Ends the isolation of the claim's groups that have caught up.
    pub(super) fn rejoin(&mut self, slot: u32) {
        let Some(live) = self.claims.live(slot).filter(|live| !live.cursors.is_empty()) else {
            return;
        };
        let caught_up = |index| Some((index, live.cursors.caught_up(index)?));
        let caught_up: Vec<_> = live.cursors.indexes().rev().filter_map(caught_up).collect();
        let ranges_max = self.claims.ranges_max();
        let cover = |chains: &mut Self, end| {
            chains.claims.live_mut(slot).is_some_and(|it| it.cover_caught_up(end, ranges_max))
        };
        // Each attempt walks the window, so only some groups get their own.
        let all = caught_up.iter().map(|(_, end)| *end).max().is_some_and(|end| cover(self, end));
        for (attempt, (index, end)) in caught_up.into_iter().enumerate() {
            if (all || attempt < REJOIN_ATTEMPTS_MAX && cover(self, end))
                && self.cover_in_tenant(slot, index, end)
            {
                self.remove_isolated(slot, index, true);
            }
        }
        if self.tenants.is_some() {
            self.limit_tenants(slot, self.time.now());
        }
        if self.aside != 0 {
            self.resume_aside(slot, self.time.now());
        }
    }

    /// Whether a group that is finished below `end` can rejoin its tenant, if that is isolated.
    fn cover_in_tenant(&mut self, slot: u32, index: u32, end: Offset) -> bool {
        let Some(live) = self.claims.live(slot) else { return false };
        if live.cursors.tenant_count() == 0 || live.cursors.is_tenant(index) {
            return true;
        }
        let tenants = match live.cursors.chain(index).map(|chain| self.groups.get(chain).key()) {
            Some(key) => self.tenant_cursor_of(live, key.as_ref()).into_iter().collect(),
            None => live.cursors.tenant_indexes(),
        };
        self.claims.live_mut(slot).is_some_and(|live| live.cursors.cover_in_tenants(&tenants, end))
    }

    /// Removes all cursors of a claim that is being fenced.
    pub(super) fn forget_isolated(&mut self, slot: u32) {
        let indexes = self.claims.live(slot).map_or(0..0, |live| live.cursors.indexes());
        indexes.rev().for_each(|index| self.remove_isolated(slot, index, false));
    }

    fn remove_isolated(&mut self, slot: u32, index: u32, report: bool) {
        let Some(cursors) = self.claims.live(slot).map(|live| &live.cursors) else { return };
        let (chain, last) = (cursors.chain(index), cursors.indexes().end - 1);
        let (is_tenant, tenant) = (cursors.is_tenant(index), cursors.tenant_name(index).cloned());
        for chain in self.chains_of_tenant(slot, index) {
            self.groups.get_mut(chain).leave_tenant_cursor();
        }
        for chain in self.chains_of_tenant(slot, last) {
            self.groups.get_mut(chain).set_tenant_cursor(index);
        }
        let Some(live) = self.claims.live_mut(slot) else { return };
        if let Some(moved) = live.cursors.chain(last) {
            self.groups.get_mut(moved).set_cursor_index(Some(index));
        }
        let lent = live.cursors.loan(index).granted;
        live.cursors.remove(index);
        live.limit = live.limit.with_cursors(live.cursors.indexes().len());
        if live.cursors.is_empty() {
            self.isolating.remove(&slot);
            // No cursor is left to read these records: they were skipped, or removed by compaction.
            live.dropped_attempts.clear();
        }
        if is_tenant {
            let partition = live.claim.partition;
            if report && let Some(tenant) = tenant {
                self.lag_events.push(LagEvent::TenantRejoined { partition, tenant });
            }
            return self.claims.pool_mut().remove_tenant(lent);
        }
        self.claims.pool_mut().remove_isolated(1);
        let Some(chain) = chain else { return };
        if report {
            self.lag_events.push(LagEvent::Rejoined(self.scope_of(chain)));
        }
        self.groups.get_mut(chain).set_cursor_index(None);
        self.remove_if_unused(chain);
    }
}

impl LiveClaim {
    /// Frees `count` records that are not in the window, from `entry` on along their chain.
    fn release_detached(&mut self, mut entry: u32, count: u32) -> Budget {
        let mut dropped = Budget::new(count.into(), 0);
        for _ in 0..count {
            dropped.bytes += self.entries.clear(entry);
            self.window.release(entry);
            entry = self.entries.next_of(entry);
        }
        (self.held, self.truncated) = (self.held.minus_exact(dropped), true);
        dropped
    }
}
