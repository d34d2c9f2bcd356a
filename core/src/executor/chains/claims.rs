//! Tracks the claims and issues their read credit.

use std::collections::VecDeque;

use super::live_claim::LiveClaim;
use super::plan::pool::Pool;
use super::plan::tuning::SHORT;
use super::timers::Nanos;
use crate::id_map::IdMap;
use crate::sorted_map::SortedMap;
use crate::types::{Budget, Claim, PartitionId};

/// Less than a batch of credit is announced after this delay, so that slow groups cannot stop the reader.
const CREDIT_DELAY: Nanos = 250_000_000;
/// An excess below this never stops reading, however small the budget.
const EXCESS_BYTES_MIN: u64 = 1 << 20;

/// Gives every partition seen so far a stable index, its *slot*. Slots are never freed, so their
/// number is bounded by the logs' partitions.
#[derive(Debug)]
pub(super) struct Claims {
    slots: Vec<PartitionSlot>,
    index: IdMap<PartitionId, u32>,
    pool: Pool,
    ranges_max: usize,
    /// Slots with credit to announce.
    credit_queue: VecDeque<u32>,
    batch_credit: bool,
    /// Slots whose window has moved by less than a batch, and when they are announced.
    deferred: Vec<u32>,
    deferred_until: Option<Nanos>,
    /// Slots that hold well more than their shares. May include some that no longer do.
    in_excess: SortedMap<u32, Excess>,
    /// The shares have changed since the claims were last charged.
    are_charges_stale: bool,
    /// How many slots have been visited for that.
    #[cfg(test)]
    pub(super) recharged: usize,
}

/// Why a claim holds more than its share of the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excess {
    /// Its last record was large, or its window dates from when there were fewer claims.
    Admitted,
    /// It already held them when the budget was divided again.
    ShareChanged,
}

#[derive(Debug)]
pub(super) struct PartitionSlot {
    pub(super) id: PartitionId,
    pub(super) live: Option<LiveClaim>,
    /// Blocked standalone chains. No scope refers to them, so they are released together.
    pub(super) blocked_standalone: Vec<u32>,
    queued: bool,
    deferred: bool,
}

impl Claims {
    pub(super) fn new(pool: Pool, ranges_max: usize, batch_credit: bool) -> Self {
        Self {
            slots: Vec::new(),
            index: IdMap::default(),
            pool,
            ranges_max,
            credit_queue: VecDeque::new(),
            batch_credit,
            deferred: Vec::new(),
            deferred_until: None,
            in_excess: SortedMap::new(),
            are_charges_stale: false,
            #[cfg(test)]
            recharged: 0,
        }
    }

    pub(super) fn slot(&mut self, id: PartitionId) -> u32 {
        *self.index.entry(id).or_insert_with(|| {
            let slot = PartitionSlot {
                id,
                live: None,
                blocked_standalone: Vec::new(),
                queued: false,
                deferred: false,
            };
            self.slots.push(slot);
            self.slots.len() as u32 - 1
        })
    }

    pub(super) const fn len(&self) -> u32 {
        self.slots.len() as u32
    }

    pub(super) const fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(super) const fn pool_mut(&mut self) -> &mut Pool {
        &mut self.pool
    }

    pub(super) fn find(&self, id: PartitionId) -> Option<u32> {
        self.index.get(&id).copied()
    }

    /// The slot of a claim that is neither fenced nor superseded.
    pub(super) fn find_live(&self, claim: Claim) -> Option<u32> {
        let slot = self.find(claim.partition)?;
        self.get(slot).live.as_ref().is_some_and(|live| live.claim == claim).then_some(slot)
    }

    pub(super) fn get(&self, slot: u32) -> &PartitionSlot {
        &self.slots[slot as usize]
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> &mut PartitionSlot {
        &mut self.slots[slot as usize]
    }

    pub(super) fn live(&self, slot: u32) -> Option<&LiveClaim> {
        self.get(slot).live.as_ref()
    }

    pub(super) fn live_mut(&mut self, slot: u32) -> Option<&mut LiveClaim> {
        self.get_mut(slot).live.as_mut()
    }

    /// Whether the size of the claim's progress is delaying it.
    pub(super) fn is_full(&self, claim: Claim) -> bool {
        let live = self.find_live(claim).and_then(|slot| self.live(slot));
        live.is_some_and(|live| live.is_progress_full() || live.has_all_ranges(self.ranges_max))
    }

    pub(super) const fn ranges_max(&self) -> usize {
        self.ranges_max
    }

    pub(super) fn limit_ranges(&mut self, ranges_max: usize) {
        self.ranges_max = self.ranges_max.min(ranges_max);
    }

    /// What the claim can get: an equal share, or more if others leave it.
    pub(super) fn share(&self, slot: u32) -> Budget {
        let ceiling = self.live(slot).map_or(Budget::ZERO, |live| live.ceiling(&self.pool));
        ceiling.each(self.pool.share(), u64::max)
    }

    /// Whether the claim is not read, because others have left it less than three quarters of an equal share.
    pub(super) fn is_squeezed(&self, slot: u32) -> bool {
        self.live(slot).is_some_and(|live| {
            live.stall(self.ranges_max).is_some()
                && live.ceiling(&self.pool).records < SHORT.of(self.pool.share().records)
        })
    }

    /// Whether the claim holds less than half of its share of the bytes.
    #[inline]
    pub(super) fn is_half_empty(&self, slot: u32) -> bool {
        let is_below = |share: Budget| {
            self.live(slot).is_some_and(|live| live.main_held().bytes < share.bytes / 2)
        };
        is_below(self.pool.share()) || is_below(self.share(slot))
    }

    /// Tracks the claim if it is an eighth of a share above what it may hold.
    pub(super) fn track_excess(&mut self, slot: u32, why: Excess) {
        let share = self.pool.share();
        if self.live(slot).is_some_and(|live| live.excess(share) > share.bytes / 8) {
            self.in_excess.insert(slot, why);
        }
    }

    /// Whether the byte budget is used up, and a quarter of it is held above the shares.
    ///
    /// A stuck partition must not stop the others. So only active claims are counted, and not the
    /// one with the largest excess.
    pub(super) fn is_over_budget(
        &mut self,
        held: Budget,
        is_active: impl Fn(&LiveClaim) -> bool,
    ) -> bool {
        self.update_charges();
        let (budget, share) = (self.pool.budget(), self.pool.share());
        if held.bytes < budget.bytes {
            return false;
        }
        // New claims get half a budget even while the older ones free nothing.
        let is_far_over = held.bytes - budget.bytes >= budget.bytes / 2;
        let (mut total, mut largest) = (0, 0);
        self.in_excess.retain(|slot, why| {
            let Some(live) = &self.slots[*slot as usize].live else { return false };
            let excess = live.excess(share);
            if (*why == Excess::Admitted || is_far_over) && is_active(live) {
                total += excess;
                largest = largest.max(excess);
            }
            excess > 0
        });
        total - largest >= (budget.bytes / 4).max(EXCESS_BYTES_MIN)
    }

    /// Divides the budget again after a claim joins or leaves. Thousands can do so together, so the claims are charged
    /// again only before the next read.
    pub(super) fn divide_budget(&mut self, joins: bool) {
        self.pool.divide(joins);
        self.are_charges_stale = true;
    }

    /// Call this before records are admitted, or credit is announced.
    #[inline]
    pub(super) fn update_charges(&mut self) {
        if self.are_charges_stale {
            self.charge_all();
        }
    }

    #[cold]
    fn charge_all(&mut self) {
        self.are_charges_stale = false;
        #[cfg(test)]
        {
            self.recharged += self.slots.len();
        }
        self.pool.clear_charges();
        for live in self.slots.iter_mut().filter_map(|slot| slot.live.as_mut()) {
            live.charge_again(&mut self.pool);
        }
        for slot in 0..self.len() {
            self.track_excess(slot, Excess::ShareChanged);
            if let Some(live) = &mut self.slots[slot as usize].live {
                live.awaits_threshold = false;
                live.update_allowance(&self.pool);
            }
            self.check_credit(slot);
        }
    }

    /// Queues credit if the claim's window has moved at all.
    pub(super) fn force_credit(&mut self, slot: u32) {
        if !self.get(slot).queued {
            self.queue_credit(slot);
        }
    }

    /// Queues credit if the claim's window has moved by an eighth of its share. If the claim has
    /// nothing ready to run, any movement counts, so that a few slow groups cannot stop its reader.
    #[inline]
    pub(super) fn check_credit(&mut self, slot: u32) {
        let PartitionSlot { live: Some(live), queued: false, .. } = &self.slots[slot as usize]
        else {
            return;
        };
        if live.is_credit_due() {
            self.queue_credit(slot);
        }
    }

    /// Like [`check_credit`](Self::check_credit), and also if the pool would allow the claim to hold more.
    pub(super) fn check_allowance(&mut self, slot: u32) {
        self.check_credit(slot);
        if self.live(slot).is_some_and(|live| live.may_hold_more(&self.pool)) {
            self.force_credit(slot);
        }
    }

    fn queue_credit(&mut self, slot: u32) {
        let it = &mut self.slots[slot as usize];
        let Some(live) = &mut it.live else { return };
        let Some(window) = live.moved_window(&mut self.pool, self.ranges_max) else { return };
        if !self.batch_credit || live.is_worth_a_read(window) {
            it.queued = true;
            self.credit_queue.push_back(slot);
            return;
        }
        live.awaits_threshold = live.is_starved();
        if !std::mem::replace(&mut it.deferred, true) {
            self.deferred.push(slot);
        }
    }

    /// Announces the deferred credit of all claims together if it is due. Otherwise returns when it is.
    #[inline]
    pub(super) fn release_deferred(&mut self, now: Nanos) -> Option<Nanos> {
        if self.deferred.is_empty() {
            return None;
        }
        if now >= *self.deferred_until.get_or_insert_with(|| now.saturating_add(CREDIT_DELAY)) {
            self.deferred_until = None;
            for slot in self.deferred.drain(..) {
                let it = &mut self.slots[slot as usize];
                it.deferred = false;
                if !std::mem::replace(&mut it.queued, true) {
                    self.credit_queue.push_back(slot);
                }
            }
        }
        self.deferred_until
    }

    /// The next claim whose window has moved, and the window.
    #[inline]
    pub(super) fn next_credit(&mut self) -> Option<(Claim, Budget)> {
        self.update_charges();
        if self.credit_queue.is_empty() { None } else { self.pop_credit() }
    }

    fn pop_credit(&mut self) -> Option<(Claim, Budget)> {
        while let Some(slot) = self.credit_queue.pop_front() {
            let slot = &mut self.slots[slot as usize];
            slot.queued = false;
            let Some(live) = &mut slot.live else { continue };
            if let Some(window) = live.moved_window(&mut self.pool, self.ranges_max) {
                return Some((live.claim, live.announce(window)));
            }
        }
        None
    }
}
