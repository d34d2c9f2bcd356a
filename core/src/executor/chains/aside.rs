//! Sets chains aside while their turns could push progress over its size limit, and resumes them.

use super::Chains;
use super::chain::{ChainTable, State};
use super::entries::NIL;
use super::live_claim::LiveClaim;
use super::timers::Nanos;
use crate::executor::window::RangeEffect;

/// The maximum number of records in one divert. They share one durable write.
const DIVERTED_MAX: u32 = 4096;
/// The same for a turn that takes all waiting records. Each retry copies them.
const TAKEN_MAX: u32 = 4096;

impl Chains {
    /// How many records the chain's next turn may have; 0 if it must be set aside.
    #[inline]
    pub(super) fn records_allowed(&self, chain: u32) -> u32 {
        let it = self.groups.get(chain);
        let records_max = match it.is_diverted() {
            true => DIVERTED_MAX,
            false if self.takes_all => TAKEN_MAX,
            false => self.turn_records_max,
        };
        if self.progress_bytes_max == usize::MAX || it.is_isolated() || self.bulk_window.is_some() {
            return records_max;
        }
        self.records_within_limit(chain, records_max)
    }

    #[inline(never)]
    fn records_within_limit(&self, chain: u32, records_max: u32) -> u32 {
        let it = self.groups.get(chain);
        let records = it.len.min(records_max);
        match self.claims.live(it.slot) {
            Some(live) if live.ranges_worst() + records as usize > live.limit.ranges_safe() => {
                // A divert leaves as much room as it takes, because its log may be slow.
                let room = |records| (records as usize) << u8::from(it.is_diverted());
                let (worst, span) = (live.ranges_worst(), live.window.span());
                if live.limit.surely_fits(worst + room(records), span) {
                    return records;
                }
                let (mut records, is_divisible) = (records, self.takes_all || it.is_diverted());
                while is_divisible && records > 1 && !live.limit.fits(worst + room(records), span) {
                    records /= 2;
                }
                live.records_near_limit(&self.groups, chain, records)
            }
            _ => records,
        }
    }

    /// Queues a runnable chain until its turn fits the progress limit.
    #[cold]
    pub(super) fn set_aside(&mut self, chain: u32, now: Nanos) {
        let it = self.groups.get_mut(chain);
        (it.state, it.since) = (State::Aside, now);
        if let Some(live) = self.claims.live_mut(it.slot) {
            live.aside.push(&mut self.groups, chain);
            self.aside += 1;
        }
    }

    /// Removes a chain from the set-aside queue. The caller sets its new state.
    pub(super) fn remove_aside(&mut self, chain: u32) {
        let slot = self.groups.get(chain).slot;
        if let Some(live) = self.claims.live_mut(slot) {
            live.aside.remove(&mut self.groups, chain);
            self.aside -= 1;
        }
    }

    /// Resumes the claim's set-aside chains that fit now. Checks only those next to a finished
    /// record and the first in the queue. The next is checked when that one starts, which bounds
    /// the work per step.
    #[cold]
    pub(super) fn resume_aside(&mut self, slot: u32, now: Nanos) -> bool {
        let mut runnable = false;
        while let Some(entry) = self.neighbors.pop() {
            let Some(live) = self.claims.live(slot) else { continue };
            let chain = live.entries.chain_of(entry);
            if chain != NIL && live.entries.first(self.groups.get(chain).tail) == entry {
                runnable |= self.resume_one(chain, now);
            }
        }
        match self.claims.live(slot).map_or(NIL, |live| live.aside.first) {
            NIL => runnable,
            first => self.resume_one(first, now) | runnable,
        }
    }

    /// Resumes all of the claim's set-aside chains that fit now.
    pub(super) fn resume_all_aside(&mut self, slot: u32, now: Nanos) {
        let mut next = self.claims.live(slot).map_or(NIL, |live| live.aside.first);
        while next != NIL {
            let chain = next;
            next = self.groups.get(chain).link.1;
            self.resume_one(chain, now);
        }
    }

    fn resume_one(&mut self, chain: u32, now: Nanos) -> bool {
        if self.groups.get(chain).state != State::Aside || self.records_allowed(chain) == 0 {
            return false;
        }
        self.remove_aside(chain);
        self.make_ready(chain, now)
    }
}

impl LiveClaim {
    /// The number of ranges if every running record adds one.
    #[inline]
    fn ranges_worst(&self) -> usize {
        self.window.ranges() + self.running
    }

    /// Whether chains are set aside because of finished ranges, which fill over seven eighths of
    /// the limit, and not just because of running turns.
    pub(super) fn is_progress_full(&self) -> bool {
        let ranges = self.window.ranges();
        !self.aside.is_empty() && !self.limit.fits(ranges + ranges / 7 + 1, self.window.span())
    }

    #[cold]
    fn records_near_limit(&self, groups: &ChainTable, chain: u32, records: u32) -> u32 {
        // The first unfinished record never adds a range, but is counted if it is running.
        let first = self.window.slots().next().map_or(NIL, |entry| self.entries.chain_of(entry));
        let first_runs = first != NIL && groups.get(first).runs_in_window();
        let worst = self.ranges_worst() - usize::from(first_runs);
        let span = self.window.span();
        if self.limit.fits(worst + records as usize, span) {
            return records;
        }
        let head = self.entries.first(groups.get(chain).tail);
        let fits = match self.window.effect(head) {
            RangeEffect::Shrinks => true,
            RangeEffect::Extends => self.limit.fits(worst, span),
            RangeEffect::Adds => self.limit.fits(worst + 1, span),
        };
        u32::from(fits)
    }

    /// Collects the neighbours of the chain's first `records` records, which are about to finish.
    #[cold]
    pub(super) fn collect_neighbors(&self, tail: u32, records: u32, neighbors: &mut Vec<u32>) {
        let mut entry = tail;
        for _ in 0..records {
            entry = self.entries.next_of(entry);
            neighbors.extend(self.window.neighbors(entry));
        }
    }
}
