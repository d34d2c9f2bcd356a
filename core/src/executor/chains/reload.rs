//! Asks for the payloads of evicted records when they are due, and takes them back.
//!
//! A reloaded payload counts against a share of its own, and never against the reader of its record.

use std::collections::HashMap;

use super::Chains;
use super::chain::State;
use super::evict::Activity;
use super::live_claim::LiveClaim;
use super::plan::eviction::reload_room;
use super::plan::tuning::{RELOAD_MAX, RELOAD_SHARE};
use super::timers::Nanos;
use crate::types::{Budget, Claim, Offset, Stored};

/// The next entry of a chain that a read could fill, and how many more it may.
#[derive(Clone, Copy)]
struct Wanted {
    entry: u32,
    left: u32,
}

impl Chains {
    /// How many reads for loads may be in flight.
    pub(crate) fn reloads_max(&self) -> usize {
        reload_room(self.usage(), self.reloaded_bytes).div_ceil(RELOAD_MAX.bytes) as usize
    }

    /// Whether the pending load at this offset is for a retry, which may come late.
    pub(crate) fn is_retry_load(&self, claim: Claim, offset: Offset) -> bool {
        self.pending_load(claim, offset).is_some_and(|(live, chain)| {
            live.head(self.groups.get(chain)).is_retry() && !self.is_awaited(chain)
        })
    }

    /// How much to read for a load: up to the last record nearby that is needed. `None` if it is no longer pending.
    pub(crate) fn reload_size(&self, claim: Claim, offset: Offset) -> Option<Budget> {
        let (live, chain) = self.pending_load(claim, offset)?;
        let bytes = reload_room(self.usage(), self.reloaded_bytes).clamp(1, RELOAD_MAX.bytes);
        if self.tenants.as_ref().is_some_and(|it| it.awaits(chain) && it.reads_ahead(chain)) {
            // The tenant's next records have not asked yet.
            return Some(Budget::new(RELOAD_MAX.records, bytes));
        }
        let average = live.delivered.bytes / live.delivered.records.max(1);
        let reach = (bytes / average.max(1)).clamp(1, RELOAD_MAX.records);
        let (it, end) = (self.groups.get(chain), Offset::new(offset.get().saturating_add(reach)));
        let own = live.entries.ring(it.tail, self.records_wanted(live, chain));
        let own = own.map(|entry| live.window.offset(entry)).take_while(|at| *at < end).last();
        let other = self.loading.range((it.slot, offset)..(it.slot, end)).next_back();
        let last = own.max(other.map(|((_, at), _)| *at)).unwrap_or(offset);
        Some(Budget::new(last.get() - offset.get() + 1, bytes))
    }

    /// The same for a caller that knows only [`GroupExecutor`](crate::GroupExecutor), and never waits for room.
    pub(super) fn reload_budget(&self, slot: Option<u32>) -> Budget {
        let held = slot.and_then(|slot| self.claims.live(slot)).map_or(0, |it| it.reloaded_bytes);
        let bytes = RELOAD_SHARE.of(self.claims.pool().share().bytes).saturating_sub(held);
        let records = if self.bodies_strict { self.bodies_max.into() } else { RELOAD_MAX.records };
        Budget::new(records, bytes.clamp(1, RELOAD_MAX.bytes))
    }

    /// The chain was about to start, and its head at `offset` has no payload.
    #[cold]
    pub(super) fn begin_load(&mut self, chain: u32, offset: Offset) {
        let it = self.groups.get_mut(chain);
        it.state = State::Loading;
        self.loading.insert((it.slot, offset), chain);
        if let Some((tenants, live)) = self.tenants.as_mut().zip(self.claims.live(it.slot)) {
            tenants.load_began(chain, live.head(it).is_queued());
        }
        self.claims.check_credit(it.slot);
        self.lag_check.repeat_soon();
    }

    pub(super) fn end_load(&mut self, chain: u32) {
        if let Some(tenants) = &mut self.tenants {
            tenants.load_ended(chain);
        }
    }

    /// Takes payloads from records that were delivered before. Groups that will ask soon get theirs too.
    #[cold]
    pub(super) fn refill(&mut self, slot: u32, records: &mut [Stored], now: Nanos) {
        let (mut wanted, mut loaded) = (HashMap::new(), Vec::new());
        for stored in records {
            let asked = self.loading.remove(&(slot, stored.offset));
            let chain = asked.or_else(|| self.look_up(slot, stored.key()).chain());
            let Some((chain, live)) = chain.zip(self.claims.live(slot)) else { continue };
            if asked.is_some() {
                wanted.remove(&chain);
                loaded.push(chain);
            }
            let next =
                wanted.entry(chain).or_insert_with(|| self.wanted(live, chain, asked.is_some()));
            let Some((next, live)) = next.as_mut().zip(self.claims.live_mut(slot)) else {
                continue;
            };
            let is_passed =
                |it| live.entries.get(it).has_body() && live.window.offset(it) <= stored.offset;
            while next.left > 0 && is_passed(next.entry) {
                *next = Wanted { entry: live.entries.next_of(next.entry), left: next.left - 1 };
            }
            if next.left > 0 && live.window.offset(next.entry) == stored.offset {
                live.entries.reload(next.entry, stored);
            }
        }
        self.count_reloaded(slot);
        self.reloads_blocked_since = None;
        for chain in loaded {
            self.end_load(chain);
            self.make_ready(chain, now);
        }
    }

    /// Call this after the claim has taken or dropped reloaded payloads.
    pub(super) fn count_reloaded(&mut self, slot: u32) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        self.reloaded_bytes -= live.reloaded_bytes;
        live.reloaded_bytes = live.entries.reloaded_bytes();
        self.reloaded_bytes += live.reloaded_bytes;
    }

    fn wanted(&self, live: &LiveClaim, chain: u32, has_asked: bool) -> Option<Wanted> {
        let it = Some(self.groups.get(chain)).filter(|it| it.len > 0)?;
        let asks_soon = !self.bodies_strict
            && self.activity(live, chain, true) == Activity::Runs
            && self.tenants.as_ref().is_none_or(|it| it.reads_ahead(chain));
        (has_asked || asks_soon).then(|| Wanted {
            entry: live.entries.first(it.tail),
            left: self.records_wanted(live, chain),
        })
    }

    /// A retry is likely to fail again, so it gets only the records of its turn.
    fn records_wanted(&self, live: &LiveClaim, chain: u32) -> u32 {
        let it = self.groups.get(chain);
        if live.head(it).is_retry() && !self.takes_all {
            it.len.min(self.turn_records_max)
        } else {
            it.len
        }
    }

    fn pending_load(&self, claim: Claim, offset: Offset) -> Option<(&LiveClaim, u32)> {
        let slot = self.claims.find_live(claim)?;
        Some((self.claims.live(slot)?, *self.loading.get(&(slot, offset))?))
    }

    fn is_awaited(&self, chain: u32) -> bool {
        self.tenants.as_ref().is_some_and(|tenants| tenants.awaits(chain))
    }
}
