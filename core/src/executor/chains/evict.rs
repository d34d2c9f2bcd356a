//! Drops the payloads of waiting groups when bytes are short. Their entries, attempts and progress stay.

use std::collections::BTreeSet;
use std::time::Instant;

use super::Chains;
use super::chain::State;
use super::live_claim::LiveClaim;
use super::plan::eviction::{Evictable, Usage, crowds_reloads, keeps_offsets};
use super::plan::tuning::STUCK_AFTER;
use super::timers::Nanos;
use crate::executor::{Scope, Stall};
use crate::types::{Claim, Offset};

/// Whether a chain with records needs its payloads soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Runs,
    /// Its turn has run for long.
    Hangs,
    /// It is blocked, paused or in a backoff.
    Waits,
    /// It is ready, but its tenant may start no turn.
    Queued,
}

impl Activity {
    pub(super) const fn is_waiting(self) -> bool {
        matches!(self, Self::Waits | Self::Queued)
    }
}

impl Chains {
    /// The claims for which the caller must [find the horizon](Self::set_horizon).
    pub(crate) fn take_horizon_questions(&mut self) -> Vec<Claim> {
        std::mem::take(&mut self.horizon_questions)
    }

    /// Sets which payloads of the claim may be evicted. `None` allows no eviction.
    pub(crate) fn set_horizon(&mut self, claim: Claim, evictable: Option<Evictable>, now: Instant) {
        let now = self.time.observe(now);
        if let Some(live) = self.claims.find_live(claim).and_then(|it| self.claims.live_mut(it)) {
            live.horizon.answer(evictable, now);
            self.lag_check.repeat_soon();
        }
    }

    /// The average size of the records that the claim has read, if there are any.
    pub(crate) fn average_record_bytes(&self, claim: Claim) -> Option<u64> {
        let read = self.claims.live(self.claims.find_live(claim)?)?.delivered;
        read.bytes.checked_div(read.records)
    }

    /// Whether waiting groups of the claim have been evicted, so that bytes do not limit their number.
    pub(crate) fn is_evicting(&self, claim: Claim) -> bool {
        self.claims.find_live(claim).is_some_and(|slot| self.evicting.contains(&slot))
    }

    pub(super) fn activity(&self, live: &LiveClaim, chain: u32, is_busy: bool) -> Activity {
        let it = self.groups.get(chain);
        let is_long = |until: Nanos| until.saturating_sub(it.since) >= STUCK_AFTER;
        match (it.state, &self.tenants) {
            (State::BackingOff | State::Waiting | State::Shut, _) => Activity::Waits,
            (State::Running, _) if it.is_deferred() => Activity::Waits,
            (State::Running, _) if is_long(self.time.now()) => Activity::Hangs,
            (State::Paced, _) if is_long(it.until()) => Activity::Waits,
            (State::Loading, _) if live.head(it).is_retry() => Activity::Waits,
            (State::Ready, Some(all)) if !is_busy || all.is_stopped(all.of(chain)) => {
                Activity::Queued
            }
            _ => Activity::Runs,
        }
    }

    /// Whether isolating the chain would free nothing of a reader that lacks only bytes.
    pub(super) fn is_evicted(&self, live: &LiveClaim, chain: u32) -> bool {
        let it = self.groups.get(chain);
        live.entries.get(it.tail).is_evicted() && live.head(it).is_evicted()
    }

    pub(super) const fn usage(&self) -> Usage {
        Usage { held: self.held.bytes, room: self.claims.pool().budget().bytes }
    }

    fn window_usage(&self, live: &LiveClaim) -> Usage {
        Usage { held: live.main_held().bytes, room: live.ceiling(self.claims.pool()).bytes }
    }

    /// Whether the member as a whole is short of bytes, once it has evicted any.
    #[inline]
    pub(super) fn needs_eviction(&self) -> bool {
        !self.evicting.is_empty() && crowds_reloads(self.usage(), self.reloaded_bytes)
    }

    /// Makes room in a window that waiting groups fill. Returns when to try again.
    pub(super) fn evict_in_window(
        &mut self,
        slot: u32,
        is_busy: bool,
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Option<Nanos> {
        let live = self.claims.live(slot).filter(|live| self.evicts && !live.draining)?;
        if live.entries.evicted() == 0 {
            self.evicting.remove(&slot);
        }
        let window = self.window_usage(live);
        let (is_needed, changes) = (self.needs_eviction(), self.changes());
        let has_evicted = is_needed || self.evicting.contains(&slot);
        let search = &mut self.claims.live_mut(slot)?.search;
        let at = search.due_at(is_needed || window.is_short(), has_evicted, changes, now)?;
        if now < at {
            return Some(at);
        }
        // In a paused partition, reading on would find nothing to run.
        let live = self.claims.live(slot)?;
        if !may_isolate(&Scope { partition: live.claim.partition, key: None }) {
            return None;
        }
        let may_read = !is_needed && live.stall(self.claims.ranges_max()) != Some(Stall::Budget);
        if may_read && live.horizon.get().is_some_and(|it| it.is_last_resort) {
            return None;
        }
        let chains = self.waiting(live, live.chains(&self.groups).map(|it| it.0), is_busy);
        let bytes = chains.iter().map(|chain| live.bytes_of(self.groups.get(*chain))).sum();
        if window.is_worth_evicting(bytes) && self.evict_chains(slot, &chains, now) {
            self.claims.force_credit(slot);
        } else if let Some(live) = self.claims.live_mut(slot).filter(|it| !it.horizon.is_pending())
        {
            live.search.found_nothing(changes, now);
        }
        None
    }

    /// Makes room in the isolated tenants that a loan has not helped, and limits the memory of cursors whose records
    /// are larger than their room.
    pub(super) fn evict_isolated(&mut self, is_short: bool, is_busy: bool, now: Nanos) {
        for slot in self.isolating.clone() {
            let Some(live) = self.claims.live(slot).filter(|live| !live.draining) else { continue };
            let indexes = match is_short {
                true => live.cursors.indexes().collect(),
                false => live.cursors.tenant_indexes(),
            };
            for index in indexes {
                self.evict_under_cursor(slot, index, (is_short, is_busy), now);
            }
        }
    }

    fn evict_under_cursor(
        &mut self,
        slot: u32,
        index: u32,
        (is_short, is_busy): (bool, bool),
        now: Nanos,
    ) {
        let Some(live) = self.claims.live(slot) else { return };
        let usage = live.cursors.usage(index);
        let must_read = live.cursors.is_tenant(index)
            && self.observe_tenant(slot, index, is_busy, now).is_some_and(|it| it.must_read());
        if must_read && usage.is_short() || is_short && usage.is_oversized() {
            let chains =
                self.chains_of_tenant(slot, index).into_iter().chain(live.cursors.chain(index));
            let chains = self.waiting(live, chains, is_busy);
            self.backlog_wanted |= self.evict_chains(slot, &chains, now);
        }
    }

    /// A record of this size is about to be offered to a cursor. Returns whether it would lose its payload at once.
    #[inline]
    pub(super) fn evicts_on_arrival(
        &mut self,
        slot: u32,
        index: u32,
        bytes: u64,
        now: Nanos,
    ) -> bool {
        let Some(cursor) = self.claims.live(slot).map(|it| it.cursors.usage(index)) else {
            return false;
        };
        let keeps_offsets = keeps_offsets(cursor, bytes, self.claims.pool().budget())
            && self.horizon(slot, now).is_some();
        if let Some(live) = self.claims.live_mut(slot) {
            live.cursors.set_keeps_offsets(index, keeps_offsets);
        }
        let is_full = cursor.held + bytes > cursor.room;
        keeps_offsets && is_full && (cursor.held > 0 || self.usage().is_short())
    }

    /// Drops the payload of a record that has just joined a waiting group, if its claim already evicts. Otherwise the
    /// reader would fill its room and wait for the next check, once for every few megabytes of a backlog.
    #[cold]
    pub(super) fn evict_new_record(&mut self, slot: u32, entry: u32, now: Nanos) {
        let Some(live) = self.claims.live(slot).filter(|_| self.evicting.contains(&slot)) else {
            return;
        };
        let chain = live.entries.chain_of(entry);
        let it = self.groups.get(chain);
        let cursor = it.is_isolated().then(|| it.cursor_index());
        let reader = cursor.map_or_else(|| self.window_usage(live), |it| live.cursors.usage(it));
        let activity = self.activity(live, chain, true);
        let may_find_work = match activity {
            // A deferred turn may mean that the whole partition is paused.
            Activity::Waits => !it.is_deferred(),
            // A tenant that is down borrows room to find a group to probe with, which needs no payloads.
            Activity::Queued => cursor.is_none_or(|it| live.cursors.loan(it).is_down),
            Activity::Runs | Activity::Hangs => false,
        };
        if !may_find_work || reader.is_small() || self.horizon(slot, now).is_none() {
            return;
        }
        let Some(live) = self.claims.live_mut(slot) else { return };
        let offset = live.window.offset(entry);
        if live.horizon.get().is_some_and(|it| !it.is_last_resort && it.from <= offset) {
            let freed = live.entries.evict(entry);
            live.count_evicted(cursor, freed);
            let it = self.groups.get_mut(chain);
            it.detach_name();
            if it.len == 1 && activity == Activity::Queued {
                live.entries.get_mut(entry).set_queued();
            }
        }
    }

    /// If reloads wait for room, drops the reloaded payloads that no turn needs now.
    pub(super) fn evict_reloaded(&mut self, is_busy: bool, now: Nanos) {
        if self.loading.is_empty() || self.reloads_max() > 0 {
            self.reloads_blocked_since = None;
            return;
        }
        for slot in 0..self.claims.len() {
            let Some(live) = self.claims.live(slot).filter(|it| it.reloaded_bytes > 0) else {
                continue;
            };
            let reloaded = live.entries.used().filter(|it| live.entries.get(*it).is_reloaded());
            let chains: BTreeSet<_> = reloaded.map(|it| live.entries.chain_of(it)).collect();
            let needed = |chain| {
                let is_aside = self.groups.get(chain).state == State::Aside;
                if is_aside || self.activity(live, chain, is_busy).is_waiting() {
                    return 0;
                }
                match self.running(chain) {
                    0 => self.turn_records_max as usize,
                    records => records,
                }
            };
            let chains: Vec<_> = chains.into_iter().map(|chain| (chain, needed(chain))).collect();
            for (chain, keep) in chains {
                self.evict(chain, keep, None);
            }
        }
        if self.reloads_max() > 0 {
            self.lag_check.has_evicted();
        } else {
            self.reloads_blocked_since.get_or_insert(now);
        }
    }

    /// Those of the chains that wait, and hold payloads.
    fn waiting(
        &self,
        live: &LiveClaim,
        chains: impl Iterator<Item = u32>,
        is_busy: bool,
    ) -> Vec<u32> {
        let waits = |chain: &u32| {
            live.bytes_of(self.groups.get(*chain)) > 0
                && self.activity(live, *chain, is_busy).is_waiting()
        };
        chains.filter(waits).collect()
    }

    /// Returns whether that has freed any bytes.
    fn evict_chains(&mut self, slot: u32, chains: &[u32], now: Nanos) -> bool {
        if chains.is_empty() {
            return false;
        }
        let Some(horizon) = self.horizon(slot, now) else { return false };
        let freed: u64 = chains.iter().map(|chain| self.evict(*chain, 0, Some(horizon))).sum();
        if freed > 0 {
            self.backlog_wanted |= self.evicting.insert(slot);
            self.lag_check.has_evicted();
        }
        freed > 0
    }

    /// After the chain's first `keep` records, drops the payloads that were reloaded, and the others from `horizon` on.
    /// Returns the bytes that its reader gets back.
    fn evict(&mut self, chain: u32, keep: usize, horizon: Option<Offset>) -> u64 {
        let it = self.groups.get_mut(chain);
        let slot = it.slot;
        let Some(live) = self.claims.live_mut(slot) else { return 0 };
        it.detach_name();
        let (mut entry, mut freed) = (it.tail, 0);
        for position in 0..it.len as usize {
            entry = live.entries.next_of(entry);
            let is_safe = horizon.is_some_and(|from| from <= live.window.offset(entry));
            if position >= keep && (is_safe || live.entries.get(entry).is_reloaded()) {
                freed += live.entries.evict(entry);
                if position == 0 && it.state == State::Ready {
                    live.entries.get_mut(entry).set_queued();
                }
            }
        }
        live.count_evicted(it.is_isolated().then(|| it.cursor_index()), freed);
        self.held.bytes -= freed;
        self.count_reloaded(slot);
        freed
    }

    fn horizon(&mut self, slot: u32, now: Nanos) -> Option<Offset> {
        let live = self.claims.live_mut(slot)?;
        if live.horizon.take_question(now) {
            self.horizon_questions.push(live.claim);
            self.lag_check.repeat_soon();
            self.backlog_wanted = true;
        }
        live.horizon.get().map(|it| it.from)
    }
}
