//! A turn that the application finishes explicitly.

mod run;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use tracing::Span;

use crate::Error;
use crate::consumer::attempt::{Ended, Running, failure_of, with_end};
use crate::consumer::engine::Engine;
use crate::consumer::observe::observe;
use crate::consumer::span;
use crate::executor::Turn;
use crate::failure::{BoxError, Class, Failure};
use crate::observe::TurnEnd;

/// An unfinished [`Turn`] from a [`Deliveries`](crate::Deliveries) stream.
///
/// Usually, pass your handler to [`run`](Self::run). It applies the turn timeout, catches panics, and finishes the
/// delivery with the handler's result:
///
/// ```
/// # use procession_core::*;
/// # async fn archive(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(delivery: Delivery) {
/// delivery.run(|turn| async move { archive(turn.payload()).await }).await;
/// # }
/// ```
///
/// # Other ways to finish
/// | Method | Use it when |
/// |---|---|
/// | [`complete`](Self::complete) | The work ran elsewhere, such as on a thread or in an actor, and you have its `Result` |
/// | [`finish`](Self::finish) | As for `complete`, and you need to know if the result came [too late](Self#errors) |
/// | [`ack`](Self::ack) | You have no `Result`, and the records are done or can be ignored |
/// | [`retry`](Self::retry) | You have an error that must be retried, whatever its [`Class`] |
/// | [`reject`](Self::reject) | You have an error that must not be retried, whatever its class |
/// | [`ack_first`](Self::ack_first) | The first records of a batch are done, and the next one has failed |
///
/// No other turn of its group starts while a delivery exists. You can finish it from any thread or task. The result
/// takes effect at once, even if the stream is not being polled: the group can continue, and so can a handoff that
/// waits for this turn.
///
/// **Dropping** a delivery causes redelivery. Its records stay at the head of their group and
/// return after a backoff (100 ms, doubling). This counts as
/// [`deliveries_abandoned`](crate::Summary::deliveries_abandoned), not as an attempt. Sixteen drops
/// in a row for one record block, park or cascade its group, if that is the [`Policy`](crate::Policy). The other
/// policies would let the group continue without the record, so the stream ends with an
/// [`Abandoned`](crate::ErrorKind::Abandoned) error instead.
///
/// Outside `run`, a delivery may be held indefinitely, and keeps its place in the concurrency. One that is held for 30 s,
/// or beyond a [`turn_timeout`](crate::ConsumerBuilder::turn_timeout), is reported as a warning but not revoked.
///
/// # Errors
/// `run` and `complete` cannot fail. The other five methods tell you if the
/// result came too late. They fail with [`Fenced`](crate::ErrorKind::Fenced) if the partition was lost,
/// or with [`Closed`](crate::ErrorKind::Closed) if the stream was dropped. The records then run
/// again, on this member or another. That can happen at any rebalance, so do not end the loop with `?`.
#[must_use = "a delivery that is dropped without a verdict is delivered again"]
pub struct Delivery {
    /// Boxed, because stream combinators and the future of `run` move a delivery about ten times.
    turn: Box<Turn>,
    span: Option<Box<Span>>,
    engine: Arc<Engine>,
    judged: bool,
    /// Whether the engine counts it. A verdict ends that, unless an observer or the executor panics.
    counted: bool,
    /// Since when the user holds it, while a turn timeout is set.
    since: Option<Instant>,
    /// The engine's count from before the turn was taken. While it is the same, the turn is not cancelled.
    cancellations: u64,
}

impl Delivery {
    /// The engine counts it already.
    #[inline]
    pub(crate) fn new(mut turn: Turn, engine: Arc<Engine>, cancellations: u64) -> Self {
        let span = span::of_turn(&engine.config, &turn, None);
        turn.watch_reads();
        observe(&engine.config, turn.claim(), |events| events.began(&Running::of(&turn)));
        let since =
            engine.options().turn_timeout.and_then(|_| engine.watch(None, &Running::of(&turn)));
        Self {
            turn: Box::new(turn),
            span,
            engine,
            judged: false,
            counted: true,
            since,
            cancellations,
        }
    }

    /// The turn, with its records, group, attempt and epoch. Also available through `Deref`.
    #[must_use]
    pub const fn turn(&self) -> &Turn {
        &self.turn
    }

    /// The turn's `tracing` span, which closes with the delivery unless a clone is kept. Run the work in it with
    /// `work.instrument(delivery.span())`. It is disabled if no subscriber wants it.
    #[must_use]
    pub fn span(&self) -> Span {
        self.span.as_deref().map_or_else(Span::none, Span::clone)
    }

    /// Finishes the turn with a handler's result, like [`finish`](Self::finish), and cannot fail. If the partition was
    /// lost meanwhile, the records run again on its next owner.
    pub fn complete<E: Into<BoxError>>(self, result: Result<(), E>) {
        // The loss of the partition was logged, and the stream reports the consumer's own errors.
        let _ = self.finish(result);
    }

    /// Marks the turn as done. Of a batch whose [`records`](Turn::records) were not read, only the head is done.
    ///
    /// # Errors
    /// If the [partition was lost or the stream dropped](Self#errors).
    #[inline]
    pub fn ack(mut self) -> Result<(), Error> {
        let read = self.turn.reads().count(self.turn.record_count());
        self.judge(Ended::done(self.turn.id(), read))
    }

    /// Marks the first `records` as done and the next one as failed. The rest stay at the head of
    /// their group. The count is capped at the batch size minus one.
    ///
    /// # Errors
    /// If the [partition was lost or the stream dropped](Self#errors).
    pub fn ack_first(self, records: u32, why: Failure) -> Result<(), Error> {
        self.fail(why.after_first(records))
    }

    /// Reports a transient failure. The turn is retried with backoff, or after the
    /// [delay](Failure::retry_after) of a [`Failure`]. This counts as an attempt, and the policy
    /// applies when the attempts are exhausted.
    ///
    /// # Errors
    /// If the [partition was lost or the stream dropped](Self#errors).
    pub fn retry(self, why: impl Into<BoxError>) -> Result<(), Error> {
        self.fail(Failure::as_class(Class::Transient, why.into()))
    }

    /// Reports a permanent failure. The policy applies at once.
    ///
    /// # Errors
    /// If the [partition was lost or the stream dropped](Self#errors).
    pub fn reject(self, why: impl Into<BoxError>) -> Result<(), Error> {
        self.fail(Failure::as_class(Class::Permanent, why.into()))
    }

    /// Finishes the turn with a handler's result. `Ok` acknowledges it. An error is transient
    /// unless it is a [`Failure`] or [`classify`](crate::ConsumerBuilder::classify) decides
    /// otherwise.
    ///
    /// # Errors
    /// If the [partition was lost or the stream dropped](Self#errors).
    pub fn finish<E: Into<BoxError>>(self, result: Result<(), E>) -> Result<(), Error> {
        match failure_of(&self.engine.config, Ok(result)) {
            None => self.ack(),
            Some(failure) => self.fail_as(failure),
        }
    }

    fn fail(self, why: Failure) -> Result<(), Error> {
        self.fail_as(with_end(why))
    }

    pub(super) fn fail_as(self, failure: (Failure, TurnEnd)) -> Result<(), Error> {
        let running = Running { span: self.span.clone(), ..Running::of(&self.turn) };
        let ended = self.engine.judge_failure(&running, failure, &mut fastrand::Rng::new());
        self.end(ended)
    }

    pub(super) const fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Stops watching for the turn timeout.
    pub(super) fn unwatch(&mut self) {
        if let Some(since) = self.since.take() {
            self.engine.unwatch_delivery(self.turn.id(), since);
        }
    }

    pub(super) fn end(mut self, ended: Ended) -> Result<(), Error> {
        self.judge(ended)
    }

    fn judge(&mut self, ended: Ended) -> Result<(), Error> {
        self.judged = true;
        let now = self.engine.runtime.now();
        let (result, _seat) = self.engine.update(|state, effects| {
            let result = state.end_delivery(&self.turn, ended, now, effects);
            self.counted = false;
            (result, state.remove_holder(effects))
        });
        result
    }
}

impl Deref for Delivery {
    type Target = Turn;

    fn deref(&self) -> &Turn {
        &self.turn
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.unwatch();
        if !self.judged {
            if let Some(span) = &self.span {
                span::record_failure(span, TurnEnd::Released, "the delivery was dropped");
            }
            let now = self.engine.runtime.now();
            self.engine.update(|state, effects| state.abandon(&self.turn, now, effects));
        }
        if self.counted {
            self.engine.remove_holder();
        }
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.turn).finish()
    }
}
