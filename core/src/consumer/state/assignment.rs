//! Tracks which partitions this member owns or is claiming, and where it starts and ends in each.
//!
//! ```text
//!  assign ─> pending ─(store, fences)─> owned ─> draining ─> release
//!               └─ cancelled: revoked before the claim completed
//! ```

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::consumer::config::Rekeyed;
use crate::sorted_map::SortedMap;
use crate::store::Key;
use crate::types::{Budget, Claim, LogId, Offset, Partition, PartitionId};

/// `F` is the handle of a claim in flight.
pub(crate) struct Assignment<F> {
    /// Every delivery is looked up here, and a few comparisons cost less than a hash.
    owned: SortedMap<PartitionId, Owned>,
    pending: HashMap<PartitionId, Pending<F>>,
    /// Where a new subscription starts, by log and partition.
    starts: Vec<Vec<Offset>>,
    /// Where `until_end` stops, by log and partition.
    ends: Option<Vec<Vec<Offset>>>,
    /// A partition that had not reached its end at the last check. It is checked first.
    unfinished: Option<PartitionId>,
    /// The membership has sent an assignment, which may have been empty.
    was_assigned: bool,
}

struct Owned {
    claim: Claim,
    key: Arc<Key>,
    draining: bool,
    /// Workers must drop its turns at their await points.
    cancelled: bool,
    /// Every record below this offset was given to the executor.
    admitted: Offset,
    /// When that offset last advanced.
    admitted_at: Instant,
    /// The committed offset, and the time of that commit or of the claim.
    committed: (Offset, Instant),
    /// The offset of the last snapshot, which the store may have before it acknowledges the commit.
    snapshot_offset: Offset,
    /// How the records that the executor got differ from those that the membership delivered.
    rekeyed: Rekeyed,
    /// The executor's last read window.
    window: Budget,
    end: Option<Offset>,
    /// Every record below `end` is terminal or blocked.
    end_reached: bool,
}

struct Pending<F> {
    in_flight: Option<F>,
    intent: Intent,
}

/// What to do with a claim when it completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Keep,
    /// The partition was revoked.
    Discard,
    /// It was revoked and assigned again, so another member may have claimed it in between.
    Restart,
}

impl<F: Clone> Assignment<F> {
    pub(super) fn new() -> Self {
        let (owned, pending) = (SortedMap::new(), HashMap::new());
        Self {
            owned,
            pending,
            starts: Vec::new(),
            ends: None,
            unfinished: None,
            was_assigned: false,
        }
    }

    pub(super) fn assign(&mut self, partition: PartitionId) {
        let new = Pending { in_flight: None, intent: Intent::Keep };
        let pending = self.pending.entry(partition).or_insert(new);
        if pending.intent == Intent::Discard {
            pending.intent = Intent::Restart;
        }
    }

    /// Assigns a partition that was just released, with a claim that has started.
    pub(super) fn assign_in_flight(&mut self, partition: PartitionId, claim: F) {
        self.pending.insert(partition, Pending { in_flight: Some(claim), intent: Intent::Keep });
    }

    pub(super) const fn note_assignment(&mut self) {
        self.was_assigned = true;
    }

    pub(super) const fn forget_assignment(&mut self) {
        self.was_assigned = false;
    }

    pub(super) const fn was_assigned(&self) -> bool {
        self.was_assigned
    }

    /// Whether it has partitions, and owns none of them yet.
    pub(super) fn is_only_claiming(&self) -> bool {
        self.owned.is_empty() && !self.pending.is_empty()
    }

    pub(crate) fn last_commit(&self, partition: PartitionId) -> Option<(Offset, Instant)> {
        self.owned.get(&partition).map(|owned| owned.committed)
    }

    pub(crate) fn snapshot_offset(&self, claim: Claim) -> Option<Offset> {
        self.owned.get(&claim.partition).filter(|it| it.claim == claim).map(|it| it.snapshot_offset)
    }

    pub(super) fn set_snapshot_offset(&mut self, claim: Claim, next: Offset) {
        if let Some(owned) = self.get_mut(claim) {
            owned.snapshot_offset = next;
        }
    }

    /// Starts a claim for each assigned partition that has none, and returns them in partition order.
    pub(crate) fn start_claims(
        &mut self,
        start: impl Fn(PartitionId) -> F,
    ) -> Vec<(PartitionId, F)> {
        let idle = self.pending.iter_mut().filter(|(_, pending)| pending.in_flight.is_none());
        let mut started: Vec<_> =
            idle.map(|(id, pending)| (*id, pending.in_flight.insert(start(*id)).clone())).collect();
        started.sort_unstable_by_key(|(partition, _)| *partition);
        started
    }

    /// Whether the claim in flight should continue. A revoked claim would fence the next owner.
    pub(crate) fn wants(&self, partition: PartitionId) -> bool {
        self.pending.get(&partition).is_some_and(|pending| pending.intent == Intent::Keep)
    }

    pub(crate) fn claim_in_flight(&self, partition: PartitionId) -> Option<&F> {
        self.pending.get(&partition)?.in_flight.as_ref()
    }

    pub(super) fn is_pending(&self, partition: PartitionId) -> bool {
        self.pending.contains_key(&partition)
    }

    /// The claim in flight has completed.
    pub(super) fn finish_claim(&mut self, partition: PartitionId) -> Intent {
        let intent = self.pending.remove(&partition).map_or(Intent::Discard, |it| it.intent);
        if intent == Intent::Restart {
            self.assign(partition);
        }
        intent
    }

    /// Cancels a pending claim. Returns true if it is in flight, and so may still raise the epoch.
    pub(super) fn cancel_claim(&mut self, partition: PartitionId) -> bool {
        let Some(pending) = self.pending.get_mut(&partition) else { return false };
        pending.intent = Intent::Discard;
        let in_flight = pending.in_flight.is_some();
        if !in_flight {
            self.pending.remove(&partition);
        }
        in_flight
    }

    /// Forgets all pending claims, and returns those in flight.
    pub(super) fn take_pending(&mut self) -> Vec<F> {
        self.pending.drain().filter_map(|(_, pending)| pending.in_flight).collect()
    }

    /// Takes ownership of a partition whose first unfinished offset is `next`.
    pub(super) fn own(&mut self, claim: Claim, key: Arc<Key>, next: Offset, now: Instant) {
        let end = self.end_of(claim.partition);
        // Without new records there is no commit that would set this.
        let end_reached = end.is_some_and(|end| next >= end);
        let (draining, cancelled) = (false, false);
        let owned = Owned {
            claim,
            key,
            draining,
            cancelled,
            admitted: next,
            admitted_at: now,
            committed: (next, now),
            snapshot_offset: next,
            rekeyed: Rekeyed::default(),
            window: Budget::default(),
            end,
            end_reached,
        };
        self.unfinished = None;
        self.owned.insert(claim.partition, owned);
    }

    /// Gives up a partition. Returns its claim, and whether it was draining.
    pub(super) fn release(&mut self, partition: PartitionId) -> Option<(Claim, bool)> {
        self.unfinished = None;
        self.owned.remove(&partition).map(|owned| (owned.claim, owned.draining))
    }

    pub(crate) fn owns(&self, claim: Claim) -> bool {
        self.claim(claim.partition) == Some(claim)
    }

    pub(super) fn claim(&self, partition: PartitionId) -> Option<Claim> {
        self.owned.get(&partition).map(|owned| owned.claim)
    }

    pub(super) fn key(&self, partition: PartitionId) -> Option<&Arc<Key>> {
        self.owned.get(&partition).map(|owned| &owned.key)
    }

    /// The owned partitions, ascending.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.owned.keys().copied().collect()
    }

    /// The partitions that it owns or is claiming.
    pub(crate) fn owned_and_pending(&self) -> impl Iterator<Item = PartitionId> {
        self.owned.keys().chain(self.pending.keys()).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.owned.len()
    }

    /// Records below `next` have arrived. Returns false if the claim is stale or draining.
    pub(super) fn admit(&mut self, claim: Claim, next: Offset, now: Instant) -> bool {
        let Some(owned) = self.get_mut(claim).filter(|owned| !owned.draining) else { return false };
        if next > owned.admitted {
            (owned.admitted, owned.admitted_at) = (next, now);
        }
        true
    }

    /// Returns a new window for the membership if records were removed, since the executor grants none for them.
    pub(crate) fn add_rekeyed_bytes(
        &mut self,
        claim: Claim,
        change: Rekeyed,
    ) -> Option<(Claim, Budget)> {
        if change == Rekeyed::default() {
            return None;
        }
        let Owned { rekeyed, window, .. } = self.get_mut(claim)?;
        rekeyed.added_bytes += change.added_bytes;
        rekeyed.removed = rekeyed.removed.plus(change.removed);
        let window = *window;
        (change.removed.records > 0).then(|| (claim, self.original_window(claim, window)))
    }

    /// Converts the executor's read window for the membership, which counts records as they are in the log.
    pub(super) fn original_window(&mut self, claim: Claim, window: Budget) -> Budget {
        let Some(owned) = self.get_mut(claim) else { return window };
        owned.window = window;
        window.plus(owned.rekeyed.removed).minus(Budget::new(0, owned.rekeyed.added_bytes))
    }

    /// The credit that the executor has given since the claim.
    pub(super) fn window(&self, partition: PartitionId) -> Option<Budget> {
        self.owned.get(&partition).map(|owned| owned.window)
    }

    pub(crate) fn admitted(&self, partition: PartitionId) -> Option<Offset> {
        self.owned.get(&partition).map(|owned| owned.admitted)
    }

    /// When the partition last delivered new records, or was claimed.
    /// How far each claim is read.
    pub(super) fn positions(&self) -> impl Iterator<Item = (Claim, Offset)> {
        self.owned.values().map(|owned| (owned.claim, owned.admitted))
    }

    pub(super) fn admitted_at(&self, partition: PartitionId) -> Option<Instant> {
        self.owned.get(&partition).map(|owned| owned.admitted_at)
    }

    pub(super) fn start_drain(&mut self, partition: PartitionId) -> Option<Claim> {
        let owned = self.owned.get_mut(&partition)?;
        owned.draining = true;
        Some(owned.claim)
    }

    pub(super) fn is_draining(&self, partition: PartitionId) -> bool {
        self.owned.get(&partition).is_some_and(|owned| owned.draining)
    }

    /// Marks the running turns of a partition for cancellation.
    pub(crate) fn cancel_turns(&mut self, partition: PartitionId) -> Option<Claim> {
        let owned = self.owned.get_mut(&partition)?;
        owned.cancelled = true;
        Some(owned.claim)
    }

    /// Whether workers must drop the turns of this claim.
    pub(crate) fn is_cancelled(&self, claim: Claim) -> bool {
        self.owned.get(&claim.partition).is_none_or(|it| it.claim != claim || it.cancelled)
    }

    pub(crate) fn set_starts(&mut self, starts: Vec<Vec<Offset>>) {
        self.starts = starts;
    }

    /// Where a partition without progress starts; `None` means at its earliest record.
    pub(crate) fn start_of(&self, partition: PartitionId) -> Option<Offset> {
        offset_of(&self.starts, partition)
    }

    pub(crate) fn set_ends(&mut self, ends: Vec<Vec<Offset>>) {
        self.ends = Some(ends);
    }

    /// Where `until_end` stops. A partition that was added after the start was empty then.
    pub(crate) fn end_of(&self, partition: PartitionId) -> Option<Offset> {
        self.ends.as_ref().map(|ends| offset_of(ends, partition).unwrap_or(Offset::ZERO))
    }

    /// Progress up to `next` is durable. Returns false if the claim is stale.
    pub(super) fn committed(&mut self, claim: Claim, next: Offset, now: Instant) -> bool {
        self.unfinished = None;
        let Some(owned) = self.get_mut(claim) else { return false };
        owned.committed = (next, now);
        owned.end_reached |= owned.end.is_some_and(|end| next >= end);
        true
    }

    /// A blocked group was released, so `until_end` has records to wait for again.
    pub(super) fn reopen(&mut self, partition: PartitionId) {
        if let Some(owned) = self.owned.get_mut(&partition) {
            owned.end_reached = false;
        }
    }

    /// Whether the last check found an unfinished partition, and no claim, commit or release has followed.
    #[inline]
    pub(super) const fn is_known_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Whether every owned partition has reached its end. `is_idle`: all admitted records are terminal or
    /// blocked.
    pub(super) fn is_at_end(&mut self, is_idle: impl FnOnce() -> bool) -> bool {
        if self.owned.is_empty() || !self.pending.is_empty() {
            return false;
        }
        if is_idle() {
            // The flag stays set, so that records beyond the end do not delay the shutdown.
            for owned in self.owned.values_mut() {
                owned.end_reached |= owned.end.is_some_and(|end| owned.admitted >= end);
            }
        }
        // A draining partition is finished by its next owner.
        let is_unfinished = |owned: &&Owned| !owned.end_reached || owned.draining;
        let known = self.unfinished.and_then(|id| self.owned.get(&id)).filter(is_unfinished);
        let unfinished = known.or_else(|| self.owned.values().find(is_unfinished));
        self.unfinished = unfinished.map(|owned| owned.claim.partition);
        self.unfinished.is_none()
    }

    /// Whether every owned partition has admitted the records below its end.
    pub(super) fn is_read_to_end(&self) -> bool {
        self.owned.values().all(|owned| owned.end.is_some_and(|end| owned.admitted >= end))
    }

    /// The ends of the non-empty partitions that other members own.
    pub(super) fn ends_of_others(&self) -> Option<Vec<(PartitionId, Offset)>> {
        let all = (0..).zip(self.ends.as_ref()?).flat_map(|(log, ends)| {
            let id = move |number| PartitionId::new(LogId::new(log), Partition::new(number));
            (0..).map(id).zip(ends.iter().copied())
        });
        Some(all.filter(|(id, end)| *end > Offset::ZERO && !self.owned.contains_key(id)).collect())
    }

    fn get_mut(&mut self, claim: Claim) -> Option<&mut Owned> {
        self.owned.get_mut(&claim.partition).filter(|owned| owned.claim == claim)
    }
}

fn offset_of(offsets: &[Vec<Offset>], partition: PartitionId) -> Option<Offset> {
    offsets.get(partition.log.get() as usize)?.get(partition.partition.get() as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::{CLAIM, PARTITION, key, next_claim};

    #[test]
    fn a_partition_assigned_again_during_a_cancelled_claim_is_claimed_again() {
        let mut assignment = Assignment::new();
        assignment.assign(PARTITION);
        assert!(!assignment.cancel_claim(PARTITION) && !assignment.is_pending(PARTITION));
        assignment.assign(PARTITION);
        assert_eq!(assignment.start_claims(|_| 1), [(PARTITION, 1)]);
        assert!(assignment.cancel_claim(PARTITION));
        assignment.assign(PARTITION);
        assert!(!assignment.wants(PARTITION) && assignment.start_claims(|_| 2).is_empty());
        assert_eq!(assignment.finish_claim(PARTITION), Intent::Restart);
        assert_eq!(assignment.start_claims(|_| 2), [(PARTITION, 2)]);
        assert_eq!(assignment.finish_claim(PARTITION), Intent::Keep);
    }

    #[test]
    fn stale_and_draining_claims_admit_nothing() {
        let mut assignment = Assignment::<()>::new();
        assignment.own(next_claim(), key(), Offset::ZERO, Instant::now());
        assert!(
            !assignment.admit(CLAIM, Offset::new(5), Instant::now())
                && assignment.is_cancelled(CLAIM)
        );
        assert!(assignment.admit(next_claim(), Offset::new(3), Instant::now()));
        assignment.start_drain(PARTITION);
        assert!(!assignment.admit(next_claim(), Offset::new(9), Instant::now()));
        assert_eq!(assignment.admitted(PARTITION), Some(Offset::new(3)));
    }

    #[test]
    fn the_end_is_reached_by_a_commit_or_when_only_blocked_records_remain() {
        let (mut assignment, end) = (Assignment::<()>::new(), Offset::new(4));
        assignment.set_ends(vec![vec![end, Offset::ZERO, end]]);
        assignment.own(CLAIM, key(), Offset::ZERO, Instant::now());
        assert!(!assignment.is_at_end(|| true));
        assignment.admit(CLAIM, end, Instant::now());
        assert!(!assignment.is_at_end(|| false) && assignment.is_at_end(|| true));
        assignment.reopen(PARTITION);
        assert!(!assignment.is_at_end(|| false));
        assert!(assignment.committed(CLAIM, end, Instant::now()) && assignment.is_at_end(|| false));
        let third = PartitionId::new(PARTITION.log, Partition::new(2));
        assert_eq!(assignment.ends_of_others(), Some(vec![(third, end)]));
    }
}
