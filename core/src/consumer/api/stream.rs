//! Consuming as a stream of turns.

use std::fmt;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::select;
use futures::stream::{FusedStream, Stream};

use super::delivery::Delivery;
use super::handle::Handle;
use crate::consumer::attempt::Panic;
use crate::consumer::driver::Driver;
use crate::consumer::engine::{CloseOnDrop, Engine};
use crate::consumer::report::Summary;
use crate::consumer::worker::FutureSlab;
use crate::executor::Turn;
use crate::failure::panic_message;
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
/// ```
/// # use procession_core::*;
/// # use futures::StreamExt;
/// # async fn archive(_: &Turn) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(builder: ConsumerBuilder) -> Result<(), Error> {
/// // One at a time:
/// let mut deliveries = builder.stream()?;
/// while let Some(delivery) = deliveries.next().await {
///     let delivery = delivery?;
///     let result = archive(&delivery).await;
///     delivery.finish(result)?;
/// }
/// # Ok(()) }
/// # async fn g(builder: ConsumerBuilder) -> Result<(), Error> {
/// use futures::TryStreamExt;
/// // Sixty-four groups side by side, each in order:
/// builder.concurrency(64).stream()?.try_for_each_concurrent(64, |delivery| async move {
///     let result = archive(&delivery).await;
///     delivery.finish(result)
/// }).await?;
/// # Ok(()) }
/// ```
///
/// # Background work
/// With a [`runtime`](crate::ConsumerBuilder::runtime), a separate task reads, claims and commits
/// from the first poll. Without one, that work happens only when the stream is polled: a loop that
/// polls once a minute commits once a minute. Finishing a delivery needs no poll. Nor does a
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
///   delivery exists only once it is yielded.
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
/// Dropping a pending `next()` loses nothing. Dropping the stream loses no records, but acts like a
/// crash: nothing more is committed, outstanding deliveries fail with `Closed`, and uncommitted
/// records run again. To stop cleanly, call [`Handle::shutdown`] and poll until `None`.
#[must_use = "streams do nothing unless polled"]
pub struct Deliveries {
    /// `None` once the consumer has stopped, so that the stream does not keep the logs open.
    guard: Option<CloseOnDrop>,
    work: DriverTask,
    handle: Handle,
    /// Empty but for a moment: kept for its allocation.
    next: Vec<Turn>,
    over: bool,
}

/// Polls of the driver in one poll of the stream, so that deliveries come in between.
const POLLS_MAX: usize = 16;

/// Where the driver is polled.
enum DriverTask {
    /// Not started.
    Idle(Option<Driver>),
    /// This stream, whenever the loop was woken and not at every poll.
    Inline(FutureSlab<BoxFuture<'static, Result<Summary, Error>>, ()>),
    /// A task of the runtime. Nothing is sent: it drops the sender after the engine.
    Task(oneshot::Receiver<()>),
    /// The consumer has stopped with this result.
    Ended(Result<Summary, Error>),
}

impl Deliveries {
    pub(crate) fn new(guard: CloseOnDrop, driver: Driver) -> Self {
        guard.0.set_workers(1);
        let (handle, work) = (Handle::new(&guard.0), DriverTask::Idle(Some(driver)));
        Self { guard: Some(guard), work, handle, next: Vec::new(), over: false }
    }

    /// Returns a handle to inspect or shut down the consumer from any thread.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Does the [background work](Self#background-work) without taking a turn, for a caller that has no room for
    /// one. Ready with the consumer's result once it has stopped.
    pub fn poll_stopped(&mut self, cx: &Context<'_>) -> Poll<Result<Summary, Error>> {
        if let Some(CloseOnDrop(engine)) = &self.guard {
            engine.set_waker(0, cx.waker());
            if let Err(panic) = self.work.poll(engine, cx) {
                // The stream is over, and the panic comes out of its poll as it would out of a run.
                self.over = true;
                let hint = format!("the consumer panicked: {}", panic_message(&*panic));
                // The error is logged; the caller gets the panic.
                let _ = engine.close(Err(engine.config.error(ErrorKind::Unknown).with_hint(hint)));
                resume_unwind(panic)
            }
            // Closing the engine wakes this stream.
            let Some(outcome) = engine.outcome() else { return Poll::Pending };
            if let DriverTask::Task(ended) = &mut self.work {
                let _ = ready!(ended.poll_unpin(&mut Context::from_waker(cx.waker())));
            }
            (self.work, self.guard) = (DriverTask::Ended(outcome), None);
        }
        match &self.work {
            DriverTask::Ended(outcome) => Poll::Ready(outcome.clone()),
            _ => Poll::Pending,
        }
    }

    /// The next delivery. If there is none, the stream is woken when that changes.
    #[inline]
    fn deliver(&mut self) -> Option<Delivery> {
        let CloseOnDrop(engine) = self.guard.as_ref()?;
        engine.deliver(&mut self.next);
        Some(Delivery::new(self.next.pop()?, Arc::clone(engine)))
    }
}

impl DriverTask {
    /// Starts the driver, and polls it unless it has a task. Fails if it has panicked.
    fn poll(&mut self, engine: &Arc<Engine>, cx: &Context<'_>) -> Result<(), Panic> {
        self.begin(engine)?;
        let Self::Inline(slab) = self else { return Ok(()) };
        slab.register(cx.waker());
        // Further self-wakes wait for the next poll.
        for _ in 0..POLLS_MAX {
            match slab.poll_woken() {
                None => break,
                Some(Some(((), Err(panic)))) => return Err(panic),
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn begin(&mut self, engine: &Arc<Engine>) -> Result<(), Panic> {
        let Self::Idle(driver) = self else { return Ok(()) };
        let Some(driver) = driver.take() else { return Ok(()) };
        let task: BoxFuture<'static, Result<Summary, Error>> = Box::pin(driver.run());
        if engine.options().runtime.is_none() {
            let mut slab = FutureSlab::new(1);
            let ended = slab.start(task, ());
            *self = Self::Inline(slab);
            return ended.map_or(Ok(()), |((), output)| output.map(drop));
        }
        let (alive, ended) = oneshot::channel();
        *self = Self::Task(ended);
        // Created outside the task, because a runtime that has shut down drops it without a poll.
        let ends = CloseWithTask(Arc::clone(engine));
        let task = async move {
            let closed = Box::pin(ends.0.completion.wait());
            // Dropping the stream closes the engine, which ends the driver.
            select(task, closed).await;
        };
        engine.runtime.spawn(Box::pin(task.map(move |()| drop(alive))));
        Ok(())
    }

    /// Whether the driver has started and needs no poll from the stream.
    fn is_waiting(&self) -> bool {
        match self {
            Self::Idle(_) | Self::Ended(_) => false,
            Self::Inline(slab) => !slab.is_woken(0),
            Self::Task(_) => true,
        }
    }
}

impl Stream for Deliveries {
    type Item = Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.over {
            return Poll::Ready(None);
        }
        // A poll that yields a delivery needs no wake-up, so wakers are registered only after this attempt.
        if this.work.is_waiting()
            && let Some(delivery) = this.deliver()
        {
            return Poll::Ready(Some(Ok(delivery)));
        }
        if let Poll::Ready(outcome) = this.poll_stopped(cx) {
            this.over = true;
            return Poll::Ready(outcome.err().map(Err));
        }
        this.deliver().map_or(Poll::Pending, |delivery| Poll::Ready(Some(Ok(delivery))))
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
