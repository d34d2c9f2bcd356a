//! Drains and fences claims.

use crate::types::Budget;

use super::Chains;
use super::chain::State;
use super::entries::NIL;
use super::timers::Nanos;
use super::turns::Zombie;
use super::wait::free_at;

impl Chains {
    /// Stops starting turns of the claim and drops its waiting records. The window stays, to report
    /// progress. Returns the number of open turns.
    pub(super) fn drain(&mut self, slot: u32) -> usize {
        let now = self.time.now();
        let Some(live) = self.claims.live_mut(slot) else { return 0 };
        let open = live.open;
        if std::mem::replace(&mut live.draining, true) {
            return open;
        }
        self.loading.retain(|(of, _), _| *of != slot);
        for chain in self.chains_with_records(slot) {
            if self.groups.get(chain).state == State::Running {
                self.drop_behind_turn(chain);
            } else {
                let free_at = self.stop(chain);
                self.drop_rest(chain);
                if !self.groups.get(chain).has_open_turn() {
                    self.retire(chain, free_at, now);
                }
            }
        }
        self.claims.get_mut(slot).blocked_standalone.clear();
        self.count_reloaded(slot);
        self.claims.divide_budget(false);
        open
    }

    /// Drops the claim. Its open turns become zombies; returns their number.
    pub(super) fn fence(&mut self, slot: u32) -> usize {
        let now = self.time.now();
        let Some(live) = self.claims.live(slot) else { return 0 };
        let (open, sharing) = (live.open, !live.draining);
        let chains = self.chains_with_records(slot);
        self.forget_isolated(slot);
        for chain in chains {
            let Some(live) = self.claims.live(slot) else { break };
            let head = live.entries.first(self.groups.get(chain).tail);
            let zombie = Zombie {
                claim: live.claim,
                head: live.window.offset(head),
                attempt: live.entries.get(head).attempts() + 1,
                started: self.groups.get(chain).since,
            };
            let free_at = self.stop(chain);
            let it = self.groups.get_mut(chain);
            (it.tail, it.len) = (NIL, 0);
            match it.state {
                State::Running => {
                    it.state = State::Shut;
                    it.since = now;
                    if it.is_standalone() {
                        self.standalone_zombies.insert((slot, zombie.head), chain);
                    }
                    self.turns.mark_zombie(it.link.0, zombie);
                }
                State::Shut => {}
                _ => self.retire(chain, free_at, now),
            }
        }
        self.loading.retain(|(of, _), _| *of != slot);
        let it = self.claims.get_mut(slot);
        it.blocked_standalone.clear();
        if let Some(live) = it.live.take() {
            self.held = self.held.minus_exact(live.held);
            self.reloaded_bytes -= live.reloaded_bytes;
            self.evicting.remove(&slot);
        }
        if sharing {
            self.claims.divide_budget(false);
        }
        open
    }

    fn chains_with_records(&self, slot: u32) -> Vec<u32> {
        let mut isolated = self.isolated_chains(slot);
        let tenants = self.claims.live(slot).into_iter().flat_map(|it| it.cursors.tenant_indexes());
        isolated.extend(tenants.flat_map(|index| self.chains_of_tenant(slot, index)));
        isolated.retain(|chain| self.groups.get(*chain).len > 0);
        let others = self.claims.live(slot).into_iter().flat_map(|live| live.chains(&self.groups));
        others.map(|(chain, _)| chain).chain(isolated).collect()
    }

    /// Unschedules the head, unless its turn is open. Returns the earliest start of the next turn.
    pub(super) fn stop(&mut self, chain: u32) -> Nanos {
        let it = self.groups.get(chain);
        let mut free = 0;
        match it.state {
            State::Running | State::Shut => return 0,
            State::Ready => self.remove_ready(chain),
            State::Aside => self.remove_aside(chain),
            State::Paced => free = it.until(),
            // The previous turn's start is unknown, but is not later than now.
            State::BackingOff => free = it.until().min(free_at(self.time.now(), self.interval)),
            State::Loading => self.end_load(chain),
            State::Lingering | State::Waiting => {}
        }
        let it = self.groups.get(chain);
        if it.is_timed() && !it.is_blocked() {
            self.cancel_timer(chain);
        }
        let it = self.groups.get_mut(chain);
        it.state = State::Waiting;
        // A diverted head did not wait for the previous turn's interval.
        if self.interval != 0
            && let Some(live) = self.claims.live(it.slot)
            && live.entries.get(live.entries.first(it.tail)).is_diverted()
        {
            free = free_at(self.time.now(), self.interval);
        }
        free
    }

    /// Drops the chain's records that are not in its open turn.
    fn drop_behind_turn(&mut self, chain: u32) {
        let it = self.groups.get_mut(chain);
        let keep = self.turns.records(it.link.0);
        if it.len <= keep {
            return;
        }
        let Some(live) = self.claims.live_mut(it.slot) else { return };
        let last = it.tail;
        let (tail, mut entry) = live.entries.cut(last, keep);
        (it.tail, it.len) = (tail, keep);
        loop {
            let gone = Budget::new(1, live.entries.clear(entry));
            live.held = live.held.minus_exact(gone);
            self.held = self.held.minus_exact(gone);
            if entry == last {
                return;
            }
            entry = live.entries.next_of(entry);
        }
    }

    /// Drops the remaining records of a draining claim's chain. They stay unfinished in the progress.
    pub(super) fn drop_rest(&mut self, chain: u32) {
        let it = self.groups.get_mut(chain);
        let Some(live) = self.claims.live_mut(it.slot) else { return };
        while it.tail != NIL {
            let (entry, tail) = live.entries.pop(it.tail);
            it.tail = tail;
            it.len -= 1;
            let gone = Budget::new(1, live.entries.clear(entry));
            live.held = live.held.minus_exact(gone);
            self.held = self.held.minus_exact(gone);
        }
    }
}
