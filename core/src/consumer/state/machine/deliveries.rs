//! Hands out turns to a stream, and takes them back with or without a verdict.

use std::time::{Duration, Instant};

use super::State;
use super::status::NOT_POLLED_AFTER;
use crate::consumer::attempt::{Ended, Running, with_end};
use crate::consumer::config::Action;
use crate::consumer::observe::observe;
use crate::consumer::report::Warning;
use crate::consumer::state::effects::Effects;
use crate::executor::{Turn, Verdict};
use crate::failure::{Class, Failure};
use crate::observe::TurnEnd;
use crate::runtime::later;
use crate::{Error, ErrorKind};

/// A record is not delivered again after this many drops in a row. Otherwise a loop that drops it would never end.
const ABANDONED_MAX: u32 = 16;
/// The backoff after the first dropped delivery of a record. It doubles with each.
const ABANDONED_BACK_OFF: Duration = Duration::from_millis(100);

impl State {
    /// Puts the next turn for a stream into the empty `buffer`, unless `concurrency` deliveries are out. Overdue ones
    /// do not count.
    pub(crate) fn deliver(&mut self, buffer: &mut Vec<Turn>, now: Instant, effects: &mut Effects) {
        if self.lifecycle.holders() - self.running.overdue() < self.admission.concurrency() {
            self.take_turns(1, now, buffer, effects);
        }
        if !buffer.is_empty() {
            self.lifecycle.add_holder();
        }
    }

    /// Ends a delivery. Fails if the verdict is too late to count.
    pub(crate) fn end_delivery(
        &mut self,
        turn: &Turn,
        mut ended: Ended,
        now: Instant,
        effects: &mut Effects,
    ) -> Result<(), Error> {
        let claim = turn.claim();
        self.last_delivery_end = Some(now);
        self.retries.judged((claim, turn.offset()));
        let is_handed_over = self.is_handed_over(turn.id());
        let mut late =
            (!self.assignment.owns(claim) && !is_handed_over).then_some(ErrorKind::Fenced);
        if self.lifecycle.is_drained() && !is_handed_over || self.lifecycle.is_closed() {
            // The last commit may have begun. The caller gets an error and may undo its effect, so the record
            // must not count as done.
            (ended.verdict, ended.end) = (Verdict::again(now, false), TurnEnd::Cancelled);
            late = Some(ErrorKind::Closed);
        }
        observe(&self.config, claim, |events| events.ended(&Running::of(turn), &ended));
        self.end_turn(ended, now, effects);
        effects.wake_workers = true;
        let Some(kind) = late else { return Ok(()) };
        let hint = "the delivery was completed too late; the record will be redelivered";
        Err(self.config.error(kind).in_partition(claim.partition).with_hint(hint))
    }

    /// A delivery was dropped without a verdict.
    pub(crate) fn abandon(&mut self, turn: &Turn, now: Instant, effects: &mut Effects) {
        let (id, claim, offset) = (turn.id(), turn.claim(), turn.offset());
        let counts = self.assignment.owns(claim) && self.lifecycle.is_running();
        let times = if counts { self.retries.abandoned((claim, offset)) } else { 1 };
        if counts && times == 1 {
            let (partition, group) = (claim.partition, turn.group().cloned());
            effects.warnings.push(Warning::DeliveryDropped { partition, offset, group });
        }
        if counts {
            self.add_failed(turn.scope(), offset, "the delivery was dropped", false);
        }
        let given_up =
            if times < ABANDONED_MAX { None } else { self.give_up_dropped(turn, effects) };
        let ended = given_up.unwrap_or_else(|| {
            let back_off = ABANDONED_BACK_OFF.saturating_mul(1 << (times - 1).min(8));
            Ended { end: TurnEnd::Released, ..Ended::cancelled(id, later(now, back_off)) }
        });
        self.summary.deliveries_abandoned += 1;
        self.last_delivery_end = Some(now);
        observe(&self.config, claim, |events| events.ended(&Running::of(turn), &ended));
        self.end_turn(ended, now, effects);
        effects.wake_workers = true;
    }

    /// Returns the outcome for the policy, or stops the consumer. A `?` or a panic also drops the deliveries of good
    /// records, so only a policy that keeps the record and its order may apply.
    fn give_up_dropped(&mut self, turn: &Turn, effects: &mut Effects) -> Option<Ended> {
        let why = format!(
            "{ABANDONED_MAX} deliveries in a row were dropped; end each with `run` or `complete`"
        );
        let keeps_order = match self.config.action(Class::Transient) {
            Action::Block => true,
            Action::Divert(kind, _) => kind.holds(),
            Action::Stop | Action::Skip => false,
        };
        if !keeps_order {
            let error = self.config.error(ErrorKind::Abandoned).in_partition(turn.partition());
            self.fail(error.at_offset(turn.offset()).with_hint(why), effects);
            return None;
        }
        self.retries.judged((turn.claim(), turn.offset()));
        Some(Running::of(turn).given_up(&self.config, with_end(Failure::transient(why))))
    }

    /// Whether the stream's loop has a delivery, or has just ended one.
    pub(crate) fn is_stream_busy(&self, now: Instant) -> bool {
        let is_recent = |at| now < later(at, NOT_POLLED_AFTER);
        !self.lifecycle.is_closed()
            && (self.lifecycle.holders() > 0 || self.last_delivery_end.is_some_and(is_recent))
    }
}
