//! Redrives dead letters: schedules them before the newer records of their groups, and records the results.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Instant;

use super::{
    DeadLetterState, Moved, Origin, OwnedIndex, RedriveTurn, index_id, index_mut, log_of, scopes,
    source_of,
};
use crate::consumer::attempt::Ended;
use crate::consumer::state::barriers::{EarlierLetters, Obstacle, Waiter};
use crate::dead_letter::{ControlRecord, Earlier, Group, Letter, Loss, Offer, RedriveScan};
use crate::executor::{
    GroupExecutor, GroupState, Hold, Next, Revoke, Scope, Turn, TurnId, Verdict,
};
use crate::log::Chunk;
use crate::observe::TurnEnd;
use crate::store::Key;
use crate::types::{
    Budget, Claim, LetterKind, LogId, Offset, OneOrMany, Partition, PartitionId, Ranges, Record,
    Stored,
};

/// The read-ahead for redrives, outside the consumer's budget. Each job may exceed it by one read.
const READ_AHEAD_MAX: Budget = Budget::new(4096, 4 << 20);

/// A scan over the dead letters of one index.
#[derive(Debug)]
pub(crate) struct RedriveJob {
    pub(crate) claim: Claim,
    pub(crate) log: usize,
    /// The partition in the dead-letter log.
    pub(crate) partition: Partition,
    pub(crate) scan: RedriveScan,
    pub(crate) key: Arc<Key>,
    /// Read after the end of the scan was fixed, once a letter needs it.
    pub(crate) earlier: EarlierLetters,
    /// The other partitions of the keys that resizes have moved, by the offset of a letter in the last read.
    pub(crate) moved: HashMap<Offset, Vec<Partition>>,
    /// Its groups that had an open turn at the last check.
    busy: Vec<Scope>,
    groups: usize,
    /// None has one any more, so the end of the scan is fixed.
    sealed: bool,
}

/// Control records to write, and the groups that resume once they are stored.
#[derive(Debug)]
pub(crate) struct ControlWrite {
    pub(crate) claim: Claim,
    pub(crate) log: usize,
    pub(crate) key: Arc<Key>,
    /// The partition in the dead-letter log.
    pub(crate) partition: Partition,
    pub(crate) records: Vec<ControlRecord>,
    resumed: Vec<Group>,
}

/// What the end of a redrive turn changed.
#[derive(Default)]
pub(crate) struct RedriveEnd {
    pub(crate) done: bool,
    /// The record at this source offset was discarded or skipped.
    pub(crate) dropped: Option<(Claim, Offset, Group)>,
    /// The record failed again, and stays in its log as this kind.
    pub(crate) stays: Option<LetterKind>,
    /// The record's own group and those that it had reserved, if any.
    pub(crate) regrouped: Vec<Scope>,
    /// The last redrive turn of this draining claim has ended.
    pub(crate) drained: Option<Claim>,
}

impl DeadLetterState {
    /// Starts the next requested redrive. Returns it with its groups, which must be held from now on.
    ///
    /// A source partition has one scan at a time. A group may have dead letters in two logs, and the second
    /// scan must see what the first has scheduled.
    pub(crate) fn begin_redrive(&mut self) -> Option<(RedriveJob, Vec<Scope>)> {
        let scanning = self.indexes.values().filter(|owned| owned.scanning);
        let scanning: Vec<_> = scanning.map(|owned| owned.claim.partition).collect();
        self.indexes.iter_mut().find_map(|(id, owned)| {
            if scanning.contains(&owned.claim.partition) {
                return None;
            }
            let (scan, groups) = owned.index.begin_scan()?;
            owned.scanning = true;
            let (claim, log, partition) = (owned.claim, log_of(*id), owned.partition);
            let groups: Vec<_> = scopes(claim.partition, groups).collect();
            let (key, busy) = (Arc::clone(&owned.index.key), groups.clone());
            Some((
                RedriveJob {
                    claim,
                    log,
                    partition,
                    scan,
                    key,
                    earlier: EarlierLetters::default(),
                    moved: HashMap::new(),
                    groups: busy.len(),
                    busy,
                    sealed: false,
                },
                groups,
            ))
        })
    }

    /// Whether the job may read: there is room, and none of its groups has an open turn. Those that have one wait for
    /// a later job, unless nothing else can be redriven. `None` if the claim has ended.
    pub(crate) fn is_ready(
        &mut self,
        job: &mut RedriveJob,
        executor: &dyn GroupExecutor,
    ) -> Option<bool> {
        let owned = index_mut(&mut self.indexes, job.log, job.claim)?;
        job.busy.retain(|scope| {
            // Records that an earlier scan of any log has scheduled go first.
            let is_scheduled = |log| {
                let partition = index_id(log, scope.partition);
                self.redrive.explain(&Scope { partition, key: scope.key.clone() }).is_some()
            };
            let is_open = |state| matches!(state, GroupState::Running | GroupState::Shut);
            self.in_doubt.contains_key(scope)
                || (0..self.logs.len()).any(is_scheduled)
                || executor.explain(scope).is_some_and(|explain| is_open(explain.state))
        });
        if job.busy.len() < job.groups || owned.index.has_requests() {
            // A turn that hangs must delay no other group.
            job.busy.drain(..).for_each(|scope| owned.index.leave_scan(&scope.key));
        }
        if !job.busy.is_empty() {
            self.awaits_turns = true;
            return Some(false);
        }
        if !std::mem::replace(&mut job.sealed, true) {
            job.scan.to = owned.index.scan_end();
            owned.unwritten.extend(owned.index.extensions(job.claim.epoch));
        }
        let has_room = self.has_room(1);
        self.awaits_room |= !has_room;
        Some(has_room)
    }

    /// Whether a waiting job should check again. A job that must still wait registers again.
    #[inline]
    pub(crate) fn take_job_wake_up(&mut self) -> bool {
        // Waiting for half of the read-ahead avoids a wake-up per record.
        let room = self.awaits_room && self.has_room(2);
        self.awaits_room &= !room;
        std::mem::take(&mut self.turns_ended) || room
    }

    /// A turn of either executor has ended, which a redrive job may be waiting for.
    #[inline]
    pub(crate) fn note_turn_ended(&mut self) {
        self.turns_ended |= std::mem::take(&mut self.awaits_turns);
    }

    fn has_room(&self, divisor: u64) -> bool {
        let held = self.redrive.load().held;
        held.records < READ_AHEAD_MAX.records / divisor
            && held.bytes < READ_AHEAD_MAX.bytes / divisor
    }

    /// Schedules the dead letters that the job has read, with their offsets. Returns false if the claim has ended.
    /// `rekeyed` has the records that must run with their present ordering key, by the offset of their letter.
    pub(crate) fn schedule(
        &mut self,
        job: &RedriveJob,
        letters: Vec<(Offset, Letter)>,
        mut rekeyed: HashMap<Offset, Record>,
        now: Instant,
        mut discarded: impl FnMut(&Stored),
    ) -> bool {
        let Some(owned) = index_mut(&mut self.indexes, job.log, job.claim) else { return false };
        let mut records = Vec::with_capacity(letters.len());
        for (at, letter) in letters {
            let (own, routing) = (job.claim.partition.partition, letter.stored.routing);
            if letter.may_follow_others()
                && job.earlier.wait(own, routing, &letter.stored.key().cloned()).is_some()
            {
                owned.index.postpone(at, &letter, now);
            }
            match owned.index.offer(at, &letter) {
                Offer::Pass => {}
                Offer::Dropped => discarded(&letter.stored),
                Offer::Run { payload } => {
                    // A record can be redriven several times, but an executor accepts each offset once.
                    let (number, Stored { offset, sequence, .. }) =
                        (owned.next_number, &letter.stored);
                    // A barrier keeps a held group from running elsewhere.
                    let moved = job.moved.get(&at).filter(|_| owned.index.is_passed(at, &letter));
                    let mut origin = Origin {
                        moved: moved
                            .map(|it| Box::new(Moved { partitions: it.clone(), since: now })),
                        offset: *offset,
                        sequence: *sequence,
                        letter: at,
                        group: letter.stored.key().cloned(),
                        new_group: None,
                    };
                    let mut stored = Stored { offset: number, ..letter.stored };
                    if !rekeyed.is_empty()
                        && let Some(record) = rekeyed.remove(&origin.letter)
                    {
                        origin.new_group =
                            (record.key() != stored.key()).then(|| record.key().cloned());
                        stored.record = record.with_key(stored.key().cloned());
                    } else if let Some(payload) = payload {
                        stored.record = stored.record.with_payload(payload);
                    }
                    owned.redriving.insert(number, origin);
                    owned.next_number = number.after();
                    records.push(stored);
                }
            }
        }
        let id = index_id(job.log, job.claim.partition);
        let chunk = Chunk { partition: id.partition, records, next: owned.next_number };
        self.redrive.admit(Claim { partition: id, ..job.claim }, chunk, now);
        true
    }

    /// The source logs that have postponed redrives.
    pub(crate) fn postponing_logs(&self) -> BTreeSet<LogId> {
        let postponing = self.indexes.values().filter(|owned| owned.index.has_postponed());
        postponing.map(|owned| owned.claim.partition.log).collect()
    }

    /// Requests the postponed redrives of a source log that need not wait any more. Returns their groups, and the
    /// groups that have begun to wait for letters that no command covers.
    pub(crate) fn resume(
        &mut self,
        log: LogId,
        earlier: &EarlierLetters,
    ) -> (Vec<Scope>, Vec<(Scope, Waiter)>) {
        let (mut resumed, mut stuck) = (Vec::new(), Vec::new());
        for owned in self.indexes.values_mut().filter(|it| it.claim.partition.log == log) {
            let partition = owned.claim.partition;
            let groups = owned.index.resume(|group, postponed| {
                let Some(wait) = earlier.wait(partition.partition, postponed.routing, group) else {
                    return false;
                };
                let is_stuck = wait.obstacle == Obstacle::Parked;
                if !std::mem::replace(&mut postponed.is_stuck, is_stuck) && is_stuck {
                    let waiter = Waiter { offset: postponed.source, since: postponed.since, wait };
                    stuck.push((Scope { partition, key: group.clone() }, waiter));
                }
                true
            });
            resumed.extend(scopes(partition, groups));
            let groups = owned.index.resume_following(|group, routing| {
                match earlier.wait(partition.partition, routing, group).map(|it| it.obstacle) {
                    None if earlier.knows(routing) => Earlier::Free,
                    Some(Obstacle::Redriving) => Earlier::Redriving,
                    _ => Earlier::Held,
                }
            });
            resumed.extend(scopes(partition, groups));
        }
        (resumed, stuck)
    }

    /// What the job's redrives lose now that their log starts at `earliest`.
    pub(crate) fn lost_by(&mut self, job: &RedriveJob, earliest: Offset) -> Option<Loss> {
        let owned = index_mut(&mut self.indexes, job.log, job.claim)?;
        Loss::of(owned.index.oldest_unread(), |at| at < earliest)
    }

    /// The job has read all its dead letters.
    pub(crate) fn end_scan(&mut self, job: &RedriveJob) {
        if let Some(owned) = index_mut(&mut self.indexes, job.log, job.claim) {
            owned.index.end_scan(job.scan);
            owned.scanning = false;
        }
    }

    /// The next redrive turn, with the record's original position.
    pub(crate) fn next(&mut self, now: Instant) -> Next {
        if self.unread.iter().any(|it| it.is_any()) {
            // The listener wakes the workers.
            return Next::Idle { until: None };
        }
        loop {
            let turn = match self.redrive.next(now) {
                Next::Run(turn) => turn,
                Next::Divert(turn) => {
                    // An earlier record of the group failed again, so this one stays in the log.
                    if let Some(owned) = self.indexes.get_mut(&turn.partition()) {
                        owned.redriving.remove(&turn.offset());
                    }
                    self.redrive.complete(turn.id(), Verdict::done(1), now);
                    self.note_turn_ended();
                    self.clear_hold_if_empty(turn.partition(), turn.group().cloned());
                    continue;
                }
                Next::Idle { until } => return Next::Idle { until },
                // The redrive executor keeps every body, and has no progress limit.
                Next::Load { .. } | Next::Commit(_) => return Next::Idle { until: None },
            };
            let (index_id, number, epoch) = (turn.partition(), turn.offset(), turn.epoch());
            let owned = self.indexes.get(&index_id);
            let origin =
                owned.and_then(|it| Some((it.redriving.get(&number)?.clone(), it.applied)));
            let Some((Origin { offset, sequence, letter, group, new_group, .. }, heard)) = origin
            else {
                // The partition was released.
                self.redrive.complete(turn.id(), Verdict::done(1), now);
                self.note_turn_ended();
                continue;
            };
            let mut stored = Stored { offset, sequence, ..turn.record().clone() };
            if let Some(key) = new_group {
                stored.record = stored.record.with_key(key.clone());
                let scope = Scope { partition: source_of(index_id), key };
                self.regrouped.entry((index_id, number)).or_insert_with(|| vec![scope]);
            }
            let id = TurnId { index: turn.id().index | Turn::REDRIVEN, ..turn.id() };
            self.redrive_turns.insert(
                id,
                RedriveTurn { index_id, epoch, group, letter, number, heard, is_replaced: false },
            );
            let claim = Claim { partition: source_of(index_id), epoch };
            let attempt = turn.attempt().try_into().unwrap_or(NonZeroU32::MIN);
            return Next::Run(Turn::new(id, claim, attempt, OneOrMany::One(stored)));
        }
    }

    /// Whether a command has dropped or replaced the record since it was scheduled. If so, cancel the turn.
    pub(crate) fn withdraw(&mut self, turn: &Turn) -> bool {
        let Some(open) = self.redrive_turns.get_mut(&turn.id()) else { return false };
        let Some(OwnedIndex { index, .. }) = self.indexes.get(&open.index_id) else { return false };
        let scheduled = turn.record().record.payload();
        open.is_replaced = index.payload(open.letter).is_some_and(|new| new.as_ref() != scheduled);
        open.is_replaced || index.is_dropped(open.letter, &open.group)
    }

    /// Ends a redrive turn. `None` if the turn is unknown.
    pub(crate) fn end_turn(&mut self, ended: &Ended, now: Instant) -> Option<RedriveEnd> {
        let RedriveTurn { index_id, epoch, group, letter, number, heard, is_replaced } =
            self.redrive_turns.remove(&ended.id)?;
        let id = TurnId { index: ended.id.index & !Turn::REDRIVEN, ..ended.id };
        let (mut end, mut verdict) = (RedriveEnd::default(), ended.verdict);
        let Some(owned) = self.indexes.get_mut(&index_id).filter(|it| it.claim.epoch == epoch)
        else {
            // The index of a newer claim still has the dead letter, so it runs again.
            self.redrive.complete(id, verdict, now);
            return Some(end);
        };
        if !self.regrouped.is_empty()
            && let Some(reserved) = self.regrouped.remove(&(index_id, number))
        {
            end.regrouped = reserved;
            end.regrouped.push(Scope { partition: source_of(index_id), key: group.clone() });
        }
        let is_done = ended.end == TurnEnd::Done;
        let is_finished = is_done || owned.index.is_dropped(letter, &group);
        let is_interrupted = !is_finished && (is_replaced || ended.exhausted.is_some());
        if (is_finished || is_interrupted)
            && let Some(origin) = owned.redriving.remove(&number)
        {
            verdict = Verdict::done(1);
            if is_finished {
                owned.index.done(letter, &group, origin.offset);
                end.done = is_done;
                end.dropped = (!is_done).then_some((owned.claim, origin.offset, origin.group));
            } else if let Some(exhausted) = &ended.exhausted {
                let (kind, record) =
                    owned.index.fail(letter, &group, exhausted.cause.attempts, heard);
                owned.unwritten.push(record);
                end.stays = Some(kind);
            } else {
                // The new payload may have another ordering key, which a scan finds outside the lock.
                owned.index.restart(letter, &group);
            }
        }
        if is_interrupted {
            // Makes `next` drop the group's other scheduled records.
            let scope = Scope { partition: index_id, key: group.clone() };
            self.redrive.hold(&scope, Some(Hold::Parked));
        }
        let drained = self.redrive.complete(id, verdict, now).drained;
        end.drained = drained.map(|it| Claim { partition: source_of(it.partition), ..it });
        if is_interrupted {
            self.clear_hold_if_empty(index_id, group);
        }
        Some(end)
    }

    fn clear_hold_if_empty(&mut self, index_id: PartitionId, key: Group) {
        let scope = Scope { partition: index_id, key };
        if self.redrive.explain(&scope).is_none() {
            self.redrive.hold(&scope, None);
        }
    }

    /// Starts no more redrive turns of the claim, and returns how many are open.
    pub(crate) fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        let ids = (0..self.logs.len()).map(|log| index_id(log, claim.partition));
        let owned = ids.filter(|id| self.indexes.contains_key(id));
        let open = owned.map(|partition| self.redrive.revoke(Claim { partition, ..claim }, how));
        open.sum::<usize>() + self.turns_reserving(claim.partition)
    }

    /// Whether any record is scheduled.
    pub(crate) fn has_scheduled(&self) -> bool {
        self.redrive.load().held.records > 0
    }

    pub(crate) fn open_turns(&self) -> usize {
        self.redrive.load().open
    }

    /// Takes the control records to write. An index yields no more until
    /// [`resume_flush`](Self::resume_flush), unless this is the `last` write before a release.
    pub(crate) fn take_control_writes(&mut self, last: bool) -> Vec<ControlWrite> {
        let indexes = self.indexes.iter_mut().filter(|(_, owned)| last || !owned.flushing);
        let writes = indexes.filter_map(|(id, owned)| {
            let mut records = std::mem::take(&mut owned.unwritten);
            if last && owned.resumed && (owned.index.is_busy() || owned.index.has_postponed()) {
                // Tells the next owner that the redrive has not crashed this one.
                let (letters, epoch) = (Ranges::default(), owned.claim.epoch);
                records.push(ControlRecord::Finished { letters, epoch });
            }
            let unwritten = owned.index.take_unwritten();
            if records.is_empty() && unwritten.is_none() {
                return None;
            }
            let (finished, resumed) = unwritten.unwrap_or_default();
            records.extend(finished);
            owned.flushing |= !last;
            let (claim, log, partition) = (owned.claim, log_of(*id), owned.partition);
            let key = Arc::clone(&owned.index.key);
            Some(ControlWrite { claim, log, key, partition, records, resumed })
        });
        writes.collect()
    }

    pub(crate) fn resume_flush(&mut self, log: usize, claim: Claim) {
        if let Some(owned) = index_mut(&mut self.indexes, log, claim) {
            owned.flushing = false;
        }
    }

    /// Queues the records of a write again, because they may not be stored.
    pub(crate) fn retry_control_write(&mut self, write: ControlWrite) {
        if let Some(owned) = index_mut(&mut self.indexes, write.log, write.claim) {
            let mut records = owned.index.put_back(write.records, write.resumed);
            records.append(&mut owned.unwritten);
            owned.unwritten = records;
        }
    }

    /// The write is durable. Returns the groups that resume, or `None` if the claim has ended.
    pub(crate) fn finish_control_write(&mut self, write: ControlWrite) -> Option<Vec<Scope>> {
        index_mut(&mut self.indexes, write.log, write.claim)?.index.finish_redrive(&write.resumed);
        Some(scopes(write.claim.partition, write.resumed).collect())
    }
}
