//! Samples the claims, and isolates the groups that fill them.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Instant;

use super::Chains;
use super::chain::State;
use super::plan::lag::{Choice, Reading, is_member_slow};
use super::plan::tuning::{FULL_QUARTERS, ROOMY_QUARTERS, SAMPLE_SOON, SAMPLES_MIN};
use super::plan::window;
use super::timers::Nanos;
use crate::executor::{LagEvent, Scope};
use crate::types::Budget;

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
        let are_few = window::are_few_singles(
            self.held.records,
            self.groups.len() - self.empty_chains,
            self.claims.pool().budget(),
        ) && self.aside == 0
            && self.tenants.is_none();
        if are_few && self.usage().is_small() && self.loading.is_empty() {
            return None;
        }
        if !self.lag_check.begin(self.changes(), now) {
            return self.time.instant(self.lag_check.next_at(self.changes())?);
        }
        let was_short = self.needs_eviction();
        let due = (0..self.claims.len()).flat_map(|slot| {
            let eviction = self.evict_in_window(slot, false, now, &may_isolate);
            if are_few {
                self.claims.check_allowance(slot);
                return [eviction, None, None];
            }
            let tenants = self.check_tenants(slot, false, now, &may_isolate);
            [eviction, tenants, self.check_claim(slot, false, now, &may_isolate)]
        });
        let due = due.flatten().min();
        self.check_member(was_short, false, now);
        // A turn becomes stuck by time alone, which lifts the limits for batches and large records.
        let may_hang =
            self.turns.len() > 0 && (self.turn_records_max > 1 || !self.usage().is_small());
        let due = due.into_iter().chain(self.lag_check.stuck_at(now).filter(|_| may_hang)).min();
        self.lag_check.end(due, self.held.records, now);
        let due = self.lag_check.next_at(self.changes());
        // The checks may have deferred credit.
        self.time.instant(due.into_iter().chain(self.claims.release_deferred(now)).min()?)
    }

    /// Whether [`check_backlogs`](Self::check_backlogs) is due.
    #[inline]
    pub(crate) const fn is_backlog_check_due(&self) -> bool {
        self.time.now().saturating_sub(self.busy_check.0) >= SAMPLE_SOON
    }

    /// While turns are ready and slow, isolates the long groups that fill a claim, so that newer groups are read.
    #[cold]
    pub(crate) fn check_backlogs(&mut self, may_isolate: impl Fn(&Scope) -> bool) {
        let now = self.time.now();
        let (since, finished) = std::mem::replace(&mut self.busy_check, (now, self.finished));
        if !self.has_ready() {
            return;
        }
        let is_slow = is_member_slow(self.finished - finished, now - since);
        let was_short = self.needs_eviction();
        for slot in 0..self.claims.len() {
            self.evict_in_window(slot, true, now, &may_isolate);
            if is_slow {
                self.check_tenants(slot, true, now, &may_isolate);
            }
            let Some(live) = self.claims.live_mut(slot) else { continue };
            live.is_throttled = false;
            if window::is_wide_backlog(live.main_held().records, live.ready + live.open) {
                live.blocked_since = None;
            } else if is_slow {
                self.check_claim(slot, true, now, &may_isolate);
            }
        }
        self.check_member(was_short, true, now);
    }

    /// `was_short`: the member lacked bytes before its windows evicted. What they free may last for only one read.
    fn check_member(&mut self, was_short: bool, is_busy: bool, now: Nanos) {
        self.divide_loans(now);
        self.evict_isolated(was_short || self.usage().is_short(), is_busy, now);
        self.evict_reloaded(is_busy, now);
        let is_asking =
            |slot| self.claims.live(slot).is_some_and(|it| it.horizon.was_just_asked(now));
        self.is_unevictable = self.needs_eviction() && !(0..self.claims.len()).any(is_asking);
    }

    /// Whether evicted groups take nothing that the claim's window lacks.
    pub(super) fn lacks_only_bytes(&self, slot: u32) -> bool {
        self.evicting.contains(&slot)
            && self.claims.live(slot).is_some_and(|live| {
                let records = Budget::new(live.ceiling(self.claims.pool()).records, u64::MAX);
                !live.is_filled(FULL_QUARTERS, records, self.claims.ranges_max())
            })
    }

    /// Whether a turn is ready, which an isolation can cause.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        self.ready_records() > 0
    }

    /// Returns when the claim needs its next check.
    #[cold]
    fn check_claim(
        &mut self,
        slot: u32,
        is_busy: bool,
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) -> Option<Nanos> {
        self.claims.live(slot).filter(|live| !live.draining)?;
        // Other claims may have freed some of the budget.
        self.claims.check_allowance(slot);
        let (live, claims) = (self.claims.live(slot)?, &self.claims);
        // A claim with ready groups gets no more than an equal share.
        let share = if is_busy && live.ready > 0 { claims.pool().share() } else { Budget::MAX };
        let ceiling = live.ceiling(claims.pool()).each(share, u64::min);
        let is_filled = |quarters| live.is_filled(quarters, ceiling, claims.ranges_max());
        let (is_full, has_room) =
            (is_filled(FULL_QUARTERS) && self.isolated_max > 0, !is_filled(ROOMY_QUARTERS));
        let live = self.claims.live_mut(slot)?;
        live.blocked_since.take_if(|_| !is_full);
        if has_room {
            live.monitor.has_room();
        }
        if live.monitor.due_at(is_full) <= now {
            let rest = live.monitor.rests_until(live.changes(), live.main_held().records);
            if let Some(until) = rest.filter(|until| now < *until) {
                return is_full.then_some(until);
            }
            let (mut long, held) = self.long_chains(slot, now)?;
            let chains = long.iter().map(|(chain, _)| *chain);
            let room = if is_full { self.isolation_room(slot, chains) } else { 0 };
            long.truncate(room.max(SAMPLES_MIN) + 1);
            self.sample(slot, long, now);
            if is_full {
                self.isolate_lagging(slot, (held, room), now, may_isolate);
            }
        }
        let live = self.claims.live(slot)?;
        (is_full && live.monitor.needs_timer(live.changes())).then(|| live.monitor.due_at(true))
    }

    /// The chains whose isolation would make room in the window, longest first, and the records that fill it.
    fn long_chains(&self, slot: u32, now: Nanos) -> Option<(Vec<(u32, u32)>, u64)> {
        let ranges_max = self.claims.ranges_max();
        let is_squeezed = self.claims.is_squeezed(slot);
        let live = self.claims.live(slot)?;
        let least = window::length_to_isolate(
            live.limit.is_unlimited(),
            is_squeezed,
            live.window.ranges(),
            ranges_max,
        );
        let (for_bytes, mut long, mut held) = (self.lacks_only_bytes(slot), Vec::new(), 0);
        for (chain, len) in live.chains(&self.groups) {
            if !(for_bytes && self.is_evicted(live, chain)
                || self.keeps_up_with_windows(live, chain, now))
            {
                held += u64::from(len);
                long.extend((len >= least).then_some((chain, len)));
            }
        }
        long.sort_by_key(|(_, len)| Reverse(*len));
        Some((long, held))
    }

    fn sample(&mut self, slot: u32, long: Vec<(u32, u32)>, now: Nanos) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        let reading = |(chain, len)| Reading {
            chain,
            len,
            finished: self.groups.get_mut(chain).take_finished(),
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

    fn isolate_lagging(
        &mut self,
        slot: u32,
        (held, room): (u64, usize),
        now: Nanos,
        may_isolate: &dyn Fn(&Scope) -> bool,
    ) {
        let Some(live) = self.claims.live_mut(slot) else { return };
        let mut monitor = std::mem::take(&mut live.monitor);
        let may_isolate = |chain| may_isolate(&self.scope_of(chain));
        let mut choice = monitor.choose(held, room, may_isolate);
        if let Some(live) =
            self.claims.live(slot).filter(|it| choice.chains.is_empty() && !it.aside.is_empty())
        {
            // A short group can fill the progress, and the groups that wait for that then look like lagging ones.
            let slow = monitor.slow_groups(|chain| {
                self.groups.get(chain).state != State::Aside && may_isolate(chain)
            });
            let chains: HashSet<_> = slow.iter().map(|(chain, _)| *chain).collect();
            let is_slow = |entry| chains.contains(&live.entries.chain_of(entry));
            let ranges = live.window.ranges();
            if (1..=room).contains(&slow.len())
                && window::frees_ranges(ranges, live.window.ranges_without(is_slow))
            {
                choice = Choice { chains: slow, too_many: false };
            }
        }
        let sampled = monitor.records(may_isolate);
        let refused = !choice.chains.is_empty() && !self.isolate(slot, &choice.chains, now);
        let Some(live) = self.claims.live_mut(slot) else { return };
        let is_blocked = refused || window::is_blocked(&choice, sampled, held);
        live.blocked_since = is_blocked.then(|| live.blocked_since.unwrap_or(now));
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
