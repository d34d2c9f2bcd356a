//! Consuming as a stream of turns.

use std::fmt;
use std::future::poll_fn;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::select;
use futures::stream::{FusedStream, Stream};

use super::delivery::Delivery;
use super::handle::Handle;
use super::time_slice::TimeSlice;
use crate::consumer::driver::Driver;
use crate::consumer::engine::{CloseOnDrop, Engine, StreamDriver};
use crate::consumer::report::Summary;
use crate::executor::Turn;
use crate::runtime::BoxFuture;
use crate::{Error, ErrorKind};

/// A stream that yields a [`Delivery`] for each turn.
///
/// An alternative to [`Consumer::run`](crate::Consumer::run) in which the application owns the
/// loop. At most [`concurrency`](crate::ConsumerBuilder::concurrency) deliveries are outstanding;
/// at the limit, the stream waits until one is finished. The stream ends after an error. After
/// [`Handle::shutdown`], or at the end of the log with
/// [`until_end`](crate::ConsumerBuilder::until_end), it ends once every delivery is finished and
/// the progress is committed.
///
/// The usual loop calls [`Delivery::run`] in `try_for_each_concurrent`. A `while let` loop that awaits each handler
/// runs only one turn at a time.
///
/// ```
/// # use procession_core::*;
/// # async fn archive(_: Turn) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(builder: ConsumerBuilder) -> Result<(), Error> {
/// use futures::TryStreamExt;
/// // Sixty-four groups at a time, each in order:
/// builder.concurrency(64).stream()?.try_for_each_concurrent(None, |delivery| async move {
///     delivery.run(archive).await;
///     Ok(())
/// }).await?;
/// # Ok(()) }
/// ```
///
/// # Background work
/// With a [`runtime`](crate::ConsumerBuilder::runtime), a separate task reads, claims and commits
/// from the first poll. Without one, that work happens while you await the stream, [`Delivery::run`],
/// [`close`](Self::close) or [`Handle::shutdown`]. If it has to wait for five seconds, the consumer reports
/// [`StreamNotPolled`](crate::Warning::StreamNotPolled). Finishing a delivery needs no poll. Nor does a
/// handoff to another member in this process, which commits for this one.
///
/// A stream that is not polled keeps its partitions, and their records wait.
///
/// # Combinators
/// - `while let`, `for_each_concurrent`, `try_for_each_concurrent`, `select!`, `fuse` and one task
///   per delivery work as expected.
/// - `buffer_unordered(n)` and `buffered(n)` work with `n` up to the concurrency. `buffered` yields
///   results in delivery order, so a slow group delays the results of others, but not their turns.
/// - `chunks(n)` and `ready_chunks(n)` collect deliveries of `n` *different* groups, because a
///   group has one delivery at a time. `chunks(n)` waits indefinitely while fewer than `n` groups
///   are active. For several records of one group, use [`batch`](crate::ConsumerBuilder::batch).
/// - `take(n)`, `next().now_or_never()` and a timeout around `next()` lose nothing, because a
///   delivery exists only once it is yielded. Use `by_ref().take(n)`, so that you can [`close`](Self::close) the stream.
/// - The stream yields to other tasks every 10 ms or 512 deliveries, so `Pending` does not mean that no record is ready.
/// - Combinators that drop items (`filter`, `skip`, `take_while`, `zip` with a shorter stream)
///   cause redelivery. Call `ack` on the deliveries to ignore instead.
/// - `collect`, and a `fold` that does not finish its deliveries, deadlock once they hold
///   `concurrency` deliveries.
/// - `peekable` and other buffering adapters delay a group for as long as they hold its delivery.
///
/// # Ordering
/// As for [`Consumer::run`](crate::Consumer::run): a group's deliveries arrive one at a time and in
/// order, whichever tasks handle them.
///
/// # Cancel safety
/// Dropping a pending `next()` loses nothing. Dropping the stream loses no records, but nothing more is committed:
/// outstanding deliveries fail with `Closed`, and uncommitted records run again. To stop cleanly, call
/// [`close`](Self::close), or call [`Handle::request_shutdown`] and poll until `None`.
///
/// There is one exception, because concurrent combinators drop a stream as soon as `take` or `take_until` ends it.
/// Handlers that [`Delivery::run`] has started continue, and the last of those futures shuts the consumer down cleanly.
#[must_use = "streams do nothing unless polled"]
pub struct Deliveries {
    /// `None` once the consumer has stopped, so that the stream does not keep the logs open.
    guard: Option<Arc<CloseOnDrop>>,
    driver: Arc<StreamDriver>,
    /// Nothing is sent: the driver drops the sender after the engine.
    driver_ended: oneshot::Receiver<()>,
    outcome: Option<Result<Summary, Error>>,
    handle: Handle,
    slice: TimeSlice,
    /// Empty but for a moment: kept for its allocation.
    next: Vec<Turn>,
    over: bool,
}

impl Deliveries {
    pub(crate) fn new(guard: CloseOnDrop, driver: Driver) -> Self {
        let guard = Arc::new(guard);
        let (engine, (alive, driver_ended)) = (&guard.0, oneshot::channel());
        engine.set_workers(1);
        let run = driver.run().map(drop).boxed();
        let future = if engine.options().is_inline() {
            run.map(move |()| drop(alive)).boxed()
        } else {
            let engine = Arc::clone(engine);
            async move { spawn(&engine, run, alive) }.boxed()
        };
        Self {
            driver: engine.set_stream_driver(future, Arc::downgrade(&guard)),
            driver_ended,
            outcome: None,
            handle: Handle::new(engine),
            slice: TimeSlice::new(engine.options().concurrency),
            guard: Some(guard),
            next: Vec::new(),
            over: false,
        }
    }

    /// Returns a handle to inspect or shut down the consumer from any thread.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Shuts the consumer down: waits for outstanding deliveries, commits, and leaves the subscription. Call it when
    /// you leave the loop before the stream has ended.
    ///
    /// Finish or drop the deliveries that this task holds first. Otherwise it waits for them until
    /// [`drain_within`](crate::ConsumerBuilder::drain_within) expires.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use futures::{StreamExt, TryStreamExt};
    /// # async fn archive(_: Turn) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f(builder: ConsumerBuilder) -> Result<(), Error> {
    /// let mut deliveries = builder.stream()?;
    /// let mut first = deliveries.by_ref().take(100);
    /// while let Some(delivery) = first.try_next().await? {
    ///     delivery.run(archive).await;
    /// }
    /// deliveries.close().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future drops the stream.
    ///
    /// # Errors
    /// As [`Consumer::run`](crate::Consumer::run), also if the stream has already yielded that error.
    pub async fn close(mut self) -> Result<Summary, Error> {
        self.handle.request_shutdown();
        poll_fn(|cx| self.poll_stopped(cx)).await
    }

    /// Does the [background work](Self#background-work) without taking a turn, for a caller that has no room for
    /// one. Ready with the consumer's result once it has stopped.
    pub fn poll_stopped(&mut self, cx: &Context<'_>) -> Poll<Result<Summary, Error>> {
        if let Some(CloseOnDrop(engine)) = self.guard.as_deref() {
            engine.set_waker(0, cx.waker());
            if engine.options().is_inline() {
                self.driver.register_stream(cx.waker());
            }
            if let Some(panic) = engine.drive_stream() {
                // The stream is over, and the panic comes out of its poll as it would out of a run.
                self.over = true;
                resume_unwind(panic)
            }
            // Closing the engine wakes this stream.
            let Some(outcome) = engine.outcome() else { return Poll::Pending };
            self.driver.clear();
            let _ = ready!(self.driver_ended.poll_unpin(&mut Context::from_waker(cx.waker())));
            (self.outcome, self.guard) = (Some(outcome), None);
        }
        self.outcome.clone().map_or(Poll::Pending, Poll::Ready)
    }

    /// The next delivery. If there is none, the stream is woken when that changes.
    #[inline]
    fn deliver(&mut self, now: Instant) -> Option<Delivery> {
        let CloseOnDrop(engine) = self.guard.as_deref()?;
        let cancellations = engine.cancellations();
        engine.deliver(&mut self.next, now);
        let turn = self.next.pop()?;
        self.slice.delivered(now);
        Some(Delivery::new(turn, Arc::clone(engine), cancellations))
    }
}

impl Stream for Deliveries {
    type Item = Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.over {
            return Poll::Ready(None);
        }
        let mut must_yield = false;
        if let Some(CloseOnDrop(engine)) = this.guard.as_deref() {
            let now = engine.runtime.now();
            must_yield = this.slice.must_yield(now, || engine.deliveries());
            // A poll that yields a delivery needs no wake-up, so wakers are registered only after this attempt.
            if !must_yield
                && !this.driver.is_woken()
                && let Some(delivery) = this.deliver(now)
            {
                return Poll::Ready(Some(Ok(delivery)));
            }
        }
        if let Poll::Ready(outcome) = this.poll_stopped(cx) {
            this.over = true;
            return Poll::Ready(outcome.err().map(Err));
        }
        if must_yield {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let now = this.guard.as_ref().map(|guard| guard.0.runtime.now());
        let Some(delivery) = now.and_then(|now| this.deliver(now)) else {
            this.slice.found_none();
            return Poll::Pending;
        };
        Poll::Ready(Some(Ok(delivery)))
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        self.driver.note_stream_dropped();
    }
}

impl FusedStream for Deliveries {
    fn is_terminated(&self) -> bool {
        self.over
    }
}

impl fmt::Debug for Deliveries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subscription = self.handle.subscription();
        f.debug_struct("Deliveries").field("subscription", &subscription).finish_non_exhaustive()
    }
}

/// Runs the driver as a task of the runtime.
fn spawn(engine: &Arc<Engine>, driver: BoxFuture<'static, ()>, alive: oneshot::Sender<()>) {
    // Created outside the task, because a runtime that has shut down drops it without a poll.
    let ends = CloseWithTask(Arc::clone(engine));
    let task = async move {
        let closed = Box::pin(ends.0.completion.wait());
        // Dropping the stream closes the engine, which ends the driver.
        select(driver, closed).await;
    };
    engine.runtime.spawn(Box::pin(task.map(move |()| drop(alive))));
}

/// Closes the engine when the task of the driver is gone, ended or not.
struct CloseWithTask(Arc<Engine>);

impl Drop for CloseWithTask {
    fn drop(&mut self) {
        let error = self.0.config.error(ErrorKind::Unavailable).with_hint(
            "the consumer's task was dropped; shut down the consumer before its runtime",
        );
        // No effect if the consumer has already ended.
        let _ = self.0.close(Err(error));
    }
}
