//! Decides which records keep their bodies, and takes dropped bodies back in batches.
//!
//! Dropping bodies lets the reader pass a long group and find others. But a group whose bodies were
//! dropped reads that part of the log again, so only a few running groups may lose them.

use super::Chains;
use super::chain::{Chain, ChainTable, State};
use super::live_claim::LiveClaim;
use super::timers::Nanos;
use crate::types::{Budget, Stored};

/// The most that one reload reads.
const RELOAD_MAX: Budget = Budget::new(4096, 2 << 20);
/// A group counts as stalled from this back-off on, or after so many attempts. The default retry
/// policy stays below both.
const STALLED_BACK_OFF: Nanos = 10_000_000_000;
const STALLED_ATTEMPTS: u32 = 8;

impl Chains {
    /// Whether the next record of the chain is admitted with its body.
    #[inline]
    pub(super) fn keeps_body(&self, chain: u32) -> bool {
        let it = self.groups.get(chain);
        if it.len < self.bodies_max || it.is_isolated() {
            return true;
        }
        // At most two groups have more than two fifths of the records.
        let is_dropped = |live: &LiveClaim| {
            u64::from(it.len) * 5 > live.main_held().records * 2 || is_stalled(live, it)
        };
        !self.bodies_strict
            && (self.claims.is_half_empty(it.slot)
                || !self.claims.live(it.slot).is_some_and(is_dropped))
    }

    /// The head of the chain has failed. If the group is stalled, its bytes are freed for others.
    #[cold]
    pub(super) fn evict_if_stalled(&mut self, chain: u32) {
        let it = self.groups.get(chain);
        if it.len <= self.bodies_max || it.is_isolated() || self.claims.is_half_empty(it.slot) {
            return;
        }
        let Some(live) = self.claims.live_mut(it.slot).filter(|live| is_stalled(live, it)) else {
            return;
        };
        let mut entry = it.tail;
        for position in 0..it.len {
            entry = live.entries.next_of(entry);
            if position >= self.bodies_max {
                let bytes = live.entries.drop_body(entry);
                live.held.bytes -= bytes;
                self.held.bytes -= bytes;
            }
        }
    }

    /// The reader may have used up the claim's share, so reloads may exceed it by a quarter.
    pub(super) fn reload_budget(&self, slot: Option<u32>) -> Budget {
        let live = slot.and_then(|slot| self.claims.live(slot));
        let held = live.map_or(Budget::ZERO, LiveClaim::main_held);
        let share =
            slot.map_or_else(|| self.claims.pool().share(), |slot| self.claims.share(slot)).bytes;
        let bytes = (share / 4).saturating_sub(held.bytes.saturating_sub(share));
        let records = if self.bodies_strict { self.bodies_max.into() } else { RELOAD_MAX.records };
        Budget::new(records, bytes.clamp(1, RELOAD_MAX.bytes))
    }

    /// Takes bodies from records that were delivered before, starting at the first one that was asked
    /// for. Groups that have not asked yet get theirs too while there is room, which saves them a read.
    #[cold]
    pub(super) fn refill(&mut self, slot: u32, records: &mut [Stored], now: Nanos) {
        let refill_below =
            if self.bodies_strict { 0 } else { self.claims.share(slot).bytes / 4 * 3 };
        let Some(live) = self.claims.live_mut(slot) else { return };
        let (mut cursor, mut loaded) = (None, Vec::new());
        for stored in records {
            if let Some(chain) = self.loading.remove(&(slot, stored.offset)) {
                cursor = Some(live.entries.first(self.groups.get(chain).tail));
                loaded.push(chain);
            }
            cursor = std::iter::successors(cursor, |entry| live.window.after(*entry))
                .find(|entry| live.window.offset(*entry) >= stored.offset);
            let Some(entry) = cursor.filter(|entry| live.window.offset(*entry) == stored.offset)
            else {
                continue;
            };
            let it = self.groups.get(live.entries.chain_of(entry));
            let asked = it.state == State::Loading
                && (!self.bodies_strict || loaded.contains(&live.entries.chain_of(entry)));
            let wanted = asked || (live.main_held().bytes < refill_below && !is_stalled(live, it));
            if wanted && !live.entries.get(entry).has_body() {
                live.held.bytes += stored.record.size_bytes() as u64;
                live.entries.fill(entry, stored);
            }
        }
        for chain in loaded {
            self.make_ready(chain, now);
        }
    }
}

/// Whether a claim is likely to free bytes soon: a turn runs or can start, or its oldest record lingers
/// or is in a short back-off.
pub(super) fn is_active(live: &LiveClaim, groups: &ChainTable) -> bool {
    let runs_soon = |entry| {
        let chain = groups.get(live.entries.chain_of(entry));
        matches!(chain.state, State::BackingOff | State::Lingering) && !is_stalled(live, chain)
    };
    live.open > live.deferred
        || !live.is_starved()
        || (!live.draining && live.window.slots().next().is_some_and(runs_soon))
}

/// Whether a chain with records is unlikely to need its bodies soon.
fn is_stalled(live: &LiveClaim, chain: &Chain) -> bool {
    let is_long = || {
        chain.until().saturating_sub(chain.since) >= STALLED_BACK_OFF
            || live.entries.get(live.entries.first(chain.tail)).attempts() >= STALLED_ATTEMPTS
    };
    chain.is_blocked() || (chain.state == State::BackingOff && is_long())
}
