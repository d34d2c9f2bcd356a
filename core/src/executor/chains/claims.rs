//! Tracks the claims, divides the budget among them and issues read credit.

use std::collections::{BTreeMap, HashMap, VecDeque};

use crate::types::{Budget, Claim, PartitionId, Progress};

use super::entries::Entries;
use super::progress_limit::ProgressLimit;
use super::ready::Queue;
use super::timers::Nanos;
use crate::executor::OffsetWindow;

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
    budget: Budget,
    ranges_max: usize,
    /// Claims among which the budget is shared: those that are not draining.
    sharing: u64,
    share: Budget,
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
    pub(super) draining: bool,
    /// Open turns.
    pub(super) open: usize,
    /// Records in open turns.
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
}

impl Extent {
    fn of(progress: &Progress) -> Self {
        let covered = progress.done.iter().map(|(from, to)| to.get() - from.get()).sum();
        Self { next: progress.next.get(), ranges: progress.done.len(), covered }
    }
}

impl Claims {
    pub(super) fn new(budget: Budget, ranges_max: usize, batch_credit: bool) -> Self {
        Self {
            slots: Vec::new(),
            index: HashMap::new(),
            budget,
            ranges_max,
            sharing: 0,
            share: budget,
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

    /// What each claim may hold.
    pub(super) const fn share(&self) -> Budget {
        self.share
    }

    /// Whether the claim holds less than half of its share of the bytes.
    pub(super) fn is_half_empty(&self, slot: u32) -> bool {
        self.live(slot).is_some_and(|live| live.held.bytes < self.share.bytes / 2)
    }

    /// Tracks the claim if it is an eighth above its share.
    pub(super) fn track_excess(&mut self, slot: u32, why: Excess) {
        let Some(live) = self.live(slot) else { return };
        if live.held.minus(self.share).bytes > self.share.bytes / 8 {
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
        if held.bytes < self.budget.bytes {
            return false;
        }
        // New claims get half a budget even while the older ones free nothing.
        let is_far_over = held.bytes - self.budget.bytes >= self.budget.bytes / 2;
        let (mut total, mut largest) = (0, 0);
        self.in_excess.retain(|slot, why| {
            let Some(live) = &self.slots[*slot as usize].live else { return false };
            let excess = live.held.minus(self.share).bytes;
            if (*why == Excess::Admitted || is_far_over) && is_active(live) {
                total += excess;
                largest = largest.max(excess);
            }
            excess > 0
        });
        total - largest >= (self.budget.bytes / 4).max(EXCESS_BYTES_MIN)
    }

    /// Divides the budget again after a claim joins or leaves.
    pub(super) fn divide_budget(&mut self, joins: bool) {
        self.sharing = if joins { self.sharing + 1 } else { self.sharing - 1 };
        let among = self.sharing.max(1);
        self.share =
            Budget::new((self.budget.records / among).max(1), (self.budget.bytes / among).max(1));
        for slot in 0..self.slots.len() as u32 {
            let share = self.share;
            if let Some(live) = self.live_mut(slot) {
                live.credit_threshold = live.threshold_for(share);
            }
            self.track_excess(slot, Excess::ShareChanged);
            self.check_credit(slot);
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
        let (share, ranges_max) = (self.share, self.ranges_max);
        let it = &mut self.slots[slot as usize];
        let Some(live) = &mut it.live else { return };
        let window = live.window_now(share, ranges_max);
        if window.minus(live.announced) == Budget::ZERO {
            return;
        }
        if !self.batch_credit || live.is_worth_a_read(window, share) {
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
            let (share, ranges_max) = (self.share, self.ranges_max);
            let slot = &mut self.slots[slot as usize];
            slot.queued = false;
            let Some(live) = &mut slot.live else { continue };
            let window = live.window_now(share, ranges_max);
            if window.minus(live.announced) != Budget::ZERO {
                // The share may have shrunk, but a window never does.
                live.announced.records = live.announced.records.max(window.records);
                live.announced.bytes = live.announced.bytes.max(window.bytes);
                live.credit_threshold = live.threshold_for(share);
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
        progress_bytes_max: usize,
        ahead_min: u64,
    ) -> Self {
        Self {
            claim,
            window: OffsetWindow::new(progress),
            entries: Entries::default(),
            draining: false,
            open: 0,
            running: 0,
            limit: ProgressLimit::new(progress_bytes_max, progress.marks.len()),
            aside: Queue::EMPTY,
            ready: 0,
            held: Budget::ZERO,
            delivered: Budget::ZERO,
            ahead: ahead_min,
            ahead_min,
            announced: Budget::ZERO,
            credit_threshold: Budget::ZERO,
            committed: 0,
            snapshots: [None; 4],
        }
    }

    /// What was delivered and is no longer held.
    const fn returned(&self) -> Budget {
        self.delivered.minus(self.held)
    }

    /// The share, capped by the current read-ahead.
    fn usable_share(&self, share: Budget) -> Budget {
        Budget::new(share.records.min(self.ahead), share.bytes)
    }

    /// The returned total at which the window has moved by an eighth of the share. Saturates.
    fn threshold_for(&self, share: Budget) -> Budget {
        let share = self.usable_share(share);
        let eighth = Budget::new(share.records.div_ceil(8), share.bytes.div_ceil(8));
        self.announced.plus(eighth).minus(share)
    }

    /// Whether this window lets the reader fetch a whole batch, and the announced one is well behind it.
    fn is_worth_a_read(&self, window: Budget, share: Budget) -> bool {
        let share = self.usable_share(share);
        let records = share.records.div_ceil(8).min(CREDIT_BATCH.records);
        let batch = Budget::new(records, share.bytes.div_ceil(8).min(CREDIT_BATCH.bytes));
        let (room, moved) = (window.minus(self.delivered), window.minus(self.announced));
        batch.minus(room) == Budget::ZERO && batch.minus(moved).is_spent()
    }

    /// The total that may be delivered so far. It stops growing while the claim drains, is at its
    /// range limit or has chains set aside.
    fn window_now(&mut self, share: Budget, ranges_max: usize) -> Budget {
        if self.ready == 0 {
            // Every held record waits for a turn or a timer. Double the read-ahead to find other
            // groups.
            self.ahead = self.held.records.saturating_mul(2).max(self.ahead_min);
        }
        let share = self.usable_share(share);
        if self.draining || self.has_all_ranges(ranges_max) || !self.aside.is_empty() {
            return self.announced;
        }
        self.returned().plus(share)
    }

    /// Whether the range limit is reached, and unfinished records can still reduce the count.
    fn has_all_ranges(&self, ranges_max: usize) -> bool {
        self.window.ranges() >= ranges_max && self.held.records > 0
    }

    pub(super) fn progress(&mut self) -> Option<Progress> {
        let version = self.window.version();
        if version == self.committed {
            return None;
        }
        let progress = self.window.snapshot();
        let extent = Extent::of(&progress);
        if !self.snapshots.iter().flatten().any(|(seen, _)| *seen == extent) {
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
