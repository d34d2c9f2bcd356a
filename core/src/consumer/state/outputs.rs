//! Keeps the outputs of open turns, and queues those of finished records until they are stored.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::dead_letter::ControlWrite;
use super::rounds::Rounds;
use crate::Error;
use crate::executor::{Order, Scope, Turn, TurnId};
use crate::output::{Buffered, Emitted, Emitter, Source, Targets};
use crate::types::{Budget, Claim, GroupKey, Offset, OneOrMany, PartitionId};

/// No turn starts while a queue needs this many rounds, so that a hot key cannot make a commit take minutes.
const ROUNDS_MAX: u32 = 128;

pub(super) struct Outputs {
    targets: Arc<Targets>,
    /// No turn starts while the queues hold this much.
    limit: Budget,
    held: Budget,
    /// The rounds of an empty queue.
    no_rounds: Rounds,
    /// The partitions that have reached [`ROUNDS_MAX`].
    at_rounds_max: HashSet<PartitionId>,
    open: HashMap<TurnId, Open>,
    /// For each owned partition that has queued anything.
    queues: HashMap<PartitionId, Queue>,
    repeats: HashMap<PartitionId, Repeats>,
    /// The number of the next queued record.
    next: Mark,
    /// `next` when `until_end` found that every record is finished.
    end: Option<Mark>,
}

/// What a claim must store before its progress, or with it.
pub(crate) struct Unsent {
    pub(crate) claim: Claim,
    pub(crate) records: Vec<Emitted>,
    pub(crate) places: Vec<Place>,
}

/// What an unsent record must wait for.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    /// See [`Rounds`].
    pub(crate) round: u32,
    /// The records of a claim with the same lane keep their order.
    pub(crate) lane: Option<Mark>,
}

/// A position in the order in which records are queued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Mark(u64);

struct Open {
    emitter: Arc<Emitter>,
    claim: Claim,
    group: Option<GroupKey>,
    offsets: OneOrMany<Offset>,
}

#[derive(Default)]
struct Queue {
    records: Vec<Queued>,
    rounds: Rounds,
    /// The number of each group's records, and its lane.
    by_group: HashMap<Option<GroupKey>, (u64, Mark)>,
    /// Each is durable once the records before its mark are.
    controls: VecDeque<(Mark, ControlWrite)>,
}

struct Queued {
    mark: Mark,
    round: u32,
    emitted: Emitted,
    /// `None` for a control record of a dead-letter log.
    origin: Option<Origin>,
}

struct Origin {
    source: Source,
    group: Option<GroupKey>,
    lane: Mark,
    is_redriven: bool,
}

/// What the records of a partition must do differently when they run again. It outlasts a reclaim.
#[derive(Default)]
pub(super) struct Repeats {
    /// Records up to this offset run one per turn, because an output of a whole batch could not be attributed.
    singly_to: Option<Offset>,
    refused: BTreeMap<Offset, Refusal>,
}

#[derive(Default)]
struct Refusal {
    outputs: Vec<(Source, Error)>,
    /// The record has run since, so the next commit makes this obsolete.
    has_run: bool,
}

/// What the end of a turn has done.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Closed {
    Nothing,
    Queued,
    /// Only part of a batch is finished, and an output belongs to all of it. No record of it may count as finished.
    Undivided,
}

impl Outputs {
    pub(super) fn new(targets: Targets, limit: Budget, no_rounds: Rounds) -> Self {
        Self {
            targets: Arc::new(targets),
            limit,
            held: Budget::default(),
            no_rounds,
            at_rounds_max: HashSet::new(),
            open: HashMap::new(),
            queues: HashMap::new(),
            repeats: HashMap::new(),
            next: Mark::default(),
            end: None,
        }
    }

    /// Lets a turn emit. It may lose all records but its head.
    pub(super) fn open(&mut self, turn: &mut Turn) {
        let mut refused = Vec::new();
        if let Some(repeats) = self.repeats.get(&turn.partition()) {
            if repeats.singly_to >= Some(turn.offset()) {
                *turn = turn.clone().into_head();
            }
            let refusals = turn.records().iter().filter_map(|it| repeats.refused.get(&it.offset));
            refused.extend(refusals.flat_map(|it| &it.outputs).cloned());
            if !refused.is_empty() {
                // The handler's failure names no record of a batch, so the refused one must be the head.
                let is_refused = |offset| repeats.refused.contains_key(offset);
                let before = turn.records().iter().take_while(|it| !is_refused(&it.offset)).count();
                *turn = turn.clone().into_first(before.max(1));
            }
        }
        let emitter = Arc::new(Emitter::new(Arc::clone(&self.targets), refused));
        turn.set_emitter(Arc::clone(&emitter));
        let offsets = turn.records().iter().map(|stored| stored.offset).collect();
        let open = Open { emitter, claim: turn.claim(), group: turn.group().cloned(), offsets };
        self.open.insert(turn.id(), open);
    }

    /// Queues the outputs of the turn's first `finished` records if the consumer still `owns` its claim, and drops the
    /// others.
    pub(super) fn close(
        &mut self,
        turn: TurnId,
        finished: u32,
        owns: impl FnOnce(Claim) -> bool,
    ) -> Closed {
        let Some(Open { emitter, claim, group, offsets }) = self.open.remove(&turn) else {
            return Closed::Nothing;
        };
        let (mut outputs, offsets) = (emitter.close(), offsets.as_slice());
        if !owns(claim) {
            return Closed::Nothing;
        }
        let repeats = self.repeats.get_mut(&claim.partition);
        if let Some(refusal) = repeats.and_then(|it| it.refused.get_mut(&offsets[0])) {
            refusal.has_run = true;
        }
        if let Some(&failed) = offsets.get(finished as usize) {
            outputs.retain(|it| it.source.first < failed);
            if let Some(whole) = outputs.iter().find(|it| it.source.last >= failed) {
                self.repeats.entry(claim.partition).or_default().run_singly(whole.source.last);
                return Closed::Undivided;
            }
        }
        if outputs.is_empty() {
            return Closed::Nothing;
        }
        let group = group.as_ref().map(GroupKey::detached);
        let queue = self.queues.entry(claim.partition).or_default();
        let (count, lane) = queue.by_group.entry(group.clone()).or_insert((0, self.next));
        *count += outputs.len() as u64;
        let lane = *lane;
        for Buffered { emitted, source, .. } in outputs {
            let origin =
                Origin { source, group: group.clone(), lane, is_redriven: turn.is_redrive() };
            self.push(claim.partition, emitted, Some(origin));
        }
        Closed::Queued
    }

    /// Queues control records behind the outputs of the redrives that they finish.
    pub(super) fn push_control(&mut self, write: ControlWrite) {
        let (source, log) = (write.claim.partition, self.targets.logs.len() + write.log);
        for control in &write.records {
            self.push(source, Emitted::new(log, write.partition, control.write(&write.key)), None);
        }
        self.queues.entry(source).or_default().controls.push_back((self.next, write));
    }

    fn push(&mut self, partition: PartitionId, emitted: Emitted, origin: Option<Origin>) {
        self.held = self.held.plus(size(&emitted));
        let mut queued = Queued { mark: self.next, round: 0, emitted, origin };
        let queue = self.queues.entry(partition).or_default();
        if queue.records.is_empty() {
            queue.rounds = self.no_rounds.clone();
        }
        if queued.join(&mut queue.rounds) {
            self.at_rounds_max.insert(partition);
        }
        queue.records.push(queued);
        self.next.0 += 1;
    }

    /// A copy of the partition's queue. Until it is released, only [`stored`](Self::stored) changes these positions.
    pub(super) fn unsent(&self, claim: Claim, order: Order) -> Unsent {
        let copy = |it: &Queued| {
            let origin = it.origin.as_ref().filter(|_| order != Order::PerPartition);
            (it.emitted.clone(), Place { round: it.round, lane: origin.map(|origin| origin.lane) })
        };
        let (records, places) = self.records(claim.partition).iter().map(copy).unzip();
        Unsent { claim, records, places }
    }

    /// Removes the records at the positions that `is_stored`, and returns how many of them are outputs.
    pub(super) fn stored(
        &mut self,
        partition: PartitionId,
        is_stored: impl Fn(usize) -> bool,
    ) -> u64 {
        let Some(Queue { records, rounds, by_group, .. }) = self.queues.get_mut(&partition) else {
            return 0;
        };
        let (mut positions, mut outputs) = (0.., 0);
        for queued in records.extract_if(.., |_| positions.next().is_some_and(&is_stored)) {
            self.held = self.held.minus(size(&queued.emitted));
            let Some(Origin { group, .. }) = queued.origin else { continue };
            outputs += 1;
            match by_group.get_mut(&group) {
                Some((count @ 2.., _)) => *count -= 1,
                _ => _ = by_group.remove(&group),
            }
        }
        *rounds = self.no_rounds.clone();
        self.at_rounds_max.remove(&partition);
        for queued in &mut *records {
            if queued.join(rounds) {
                self.at_rounds_max.insert(partition);
            }
        }
        // A burst must not leave every partition with room for the whole budget.
        records.shrink_to(2 * records.len());
        by_group.shrink_to(2 * by_group.len());
        outputs
    }

    /// The next control write of the partition that is durable.
    pub(super) fn take_durable_control(&mut self, partition: PartitionId) -> Option<ControlWrite> {
        let (mark, _) = self.queues.get(&partition)?.controls.front()?;
        self.is_stored(partition, *mark).then_some(())?;
        Some(self.queues.get_mut(&partition)?.controls.pop_front()?.1)
    }

    /// The partition's progress is durable.
    pub(super) fn committed(&mut self, partition: PartitionId) {
        if let Some(repeats) = self.repeats.get_mut(&partition) {
            repeats.refused.retain(|_, refusal| !refusal.has_run);
        }
    }

    /// Notes that the records at these positions were refused, and returns what the next claim must
    /// [`restore`](Self::restore). Fails if one is a control record, which no turn could answer for.
    pub(super) fn refuse(
        &mut self,
        partition: PartitionId,
        refused: Vec<(usize, Error)>,
    ) -> Result<Repeats, Error> {
        let mut repeats = self.repeats.remove(&partition).unwrap_or_default();
        repeats.refused.values_mut().for_each(|refusal| refusal.has_run = false);
        for (position, error) in refused {
            let origin = self.records(partition).get(position).and_then(|it| it.origin.as_ref());
            let Some(&Origin { source, .. }) = origin else { return Err(error) };
            if source.first == source.last {
                repeats.refused.entry(source.first).or_default().outputs.push((source, error));
            } else {
                repeats.run_singly(source.last);
            }
        }
        Ok(repeats)
    }

    pub(super) fn restore(&mut self, partition: PartitionId, repeats: Repeats) {
        self.repeats.insert(partition, repeats);
    }

    /// Drops the queue. The next owner emits its records again.
    pub(super) fn release(&mut self, partition: PartitionId) {
        self.stored(partition, |_| true);
        self.queues.remove(&partition);
        self.repeats.remove(&partition);
        self.end = None;
    }

    /// Follows whether `until_end` has finished every record. Returns whether their outputs are stored too.
    pub(super) fn follow_end(&mut self, is_reached: bool) -> bool {
        self.end = is_reached.then(|| self.end.unwrap_or(self.next));
        self.end.is_some_and(|end| self.queues.keys().all(|it| self.is_stored(*it, end)))
    }

    pub(super) const fn awaits_end(&self) -> bool {
        self.end.is_some()
    }

    pub(super) const fn mark(&self) -> Mark {
        self.next
    }

    /// Whether the partition has nothing left from before `mark`.
    pub(super) fn is_stored(&self, partition: PartitionId, mark: Mark) -> bool {
        self.records(partition).first().is_none_or(|first| first.mark >= mark)
    }

    /// Whether an output in the queue belongs to a record that the partition's progress must cover.
    pub(super) fn needs_new_progress(&self, partition: PartitionId) -> bool {
        self.records(partition).iter().filter_map(|it| it.origin.as_ref()).any(|it| !it.is_redriven)
    }

    pub(super) const fn held(&self) -> Budget {
        self.held
    }

    pub(super) fn is_full(&self) -> bool {
        self.limit.minus(self.held).is_spent() || !self.at_rounds_max.is_empty()
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.limit.minus(self.held.plus(self.held)).is_spent() || self.is_full()
    }

    pub(super) fn count_in(&self, partition: PartitionId) -> u64 {
        self.records(partition).len() as u64
    }

    pub(super) fn count_of(&self, scope: &Scope) -> u64 {
        let queue = self.queues.get(&scope.partition);
        queue.and_then(|it| it.by_group.get(&scope.key)).map_or(0, |(count, _)| *count)
    }

    fn records(&self, partition: PartitionId) -> &[Queued] {
        self.queues.get(&partition).map_or(&[], |queue| &queue.records)
    }
}

impl Queued {
    /// Sets its round, and returns whether that reaches [`ROUNDS_MAX`].
    fn join(&mut self, rounds: &mut Rounds) -> bool {
        let group = self.origin.as_ref().and_then(|origin| origin.group.as_ref());
        self.round = rounds.add(group, &self.emitted);
        self.round + 1 >= ROUNDS_MAX
    }
}

impl Repeats {
    fn run_singly(&mut self, to: Offset) {
        self.singly_to = self.singly_to.max(Some(to));
    }
}

fn size(emitted: &Emitted) -> Budget {
    Budget::new(1, emitted.record.size_bytes() as u64)
}
