//! What a turn's end means: done, again later, or for good.

use std::error::Error as StdError;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::engine::{Ended, Engine};
use super::places::Panic;
use super::retry_clock::{Attempt, NextRetry, WARN_AFTER};
use crate::consumer::config::Action;
use crate::consumer::report::Warning;
use crate::dead_letter::Cause;
use crate::executor::{Rest, Turn, TurnId, Verdict};
use crate::failure::{BoxError, Class, Failure};
use crate::observe::TurnEnd;
use crate::runtime::later;
use crate::types::{Claim, GroupKey, Offset};
use crate::{Error, ErrorKind};

/// What is remembered of a turn while it runs.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) id: TurnId,
    pub(crate) claim: Claim,
    pub(crate) offset: Offset,
    pub(crate) attempt: u32,
    records: u32,
    pub(crate) group: Option<GroupKey>,
    /// The offsets behind the head; without them a turn of one record allocates nothing.
    pub(crate) behind: Vec<Offset>,
}

/// A record that failed for good.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) claim: Claim,
    pub(crate) offset: Offset,
    pub(crate) group: Option<GroupKey>,
    pub(crate) act: Action,
    pub(crate) cause: Cause,
    /// What ends the run, if it is to end.
    pub(crate) error: Error,
}

impl Running {
    pub(crate) fn of(turn: &Turn) -> Self {
        Self {
            id: turn.id(),
            claim: turn.claim(),
            offset: turn.offset(),
            attempt: turn.attempt(),
            records: turn.records().len() as u32,
            group: turn.group().cloned(),
            behind: turn.records().iter().skip(1).map(|stored| stored.offset).collect(),
        }
    }

    /// A turn that was not begun, or dropped at its await point: no attempt.
    pub(crate) fn cancelled(id: TurnId, engine: &Engine) -> Ended {
        let verdict = Verdict::again(engine.runtime.now(), false);
        Ended { id, verdict, failure: None, failed: None, end: TurnEnd::Cancelled }
    }

    /// Every record is done.
    pub(crate) const fn done(&self) -> Ended {
        let verdict = Verdict::done(self.records);
        Ended { id: self.id, verdict, failure: None, failed: None, end: TurnEnd::Done }
    }

    /// The handler has returned, or panicked.
    pub(crate) fn judge<E: Into<BoxError>>(
        &self,
        engine: &Engine,
        output: Result<Result<(), E>, Panic>,
        random: &mut fastrand::Rng,
    ) -> Ended {
        let (failure, panicked) = match output {
            Ok(Ok(())) => return self.done(),
            Ok(Err(error)) => {
                // User code as well: the conversion, and what says of which class it is.
                let of = || Failure::of(error.into(), engine.options.classify.as_deref());
                match catch_unwind(AssertUnwindSafe(of)) {
                    Ok(failure) => (failure, false),
                    Err(panic) => (Failure::panic(&*panic), true),
                }
            }
            Err(panic) => (Failure::panic(&*panic), true),
        };
        self.failed(engine, failure, panicked, random)
    }

    /// The leading records that the failure says are done are; the next one failed.
    pub(crate) fn failed(
        &self,
        engine: &Engine,
        failure: Failure,
        panicked: bool,
        random: &mut fastrand::Rng,
    ) -> Ended {
        let end = match failure.class() {
            _ if panicked => TurnEnd::Panicked,
            Class::Transient => TurnEnd::Transient,
            Class::Permanent | Class::Corrupt => TurnEnd::Permanent,
        };
        // A failure never finishes the record that failed, however it was counted.
        let terminal = failure.records_done().min(self.records.saturating_sub(1));
        // Only the head of a group was ever tried before.
        let attempt = if terminal == 0 { self.attempt } else { 1 };
        let back_off = (failure.class() == Class::Transient)
            .then(|| engine.options.retry.delay(attempt, random))
            .flatten();
        let next = back_off.and_then(|back_off| {
            let record = (self.claim, self.offset_of(terminal));
            next_retry(
                engine,
                Attempt { record, number: attempt, back_off, requested: failure.delay() },
            )
        });
        match next {
            Some(NextRetry { delay, warn }) => {
                self.alarm(engine, terminal, attempt, warn, &failure);
                let at = later(engine.runtime.now(), delay);
                let verdict = Verdict { terminal, rest: Rest::Again { at, counted: true } };
                Ended { id: self.id, verdict, failure: None, failed: None, end }
            }
            None => {
                // What the policy makes of it is decided where the claim is known.
                let verdict = Verdict { terminal, rest: Rest::Hold };
                let failed = Some(Box::new(self.exhausted(engine, terminal, attempt, failure)));
                Ended { id: self.id, verdict, failure: None, failed, end }
            }
        }
    }

    /// The offset of one of its records.
    fn offset_of(&self, at: u32) -> Offset {
        let behind = (at as usize).checked_sub(1).and_then(|index| self.behind.get(index));
        behind.copied().unwrap_or(self.offset)
    }

    /// Tells somebody while there are attempts left, and when a group waits for long.
    fn alarm(&self, engine: &Engine, at: u32, attempt: u32, waits: bool, failure: &Failure) {
        let (partition, offset) = (self.claim.partition, self.offset_of(at));
        tracing::debug!(
            subscription = &*engine.subscription,
            %partition,
            %offset,
            attempt,
            error = chain(failure),
            "turn failed and will be retried"
        );
        engine.waits(partition, self.group.clone(), offset);
        let retry = &engine.options.retry;
        if attempt != retry.alarm_at() && !waits {
            return;
        }
        engine.warn(&Warning::KeepsFailing {
            partition,
            offset,
            group: self.group.clone(),
            attempts: attempt,
            attempts_max: retry.attempts_max(),
            error: chain(failure),
        });
    }

    fn exhausted(&self, engine: &Engine, at: u32, attempts: u32, failure: Failure) -> Failed {
        let times = if attempts == 1 { "attempt" } else { "attempts" };
        let offset = self.offset_of(at);
        let class = failure.class();
        let cause = Cause { class, attempts, error: chain(&failure) };
        let error = engine
            .error(ErrorKind::Exhausted)
            .in_partition(self.claim.partition)
            .at_offset(offset)
            // The failure last: its cause follows in a chain of errors.
            .with_hint(format!(
                "nothing was skipped, it comes first in the next run; {failure} after {attempts} {times}"
            ))
            .caused_by(failure.into_inner());
        let error = match &self.group {
            Some(group) => error.in_group(group.clone()),
            None => error,
        };
        let (claim, group, act) = (self.claim, self.group.clone(), engine.act(class));
        Failed { claim, offset, group, act, cause, error }
    }
}

/// Schedules a retry, unless the record has reached its time limit.
fn next_retry(engine: &Engine, attempt: Attempt) -> Option<NextRetry> {
    let retry = &engine.options.retry;
    if let Some(limit) = retry.time_limit() {
        return engine.timed_retry(attempt, limit);
    }
    let Attempt { number, back_off, requested, .. } = attempt;
    let warn = retry.waited(number) >= WARN_AFTER && retry.waited(number - 1) < WARN_AFTER;
    Some(NextRetry { delay: requested.unwrap_or(back_off), warn })
}

/// An error and its causes, for people.
pub(super) fn chain(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        // A `Failure` found behind a transparent wrapper would state its class twice.
        if message != text {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = error.source();
    }
    text
}
