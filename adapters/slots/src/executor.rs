//! The [`GroupExecutor`] implementation.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

use procession_core::{
    AbsentKey, Budget, Chunk, Claim, Completed, Explain, GroupExecutor, GroupState, Hold, Load,
    Next, Offset, PartitionId, Progress, Revoke, Scope, TurnId, Verdict,
};
use siphasher::sip::SipHasher13;

use crate::SlotsOptions;
use crate::batch::{Batch, Bounds};
use crate::partition::{Live, Partition, Wait};
use crate::row::{GroupIndex, Row};
use crate::turns::Turns;

/// A [`GroupExecutor`] with a fixed number of serial slots and batches that are acknowledged as a
/// whole. See the [crate documentation](crate) for its behaviour and cost.
///
/// # Ordering
/// As with every executor, the records of one scope run in order, one turn at a time, across
/// retries, batches and claims. Groups that share a slot also run one at a time, in the arrival
/// order of their next records.
pub struct Slots {
    pub(crate) options: SlotsOptions,
    pub(crate) hasher: SipHasher13,
    pub(crate) partitions: Vec<Partition>,
    index: HashMap<PartitionId, usize>,
    pub(crate) row: Row,
    /// Groups whose heads back off, the earliest first.
    pub(crate) alarms: BTreeSet<(Instant, GroupIndex)>,
    pub(crate) turns: Turns,
    /// Partitions with a finished batch whose commit has not been requested.
    pub(crate) finished: VecDeque<usize>,
    /// Partitions with a new batch whose window has not been announced.
    pub(crate) begun: VecDeque<usize>,
    /// Claims among which the budget is shared: those that are not draining.
    pub(crate) sharing: u64,
    pub(crate) held: Budget,
    /// Groups with a waiting record or an open turn.
    pub(crate) groups: usize,
    /// Records that ever came.
    pub(crate) arrivals: u64,
    /// The latest `now`, for calls that take none.
    pub(crate) now: Option<Instant>,
}

impl Slots {
    /// Creates an executor with no claimed partitions.
    #[must_use]
    pub fn new(options: SlotsOptions) -> Self {
        let (k0, k1) = options.seed.unwrap_or_else(|| {
            let random = RandomState::new();
            (random.hash_one(0), random.hash_one(1))
        });
        let mut row = Row::default();
        if options.shared {
            row.extend(options.slots);
        }
        Self {
            options,
            hasher: SipHasher13::new_with_keys(k0, k1),
            partitions: Vec::new(),
            index: HashMap::new(),
            row,
            alarms: BTreeSet::new(),
            turns: Turns::default(),
            finished: VecDeque::new(),
            begun: VecDeque::new(),
            sharing: 0,
            held: Budget::ZERO,
            groups: 0,
            arrivals: 0,
            now: None,
        }
    }

    pub(crate) fn bounds(&self) -> Bounds {
        let SlotsOptions { slots, batch_min, batch_max: max, batch_within: within, .. } =
            self.options;
        Bounds { min: batch_min.unwrap_or_else(|| max.min(slots.into())), max, within }
    }

    fn tell(&mut self, now: Instant) {
        self.now = self.now.max(Some(now));
    }

    /// The number of a partition, which stays its own.
    fn partition(&mut self, id: PartitionId) -> usize {
        let Self { index, partitions, row, options, .. } = self;
        *index.entry(id).or_insert_with(|| {
            let first_slot = if options.shared { 0 } else { row.extend(options.slots) };
            partitions.push(Partition::new(id, first_slot));
            partitions.len() - 1
        })
    }

    /// The partition of a claim that is neither fenced nor superseded.
    fn find(&self, claim: Claim) -> Option<usize> {
        let partition = *self.index.get(&claim.partition)?;
        let live = self.partitions[partition].live.as_ref()?;
        (live.claim == claim).then_some(partition)
    }
}

impl Default for Slots {
    fn default() -> Self {
        Self::new(SlotsOptions::new())
    }
}

impl GroupExecutor for Slots {
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        self.tell(now);
        let partition = self.partition(claim.partition);
        if let Some(live) = &self.partitions[partition].live {
            if live.claim.epoch >= claim.epoch {
                return;
            }
            self.fence(partition, now);
        }
        let batch = Batch::new(self.options.slots, self.bounds());
        self.partitions[partition].live = Some(Live::new(claim, progress, batch));
        self.sharing += 1;
        self.begun.push_back(partition);
    }

    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        self.tell(now);
        if let Some(partition) = self.find(claim) {
            self.take_in(partition, chunk, now);
        }
    }

    fn next(&mut self, now: Instant) -> Next {
        self.tell(now);
        self.end_back_offs(now);
        if let Some(claim) = self.next_finished() {
            return Next::Commit(claim);
        }
        match self.row.start() {
            Some(group) => self.start(group, now),
            None => Next::Idle { until: self.alarms.first().map(|(at, _)| *at) },
        }
    }

    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        self.tell(now);
        let Some(turn) = self.turns.close(id) else { return Completed::default() };
        self.end(&turn, verdict, now)
    }

    /// Nothing is ever asked for: every body is kept until its record is terminal.
    fn gone(&mut self, _claim: Claim, _offset: Offset, _now: Instant) -> Completed {
        Completed::default()
    }

    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        let partition = self.partition(scope.partition);
        self.hold_scope(partition, scope.key.as_ref(), how);
    }

    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        let (Some(partition), Some(now)) = (self.find(claim), self.now) else { return 0 };
        match how {
            Revoke::Drain => self.drain(partition, now),
            // Whatever else there will be: a claim that is forgotten does no harm.
            _ => self.fence(partition, now),
        }
    }

    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        let partition = self.find(claim)?;
        let live = self.partitions[partition].live.as_ref()?;
        let progress = live.window.snapshot();
        (progress != live.committed).then_some(progress)
    }

    fn committed(&mut self, claim: Claim, progress: &Progress) {
        if let (Some(partition), Some(now)) = (self.find(claim), self.now) {
            self.acknowledge(partition, progress, now);
        }
    }

    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.next_begun()
    }

    /// Its progress has no limit.
    fn is_full(&self, _claim: Claim) -> bool {
        false
    }

    fn explain(&self, scope: &Scope) -> Option<Explain> {
        let partition = &self.partitions[*self.index.get(&scope.partition)?];
        let name = self.name_of(scope.key.as_ref(), None)?;
        let group = &partition.groups[partition.find(&name)?];
        let (since, records) = (group.since, group.records.len());
        let turn = group.turn.and_then(|turn| self.turns.get(turn));
        let Some(head) = group.records.front() else {
            // What is left of it is an old turn.
            let turn = turn?;
            let (offset, attempt) = (turn.offset, turn.attempt);
            return Some(Explain::new(turn.claim, offset, GroupState::Shut, since, attempt, 0));
        };
        let state = match (turn, partition.hold_of(&name), group.wait) {
            (Some(turn), ..) if turn.zombie => GroupState::Shut,
            (Some(_), ..) => GroupState::Running,
            (None, Some(hold), _) => GroupState::Held(hold),
            (None, None, Wait::Until(until)) => GroupState::BackingOff { until },
            (None, None, Wait::Aside) => GroupState::Committing,
            (None, None, Wait::InSlot(_)) => GroupState::Ready,
        };
        let attempts = group.attempts + u32::from(state == GroupState::Running);
        let claim = partition.live.as_ref()?.claim;
        Some(Explain::new(claim, head.stored.offset, state, since, attempts, records))
    }

    fn load(&self) -> Load {
        Load { groups: self.groups, open: self.turns.len(), held: self.held }
    }

    fn held(&self, claim: Claim) -> Option<Budget> {
        Some(self.partitions[self.find(claim)?].live.as_ref()?.held)
    }

    fn absent_key(&self) -> Option<AbsentKey> {
        Some(self.options.absent_key)
    }

    fn defer(&mut self, id: TurnId) {
        if let Some(at) = self.turns.defer(id) {
            self.row.free(self.partitions[at.partition].groups[at.group].slot);
        }
    }

    fn read_past_failures(&mut self, claim: Claim) {
        if let Some(partition) = self.find(claim) {
            self.carry_over(partition);
        }
    }

    fn cancel_back_off(&mut self, scope: &Scope) {
        let partition = self.partition(scope.partition);
        let name = self.name_of(scope.key.as_ref(), None);
        let group = name.and_then(|name| self.partitions[partition].find(&name));
        if let (Some(group), Some(now)) = (group, self.now) {
            self.partitions[partition].groups[group].not_before = None;
            self.settle(GroupIndex { partition, group }, now);
        }
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Not the groups: there may be many, and the seed of their hash is a secret.
        f.debug_struct("Slots").field("load", &self.load()).finish_non_exhaustive()
    }
}
