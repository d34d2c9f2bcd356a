//! Schedules chains: immediately, or after a back-off, linger or group interval.

use crate::executor::Rest;

use super::Chains;
use super::chain::{Groups, State};
use super::timers::{Alarm, Nanos};

impl Chains {
    /// Schedules a new head that may start at `free_at`. No turn is open. Returns whether it is
    /// ready.
    #[inline(always)]
    pub(super) fn begin(&mut self, chain: u32, free_at: Nanos, now: Nanos) -> bool {
        if self.linger == 0 && free_at <= now {
            return self.make_ready(chain, now);
        }
        self.begin_later(chain, free_at, now)
    }

    #[inline(never)]
    fn begin_later(&mut self, chain: u32, free_at: Nanos, now: Nanos) -> bool {
        let it = self.groups.get_mut(chain);
        it.eager = it.is_diverted();
        if free_at > now {
            self.rest_until(chain, State::Paced, free_at, now);
            return false;
        }
        self.settle(chain, now, now)
    }

    /// Lets a new head linger, counted from `from`, or makes it ready.
    fn settle(&mut self, chain: u32, from: Nanos, now: Nanos) -> bool {
        if self.linger != 0 && self.must_linger(chain) {
            let until = from.saturating_add(self.linger);
            if until > now {
                self.rest_until(chain, State::Lingering, until, now);
                return false;
            }
        }
        self.make_ready(chain, now)
    }

    fn must_linger(&self, chain: u32) -> bool {
        let it = self.groups.get(chain);
        it.len < self.turn_records_max && !it.eager && !it.is_loose()
    }

    /// Ends the linger once the chain has a full batch.
    fn fuller(&mut self, chain: u32, now: Nanos) {
        let it = self.groups.get(chain);
        if it.len >= self.turn_records_max {
            if !it.is_blocked() {
                self.cancel_alarm(chain);
            }
            self.make_ready(chain, now);
        }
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
        if self.room_for(chain) == 0 {
            self.set_aside(chain, now);
            return false;
        }
        let it = self.groups.get_mut(chain);
        it.state = State::Ready;
        let slot = it.slot;
        self.ready.push(&mut self.groups, chain);
        if let Some(live) = self.claims.live_mut(slot) {
            live.ready += 1;
        }
        true
    }

    /// Puts the chain into a timed state.
    fn rest_until(&mut self, chain: u32, state: State, until: Nanos, now: Nanos) {
        let it = self.groups.get_mut(chain);
        it.since = now;
        it.state = state;
        it.set_until(until);
        self.set_alarm(chain);
    }

    /// Wakes the chains whose deadline has passed.
    pub(super) fn ring(&mut self, now: Nanos) {
        loop {
            let groups = &self.groups;
            let Some(alarm) = self.clock.ring(now, |alarm| groups.waits_for(alarm)) else { return };
            match self.groups.get(alarm.chain).state {
                State::Paced => self.settle(alarm.chain, alarm.at, now),
                _ => self.make_ready(alarm.chain, now),
            };
        }
    }

    /// Removes the empty chains whose interval has ended.
    pub(super) fn fade(&mut self, now: Nanos) {
        loop {
            let groups = &self.groups;
            let alarm = self.fading.ring(now, |alarm| groups.waits_for(alarm));
            let Some(Alarm { chain, .. }) = alarm else { return };
            self.bare -= 1;
            self.groups.get_mut(chain).state = State::Waiting;
            self.retire(chain, 0, now);
        }
    }

    /// Call after adding a record to a timed chain.
    #[inline(never)]
    pub(super) fn joined(&mut self, chain: u32, now: Nanos) {
        let it = self.groups.get(chain);
        match it.state {
            State::Lingering => self.fuller(chain, now),
            State::Paced if it.len == 1 => self.unfade(chain, now),
            _ => {}
        }
    }

    /// Keeps and schedules an empty chain that received a record during its interval.
    fn unfade(&mut self, chain: u32, now: Nanos) {
        let until = self.groups.get(chain).until();
        self.groups.get_mut(chain).stamp = self.ready.stamp();
        let groups = &self.groups;
        self.fading.forget_one(|alarm| groups.waits_for(alarm));
        self.begin(chain, until, now);
    }

    /// Schedules a head that ran and is not terminal.
    pub(super) fn again(&mut self, chain: u32, rest: Rest, free_at: Nanos, now: Nanos) -> bool {
        let it = self.groups.get_mut(chain);
        let (slot, loose) = (it.slot, it.is_loose());
        it.eager = true;
        let (at, counted) = match rest {
            Rest::Again { at, counted } => (self.time.nanos(at), counted),
            Rest::Hold | Rest::Divert => (now, true),
            // The verdict is inconsistent. Run the record again rather than lose it.
            Rest::Nothing => (now, false),
        };
        if rest == Rest::Hold && loose {
            self.claims.get_mut(slot).blocked_loose.push(chain);
        }
        let Some(live) = self.claims.live_mut(slot) else {
            unreachable!("a zombie has no verdict")
        };
        let head = live.entries.first(it.tail);
        let head = live.entries.get_mut(head);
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
        self.rest_until(chain, state, at.max(free_at), now);
        false
    }

    /// Removes a chain without records or an open turn, unless it has a hold or `free_at` is in the
    /// future.
    #[inline]
    pub(super) fn retire(&mut self, chain: u32, free_at: Nanos, now: Nanos) {
        let it = self.groups.get(chain);
        if free_at <= now && it.hold.is_none() || it.is_loose() {
            self.groups.remove(chain);
            return;
        }
        self.bare += 1;
        self.groups.get_mut(chain).detach_name();
        if free_at > now {
            let stamp = self.ready.stamp();
            let it = self.groups.get_mut(chain);
            (it.state, it.stamp, it.since) = (State::Paced, stamp, now);
            it.set_until(free_at);
            self.fading.set(Alarm { at: free_at, chain, stamp });
        }
    }

    /// Takes a ready chain out of the queues.
    pub(super) fn unready(&mut self, chain: u32) {
        let it = self.groups.get(chain);
        let (slot, len) = (it.slot, it.len);
        self.ready.remove(&mut self.groups, chain, len);
        if let Some(live) = self.claims.live_mut(slot) {
            live.ready -= 1;
        }
    }

    pub(super) fn set_alarm(&mut self, chain: u32) {
        let stamp = self.ready.stamp();
        let it = self.groups.get_mut(chain);
        it.stamp = stamp;
        if !it.is_blocked() {
            self.clock.set(Alarm { at: it.until(), chain, stamp });
        }
    }

    pub(super) fn cancel_alarm(&mut self, chain: u32) {
        self.groups.get_mut(chain).stamp = self.ready.stamp();
        let groups = &self.groups;
        self.clock.forget_one(|alarm| groups.waits_for(alarm));
    }
}

impl Groups {
    /// Whether the timer is still current.
    pub(super) fn waits_for(&self, alarm: &Alarm) -> bool {
        let chain = self.get(alarm.chain);
        chain.is_timed() && chain.stamp == alarm.stamp
    }
}

/// The earliest start of a scope's next turn, after one that began at `started`.
#[inline]
pub(super) const fn free_at(started: Nanos, interval: Nanos) -> Nanos {
    // Zero rather than `started`: the caller's next `now` may be earlier than its last.
    if interval == 0 { 0 } else { started.saturating_add(interval) }
}
