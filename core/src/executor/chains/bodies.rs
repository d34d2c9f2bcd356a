//! Limits the bodies of one long group, which also works without isolation.
//!
//! Dropping bodies lets the reader pass a long group and find others. But a group whose bodies were
//! dropped reads that part of the log again, so only a few running groups may lose them.

use super::Chains;
use super::chain::{Chain, ChainTable, State};
use super::live_claim::LiveClaim;
use super::timers::Nanos;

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
                let bytes = live.entries.evict(entry);
                live.held.bytes -= bytes;
                self.held.bytes -= bytes;
            }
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
