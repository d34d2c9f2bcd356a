//! Tracks the records that wait for another partition after a resize.
//!
//! ```text
//!  chunk ─> queue ─(Log::barriers)─> table and executor ─> turn ─┬─> runs
//!                                                                └─> its group waits ─(a new view)─> executor
//! ```

mod earlier;
mod moved;
mod restored;
mod splits;
mod table;
mod view;

pub(crate) use earlier::EarlierLetters;
pub(crate) use moved::Moved;
pub(crate) use splits::{Parked, Sighting, Splits};
pub(crate) use table::Applies;
pub(crate) use view::{Obstacle, View, Wait};

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use self::restored::Restored;
use self::table::Table;
use crate::dead_letter::Group;
use crate::executor::{Scope, Turn};
use crate::log::Chunk;
use crate::resize::{Barrier, Predecessor};
use crate::runtime::later;
use crate::sorted_map::SortedMap;
use crate::types::{
    Claim, GroupKey, LetterKind, LogId, Offset, Partition, PartitionId, RoutingEpoch,
};

/// A wait of this length is reported, and again each time it has doubled.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(30);

/// From this many groups that wait for parked records, their successors are parked too. Fewer can be isolated.
const WAITERS_TO_PARK: usize = 32;

/// Empty, and skipped on the hot path, unless a log has reported barriers.
#[derive(Default)]
pub(crate) struct Barriers {
    claims: SortedMap<PartitionId, Claimed>,
    /// The partitions that barriers refer to, whichever member owns them.
    sources: SortedMap<PartitionId, Source>,
    /// Increases when this member changes what a view would show.
    generation: u64,
    /// Views of earlier generations are from before a live seek.
    valid_from: u64,
    /// The most [removals](Predecessor::Removed) that a barrier has named, by the partition that it refers to.
    removals: SortedMap<PartitionId, u64>,
    /// The newest routing epoch that a queued record has had.
    routing: SortedMap<LogId, RoutingEpoch>,
    /// Empty unless the consumer has `on_claim`.
    restored: SortedMap<PartitionId, Restored>,
    /// The view of a partition that has not been read.
    unknown: View,
}

struct Claimed {
    claim: Claim,
    /// Records whose barriers are not known yet. The claim's credit bounds them.
    queued: Option<Chunk>,
    /// Every record from here on goes through the queue.
    queued_from: Option<Offset>,
    table: Table,
    waiting: BTreeMap<Group, Waiter>,
    /// Records that may pass their barriers into a dead-letter log, but not to the handler.
    to_park: BTreeSet<Offset>,
    /// More groups lag than can be isolated.
    is_crowded: bool,
}

/// A group that waits at a barrier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub(crate) offset: Offset,
    pub(crate) since: Instant,
    pub(crate) wait: Wait,
}

#[derive(Default)]
struct Source {
    view: View,
    /// The number of groups that wait for it.
    waiters: usize,
    /// The generation at which the view was requested.
    generation: Option<u64>,
    /// Since when groups have waited without any change of the view.
    unchanged_since: Option<Instant>,
    is_stalled: bool,
    /// Waits were dropped, so the next view counts as a change.
    is_outdated: bool,
    report_at: Option<Instant>,
}

impl Barriers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Whether the claim's chunks must be queued, so that none overtakes another.
    pub(super) fn queues(&self, claim: Claim) -> bool {
        self.claims.get(&claim.partition).is_some_and(|it| it.queued_from.is_some())
    }

    pub(super) fn queue(&mut self, claim: Claim, mut chunk: Chunk) {
        let log = claim.partition.log;
        if let Some(newest) = chunk.records.last().map(|it| it.routing)
            && self.routing.get(&log).is_none_or(|known| *known < newest)
        {
            // A view from before this resize may lack a redrive that does not know of it.
            self.routing.insert(log, newest);
            for (_, source) in self.sources.iter_mut().filter(|(id, _)| id.log == log) {
                (source.view, source.generation) = (View::default(), None);
            }
        }
        let claimed = self.claimed(claim);
        let first = chunk.records.first().map_or(chunk.next, |it| it.offset);
        claimed.queued_from.get_or_insert(first);
        match &mut claimed.queued {
            Some(queued) => {
                queued.records.append(&mut chunk.records);
                queued.next = queued.next.max(chunk.next);
            }
            queued => *queued = Some(chunk),
        }
    }

    /// Takes the queued records of the claims that are not `busy`.
    pub(crate) fn take_queued(&mut self, busy: impl Fn(Claim) -> bool) -> Vec<(Claim, Chunk)> {
        let idle = self.claims.values_mut().filter(|it| it.queued.is_some() && !busy(it.claim));
        idle.filter_map(|it| Some((it.claim, it.queued.take()?))).collect()
    }

    /// Whether the barriers of the admitted records from `offset` on have been added.
    pub(crate) fn knows_from(&self, claim: Claim, offset: Offset) -> bool {
        let claimed = self.claims.get(&claim.partition).filter(|it| it.claim == claim);
        claimed.and_then(|it| it.queued_from).is_some_and(|from| from <= offset)
    }

    pub(super) fn add(&mut self, claim: Claim, barriers: Vec<(Barrier, Applies)>) {
        let claimed = self.claims.get_or_insert_with(claim.partition, || Claimed::new(claim));
        for (barrier, applies) in barriers {
            let id = sibling(claim.partition, barrier.partition);
            if let Predecessor::Removed { removals, .. } = barrier.until
                && self.removals.get(&id).is_none_or(|known| *known < removals)
            {
                self.removals.insert(id, removals);
                self.generation += 1;
            }
            let source = self.sources.get(&id);
            claimed.table.add(barrier, applies, source.map_or(&self.unknown, |it| &it.view));
        }
    }

    pub(super) fn add_moved(&mut self, claim: Claim, waits: &[(GroupKey, Moved)]) {
        let claimed = self.claims.get_or_insert_with(claim.partition, || Claimed::new(claim));
        for (group, moved) in waits {
            let source = sibling(claim.partition, moved.partition);
            claimed.table.moved.add(group, *moved, view_of(&self.sources, &self.unknown, source));
        }
    }

    /// Whether any group of the log has a [doubtful](Moved::is_doubtful) wait.
    pub(super) fn has_doubts(&self, log: LogId) -> bool {
        self.claims.iter().filter(|(id, _)| id.log == log).any(|(_, claimed)| {
            claimed.waiting.keys().any(|group| claimed.table.moved.is_doubtful(group))
        })
    }

    /// The groups continue when the partitions that they wait for are next read.
    pub(super) fn drop_doubtful(&mut self, partition: PartitionId) {
        let Some(claimed) = self.claims.get_mut(&partition) else { return };
        claimed.table.moved.drop_doubtful();
        let sources: BTreeSet<_> = claimed.waiting.values().map(|it| it.wait.partition).collect();
        for source in sources {
            self.sources.get_or_insert_default(sibling(partition, source)).is_outdated = true;
        }
    }

    /// The index of the turn's first record that must wait, and for what.
    pub(super) fn first_wait(&self, turn: &Turn, is_diverted: bool) -> Option<(usize, Wait)> {
        let Claimed { table, to_park, .. } =
            self.claims.get(&turn.partition()).filter(|it| !it.table.is_empty())?;
        let view =
            |partition| view_of(&self.sources, &self.unknown, sibling(turn.partition(), partition));
        turn.records().iter().enumerate().find_map(|(index, stored)| {
            if is_diverted && to_park.contains(&stored.offset) {
                return None;
            }
            Some((index, table.wait((stored.offset, &stored.key().cloned()), view)?))
        })
    }

    /// The turn's group waits at its head. Returns true if no other group waits for that partition.
    pub(super) fn add_waiter(&mut self, turn: &Turn, wait: Wait, now: Instant) -> bool {
        let waiter = Waiter { offset: turn.offset(), since: now, wait };
        let before = self.claimed(turn.claim()).waiting.insert(turn.group().cloned(), waiter);
        if let Some(before) = before {
            leave(&mut self.sources, turn.partition(), before.wait);
        }
        enter(&mut self.sources, turn.partition(), wait)
    }

    pub(super) fn waiter(&self, scope: &Scope) -> Option<&Waiter> {
        self.claims.get(&scope.partition)?.waiting.get(&scope.key)
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = (Scope, &Waiter)> {
        self.claims.iter().flat_map(|(partition, claimed)| {
            let scope = |key: &Group| Scope { partition: *partition, key: key.clone() };
            claimed.waiting.iter().map(move |(key, waiter)| (scope(key), waiter))
        })
    }

    pub(super) fn count_in(&self, partition: PartitionId) -> usize {
        self.claims.get(&partition).map_or(0, |it| it.waiting.len())
    }

    pub(super) fn set_crowded(&mut self, partition: PartitionId, is_crowded: bool) {
        if let Some(claimed) = self.claims.get_mut(&partition) {
            claimed.is_crowded = is_crowded;
        }
    }

    /// The partitions that cannot isolate their lagging groups, some of which have long been parked elsewhere.
    pub(super) fn crowded_by_parked(&self) -> impl Iterator<Item = PartitionId> {
        self.claims.iter().filter_map(|(id, claimed)| {
            let is_parked = |Waiter { wait, .. }: &Waiter| {
                wait.obstacle == Obstacle::Parked && self.is_stalled(sibling(*id, wait.partition))
            };
            (claimed.is_crowded && claimed.waiting.values().any(is_parked)).then_some(*id)
        })
    }

    /// The partitions that groups wait for.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = PartitionId> {
        self.sources.iter().filter(|(_, source)| source.waiters > 0).map(|(id, _)| *id)
    }

    /// The generation for [`set_view`](Self::set_view) and the removals for [`View::read_after`], if any group
    /// waits for the partition.
    pub(crate) fn begin_view(&self, source: PartitionId) -> Option<(u64, Option<u64>)> {
        let begun = (self.generation, self.removals.get(&source).copied());
        self.sources.get(&source).filter(|it| it.waiters > 0).map(|_| begun)
    }

    /// Returns `None` if nothing has changed, and otherwise the groups that may continue with their heads.
    pub(super) fn set_view(
        &mut self,
        id: PartitionId,
        (view, generation): (View, u64),
        now: Instant,
    ) -> Option<Vec<(Scope, Offset)>> {
        let source = self.sources.get_mut(&id).filter(|_| generation >= self.valid_from)?;
        source.generation = Some(generation);
        if !std::mem::take(&mut source.is_outdated) && source.view == view {
            source.is_stalled = later(*source.unchanged_since.get_or_insert(now), LONG_WAIT) <= now;
            return None;
        }
        (source.view, source.unchanged_since, source.is_stalled) = (view, None, false);
        let Self { claims, sources, unknown, .. } = self;
        let mut released = Vec::new();
        for (&partition, claimed) in claims.iter_mut().filter(|(it, _)| it.log == id.log) {
            claimed.table.prune(id.partition, view_of(sources, unknown, id));
            claimed.waiting.retain(|key, waiter| {
                if waiter.wait.partition != id.partition {
                    return true;
                }
                let view = |other| view_of(sources, unknown, sibling(partition, other));
                let wait = claimed.table.wait((waiter.offset, key), view);
                match wait {
                    Some(wait) => _ = enter(sources, partition, wait),
                    None => released.push((Scope { partition, key: key.clone() }, waiter.offset)),
                }
                leave(sources, partition, waiter.wait);
                waiter.wait = wait.unwrap_or(waiter.wait);
                wait.is_some()
            });
        }
        Some(released)
    }

    /// Ends the waits for groups that are held in `id`, if there are too many. Returns those groups, their heads,
    /// and how and in which log to divert them. The view of `id` must be new.
    pub(super) fn take_to_park(
        &mut self,
        id: PartitionId,
    ) -> Vec<(Scope, Offset, (LetterKind, usize))> {
        let parked = self.waiters().filter(|(_, it)| it.wait.obstacle == Obstacle::Parked);
        let are_many = parked.take(WAITERS_TO_PARK).count() == WAITERS_TO_PARK;
        let Self { claims, sources, unknown, .. } = self;
        let mut taken = Vec::new();
        for (&partition, claimed) in claims.iter_mut() {
            if !are_many && !claimed.is_crowded {
                continue;
            }
            claimed.waiting.retain(|key, &mut Waiter { offset, wait, .. }| {
                let view = |other| view_of(sources, unknown, sibling(partition, other));
                if sibling(partition, wait.partition) != id
                    || wait.obstacle != Obstacle::Parked
                    || !claimed.table.follows_committed((offset, key), view)
                {
                    return true;
                }
                let Some(holder) = view(wait.partition).holder(wait.until, key) else {
                    return true;
                };
                claimed.to_park.insert(offset);
                taken.push((Scope { partition, key: key.clone() }, offset, holder));
                leave(sources, partition, wait);
                false
            });
        }
        taken
    }

    /// The group that has waited longest for `source`, and the number of groups that wait for it.
    pub(super) fn longest(&self, source: PartitionId) -> Option<(Scope, Waiter, usize)> {
        let waiters = self.waiters().filter(|(scope, it)| it.source(scope) == source);
        let (scope, waiter) = waiters.min_by_key(|(_, it)| (it.since, it.offset))?;
        Some((scope, *waiter, self.sources.get(&source)?.waiters))
    }

    /// The [`longest`](Self::longest) wait, if it is due to be reported.
    pub(super) fn long_wait(
        &mut self,
        id: PartitionId,
        now: Instant,
    ) -> Option<(Scope, Waiter, usize)> {
        if self.sources.get(&id)?.report_at.is_some_and(|at| now < at) {
            return None;
        }
        let longest = self.longest(id)?;
        let waited = now.saturating_duration_since(longest.1.since);
        let next = if waited < LONG_WAIT { LONG_WAIT } else { 2 * waited };
        self.sources.get_mut(&id)?.report_at = Some(later(longest.1.since, next));
        (waited >= LONG_WAIT).then_some(longest)
    }

    /// Whether the partition's view shows all that this member has stored.
    pub(super) fn is_current(&self, source: PartitionId) -> bool {
        self.sources.get(&source).is_some_and(|it| it.generation == Some(self.generation))
    }

    /// Whether groups have waited for the partition for a long time, in which it made no progress.
    pub(super) fn is_stalled(&self, source: PartitionId) -> bool {
        self.sources.get(&source).is_some_and(|it| it.is_stalled)
    }

    /// This member has changed its progress or its held groups.
    pub(super) const fn note_stored(&mut self) {
        self.generation += 1;
    }

    /// A live seek may have moved the partition back, so that its view shows too much as finished.
    pub(crate) fn forget_view(&mut self, id: PartitionId) {
        self.note_stored();
        self.valid_from = self.generation;
        if let Some(source) = self.sources.get_mut(&id) {
            (source.view, source.generation) = (View::default(), None);
        }
    }

    pub(super) fn committed(&mut self, claim: Claim, next: Offset) {
        self.note_stored();
        if let Some(claimed) = self.claims.get_mut(&claim.partition).filter(|it| it.claim == claim)
        {
            claimed.table.finished(next);
            if let Some(restored) = self.restored.get_mut(&claim.partition) {
                restored.table.finished(next);
            }
            claimed.to_park = claimed.to_park.split_off(&next);
        }
    }

    pub(super) fn release(&mut self, partition: PartitionId) {
        if !self.restored.get_mut(&partition).is_none_or(Restored::release) {
            self.restored.remove(&partition);
        }
        let Some(Claimed { waiting, .. }) = self.claims.remove(&partition) else { return };
        waiting.values().for_each(|it| leave(&mut self.sources, partition, it.wait));
        if self.claims.keys().all(|id| id.log != partition.log) {
            // The subscription may be reset while this member owns nothing of the log.
            self.sources.retain(|id, _| id.log != partition.log);
        }
    }

    fn claimed(&mut self, claim: Claim) -> &mut Claimed {
        self.claims.get_or_insert_with(claim.partition, || Claimed::new(claim))
    }
}

impl Claimed {
    fn new(claim: Claim) -> Self {
        let (table, waiting) = (Table::default(), BTreeMap::new());
        Self {
            claim,
            queued: None,
            queued_from: None,
            table,
            waiting,
            to_park: BTreeSet::new(),
            is_crowded: false,
        }
    }
}

impl Waiter {
    /// The partition that the group `scope` waits for.
    pub(super) const fn source(&self, scope: &Scope) -> PartitionId {
        sibling(scope.partition, self.wait.partition)
    }
}

type Sources = SortedMap<PartitionId, Source>;

fn view_of<'a>(sources: &'a Sources, unknown: &'a View, id: PartitionId) -> &'a View {
    sources.get(&id).map_or(unknown, |source| &source.view)
}

/// A group of `partition` starts to wait. Returns whether it is the only one that waits for that source.
fn enter(sources: &mut Sources, partition: PartitionId, wait: Wait) -> bool {
    let source = sources.get_or_insert_default(sibling(partition, wait.partition));
    source.waiters += 1;
    source.waiters == 1
}

fn leave(sources: &mut Sources, partition: PartitionId, wait: Wait) {
    let Some(source) = sources.get_mut(&sibling(partition, wait.partition)) else { return };
    source.waiters -= 1;
    if source.waiters == 0 {
        *source = Source { view: std::mem::take(&mut source.view), ..Source::default() };
    }
}

const fn sibling(of: PartitionId, partition: Partition) -> PartitionId {
    PartitionId::new(of.log, partition)
}
