//! Takes lagging groups out of their claim's window, and puts them back when they have caught up.
//!
//! To the window, the records of an isolated group are offsets that do not exist. Its cursor alone says which of
//! them are finished.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Chains;
use super::chain::State;
use super::timers::Nanos;
use crate::executor::LagEvent;
use crate::types::{Budget, Claim, GroupCursor, Offset};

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

    /// How many more groups of the claim can be isolated.
    pub(super) fn isolation_room(&self, slot: u32) -> usize {
        let Some(live) = self.claims.live(slot) else { return 0 };
        let max = self.isolated_max.min(live.limit.cursors_max());
        let in_budget =
            self.claims.pool().isolation_room(live.held.bytes / live.held.records.max(1));
        (max.saturating_sub(live.cursors.indexes().len()) as u64).min(in_budget) as usize
    }

    /// Returns false if the progress has no room for the cursors.
    pub(super) fn isolate(
        &mut self,
        slot: u32,
        chains: &[(u32, Option<Duration>)],
        now: Nanos,
    ) -> bool {
        let Some(live) = self.claims.live(slot) else { return true };
        // A head without its body is about to be reloaded, and its group is chosen again then.
        let has_body =
            |chain| live.entries.get(live.entries.first(self.groups.get(chain).tail)).has_body();
        let mut chains: Vec<_> =
            chains.iter().copied().filter(|(chain, _)| has_body(*chain)).collect();
        chains.sort_unstable();
        let is_chosen = |entry| {
            chains.binary_search_by_key(&live.entries.chain_of(entry), |(chain, _)| *chain).is_ok()
        };
        let running: usize = chains.iter().map(|(chain, _)| self.running(*chain)).sum();
        let ranges = live.window.ranges_without(is_chosen) + live.running - running;
        let limit = live.limit.with_cursors(live.cursors.indexes().len() + chains.len());
        if !limit.fits(ranges, live.window.span()) {
            return false;
        }
        if let Some(live) = self.claims.live_mut(slot) {
            live.keep_ranges();
            live.cursors.keep_skipped();
        }
        for &(chain, service_time) in &chains {
            self.detach(slot, chain, service_time, now);
        }
        let Some(live) = self.claims.live_mut(slot) else { return true };
        (live.limit, live.running) = (limit, live.running - running);
        self.add_isolated(slot, chains.len(), now);
        self.resume_all_aside(slot, now);
        true
    }

    /// The number of records in the chain's turn under its current claim.
    fn running(&self, chain: u32) -> usize {
        let it = self.groups.get(chain);
        if it.state == State::Running { self.turns.records(it.link.0) as usize } else { 0 }
    }

    fn detach(&mut self, slot: u32, chain: u32, service_time: Option<Duration>, now: Nanos) {
        let scope = self.scope_of(chain);
        let Some(live) = self.claims.live_mut(slot) else { return };
        let it = self.groups.get_mut(chain);
        let entries = || live.entries.ring(it.tail, it.len);
        let offsets = entries().map(|entry| live.window.offset(entry)).collect();
        let bytes = entries().map(|entry| live.entries.bytes(entry)).sum();
        entries().for_each(|entry| live.window.detach(entry));
        let hash = GroupCursor::hash(scope.key.as_ref().map(AsRef::as_ref));
        let index =
            live.cursors.add((hash, chain), (offsets, bytes), live.window.fetch_position(), now);
        it.set_cursor_index(Some(index));
        let (offset, records) = (live.cursors.head(index), it.len.into());
        self.lag_events.push(LagEvent::Isolated { scope, offset, records, service_time });
    }

    /// The claim has this many more isolated groups, so each group of the member may hold less.
    pub(super) fn add_isolated(&mut self, slot: u32, groups: usize, now: Nanos) {
        if groups == 0 {
            return;
        }
        self.isolating.insert(slot);
        self.claims.pool_mut().add_isolated(groups);
        let max = self.claims.pool().per_group();
        for slot in self.isolating.clone() {
            self.claims.live_mut(slot).into_iter().for_each(|live| live.cursors.set_max(max));
            for chain in self.isolated_chains(slot) {
                self.truncate(chain, now);
            }
        }
        self.backlog_wanted = true;
        self.claims.force_credit(slot);
    }

    pub(super) fn isolated_chains(&self, slot: u32) -> Vec<u32> {
        let cursors = self.claims.live(slot).map(|live| &live.cursors).into_iter();
        cursors.flat_map(|it| it.indexes().filter_map(|index| it.chain(index))).collect()
    }

    /// Leaves the records that the group may not hold in the log, and those from the first dropped body on.
    fn truncate(&mut self, chain: u32, now: Nanos) {
        let (it, running) = (self.groups.get(chain), self.running(chain));
        let Some(live) = self.claims.live(it.slot).filter(|live| !live.draining) else { return };
        let mut room = self.claims.pool().per_group();
        let fits = |entry: &u32| {
            let fits = live.entries.get(*entry).has_body() && !room.is_spent();
            room = room.minus(Budget::new(1, live.entries.bytes(*entry)));
            fits
        };
        let keep = live.entries.ring(it.tail, it.len).take_while(fits).count().max(running) as u32;
        if keep == it.len {
            return;
        }
        // The ready queues are ordered by length.
        let was_ready = it.state == State::Ready;
        if was_ready {
            self.remove_ready(chain);
        }
        let it = self.groups.get_mut(chain);
        let Some(live) = self.claims.live_mut(it.slot) else { return };
        let (tail, mut entry) = live.entries.cut(it.tail, keep);
        let mut dropped = Budget::new((it.len - keep).into(), 0);
        for _ in keep..it.len {
            dropped.bytes += live.entries.clear(entry);
            live.window.release(entry);
            entry = live.entries.next_of(entry);
        }
        (it.tail, it.len) = (tail, keep);
        live.truncated = true;
        live.cursors.truncate(it.cursor_index(), keep as usize, dropped.bytes);
        (live.held, self.held) = (live.held.minus(dropped), self.held.minus(dropped));
        if was_ready {
            self.make_ready(chain, now);
        }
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
            if all || attempt < REJOIN_ATTEMPTS_MAX && cover(self, end) {
                self.remove_isolated(slot, index, true);
            }
        }
        if self.aside != 0 {
            self.resume_aside(slot, self.time.now());
        }
    }

    /// Removes all cursors of a claim that is being fenced.
    pub(super) fn forget_isolated(&mut self, slot: u32) {
        let indexes = self.claims.live(slot).map_or(0..0, |live| live.cursors.indexes());
        indexes.rev().for_each(|index| self.remove_isolated(slot, index, false));
    }

    fn remove_isolated(&mut self, slot: u32, index: u32, report: bool) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        let chain = live.cursors.chain(index);
        live.cursors.remove(index);
        live.limit = live.limit.with_cursors(live.cursors.indexes().len());
        if live.cursors.indexes().contains(&index)
            && let Some(moved) = live.cursors.chain(index)
        {
            self.groups.get_mut(moved).set_cursor_index(Some(index));
        }
        if live.cursors.is_empty() {
            self.isolating.remove(&slot);
        }
        self.claims.pool_mut().remove_isolated(1);
        let Some(chain) = chain else { return };
        self.lag_events.extend(report.then(|| self.scope_of(chain)).map(LagEvent::Rejoined));
        self.groups.get_mut(chain).set_cursor_index(None);
        self.remove_if_unused(chain);
    }
}
