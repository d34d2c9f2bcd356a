//! Tracks the claims and issues their read credit.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;

use crate::types::{Budget, Claim, IsolatedProgress, PartitionId, Progress};

use super::chain::ChainTable;
use super::cursors::Cursors;
use super::entries::{Entries, NIL};
use super::lag::LagMonitor;
use super::pool::Pool;
use super::progress_limit::ProgressLimit;
use super::ready::Queue;
use super::timers::Nanos;
use crate::executor::{OffsetWindow, Stall};

/// With batched credit, a window moves by this much or by an eighth of the share, whichever is less.
const CREDIT_BATCH: Budget = Budget::new(2048, 1 << 20);
/// Less than that is announced after this delay, so that slow groups cannot stop the reader.
const CREDIT_DELAY: Nanos = 250_000_000;
/// An excess below this never stops reading, however small the budget.
const EXCESS_BYTES_MIN: u64 = 1 << 20;

/// Gives every partition seen so far a stable index, its *slot*. Slots are never freed, so their
/// number is bounded by the logs' partitions.
#[derive(Debug)]
pub(super) struct Claims {
    slots: Vec<PartitionSlot>,
    index: HashMap<PartitionId, u32>,
    pool: Pool,
    ranges_max: usize,
    /// Slots with credit to announce.
    credit_queue: VecDeque<u32>,
    batch_credit: bool,
    /// Slots whose window has moved by less than a batch, and when they are announced.
    deferred: Vec<u32>,
    deferred_until: Option<Nanos>,
    /// Slots that hold well more than their shares. May include some that no longer do.
    in_excess: BTreeMap<u32, Excess>,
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

/// A claim that was not fenced.
#[derive(Debug)]
pub(super) struct LiveClaim {
    pub(super) claim: Claim,
    pub(super) window: OffsetWindow,
    /// Indexed by the window's slots.
    pub(super) entries: Entries,
    pub(super) cursors: Cursors,
    pub(super) monitor: LagMonitor,
    /// The marks of the progress, other than the cursors.
    marks: Bytes,
    pub(super) draining: bool,
    /// Open turns.
    pub(super) open: usize,
    /// Records in open turns of groups that are not isolated.
    pub(super) running: usize,
    pub(super) limit: ProgressLimit,
    /// Chains that wait because of the progress limit.
    pub(super) aside: Queue,
    /// Chains in the ready queues.
    pub(super) ready: usize,
    /// Records that are not terminal, and the bytes of their bodies.
    pub(super) held: Budget,
    /// Everything delivered under this claim, including finished records.
    pub(super) delivered: Budget,
    /// How many records of its share the claim may currently hold, and the minimum of that.
    ahead: u64,
    ahead_min: u64,
    /// What the pool last allowed it to hold, and what it is charged there.
    allowance: Budget,
    charge: Budget,
    /// The bytes above an equal share that it has been allowed to hold.
    borrowed: u64,
    /// The largest window that was announced.
    announced: Budget,
    /// While the claim has ready chains, credit is announced only once this much has been returned.
    credit_threshold: Budget,
    /// The committed version of the window, and the last snapshots that were handed out.
    committed: u64,
    snapshots: [Option<(Extent, u64)>; 4],
}

/// Identifies a snapshot of one window. This suffices because the covered set only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    next: u64,
    ranges: usize,
    covered: u64,
    /// The length of the cursors' mark, and its first bytes, which include its checksum.
    marks: (usize, [u8; 8]),
}

impl Extent {
    fn of(progress: &Progress) -> Self {
        let covered = progress.done.iter().map(|(from, to)| to.get() - from.get()).sum();
        let cursors = progress.marks.len() - progress.other_marks().len();
        let marks = (cursors, progress.marks[..cursors].first_chunk().copied().unwrap_or_default());
        Self { next: progress.next.get(), ranges: progress.done.len(), covered, marks }
    }
}

impl Claims {
    pub(super) fn new(pool: Pool, ranges_max: usize, batch_credit: bool) -> Self {
        Self {
            slots: Vec::new(),
            index: HashMap::new(),
            pool,
            ranges_max,
            credit_queue: VecDeque::new(),
            batch_credit,
            deferred: Vec::new(),
            deferred_until: None,
            in_excess: BTreeMap::new(),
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

    /// Why the claim is not read further.
    pub(super) fn stall(&self, slot: u32) -> Option<Stall> {
        let live = self.live(slot).filter(|live| !live.draining)?;
        if live.has_all_ranges(self.ranges_max) || !live.aside.is_empty() {
            return Some(Stall::Progress);
        }
        live.announced.minus(live.delivered).is_spent().then_some(Stall::Budget)
    }

    /// Whether the claim holds this many quarters of what it can get, or its progress is two thirds as full.
    /// Progress fills within moments, so it needs the wider margin.
    pub(super) fn is_filled(&self, slot: u32, quarters: u64) -> bool {
        let Some(live) = self.live(slot).filter(|live| live.window.unfinished() > 0) else {
            return false;
        };
        let ceiling = self.pool.ceiling(live.charge);
        let ranges = live.window.ranges() * 6 / quarters as usize;
        ceiling
            .each(ceiling, |max, _| max - max / 4 * (4 - quarters))
            .minus(live.main_held())
            .is_spent()
            || !live.aside.is_empty()
            || ranges >= self.ranges_max
            || !live.limit.fits(ranges, live.window.span())
    }

    /// What the claim can get: an equal share, or more if others leave it.
    pub(super) fn share(&self, slot: u32) -> Budget {
        let ceiling = self.live(slot).map_or(Budget::ZERO, |live| self.pool.ceiling(live.charge));
        ceiling.each(self.pool.share(), u64::max)
    }

    /// Whether the claim holds less than half of its share of the bytes.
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

    /// If this isolated group has caught up, makes the window cover its finished records and returns true.
    pub(super) fn cover_caught_up(&mut self, slot: u32, index: u8) -> bool {
        let ranges_max = self.ranges_max;
        // Ranges that were committed while it was isolated cover its unfinished records too.
        let Some(live) = self.live_mut(slot).filter(|live| !live.window.has_ranges_ahead()) else {
            return false;
        };
        let Some(end) = live.cursors.caught_up(index, live.window.fetch_position()) else {
            return false;
        };
        let (limit, running, span) = (live.limit, live.running, live.window.span());
        // The margin keeps the new ranges from filling the claim.
        live.window.cover_gaps(end, |ranges| {
            2 * ranges < ranges_max && limit.fits(2 * ranges + running, span)
        })
    }

    /// Frees the storage of a claim that has borrowed, and now uses little of it.
    pub(super) fn compact(&mut self, slot: u32, groups: &mut ChainTable) {
        let share = self.pool.share().records;
        let Some(live) = self.live_mut(slot).filter(|live| !live.draining) else { return };
        if live.window.capacity() as u64 <= share.saturating_mul(2).max(live.held.records * 4) {
            return;
        }
        live.entries.compact(&live.window.compact(), |chain, old, new| {
            let tail = &mut groups.get_mut(chain).tail;
            *tail = if *tail == old { new } else { *tail };
        });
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

    /// Divides the budget again after a claim joins or leaves.
    pub(super) fn divide_budget(&mut self, joins: bool) {
        self.pool.divide(joins);
        for live in self.slots.iter_mut().filter_map(|slot| slot.live.as_mut()) {
            (live.charge, live.borrowed) = (Budget::ZERO, 0);
            if !live.draining {
                live.update_charge(&mut self.pool, live.announced);
            }
        }
        for slot in 0..self.len() {
            self.track_excess(slot, Excess::ShareChanged);
            if let Some(live) = &mut self.slots[slot as usize].live {
                live.update_allowance(&self.pool);
                live.update_threshold();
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
        let (returned, due) = (live.returned(), live.credit_threshold);
        if live.ready == 0 || returned.records >= due.records || returned.bytes >= due.bytes {
            self.queue_credit(slot);
        }
    }

    fn queue_credit(&mut self, slot: u32) {
        let it = &mut self.slots[slot as usize];
        let Some(live) = &mut it.live else { return };
        let window = live.window_now(&mut self.pool, self.ranges_max);
        if window.minus(live.announced) == Budget::ZERO {
            return;
        }
        if !self.batch_credit || live.is_worth_a_read(window) {
            it.queued = true;
            self.credit_queue.push_back(slot);
        } else if !std::mem::replace(&mut it.deferred, true) {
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
    pub(super) fn next_credit(&mut self) -> Option<(Claim, Budget)> {
        while let Some(slot) = self.credit_queue.pop_front() {
            let slot = &mut self.slots[slot as usize];
            slot.queued = false;
            let Some(live) = &mut slot.live else { continue };
            let window = live.window_now(&mut self.pool, self.ranges_max);
            if window.minus(live.announced) != Budget::ZERO {
                // The share may have shrunk, but a window never does.
                live.announced.records = live.announced.records.max(window.records);
                live.announced.bytes = live.announced.bytes.max(window.bytes);
                live.update_threshold();
                return Some((live.claim, live.announced));
            }
        }
        None
    }
}

impl LiveClaim {
    pub(super) fn new(
        claim: Claim,
        progress: &Progress,
        isolated: Option<IsolatedProgress>,
        progress_bytes_max: usize,
        ahead_min: u64,
    ) -> Self {
        let marks = progress.other_marks();
        let (others, cursors) =
            isolated.as_ref().map_or((progress, &[][..]), |it| (&it.others, &it.cursors));
        Self {
            claim,
            window: OffsetWindow::new(others),
            entries: Entries::default(),
            cursors: Cursors::restore(cursors, others.done.clone()),
            monitor: LagMonitor::default(),
            draining: false,
            open: 0,
            running: 0,
            limit: ProgressLimit::new(progress_bytes_max, marks.len()).with_cursors(cursors.len()),
            marks,
            aside: Queue::EMPTY,
            ready: 0,
            held: Budget::ZERO,
            delivered: Budget::ZERO,
            ahead: ahead_min,
            ahead_min,
            allowance: Budget::ZERO,
            charge: Budget::ZERO,
            borrowed: 0,
            announced: Budget::ZERO,
            credit_threshold: Budget::ZERO,
            committed: 0,
            snapshots: [None; 4],
        }
    }

    /// What the groups that are not isolated hold.
    #[inline]
    pub(super) const fn main_held(&self) -> Budget {
        self.held.minus(self.cursors.held())
    }

    /// The chains that are not isolated, with their lengths, by the offsets of their heads.
    pub(super) fn chains(&self, groups: &ChainTable) -> impl Iterator<Item = (u32, u32)> {
        self.window.slots().filter_map(|entry| {
            let chain = Some(self.entries.chain_of(entry)).filter(|chain| *chain != NIL)?;
            let it = groups.get(chain);
            (self.entries.first(it.tail) == entry).then_some((chain, it.len))
        })
    }

    /// Increases when records arrive or finish.
    pub(super) const fn changes(&self) -> u64 {
        self.version() + self.delivered.records
    }

    const fn version(&self) -> u64 {
        self.window.version() + self.cursors.version()
    }

    /// What was delivered and no longer counts against the window.
    #[inline]
    const fn returned(&self) -> Budget {
        self.delivered.minus(self.main_held())
    }

    /// The bytes above what it may hold.
    const fn excess(&self, share: Budget) -> u64 {
        self.main_held().minus(share).bytes.saturating_sub(self.borrowed)
    }

    /// Asks the pool what the claim may hold, and caps that by the current read-ahead.
    fn update_allowance(&mut self, pool: &Pool) {
        self.allowance = pool.allowance(self.charge, self.main_held(), self.ready == 0);
        self.allowance.records = self.allowance.records.min(self.ahead);
    }

    /// Charges what the claim holds, or would hold if this window were used up.
    fn update_charge(&mut self, pool: &mut Pool, window: Budget) {
        let promised = window.each(self.announced, u64::max).each(self.delivered, u64::max);
        let used = promised.minus(self.returned());
        pool.charge(&mut self.charge, used);
        let borrowed = self.borrowed.min(used.minus(pool.share()).bytes);
        self.borrowed = borrowed.max(self.allowance.minus(pool.share()).bytes);
    }

    /// Sets the returned total at which the window has moved by an eighth of the allowance. Saturates.
    fn update_threshold(&mut self) {
        let eighth = self.allowance.each(self.allowance, |all, _| all.div_ceil(8));
        self.credit_threshold = self.announced.plus(eighth).minus(self.allowance);
    }

    /// Whether this window lets the reader fetch a whole batch, and the announced one is well behind it.
    fn is_worth_a_read(&self, window: Budget) -> bool {
        let share = self.allowance;
        let records = share.records.div_ceil(8).min(CREDIT_BATCH.records);
        let batch = Budget::new(records, share.bytes.div_ceil(8).min(CREDIT_BATCH.bytes));
        let (room, moved) = (window.minus(self.delivered), window.minus(self.announced));
        batch.minus(room) == Budget::ZERO && batch.minus(moved).is_spent()
    }

    /// The total that may be delivered so far. It stops growing while the claim drains, is at its
    /// range limit or has chains set aside.
    fn window_now(&mut self, pool: &mut Pool, ranges_max: usize) -> Budget {
        if self.draining {
            return self.announced;
        }
        if self.ready == 0 {
            // Every held record waits for a turn or a timer. Double the read-ahead to find other
            // groups.
            self.ahead = self.main_held().records.saturating_mul(2).max(self.ahead_min);
        }
        self.update_allowance(pool);
        let is_paused = self.has_all_ranges(ranges_max) || !self.aside.is_empty();
        let window = if is_paused { self.announced } else { self.returned().plus(self.allowance) };
        self.update_charge(pool, window);
        window
    }

    /// Whether the range limit is reached, and unfinished records can still reduce the count.
    fn has_all_ranges(&self, ranges_max: usize) -> bool {
        self.window.ranges() >= ranges_max && self.main_held().records > 0
    }

    pub(super) fn progress(&mut self, ordering: u32) -> Option<Progress> {
        let version = self.version();
        if version == self.committed {
            return None;
        }
        let others = self.window.snapshot();
        let progress = if self.cursors.is_empty() {
            Progress { marks: self.marks.clone(), ..others }
        } else {
            IsolatedProgress { others, cursors: self.cursors.snapshot(), ordering }
                .into_progress(&self.marks)
        };
        let extent = Extent::of(&progress);
        if let Some((_, seen)) =
            self.snapshots.iter_mut().flatten().find(|(seen, _)| *seen == extent)
        {
            // Only cursors change their version without changing the snapshot.
            *seen = version;
        } else {
            self.snapshots.rotate_right(1);
            self.snapshots[0] = Some((extent, version));
        }
        Some(progress)
    }

    /// Only the last four snapshots are recognised. Ignoring an older one costs at most a redundant
    /// commit.
    pub(super) fn committed(&mut self, progress: &Progress) {
        let extent = Extent::of(progress);
        let found = self.snapshots.iter().flatten().find(|(seen, _)| *seen == extent);
        if let Some((_, version)) = found {
            self.committed = self.committed.max(*version);
        }
    }
}
