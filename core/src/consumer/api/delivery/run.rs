//! Runs a handler for one delivery, under the rules of a worker.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::FutureExt;
use tracing::Instrument;

use super::Delivery;
use crate::consumer::api::handle::Handle;
use crate::consumer::attempt::{Ended, Panic, Running, failure_of, timed_out};
use crate::consumer::engine::{CloseOnDrop, Engine};
use crate::consumer::span;
use crate::executor::Turn;
use crate::failure::BoxError;
use crate::observe::TurnEnd;
use crate::production::{CANCEL_AFTER, TURN_TIMEOUT};
use crate::runtime::{Timer, later};

impl Delivery {
    /// Calls `handler` and finishes the turn with its result, as [`Consumer::run`](crate::Consumer::run) does:
    ///
    /// - An error is retried or goes to the policy. A panic is caught, and is a transient failure.
    /// - A slow handler becomes overdue or is cancelled; see [`turn_timeout`](crate::ConsumerBuilder::turn_timeout).
    /// - The handler is cancelled at its await point if its partition is lost, or a handoff or shutdown exceeds
    ///   [`drain_within`](crate::ConsumerBuilder::drain_within).
    /// - It runs in the turn's [`span`](Self::span).
    ///
    /// Without a runtime, this future also does the stream's [background work](crate::Deliveries#background-work), so
    /// await it on an executor on which your store and hooks can run.
    ///
    /// If the stream is dropped meanwhile, the handler continues. The last such future then commits and leaves the
    /// subscription before it returns.
    ///
    /// # Cancel safety
    /// Dropping the future drops the delivery.
    pub async fn run<H, F, E>(mut self, handler: H)
    where
        H: FnOnce(Turn) -> F,
        F: Future<Output = Result<(), E>>,
        E: Into<BoxError>,
    {
        self.unwatch();
        let open = KeepOpen(self.engine.stream_driver().and_then(|driver| driver.guard()));
        // An error means that the records run again.
        let _ = match self.call(handler).await {
            Ok(output) => match failure_of(&self.engine.config, output) {
                None => self.ack(),
                Some(failure) => self.fail_as(failure),
            },
            Err(Interrupted::TimedOut(limit)) => self.fail_as(timed_out(limit)),
            Err(Interrupted::Cancelled) => {
                if let Some(span) = &self.span {
                    span::record_failure(span, TurnEnd::Cancelled, "the turn was cancelled");
                }
                let ended = Ended::cancelled(self.id(), self.engine.runtime.now());
                self.end(ended)
            }
        };
        if let Some(guard) = open.into_last() {
            Box::pin(shut_down(guard)).await;
        }
    }

    /// The handler's future is dropped before this returns, so that the group's next turn cannot overlap it.
    async fn call<F: Future>(
        &self,
        handler: impl FnOnce(Turn) -> F,
    ) -> Result<Result<F::Output, Panic>, Interrupted> {
        let mut watch = Watch::new(&self.engine, &self.turn, self.cancellations);
        if watch.is_cancelled() {
            return Err(Interrupted::Cancelled);
        }
        let work = async move { handler(Turn::clone(&self.turn)).await };
        let mut work = pin!(Some(AssertUnwindSafe(work).catch_unwind().instrument(self.span())));
        poll_fn(|cx| {
            if let Some(work) = work.as_mut().as_pin_mut()
                && let Poll::Ready(output) = self.engine.poll_handler(|| work.poll(cx))
            {
                return Poll::Ready(Ok(output));
            }
            watch.poll(cx, &mut || work.set(None)).map(Err)
        })
        .await
    }
}

/// Keeps the consumer open for a handler that outlives the stream.
struct KeepOpen(Option<Arc<CloseOnDrop>>);

impl KeepOpen {
    /// Returns the guard if the stream and all other handlers are gone.
    #[inline]
    fn into_last(mut self) -> Option<CloseOnDrop> {
        Arc::into_inner(self.0.take()?)
    }
}

impl Drop for KeepOpen {
    /// If the whole loop is dropped, the consumer closes at once, so that no delivery counts as abandoned.
    fn drop(&mut self) {
        if let Some(CloseOnDrop(engine)) = self.0.as_deref()
            && engine.stream_driver().is_some_and(|driver| driver.is_stream_dropped())
        {
            drop(CloseOnDrop(Arc::clone(engine)));
        }
    }
}

async fn shut_down(guard: CloseOnDrop) {
    if let Some(driver) = guard.0.stream_driver() {
        // This task takes the place of the stream's.
        driver.register_stream(&poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
    }
    Handle::new(&guard.0).shutdown().await;
}

enum Interrupted {
    Cancelled,
    TimedOut(Duration),
}

/// Waits for a reason to drop a pending handler, and polls the stream's driver meanwhile.
struct Watch<'a> {
    engine: &'a Engine,
    turn: &'a Turn,
    cancellations_seen: u64,
    timeout: Option<Timeout>,
    is_registered: bool,
}

struct Timeout {
    since: Instant,
    at: Instant,
    /// The turn fails when it has run for this long. `None` while it may still become overdue.
    limit: Option<Duration>,
    timer: Box<dyn Timer>,
}

impl Timeout {
    fn new(engine: &Engine, limit: Option<Duration>) -> Self {
        let since = engine.runtime.now();
        let at = later(since, limit.unwrap_or(TURN_TIMEOUT));
        Self { since, at, limit, timer: engine.runtime.timer() }
    }
}

impl<'a> Watch<'a> {
    fn new(engine: &'a Engine, turn: &'a Turn, cancellations_seen: u64) -> Self {
        let timeout = engine.options().turn_timeout.map(|limit| Timeout::new(engine, Some(limit)));
        Self { engine, turn, cancellations_seen, timeout, is_registered: false }
    }

    #[inline]
    fn is_cancelled(&mut self) -> bool {
        let Self { engine, turn, .. } = *self;
        let seen = std::mem::replace(&mut self.cancellations_seen, engine.cancellations());
        engine.is_closed()
            || seen != self.cancellations_seen && engine.is_turn_cancelled(turn.claim(), turn.id())
    }

    /// Calls `drop_call` if the turn is overdue, and must make room for another.
    fn poll(&mut self, cx: &mut Context<'_>, drop_call: &mut dyn FnMut()) -> Poll<Interrupted> {
        let Self { engine, turn, .. } = *self;
        if let Some(driver) = engine.stream_driver() {
            driver.register_turn(turn.id(), cx.waker());
            self.is_registered = true;
        }
        engine.drive_stream();
        if self.is_cancelled() {
            return Poll::Ready(Interrupted::Cancelled);
        }
        if engine.options().keeps_overdue {
            let timeout = self.timeout.get_or_insert_with(|| Timeout::new(engine, None));
            if timeout.limit.is_some() && engine.requested_drop() == Some(turn.id()) {
                drop_call();
                engine.call_dropped(turn.id());
            }
        }
        let Some(Timeout { since, at, limit, timer }) = &mut self.timeout else {
            return Poll::Pending;
        };
        loop {
            ready!(timer.poll_at(*at, cx));
            if let Some(limit) = *limit {
                let now = engine.runtime.now();
                *at = later(*at, engine.excluded_time.take(turn.id(), now));
                if *at <= now {
                    return Poll::Ready(Interrupted::TimedOut(limit));
                }
            } else if let Some(again_at) = engine.check_overdue(&[Running::of(turn)], *since) {
                *at = again_at;
            } else {
                *at = later(*since, CANCEL_AFTER);
                *limit = Some(CANCEL_AFTER);
            }
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if self.is_registered
            && let Some(driver) = self.engine.stream_driver()
        {
            driver.remove_turn(self.turn.id());
        }
    }
}
