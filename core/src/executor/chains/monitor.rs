//! Samples the claims while workers are idle, and isolates the groups that fill them.

use std::cmp::Reverse;
use std::time::Instant;

use super::Chains;
use super::chain::{State, UNCOUNTED};
use super::lag::{Choice, LagCheck, Reading, SAMPLE_SOON};
use super::timers::Nanos;
use crate::executor::{LagEvent, Scope};
use crate::types::{Budget, Claim};

impl Chains {
    /// Call this when a worker has room and no turn is ready. Returns when to call it again, if there are no other
    /// changes before. Groups for which `may_isolate` is false are left alone.
    #[inline]
    pub(crate) fn check_lag(
        &mut self,
        now: Instant,
        may_isolate: impl Fn(&Scope) -> bool,
    ) -> Option<Instant> {
        let now = self.time.observe(now);
        // Every group has a single record.
        if self.held.records <= (self.groups.len() - self.empty_chains) as u64 {
            return None;
        }
        let changes = self.finished + self.admissions;
        let LagCheck { not_before, due, changes: before } = self.lag_check;
        if now < not_before {
            return self.time.instant(if changes == before { due? } else { not_before });
        }
        let not_before = now.saturating_add(SAMPLE_SOON);
        let due =
            (0..self.claims.len()).filter_map(|slot| self.check_claim(slot, now, &may_isolate));
        let due = due.min().map(|due| due.max(not_before));
        self.lag_check = LagCheck { not_before, due, changes };
        // The checks may have deferred credit.
        self.time.instant(due.into_iter().chain(self.claims.release_deferred(now)).min()?)
    }

    /// The most that the claim can hold now.
    pub(crate) fn ceiling(&self, claim: Claim) -> Option<Budget> {
        Some(self.claims.live(self.claims.find_live(claim)?)?.ceiling(self.claims.pool()))
    }

    /// Whether a turn is ready, which an isolation can cause.
    pub(crate) const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns when the claim needs its next check.
    #[cold]
    fn check_claim(
        &mut self,
        slot: u32,
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Option<Nanos> {
        self.claims.live(slot).filter(|live| !live.draining)?;
        // Other claims may have freed some of the budget.
        self.claims.check_credit(slot);
        let (live, claims) = (self.claims.live(slot)?, &self.claims);
        let is_filled = |quarters| live.is_filled(quarters, claims.pool(), claims.ranges_max());
        let (is_full, has_room) = (is_filled(3) && self.isolated_max > 0, !is_filled(1));
        let monitor = &mut self.claims.live_mut(slot)?.monitor;
        if has_room {
            monitor.has_room();
        }
        if monitor.due_at(is_full) <= now {
            self.sample(slot, now);
            if is_full {
                self.isolate_lagging(slot, now, may_isolate);
            }
        }
        let live = self.claims.live(slot)?;
        (is_full && live.monitor.needs_timer(live.changes())).then(|| live.monitor.due_at(true))
    }

    fn sample(&mut self, slot: u32, now: Nanos) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        let mut long: Vec<_> = live.chains(&self.groups).filter(|(_, len)| *len > 1).collect();
        long.sort_by_key(|(_, len)| Reverse(*len));
        long.truncate(usize::from(self.isolated_max).max(16) + 1);
        let reading = |(chain, len)| {
            let finished = std::mem::take(&mut self.groups.get_mut(chain).finished);
            Reading { chain, len, finished: (finished != UNCOUNTED).then_some(finished) }
        };
        let readings: Vec<_> = long.into_iter().map(reading).collect();
        for hot in live.monitor.sample(&readings, (self.finished, live.changes()), now) {
            self.lag_events.push(LagEvent::Hot {
                scope: self.scope_of(hot.chain),
                arrivals_per_second: hot.arrivals_per_second,
                service_time: hot.service_time,
            });
        }
    }

    fn isolate_lagging(&mut self, slot: u32, now: Nanos, may_isolate: &dyn Fn(&Scope) -> bool) {
        let room = self.isolation_room(slot);
        let Some(live) = self.claims.live_mut(slot) else { return };
        let (mut monitor, held) = (std::mem::take(&mut live.monitor), live.main_held().records);
        let may_isolate = |chain| may_isolate(&self.scope_of(chain));
        let mut choice = monitor.choose(held, room, may_isolate);
        if let Some(live) =
            self.claims.live(slot).filter(|it| choice.chains.is_empty() && !it.aside.is_empty())
        {
            // A short group can fill the progress, and the groups that wait for that then look like lagging ones.
            let slow = monitor.slow_groups(|chain| {
                self.groups.get(chain).state != State::Aside && may_isolate(chain)
            });
            let is_slow =
                |entry| slow.iter().any(|(chain, _)| *chain == live.entries.chain_of(entry));
            let ranges = live.window.ranges();
            if (1..=room).contains(&slow.len())
                && live.window.ranges_without(is_slow) < ranges - ranges / 8
            {
                choice = Choice { chains: slow, too_many: false };
            }
        }
        let refused = !choice.chains.is_empty() && !self.isolate(slot, &choice.chains, now);
        let Some(live) = self.claims.live_mut(slot) else { return };
        if (choice.too_many || refused) && monitor.limit_reached() {
            let (partition, isolated) = (live.claim.partition, live.cursors.indexes().len());
            self.lag_events.push(LagEvent::Limit {
                partition,
                isolated,
                isolated_max: isolated + room,
            });
        }
        live.monitor = monitor;
    }
}
