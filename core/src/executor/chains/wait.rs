//! Schedules chains: immediately, or after a back-off, linger or group interval.

use crate::executor::Rest;

use super::Chains;
use super::chain::{ChainTable, State};
use super::live_claim::LiveClaim;
use super::timers::{Nanos, Timer};

impl Chains {
    /// Schedules a new head that may start at `free_at`. No turn is open. Returns whether it is
    /// ready.
    #[inline(always)]
    pub(super) fn schedule_head(&mut self, chain: u32, free_at: Nanos, now: Nanos) -> bool {
        if self.linger == 0 && free_at <= now {
            return self.make_ready(chain, now);
        }
        self.schedule_head_later(chain, free_at, now)
    }

    #[inline(never)]
    fn schedule_head_later(&mut self, chain: u32, free_at: Nanos, now: Nanos) -> bool {
        let it = self.groups.get_mut(chain);
        it.skip_linger = it.is_diverted();
        if free_at > now {
            self.wait_until(chain, State::Paced, free_at, now);
            return false;
        }
        self.linger_or_ready(chain, now, now)
    }

    /// Lets a new head linger, counted from `from`, or makes it ready.
    fn linger_or_ready(&mut self, chain: u32, from: Nanos, now: Nanos) -> bool {
        if self.linger != 0 && self.must_linger(chain) {
            let until = match &self.bulk_window {
                Some(window) => window.closes_at().unwrap_or(now),
                None => from.saturating_add(self.linger),
            };
            if until > now {
                if let Some(window) = &mut self.bulk_window {
                    window.add_lingering(chain);
                }
                self.wait_until(chain, State::Lingering, until, now);
                return false;
            }
        }
        self.make_ready(chain, now)
    }

    fn must_linger(&self, chain: u32) -> bool {
        let it = self.groups.get(chain);
        // The next records of a group that is behind the reader have arrived already.
        let is_behind = |live: &LiveClaim| {
            live.cursors.cursor(it.cursor_index()) < live.window.fetch_position()
        };
        let has_backlog = it.is_isolated() && self.claims.live(it.slot).is_some_and(is_behind);
        let may_grow = match self.bulk_window {
            Some(_) => self.is_in_open_window(it),
            None => it.len < self.turn_records_max && !it.is_standalone(),
        };
        may_grow && !it.skip_linger && !has_backlog
    }

    pub(super) fn end_linger(&mut self, chain: u32, now: Nanos) {
        if !self.groups.get(chain).is_blocked() {
            self.cancel_timer(chain);
        }
        self.make_ready(chain, now);
    }

    /// Queues the chain, unless it is blocked or over the progress limit. Returns whether it is
    /// ready.
    #[inline]
    pub(super) fn make_ready(&mut self, chain: u32, now: Nanos) -> bool {
        let it = self.groups.get_mut(chain);
        it.since = now;
        if it.is_blocked() {
            it.state = State::Waiting;
            return false;
        }
        if self.records_allowed(chain) == 0 {
            self.set_aside(chain, now);
            return false;
        }
        let it = self.groups.get_mut(chain);
        it.state = State::Ready;
        let slot = it.slot;
        let work = self.work();
        self.push_ready(chain, work);
        if let Some(live) = self.claims.live_mut(slot) {
            live.ready += 1;
        }
        true
    }

    /// Puts the chain into a timed state.
    fn wait_until(&mut self, chain: u32, state: State, until: Nanos, now: Nanos) {
        let it = self.groups.get_mut(chain);
        it.since = now;
        it.state = state;
        it.set_until(until);
        self.set_timer(chain);
    }

    /// Wakes the chains whose deadline has passed.
    pub(super) fn fire_timers(&mut self, now: Nanos) {
        loop {
            let groups = &self.groups;
            let Some(timer) = self.timers.pop_due(now, |timer| groups.waits_for(timer)) else {
                return;
            };
            match self.groups.get(timer.chain).state {
                State::Paced => self.linger_or_ready(timer.chain, timer.at, now),
                _ => self.make_ready(timer.chain, now),
            };
        }
    }

    /// Removes the empty chains whose interval has ended.
    pub(super) fn expire_empty(&mut self, now: Nanos) {
        loop {
            let groups = &self.groups;
            let timer = self.expiry.pop_due(now, |timer| groups.waits_for(timer));
            let Some(Timer { chain, .. }) = timer else { return };
            self.empty_chains -= 1;
            self.groups.get_mut(chain).state = State::Waiting;
            self.retire(chain, 0, now);
        }
    }

    /// Call after adding a record to a timed chain.
    #[inline(never)]
    pub(super) fn record_added(&mut self, chain: u32, now: Nanos) {
        let it = self.groups.get(chain);
        match it.state {
            State::Lingering if it.len >= self.turn_records_max => self.end_linger(chain, now),
            State::Paced if it.len == 1 => self.cancel_expiry(chain, now),
            _ => {}
        }
    }

    /// Keeps and schedules an empty chain that received a record during its interval.
    fn cancel_expiry(&mut self, chain: u32, now: Nanos) {
        let until = self.groups.get(chain).until();
        self.groups.get_mut(chain).stamp = self.ready.stamp();
        let groups = &self.groups;
        self.expiry.cancel_one(|timer| groups.waits_for(timer));
        self.schedule_head(chain, until, now);
    }

    /// Schedules a head that ran and is not terminal.
    pub(super) fn schedule_retry(
        &mut self,
        chain: u32,
        rest: Rest,
        free_at: Nanos,
        now: Nanos,
    ) -> bool {
        let it = self.groups.get_mut(chain);
        let (slot, standalone) = (it.slot, it.is_standalone());
        it.skip_linger = true;
        let (at, counted) = match rest {
            Rest::Again { at, counted } => (self.time.nanos(at), counted),
            Rest::Hold | Rest::Divert => (now, true),
            // A success has left records over, such as those that the handler has not read.
            Rest::Nothing => (now, false),
        };
        if rest == Rest::Hold && standalone {
            self.claims.get_mut(slot).blocked_standalone.push(chain);
        }
        let Some(live) = self.claims.live_mut(slot) else {
            unreachable!("a zombie has no verdict")
        };
        let head = live.entries.first(it.tail);
        let head = live.entries.get_mut(head);
        head.set_retry();
        if counted {
            head.count_attempt();
        }
        if rest == Rest::Divert {
            head.divert();
        }
        // A divert runs no handler, so it ignores the interval.
        let free_at = if head.is_diverted() { 0 } else { free_at };
        if at.max(free_at) <= now {
            return self.make_ready(chain, now);
        }
        let state = if at < free_at { State::Paced } else { State::BackingOff };
        self.wait_until(chain, state, at.max(free_at), now);
        false
    }

    /// Removes a chain without records or an open turn, unless it is kept or `free_at` is in the
    /// future.
    #[inline]
    pub(super) fn retire(&mut self, chain: u32, free_at: Nanos, now: Nanos) {
        if let Some(tenants) = &mut self.tenants {
            tenants.detach(chain);
            self.groups.get_mut(chain).leave_tenant_cursor();
        }
        let it = self.groups.get(chain);
        if free_at <= now && !it.is_kept() || it.is_standalone() {
            self.groups.remove(chain);
            return;
        }
        self.empty_chains += 1;
        self.groups.get_mut(chain).detach_name();
        if free_at > now {
            let stamp = self.ready.stamp();
            let it = self.groups.get_mut(chain);
            (it.state, it.stamp, it.since) = (State::Paced, stamp, now);
            it.set_until(free_at);
            self.expiry.set(Timer { at: free_at, chain, stamp });
        }
    }

    /// Removes an empty chain whose hold or isolation has ended.
    pub(super) fn remove_if_unused(&mut self, chain: u32) {
        let it = self.groups.get(chain);
        if it.len == 0 && !it.has_open_turn() && !it.is_kept() && it.state != State::Paced {
            self.empty_chains -= 1;
            self.groups.remove(chain);
        }
    }

    /// Lets a chain pass the ordinary ones, if it is ready.
    pub(super) fn move_ahead(&mut self, chain: u32) {
        if self.groups.get(chain).state != State::Ready {
            return;
        }
        match &mut self.tenants {
            None => self.ready.move_ahead(&mut self.groups, chain),
            Some(all) => all.with_ready(chain, |it| it.move_ahead(&mut self.groups, chain)),
        }
    }

    /// Takes a ready chain out of the queues.
    pub(super) fn remove_ready(&mut self, chain: u32) {
        let it = self.groups.get(chain);
        let (slot, len) = (it.slot, it.len);
        match &mut self.tenants {
            None => self.ready.remove(&mut self.groups, chain, len),
            Some(all) => all.with_ready(chain, |it| it.remove(&mut self.groups, chain, len)),
        }
        if let Some(live) = self.claims.live_mut(slot) {
            live.ready -= 1;
        }
    }

    pub(super) fn set_timer(&mut self, chain: u32) {
        let stamp = self.ready.stamp();
        let it = self.groups.get_mut(chain);
        it.stamp = stamp;
        if !it.is_blocked() {
            self.timers.set(Timer { at: it.until(), chain, stamp });
        }
    }

    pub(super) fn cancel_timer(&mut self, chain: u32) {
        self.groups.get_mut(chain).stamp = self.ready.stamp();
        let groups = &self.groups;
        self.timers.cancel_one(|timer| groups.waits_for(timer));
    }
}

impl ChainTable {
    /// Whether the timer is still current.
    pub(super) fn waits_for(&self, timer: &Timer) -> bool {
        let chain = self.get(timer.chain);
        chain.is_timed() && chain.stamp == timer.stamp
    }
}

/// The earliest start of a scope's next turn, after one that began at `started`.
#[inline]
pub(super) const fn free_at(started: Nanos, interval: Nanos) -> Nanos {
    // Zero rather than `started`: the caller's next `now` may be earlier than its last.
    if interval == 0 { 0 } else { started.saturating_add(interval) }
}
