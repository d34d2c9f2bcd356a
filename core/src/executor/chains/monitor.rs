//! Samples the claims, and isolates the groups that fill them.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::Instant;

use super::Chains;
use super::chain::State;
use super::lag::{Choice, Reading, SAMPLE_SOON, is_member_slow};
use super::plan::tuning::FREED_MIN;
use super::timers::Nanos;
use crate::executor::{LagEvent, Scope};
use crate::types::{Budget, Claim, Offset};

/// While workers are busy, groups are isolated only if they hold this many records on average. A backlog of more
/// groups delays none of them for another, and reading it twice would gain nothing.
const BUSY_RECORDS_MIN: u64 = 64;
/// How many groups of a claim that is not full are sampled, to find the hot ones.
const SAMPLES_MIN: usize = 128;
/// Fewer groups of one record fill no claim, unless the budget or the progress is small.
const SINGLES_MIN: u64 = 512;
/// A claim counts as blocked after this time.
const BLOCKED_AFTER: Nanos = 1_000_000_000;
/// A tenant has far less room, which ordinary retries can fill for a while.
const TENANT_BLOCKED_AFTER: Nanos = 60_000_000_000;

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
        // A few groups have a single record each.
        let few = SINGLES_MIN.min(self.claims.pool().budget().records / 2);
        let are_few = self.held.records <= few.min((self.groups.len() - self.empty_chains) as u64)
            && self.aside == 0
            && self.tenants.is_none();
        if are_few && self.held.bytes < FREED_MIN.of(self.usage().room) && self.loading.is_empty() {
            return None;
        }
        if !self.lag_check.begin(self.changes(), now) {
            return self.time.instant(self.lag_check.next_at(self.changes())?);
        }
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
        self.check_member(false, now);
        // A turn becomes stuck by time alone, which lifts the limits for batches and large records.
        let may_hang = self.turns.len() > 0
            && (self.turn_records_max > 1 || self.held.bytes >= FREED_MIN.of(self.usage().room));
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
        for slot in 0..self.claims.len() {
            self.evict_in_window(slot, true, now, &may_isolate);
            if is_slow {
                self.check_tenants(slot, true, now, &may_isolate);
            }
            let Some(live) = self.claims.live_mut(slot) else { continue };
            let groups = (live.ready + live.open).max(1) as u64;
            live.is_throttled = false;
            if live.main_held().records < BUSY_RECORDS_MIN * groups {
                live.blocked_since = None;
            } else if is_slow {
                self.check_claim(slot, true, now, &may_isolate);
            }
        }
        self.check_member(true, now);
    }

    fn check_member(&mut self, is_busy: bool, now: Nanos) {
        self.divide_loans(now);
        self.evict_isolated(is_busy, now);
        self.evict_reloaded(is_busy, now);
        let is_asking =
            |slot| self.claims.live(slot).is_some_and(|it| it.horizon.was_just_asked(now));
        self.is_unevictable = self.needs_eviction() && !(0..self.claims.len()).any(is_asking);
    }

    /// Whether records of the claim have long waited for their payloads, because running turns fill the reload share.
    pub(crate) fn has_blocked_reloads(&self, claim: Claim, now: Instant) -> bool {
        let from =
            self.reloads_blocked_since.and_then(|it| self.time.instant(it + TENANT_BLOCKED_AFTER));
        from.is_some_and(|from| from <= now)
            && self.claims.find_live(claim).is_some_and(|slot| {
                self.loading.range((slot, Offset::ZERO)..(slot + 1, Offset::ZERO)).next().is_some()
            })
    }

    /// Whether evicted groups take nothing that the claim's window lacks.
    pub(super) fn lacks_only_bytes(&self, slot: u32) -> bool {
        self.evicting.contains(&slot)
            && self.claims.live(slot).is_some_and(|live| {
                let records = Budget::new(live.ceiling(self.claims.pool()).records, u64::MAX);
                !live.is_filled(3, records, self.claims.ranges_max())
            })
    }

    /// Whether the claim is not read, because more groups lag than can be isolated.
    pub(crate) fn is_blocked(&self, claim: Claim, now: Instant) -> bool {
        let live = self.claims.find_live(claim).and_then(|slot| self.claims.live(slot));
        let since = live.filter(|it| it.stall(self.claims.ranges_max()).is_some());
        let from = since.and_then(|it| self.time.instant(it.blocked_since? + BLOCKED_AFTER));
        from.is_some_and(|from| from <= now)
    }

    /// Whether a tenant of the claim has long been unable to read past its stuck groups. An open circuit breaker
    /// explains that by itself, unless no group is left to probe with.
    pub(crate) fn has_blocked_tenant(&self, claim: Claim, now: Instant) -> bool {
        self.claims.find_live(claim).and_then(|slot| self.claims.live(slot)).is_some_and(|live| {
            let stuck_since = |index| {
                let loan = live.cursors.loan(index);
                let since = loan.stuck?.since;
                let mut chains = live.cursors.tenant_chains(index);
                (!loan.is_down || chains.all(|it| self.groups.get(it).is_blocked()))
                    .then_some(since)
            };
            let since = live.cursors.tenant_indexes().into_iter().filter_map(stuck_since).min();
            since
                .and_then(|it| self.time.instant(it + TENANT_BLOCKED_AFTER))
                .is_some_and(|from| from <= now)
        })
    }

    /// Whether the claim or one of its isolated tenants has no room for more records.
    pub(crate) fn is_crowded(&self, claim: Claim) -> bool {
        self.claims.find_live(claim).and_then(|slot| self.claims.live(slot)).is_some_and(|live| {
            let is_full = |index| live.cursors.is_tenant_full(index);
            live.stall(self.claims.ranges_max()).is_some()
                || live.cursors.tenant_indexes().into_iter().any(is_full)
        })
    }

    /// Of these groups of a claim, keeps those that stop a read for which isolation can make no room: that of their
    /// tenant, or that of the claim if it `is_blocked`. Together they must hold an eighth of its records.
    pub(crate) fn retain_obstacles<T>(
        &self,
        claim: Claim,
        is_blocked: bool,
        groups: &mut Vec<(Scope, T)>,
    ) {
        let Some(live) = self.claims.find_live(claim).and_then(|slot| self.claims.live(slot))
        else {
            return groups.clear();
        };
        let cursor_and_len = |scope: &Scope| {
            let it = self.groups.get(self.find(scope)?);
            let cursor = it.is_isolated().then(|| it.cursor_index());
            let is_stuck =
                cursor.map_or(is_blocked, |index| live.cursors.loan(index).stuck.is_some());
            is_stuck.then_some((cursor, u64::from(it.len)))
        };
        let mut records = HashMap::<_, u64>::new();
        for (cursor, len) in groups.iter().filter_map(|(scope, _)| cursor_and_len(scope)) {
            *records.entry(cursor).or_default() += len;
        }
        groups.retain(|(scope, _)| {
            cursor_and_len(scope).is_some_and(|(cursor, _)| {
                let held = cursor.map_or_else(|| live.main_held(), |it| live.cursors.held_by(it));
                records[&cursor] >= held.records / 8
            })
        });
    }

    /// The most that the claim can hold now.
    pub(crate) fn ceiling(&self, claim: Claim) -> Option<Budget> {
        Some(self.claims.live(self.claims.find_live(claim)?)?.ceiling(self.claims.pool()))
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
        let (is_full, has_room) = (is_filled(3) && self.isolated_max > 0, !is_filled(1));
        let live = self.claims.live_mut(slot)?;
        live.blocked_since.take_if(|_| !is_full);
        if has_room {
            live.monitor.has_room();
        }
        if live.monitor.due_at(is_full) <= now {
            let (mut long, held) = self.long_chains(slot)?;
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
    fn long_chains(&self, slot: u32) -> Option<(Vec<(u32, u32)>, u64)> {
        let ranges_max = self.claims.ranges_max();
        let is_squeezed = self.claims.is_squeezed(slot);
        let live = self.claims.live(slot)?;
        // A cursor takes more of the progress than the hole of a single record. But it is no range, and its record
        // counts against the budget of the isolated groups.
        let frees_room = is_squeezed || live.window.ranges() >= ranges_max / 2;
        let least = if live.limit.is_unlimited() && frees_room { 1 } else { 2 };
        let (for_bytes, mut long, mut held) = (self.lacks_only_bytes(slot), Vec::new(), 0);
        for (chain, len) in live.chains(&self.groups) {
            if !for_bytes || !self.is_evicted(live, chain) {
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
                && live.window.ranges_without(is_slow) < ranges - ranges / 8
            {
                choice = Choice { chains: slow, too_many: false };
            }
        }
        let sampled = monitor.records(may_isolate);
        let refused = !choice.chains.is_empty() && !self.isolate(slot, &choice.chains, now);
        let Some(live) = self.claims.live_mut(slot) else { return };
        let is_blocked =
            choice.too_many || refused || choice.chains.is_empty() && sampled < held / 2;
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
