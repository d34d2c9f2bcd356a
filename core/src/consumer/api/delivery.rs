//! One turn in the hands of the user.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use crate::Error;
use crate::consumer::engine::{Ended, Engine};
use crate::consumer::judge::Running;
use crate::executor::Turn;
use crate::failure::{BoxError, Class, Failure};

/// A [`Turn`] from a [`Deliveries`](crate::Deliveries) stream, until its verdict.
///
/// No other turn of its group starts while it lives. End it with [`ack`](Self::ack),
/// [`retry`](Self::retry), [`reject`](Self::reject) or [`finish`](Self::finish), from any thread or
/// task; each takes effect at the call, whether or not anybody polls the stream: the next record of
/// the group is ready, and a handoff that waits for this turn goes on.
///
/// **Dropping** a delivery *releases* it: its records stay first in their group and come again after
/// a back-off (100 ms, doubling). That is no attempt, and is counted as
/// [`deliveries_abandoned`](crate::Summary::deliveries_abandoned); sixteen times in a row for one
/// record ends the stream with an [`Abandoned`](crate::ErrorKind::Abandoned) error.
///
/// It may be held for as long as it takes. With a [`turn_timeout`](crate::ConsumerBuilder::turn_timeout)
/// one that is held for longer is told of, and never taken away.
///
/// # Errors
/// The verdict comes too late when the partition was lost meanwhile
/// ([`Fenced`](crate::ErrorKind::Fenced)) or the stream dropped
/// ([`Closed`](crate::ErrorKind::Closed)): the records run again, here or elsewhere.
#[must_use = "a delivery that is dropped without a verdict is delivered again"]
pub struct Delivery {
    turn: Turn,
    running: Running,
    engine: Arc<Engine>,
    judged: bool,
    /// Since when the user holds it, while a turn timeout is set.
    since: Option<Instant>,
}

impl Delivery {
    /// The engine counts it already.
    pub(crate) fn new(turn: Turn, engine: Arc<Engine>) -> Self {
        let running = Running::of(&turn);
        engine.tell_began(&running);
        let since = engine.given_out(&running);
        Self { running, turn, engine, judged: false, since }
    }

    /// The turn: records, group, attempt, epoch. Also by `Deref`.
    #[must_use]
    pub const fn turn(&self) -> &Turn {
        &self.turn
    }

    /// Every record is done.
    ///
    /// # Errors
    /// If the verdict came [too late](Self#errors).
    pub fn ack(self) -> Result<(), Error> {
        let ended = self.running.done();
        self.end(ended)
    }

    /// The first `records` are done, the next one failed; the rest stays first in its group.
    /// A count that covers all of them is cut to all but the last.
    ///
    /// # Errors
    /// If the verdict came [too late](Self#errors).
    pub fn ack_first(self, records: u32, why: Failure) -> Result<(), Error> {
        self.fail(why.after_first(records))
    }

    /// It failed and may pass: runs again after a back-off, as a failed turn of a handler would. An
    /// attempt: when they are used up, the policy decides. A [`Failure`] may ask for a
    /// [delay](Failure::retry_after).
    ///
    /// # Errors
    /// If the verdict came [too late](Self#errors).
    pub fn retry(self, why: impl Into<BoxError>) -> Result<(), Error> {
        self.fail(Failure::as_class(Class::Transient, why.into()))
    }

    /// It will fail again whatever happens: the policy decides at once.
    ///
    /// # Errors
    /// If the verdict came [too late](Self#errors).
    pub fn reject(self, why: impl Into<BoxError>) -> Result<(), Error> {
        self.fail(Failure::as_class(Class::Permanent, why.into()))
    }

    /// What a handler's result would do: `Ok` acknowledges; an error is judged by its [`Failure`]
    /// or by [`classify`](crate::ConsumerBuilder::classify), and is transient otherwise.
    ///
    /// # Errors
    /// If the verdict came [too late](Self#errors).
    pub fn finish<E: Into<BoxError>>(self, result: Result<(), E>) -> Result<(), Error> {
        let ended = self.running.judge(&self.engine, Ok(result), &mut fastrand::Rng::new());
        self.end(ended)
    }

    fn fail(self, why: Failure) -> Result<(), Error> {
        let mut random = fastrand::Rng::new();
        let ended = self.running.failed(&self.engine, why, false, &mut random);
        self.end(ended)
    }

    fn end(mut self, ended: Ended) -> Result<(), Error> {
        self.judged = true;
        let claim = self.running.claim;
        self.engine.not_abandoned(claim.partition, self.running.offset);
        self.engine.complete(&self.running, ended)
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
        if let Some(since) = self.since {
            self.engine.given_back(since, self.running.id);
        }
        if !self.judged {
            self.engine.abandon(&self.running);
        }
        self.engine.holder_ends();
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Delivery").field(&self.turn).finish()
    }
}
