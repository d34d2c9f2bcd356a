//! Applies `delay_by`: to records when they arrive, and again to turns.

use std::time::{Duration, Instant};

use super::{Now, State};
use crate::consumer::attempt::Ended;
use crate::consumer::state::delay::{Dated, Delay};
use crate::consumer::state::effects::Effects;
use crate::executor::{ClaimOverview, Explain, ExtendedExecutor, GroupState, Scope, Turn, Verdict};
use crate::log::Chunk;
use crate::runtime::later;
use crate::types::{Claim, LogId, Offset, Partition, PartitionId, Stored, Timestamp};

/// A turn that is not due is checked again after this time at most, in case the wall clock steps.
const CHECK_AFTER: Duration = Duration::from_secs(60);

impl State {
    pub(crate) fn with_delay(self, delay: Option<Delay>) -> Self {
        Self { delay, ..self }
    }

    pub(crate) const fn delay(&mut self) -> Option<&mut Delay> {
        self.delay.as_mut()
    }

    /// Only the driver passes these records on, which keeps them in order.
    pub(crate) fn hold_until_due(
        &mut self,
        claim: Claim,
        chunk: Chunk,
        now: Now,
        effects: &mut Effects,
    ) {
        if let Some(delay) = self.delay.as_mut().filter(|_| self.assignment.owns(claim)) {
            effects.wake_driver |= delay.hold(claim, chunk, now);
        }
    }

    /// The log has returned these ends, at `now` or earlier.
    pub(crate) fn note_ends(&mut self, log: LogId, ends: Vec<Offset>, now: Now) {
        let Some(delay) = &mut self.delay else { return };
        for (number, end) in (0..).zip(ends) {
            let partition = PartitionId::new(log, Partition::new(number));
            if self.assignment.claim(partition).is_some() {
                delay.note_end(partition, end, now);
            }
        }
    }

    #[inline]
    pub(super) fn is_over_budget(&mut self) -> bool {
        self.executor.is_over_budget()
            || self.delay.as_ref().is_some_and(|it| it.is_over(self.config.options.budget.bytes))
    }

    /// Returns the part of the turn that is due. All of it is, except for a record from the future, and for a backlog
    /// or a dead letter that an earlier run left under a shorter delay.
    pub(super) fn pass_delay(
        &mut self,
        turn: Turn,
        now: Instant,
        effects: &mut Effects,
    ) -> Option<Turn> {
        let Some(delay) = &mut self.delay else { return Some(turn) };
        let early = |(index, stored): (usize, &Stored)| {
            let record = Dated::of(turn.partition(), stored);
            delay.due_in(record, now)?;
            effects.wake_driver |= delay.note_early(record, now);
            Some((index, delay.due_in(record, now)?))
        };
        let at = match turn.records().iter().enumerate().find_map(early) {
            None => return Some(turn),
            Some((0, left)) => later(now, left.min(CHECK_AFTER)),
            Some((index, _)) => return Some(turn.into_first(index)),
        };
        if turn.is_redriven() {
            self.end_redrive_turn(Ended::cancelled(turn.id(), at), now, effects);
        } else {
            self.complete(turn.id(), Verdict::again(at, false), now, effects);
        }
        None
    }

    /// The time until the record with this offset and log time is due; `None` if it is.
    pub(crate) fn due_in(
        &self,
        partition: PartitionId,
        offset: Offset,
        log_time: Timestamp,
        now: Instant,
    ) -> Option<Duration> {
        self.delay.as_ref()?.due_in(Dated { partition, offset, log_time }, now)
    }

    /// Whether even the oldest record that the executor has of the claim waits for the delay.
    pub(super) fn is_nothing_due(&self, claim: Claim, now: Instant) -> bool {
        let overview = self.executor.extended().and_then(|executor| executor.claim_overview(claim));
        let oldest = overview.and_then(|it| it.oldest_offset.zip(it.oldest));
        oldest.is_some_and(|(at, time)| self.due_in(claim.partition, at, time, now).is_some())
    }

    /// When the head of a group is due, if [`pass_delay`](Self::pass_delay) has returned its turn.
    pub(super) fn delayed_until(&self, scope: &Scope, explain: &Explain) -> Option<Instant> {
        let delay = self.delay.as_ref().filter(|_| explain.attempts == 0)?;
        let (time, now) = (self.executor.extended()?.head_time(scope)?, delay.read_at());
        Some(later(now, self.due_in(scope.partition, explain.head, time, now)?))
    }

    /// Describes a group whose records wait in front of the executor. Their ordering keys are not extracted yet.
    pub(super) fn explain_delayed(&self, scope: &Scope, now: Instant) -> Option<Explain> {
        let delay = self.delay.as_ref().filter(|_| self.config.options.extractor.is_none())?;
        let mut records = delay.records_of(scope.partition, scope.key.as_ref()?);
        let (head, claim) = (records.next()?, self.assignment.claim(scope.partition)?);
        let until =
            later(now, delay.due_in(Dated::of(scope.partition, head), now).unwrap_or_default());
        let state = GroupState::Delayed { until };
        Some(Explain::new(claim, head.offset, state, now, 0, 1 + records.count()))
    }

    /// The oldest unfinished record of a partition, and its age. Under a delay, both count from when it is due.
    pub(super) fn oldest(
        &self,
        partition: PartitionId,
        overview: &ClaimOverview,
        wall: Timestamp,
    ) -> (Option<Offset>, Option<Duration>) {
        let Some(delay) = &self.delay else {
            return (overview.oldest_offset, overview.oldest.map(|time| wall.since(time)));
        };
        let (offset, time) = match delay.first(partition) {
            Some(first) if overview.oldest_offset.is_none() => {
                (Some(first.offset), Some(first.log_time))
            }
            _ => (overview.oldest_offset, overview.oldest),
        };
        let record =
            offset.zip(time).map(|(offset, log_time)| Dated { partition, offset, log_time });
        match record.map(|record| delay.overdue(record, wall)) {
            Some(None) => (None, None),
            age => (offset, age.flatten()),
        }
    }

    /// For how long the driver has not looked at the records that wait.
    pub(super) fn delay_unchecked_for(&self, now: Instant) -> Duration {
        let delay = self.delay.as_ref().filter(|delay| delay.bytes() > 0);
        delay.map_or(Duration::ZERO, |delay| now.saturating_duration_since(delay.read_at()))
    }
}
