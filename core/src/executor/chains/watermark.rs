//! Isolates the groups that hold back a claim's watermark, although they do not fill the claim.

use std::ops::Range;
use std::time::Instant;

use super::Chains;
use super::chain::State;
use crate::executor::Scope;
use crate::types::{Claim, Offset};

/// A shorter group that waits for a worker is not lagging: the member is.
const READY_RECORDS_MIN: u32 = 64;

impl Chains {
    /// From the first unfinished record of a group that is not isolated to the fetch position, if there is one.
    pub(crate) fn unfinished(&self, claim: Claim) -> Option<Range<Offset>> {
        let live = self.claims.live(self.claims.find_live(claim)?)?;
        (self.isolated_max > 0 && !live.draining && live.window.unfinished() > 0)
            .then(|| live.window.watermark()..live.window.fetch_position())
    }

    /// The offsets below the fetch position at which a later progress may have a range start or end, or its `next`
    /// while the lowest cursor does not move.
    pub(crate) fn progress_edges(&self, claim: Claim) -> Vec<Offset> {
        let live = self.claims.find_live(claim).and_then(|slot| self.claims.live(slot));
        let Some(live) = live else { return Vec::new() };
        let unfinished = live.window.slots().map(|slot| live.window.offset(slot));
        let ranges = unfinished.map(|at| (at, at.after())).chain(live.cursors.kept().iter());
        let lowest = live.cursors.indexes().map(|index| live.cursors.head(index)).min();
        ranges.flat_map(<[Offset; 2]>::from).chain(lowest).collect()
    }

    /// Isolates the groups that have unfinished records below `end`, so that the progress of the others passes it. That
    /// needs all of them, so it isolates none if one cannot be or does not lag.
    pub(crate) fn isolate_below(
        &mut self,
        claim: Claim,
        end: Offset,
        now: Instant,
        may_isolate: impl Fn(&Scope) -> bool,
    ) {
        let now = self.time.observe(now);
        let Some(slot) = self.claims.find_live(claim) else { return };
        let Some(live) = self.claims.live(slot).filter(|live| !live.draining) else { return };
        let room = self.isolation_room(slot, live.chains(&self.groups).map(|(chain, _)| chain));
        let mut chains = Vec::new();
        for (chain, len) in live.chains(&self.groups) {
            let it = self.groups.get(chain);
            if end <= live.window.offset(live.entries.first(it.tail)) {
                break;
            }
            if chains.len() == room
                || it.is_standalone()
                || (it.state == State::Ready && len < READY_RECORDS_MIN)
                || !may_isolate(&self.scope_of(chain))
            {
                return;
            }
            chains.push((chain, None));
        }
        if !chains.is_empty() {
            self.isolate(slot, &chains, now);
        }
    }
}
