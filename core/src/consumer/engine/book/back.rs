//! The way back: letters that were ordered are read, run, and written down as done with.

use std::sync::Arc;
use std::time::Instant;

use super::super::work::Ended;
use super::super::{After, Engine, State};
use super::{BACK, Book, Home, Origin, log_of, origin_of};
use crate::consumer::Warning;
use crate::dead_letter::{ControlRecord, Group, Letter, Loss, Offer, RedriveScan};
use crate::executor::{GroupExecutor, GroupState, Hold, Scope, TurnId, Verdict};
use crate::log::Chunk;
use crate::observe::TurnEnd;
use crate::store::Key;
use crate::types::{Budget, Claim, Offset, Partition, PartitionId, Stored};

/// What comes back is read ahead so far, beside the consumer's budget, and at the most by one read of each
/// lane more.
pub(super) const BACK_MAX: Budget = Budget::new(4096, 4 << 20);

/// Letters of one lane that are to be read, since their groups come back.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    place: PartitionId,
    pub(crate) claim: Claim,
    pub(crate) log: usize,
    pub(crate) key: Arc<Key>,
    pub(crate) home: Partition,
    pub(crate) sweep: RedriveScan,
    /// Groups that have a turn open, as far as was looked.
    busy: Vec<Scope>,
    /// None has any more, so nothing is added to what is to be read.
    still: bool,
}

/// A lane, as long as its claim is ours.
pub(crate) type LaneId = (PartitionId, Claim);

/// Notes to be written, and the groups that go on once they are.
#[derive(Debug)]
pub(crate) struct Notes {
    pub(crate) lane: LaneId,
    pub(crate) log: usize,
    pub(crate) key: Arc<Key>,
    /// In which partition of the log.
    pub(crate) partition: Partition,
    pub(crate) notes: Vec<ControlRecord>,
    home: Vec<Group>,
}

impl State {
    /// A turn of what comes back has ended.
    pub(in crate::consumer::engine) fn end_return(
        &mut self,
        engine: &Engine,
        mut ended: Ended,
        now: Instant,
        after: &mut After,
    ) {
        let Some(book) = &mut self.book else { return };
        let Some(home) = book.homes.remove(&ended.id) else { return };
        let Home { place: partition, epoch, group, at, number } = home;
        let id = TurnId { index: ended.id.index & !BACK, ..ended.id };
        let mut left = None;
        let scope = Scope { partition: origin_of(partition), key: group.clone() };
        // The lane of a newer claim has its letters still: they run again.
        let owned = book.lanes.get_mut(&partition).filter(|owned| owned.claim.epoch == epoch);
        let Some(owned) = owned else {
            book.back.complete(id, ended.verdict, now);
            (after.control, after.ring) = (true, true);
            return;
        };
        let mut origin = None;
        if ended.failed.is_some() || ended.end == TurnEnd::Done {
            origin = owned.coming.remove(&number);
        }
        if let Some(failed) = ended.failed.take() {
            let attempts = failed.cause.attempts;
            let (kind, note) = owned.lane.fail(at, &group, attempts, owned.heard);
            owned.notes.push(note);
            engine.tell_removed(failed.claim, failed.offset, scope.key.as_ref(), kind, "again");
            // The others of the group that were read ahead stay where they lie.
            let before = Scope { partition, key: group };
            book.back.hold(&before, Some(Hold::Parked));
            left = Some(before);
            ended.verdict = Verdict::done(1);
            after.warnings.push(Warning::Failed {
                partition: scope.partition,
                offset: failed.offset,
                group: scope.key.clone(),
                becomes: "waits on in its log",
                error: failed.cause.error,
            });
        } else if let Some(Origin { offset, .. }) = origin {
            owned.lane.done(at, &group, offset);
            self.summary.records_redriven += 1;
        }
        let drained = book.back.complete(id, ended.verdict, now).drained;
        if let Some(before) = left {
            if book.back.explain(&before).is_none() {
                // There were no others.
                book.back.hold(&before, None);
            }
            self.settle_hold(engine, &scope);
        }
        after.control = true;
        after.ring = true;
        if let Some(claim) = drained {
            self.report_if_drained(Claim { partition: origin_of(claim.partition), ..claim }, after);
        }
    }
}

impl Engine {
    /// The next lane of which something was ordered back. Its groups take nothing new from here on.
    ///
    /// One at a time of those that a partition has in several logs: a group may have letters in two, and who
    /// reads the second must see what of the first is on its way.
    pub(crate) fn next_job(&self) -> Option<Job> {
        let mut state = self.lock();
        let lanes = &mut state.book.as_mut()?.lanes;
        let sweeping = lanes.iter().filter(|(_, owned)| owned.sweeping);
        let sweeping: Vec<_> = sweeping.map(|(place, _)| origin_of(*place)).collect();
        let job = lanes.iter_mut().find_map(|(place, owned)| {
            if sweeping.contains(&origin_of(*place)) {
                return None;
            }
            let (sweep, groups) = owned.lane.begin_scan()?;
            owned.sweeping = true;
            let scope = |key| Scope { partition: origin_of(*place), key };
            let busy = groups.into_iter().map(scope).collect();
            let (claim, key, home) = (owned.claim, Arc::clone(&owned.lane.key), owned.home);
            let (place, log) = (*place, log_of(*place));
            Some(Job { place, claim, log, key, home, sweep, busy, still: false })
        })?;
        job.busy.iter().for_each(|scope| state.settle_hold(self, scope));
        Some(job)
    }

    /// Whether no new record of the groups of this job runs any more, and there is room for letters.
    /// `None` if the partition is gone.
    pub(crate) fn is_ready(&self, job: &mut Job) -> Option<bool> {
        let mut state = self.lock();
        let State { book: Some(book), executor, .. } = &mut *state else { return None };
        book.lanes.get(&job.place).filter(|owned| owned.claim == job.claim)?;
        job.busy.retain(|scope| {
            let open = |state| matches!(state, GroupState::Running | GroupState::Shut);
            // What was read before the group failed again leaves first, and so does what comes back from
            // another log.
            let mut before = Book::everywhere(scope, self.letters.len());
            book.doubts.contains_key(scope)
                || before.any(|before| book.back.explain(&before).is_some())
                || executor.explain(scope).is_some_and(|explain| open(explain.state))
        });
        if job.busy.is_empty() && !std::mem::replace(&mut job.still, true) {
            let owned = book.lanes.get_mut(&job.place)?;
            job.sweep.to = owned.lane.scan_end();
            owned.notes.extend(owned.lane.extensions(job.claim.epoch));
        }
        if !job.busy.is_empty() {
            book.awaits_turns = true;
        } else if !book.has_room(1) {
            book.awaits_room = true;
        } else {
            return Some(true);
        }
        Some(false)
    }

    /// These letters were read for the job. Says whether the partition is still ours.
    pub(crate) fn come_back(&self, job: &Job, chunk: Chunk) -> bool {
        let now = self.runtime.now();
        self.with(|state, after| {
            let Some(book) = &mut state.book else { return false };
            let Some(owned) = book.lanes.get_mut(&job.place).filter(|o| o.claim == job.claim)
            else {
                return false;
            };
            let mut records = Vec::new();
            for stored in chunk.records {
                let Some(letter) = Letter::read_of(&stored, &job.key) else {
                    continue;
                };
                match owned.lane.offer(stored.offset, &letter) {
                    Offer::Pass => {}
                    Offer::Dropped => {
                        let Stored { offset, record, .. } = &letter.stored;
                        self.tell_skipped(job.claim, *offset, record.key(), "discarded");
                    }
                    Offer::Run { payload } => {
                        // A letter may come back several times, and an executor takes an offset once: so
                        // they are numbered anew.
                        let Stored { offset, sequence, .. } = letter.stored;
                        let from = Origin { offset, sequence, letter: stored.offset };
                        owned.coming.insert(owned.next, from);
                        let mut stored = Stored { offset: owned.next, ..letter.stored };
                        if let Some(payload) = payload {
                            stored.record = stored.record.with_payload(payload);
                        }
                        owned.next = owned.next.after();
                        records.push(stored);
                    }
                }
            }
            let claim = Claim { partition: job.place, ..job.claim };
            let partition = job.place.partition;
            let next = owned.next;
            book.back.admit(claim, Chunk { partition, records, next }, now);
            (after.ring, after.control) = (true, true);
            true
        })
    }

    /// What the job's redrives lose now that their log starts at `earliest`.
    pub(crate) fn lost_by(&self, job: &Job, earliest: Offset) -> Option<Loss> {
        let state = self.lock();
        let owned = state.book.as_ref()?.lanes.get(&job.place).filter(|o| o.claim == job.claim)?;
        Loss::of(owned.lane.oldest_unread(), |at| at < earliest)
    }

    /// Every letter of the job was read.
    pub(crate) fn end_job(&self, job: &Job) {
        self.with(|state, after| {
            let Some(book) = &mut state.book else { return };
            if let Some(owned) = book.lanes.get_mut(&job.place).filter(|o| o.claim == job.claim) {
                owned.lane.end_scan(job.sweep);
                owned.sweeping = false;
                after.control = true;
            }
        });
    }

    /// What is to be written of letters that are done with. A lane from which some was taken gives more once
    /// it [may](Self::note_more), or if these are the `last`.
    pub(crate) fn take_notes(&self, last: bool) -> Vec<Notes> {
        let mut state = self.lock();
        let Some(book) = &mut state.book else { return Vec::new() };
        let lanes = book.lanes.iter_mut().filter(|(_, owned)| last || !owned.noting);
        let taken = lanes.filter_map(|(place, owned)| {
            let mut notes = std::mem::take(&mut owned.notes);
            let unwritten = owned.lane.take_unwritten();
            if notes.is_empty() && unwritten.is_none() {
                return None;
            }
            let (finished, home) = unwritten.unwrap_or_default();
            notes.extend(finished);
            owned.noting |= !last;
            let (lane, key) = ((*place, owned.claim), Arc::clone(&owned.lane.key));
            let (log, partition) = (log_of(*place), owned.home);
            Some(Notes { lane, log, key, partition, notes, home })
        });
        taken.collect()
    }

    /// What was taken of this lane was written, or put back a while ago.
    pub(crate) fn note_more(&self, (place, claim): LaneId) {
        self.with(|state, after| {
            let owned = state.book.as_mut().and_then(|book| book.lanes.get_mut(&place));
            if let Some(owned) = owned.filter(|owned| owned.claim == claim) {
                (owned.noting, after.control) = (false, true);
            }
        });
    }

    /// They are durable, or not: groups that came home go on.
    pub(crate) fn noted(&self, written: Notes, good: bool) {
        self.with(|state, after| {
            let Some(book) = &mut state.book else { return };
            let (place, claim) = written.lane;
            let owned = book.lanes.get_mut(&place).filter(|owned| owned.claim == claim);
            let Some(owned) = owned else { return };
            if !good {
                let mut others = owned.lane.put_back(written.notes, written.home);
                others.append(&mut owned.notes);
                owned.notes = others;
                after.control = true;
                return;
            }
            owned.lane.finish_redrive(&written.home);
            for key in written.home {
                state.settle_hold(self, &Scope { partition: claim.partition, key });
            }
            // The next run need not know of them.
            state.dirty = true;
            (after.ring, after.control) = (true, true);
        });
    }
}
