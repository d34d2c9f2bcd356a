//! Diverts records into a dead-letter log. A record becomes terminal once its dead letter was read back.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{
    DeadLetterState, FailedRecord, InDoubtWrite, OpenWrite, Target, hold_of, index_id, index_mut,
    scopes,
};
use crate::dead_letter::Cause;
use crate::executor::{GroupExecutor, GroupState, Hold, Rest, Scope, Turn, TurnId, Verdict};
use crate::failure::Class;
use crate::runtime::later;
use crate::store::Key;
use crate::types::{LetterKind, Offset, Partition, PartitionId};
use crate::{Error, ErrorKind};

/// The wait before a refused write is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A turn to write into a dead-letter log.
#[derive(Clone, Debug)]
pub(crate) struct DivertWrite {
    pub(crate) turn: Turn,
    pub(crate) target: Target,
    pub(crate) key: Arc<Key>,
    /// The partition in the dead-letter log.
    pub(crate) partition: Partition,
    /// An earlier write may have stored some of the records at or after this offset.
    pub(crate) in_doubt_from: Option<Offset>,
}

/// What the log did with a [`DivertWrite`].
#[derive(Debug, Default)]
pub(crate) struct WriteResult {
    /// The offsets of the leading records that were stored.
    pub(crate) offsets: Vec<Offset>,
    /// Why the next record was not stored.
    pub(crate) error: Option<Error>,
    /// That record or a later one may be stored anyway, at or after this offset.
    pub(crate) in_doubt_from: Option<Offset>,
}

/// How a write ends for its turn.
pub(crate) enum WriteEnd {
    /// The turn was returned to the executor earlier. It runs again and finds its dead letter.
    Cancelled,
    /// The claim has ended, and the turn is still open.
    ClaimLost,
    Written(Written),
}

pub(crate) struct Written {
    pub(crate) verdict: Verdict,
    /// Groups whose hold must be updated before the turn is completed.
    pub(crate) changed: Vec<Scope>,
    /// A command already covers the new dead letters.
    pub(crate) redrive_due: bool,
    /// An error to report, because it is the first of a series or blocks the group.
    pub(crate) report: Option<Error>,
    /// The log accepts no more records.
    pub(crate) fatal: Option<Error>,
}

impl DeadLetterState {
    /// Notes where a failed record goes, and returns how to hold its group meanwhile.
    pub(crate) fn record_failed(
        &mut self,
        scope: &Scope,
        offset: Offset,
        (kind, log): (LetterKind, usize),
        cause: Cause,
    ) -> Option<Hold> {
        let target = Target { log, kind, cause: Some(cause) };
        let failed = FailedRecord { group: scope.key.clone(), target, in_doubt_from: None };
        self.failed.insert((scope.partition, offset), failed);
        // Dead letters that are being redriven are older, so they go first.
        hold_of(kind).map(|hold| if self.is_redriving(scope) { Hold::Blocked } else { hold })
    }

    /// Diverts a group from `offset` on, because its earlier records are held in partition `earlier`.
    pub(crate) fn follow(
        &mut self,
        scope: &Scope,
        offset: Offset,
        holder: (LetterKind, usize),
        earlier: Partition,
    ) {
        if self.holding_log(scope).is_none() {
            self.record_failed(scope, offset, holder, Cause::following(earlier));
        }
    }

    /// Parks a group to make room, starting with its next record.
    pub(crate) fn park(&mut self, scope: Scope, log: usize, executor: &dyn GroupExecutor) {
        let running = executor.explain(&scope).filter(|it| it.state == GroupState::Running);
        self.parking_after_turn.extend(running.map(|it| (scope.clone(), it.head)));
        self.parking.insert(scope, log);
    }

    #[inline]
    pub(crate) const fn parks_after_turns(&self) -> bool {
        !self.parking_after_turn.is_empty()
    }

    /// Stops parking the groups whose turn has finished the record that they waited for, and returns them.
    pub(crate) fn take_recovered(&mut self, executor: &dyn GroupExecutor) -> Vec<Scope> {
        let mut recovered = Vec::new();
        self.parking_after_turn.retain(|(scope, head)| {
            let explain = executor.explain(scope);
            // That includes a write of its records, which must keep its hold.
            let is_running = explain.as_ref().is_some_and(|it| it.state == GroupState::Running);
            if !is_running
                && explain.is_none_or(|it| it.head != *head)
                && self.parking.remove(scope).is_some()
            {
                recovered.push(scope.clone());
            }
            is_running
        });
        recovered
    }

    /// Whether a group that is being parked to make room still has a record below `head`.
    pub(crate) fn is_parking_below(
        &self,
        executor: &dyn GroupExecutor,
        partition: PartitionId,
        head: Offset,
    ) -> bool {
        let parking = self.parking.keys().filter(|scope| scope.partition == partition);
        // A group whose record the log refused is blocked, and will not leave.
        parking
            .filter_map(|scope| executor.explain(scope))
            .any(|explain| explain.head < head && explain.state != GroupState::Held(Hold::Blocked))
    }

    /// Queues the write of a turn. Returns a verdict instead if there is nothing to write.
    pub(crate) fn divert(
        &mut self,
        turn: Turn,
        key: Option<&Arc<Key>>,
        now: Instant,
    ) -> Option<Verdict> {
        // Without a destination the records stay, and their group waits.
        let stay = Some(Verdict { terminal: 0, rest: Rest::Hold });
        let scope = turn.scope();
        let failed = self.failed.get(&(scope.partition, turn.offset()));
        let in_doubt = self.in_doubt.get(&scope);
        let target = failed.map(|it| &it.target).or_else(|| in_doubt.map(|it| &it.target)).cloned();
        let target = target.or_else(|| self.holding_log(&scope)).or_else(|| {
            // The first parked record needs a cause, which is what holds the group after a restart.
            let error = "its partition was full, and its group waited".to_owned();
            let cause = Some(Cause {
                class: Class::Transient,
                attempts: turn.attempt() - 1,
                error,
                detail: None,
            });
            Some(Target { log: *self.parking.get(&scope)?, kind: LetterKind::Parked, cause })
        });
        let Some(target) = target else { return stay };
        let Some(owned) = self.indexes.get(&index_id(target.log, scope.partition)) else {
            return stay;
        };
        // After a crash, records are read again that were handled or diverted before.
        let below = owned.index.handled_below(&scope.key).unwrap_or(Offset::ZERO);
        let terminal = turn.records().iter().take_while(|it| it.offset < below).count() as u32;
        if terminal > 0 {
            return Some(Verdict { terminal, rest: Rest::Again { at: now, counted: false } });
        }
        let Some(key) = key.cloned() else { return stay };
        let in_doubt_from = failed.and_then(|it| it.in_doubt_from).or_else(|| Some(in_doubt?.from));
        let partition = owned.partition;
        let write = DivertWrite { turn, target, key, partition, in_doubt_from };
        let (log, from) = (write.target.log, self.write_position(&write));
        self.writing.insert(write.turn.id(), OpenWrite { source: scope.partition, log, from });
        self.queued.push(write);
        None
    }

    pub(crate) fn take_writes(&mut self) -> Vec<DivertWrite> {
        std::mem::take(&mut self.queued)
    }

    /// The number of turns that are queued or being written.
    #[inline]
    pub(crate) fn writes(&self) -> usize {
        self.writing.len()
    }

    /// Stops waiting for the writes of some partitions, and returns their turns. If such a write is stored
    /// anyway, the next owner finds it, or finds it void.
    pub(crate) fn cancel_writes(&mut self, of: impl Fn(PartitionId) -> bool) -> Vec<TurnId> {
        self.queued.retain(|write| !of(write.turn.partition()));
        let cancelled = self.writing.extract_if(|_, write| of(write.source));
        let mut turns: Vec<_> = cancelled.map(|(id, _)| id).collect();
        turns.sort_unstable();
        turns
    }

    /// A lower bound for the offsets that this write will get.
    pub(crate) fn write_position(&self, write: &DivertWrite) -> Offset {
        let owned = self.indexes.get(&index_id(write.target.log, write.turn.partition()));
        let read_to = self.read_to.get(&(write.target.log, write.partition)).copied();
        owned.map(|owned| owned.applied).max(read_to).unwrap_or_default()
    }

    /// Whether the write must wait until the log is read up to `last`, to see any newer claim before it.
    pub(crate) fn awaits_read_back(&self, write: &DivertWrite, last: Offset) -> bool {
        let read_to = self.read_to.get(&(write.target.log, write.partition));
        self.writing.contains_key(&write.turn.id()) && read_to.is_none_or(|next| *next <= last)
    }

    pub(crate) fn finish_write(
        &mut self,
        write: &DivertWrite,
        result: WriteResult,
        now: Instant,
    ) -> WriteEnd {
        let WriteResult { offsets, error, mut in_doubt_from } = result;
        let DivertWrite { turn, target: Target { log, kind, cause }, .. } = write;
        let partition = turn.partition();
        if self.writing.remove(&turn.id()).is_none() {
            return WriteEnd::Cancelled;
        }
        let Some(owned) = index_mut(&mut self.indexes, *log, turn.claim()) else {
            return WriteEnd::ClaimLost;
        };
        let (mut void, mut terminal) = (false, 0);
        for (stored, at) in turn.records().iter().zip(offsets) {
            void = owned.superseded.is_some_and(|claimed| claimed < at);
            if void {
                break;
            }
            // A later record counts only if it is stored after this one.
            in_doubt_from = in_doubt_from.map(|from| from.max(at));
            let key = stored.key().cloned();
            owned.index.add(
                at,
                *kind,
                key.clone(),
                stored.offset,
                cause.is_some() && terminal == 0,
            );
            if terminal == 0 && cause.as_ref().is_some_and(Cause::is_following) {
                owned.index.follow(at, stored.key(), stored.routing);
            }
            self.failed.remove(&(partition, stored.offset));
            self.parking.remove(&Scope { partition, key });
            terminal += 1;
        }
        let mut changed: Vec<_> = scopes(partition, owned.index.settle()).collect();
        let redrive_due = owned.index.is_busy() || owned.index.has_postponed();

        let retry = Rest::Again { at: later(now, RETRY_AFTER), counted: false };
        let rest = match &error {
            Some(error) if error.kind() == ErrorKind::TooLarge => Rest::Hold,
            None if terminal == turn.records().len() => Rest::Nothing,
            _ => retry,
        };
        let fatal = error.clone().filter(|error| !error.is_transient() && rest == retry);
        if error.is_none() {
            self.failing.remove(log);
        }
        let report = error.filter(|_| self.failing.insert(*log) || rest == Rest::Hold);
        // No records wait behind a plain dead letter, and a blocked or void write is not repeated here.
        let group_waits = kind.holds() && rest != Rest::Hold && !void;
        changed.extend(self.track_doubt(write, terminal, in_doubt_from, group_waits));
        let verdict = Verdict { terminal: terminal as u32, rest };
        WriteEnd::Written(Written { verdict, changed, redrive_due, report, fatal })
    }

    /// Remembers the records of a write that may be stored. Returns the group if its hold may change.
    fn track_doubt(
        &mut self,
        DivertWrite { turn, target, .. }: &DivertWrite,
        terminal: usize,
        from: Option<Offset>,
        group_waits: bool,
    ) -> Option<Scope> {
        let scope = turn.scope();
        let next = turn.records().get(terminal).map(|stored| stored.offset);
        if let Some(failed) = next.and_then(|next| self.failed.get_mut(&(scope.partition, next))) {
            failed.in_doubt_from = from;
        }
        let turn_last = turn.records().last().map_or_else(|| turn.offset(), |it| it.offset);
        let before = self.in_doubt.remove(&scope);
        let last = before.as_ref().map_or(turn_last, |write| write.last.max(turn_last));
        let from = from.filter(|_| group_waits && (next.is_some() || last > turn_last));
        if let Some(from) = from {
            // Only the first record has a cause.
            let cause = target.cause.clone().filter(|_| terminal == 0);
            let target = Target { cause, ..*target };
            self.in_doubt.insert(scope.clone(), InDoubtWrite { target, from, last });
        }
        (before.is_some() || from.is_some()).then_some(scope)
    }
}
