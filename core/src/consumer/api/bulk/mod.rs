//! Passes the turns of many keys to one call.
//!
//! Each turn's future joins a queue and awaits its own result. The first turn of a bulk runs its timer and its call,
//! so there is no task, and the engine sees ordinary turns.

mod call;
mod driver;
mod limits;
mod link;
mod outcome;
mod queue;
mod ramp;
mod recovery;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::production::TURN_TIMEOUT;
use crate::{BoxError, Consumer, Error, ErrorKind, Summary, Turn};
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};

use self::driver::{Driver, SizeOf};
use self::limits::{CALLS, LINGER, Limits};
use self::link::Link;
pub use self::outcome::BulkOutcome;

/// The turns of a window start together, so their call waits only for a pause this long between two of them.
const WINDOW_LINGER: Duration = Duration::from_millis(20);
/// Caps the default concurrency, which would be huge if bulks are limited only by their bytes.
const CONCURRENCY_MAX: usize = 1 << 24;

/// Runs a handler that takes the turns of many keys at once, such as a multi-row insert.
///
/// ```no_run
/// use procession_core::{Bulk, Consumer, Turn};
///
/// # async fn upsert(turns: &[Turn]) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn f(consumer: Consumer) -> Result<(), procession_core::Error> {
/// Bulk::new(500).run(consumer, |turns| async move { upsert(&turns).await }).await?;
/// # Ok(()) }
/// ```
///
/// To write all records of a few seconds or minutes at once, as into one file, use a [`window`](Self::window).
///
/// # Ordering
/// A call has at most one turn of each group, and the turns of one [tenant](crate::ConsumerBuilder::tenant). A group's
/// next turn starts after that call has ended.
///
/// # Failures
/// The handler returns one result for all turns, or [one for each](BulkOutcome). If a call fails as a whole, panics or
/// [times out](crate::ConsumerBuilder::turn_timeout), it is repeated, and split until single turns
/// fail. Only those spend an attempt. So a call must be atomic or idempotent.
///
/// [`Failure::unavailable`](crate::Failure::unavailable) and a requested delay apply to all turns of the call at once.
///
/// A slow call becomes overdue like a slow turn: it runs on for up to five minutes, and only its keys wait.
///
/// The first calls have eight turns. They grow as calls succeed, so that a backlog does not overload a
/// slow sink. A [`window`](Self::window) starts with few calls instead of small ones.
///
/// # Concurrency
/// The consumer's [`concurrency`](crate::ConsumerBuilder::concurrency) counts turns, and defaults to eight full bulks.
/// As many calls run at once as it has room for full bulks, and twice as many with retried turns. That is per tenant.
/// All tenants together have four times as many, and at least 64.
#[derive(Clone)]
#[must_use]
pub struct Bulk {
    limits: Limits,
    /// The time of a window.
    window: Option<Duration>,
    size_of: SizeOf,
    /// The name of the byte limit in warnings, which differs between Rust and the CLI.
    bytes_setting: &'static str,
}

impl Bulk {
    /// Calls the handler with 1 to `turns_max` turns.
    pub fn new(turns_max: usize) -> Self {
        let (bytes_max, linger, timeout) = (usize::MAX, LINGER, None);
        let limits = Limits {
            turns_max,
            counts_records: false,
            bytes_max,
            linger,
            timeout,
            keeps_overdue: false,
        };
        Self { limits, window: None, size_of: Arc::new(|_| 0), bytes_setting: "`bytes_max`" }
    }

    /// Calls the handler when `records_max` records have arrived, or when the first of them has waited for `time`.
    ///
    /// ```no_run
    /// use procession_core::{Bulk, Consumer, Stored, Turn};
    /// use std::time::Duration;
    ///
    /// # async fn write_file(records: Vec<&Stored>) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn f(consumer: Consumer) -> Result<(), procession_core::Error> {
    /// let bulk = Bulk::window(10_000, Duration::from_secs(60));
    /// bulk.run(consumer, |turns| async move {
    ///     write_file(turns.iter().flat_map(Turn::records).collect()).await
    /// })
    /// .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Each turn has all records of its key in the window, as [`Turn::records`].
    /// A call has at most `records_max` records.
    ///
    /// A window closes earlier when it takes half of the memory [`budget`](crate::ConsumerBuilder::budget), at the end
    /// under [`until_end`](crate::ConsumerBuilder::until_end), and a second after the first records of a newly assigned
    /// partition. A shutdown or a handoff leaves the open window to the next owner. Retries and redrives wait for no
    /// window.
    ///
    /// Each tenant has one call at a time at first, and
    /// each success doubles that. The first overdue call or timeout limits the size of calls instead: to eight records if no call has
    /// succeeded yet. They grow again as calls succeed.
    ///
    /// That limit, tenants and [`bytes_max`](Self::bytes_max) can divide a window into several calls.
    ///
    /// # Limits
    /// - The first call for the backlog of a newly assigned partition may have only one record of each key.
    /// - A record that hangs in the first call delays all keys of its tenant by a timeout, because no other call runs
    ///   yet. A circuit breaker can then lower the concurrency, which delays them by one more.
    pub fn window(records_max: usize, time: Duration) -> Self {
        let mut bulk = Self::new(records_max).linger(WINDOW_LINGER);
        (bulk.window, bulk.limits.counts_records) = (Some(time), true);
        bulk
    }

    /// Sets how long the first turn of a bulk waits for it to fill. The default is 5 ms. The wait is at most a tenth of
    /// [`drain_within`](crate::ConsumerBuilder::drain_within), and a shutdown or a handoff ends it.
    ///
    /// A linger of up to 5 ms ends early if records wait and no other key can join.
    ///
    /// A key has only one turn in each bulk, so a longer one limits its rate. Use a [`window`](Self::window) instead.
    pub const fn linger(mut self, time: Duration) -> Self {
        self.limits.linger = time;
        self
    }

    /// Limits the sum of `size_of` over the turns of a call. A larger turn goes alone, except that a window
    /// first cuts it to fewer records. There is no limit by default.
    pub fn bytes_max(
        mut self,
        bytes: usize,
        size_of: impl Fn(&Turn) -> usize + Send + Sync + 'static,
    ) -> Self {
        (self.limits.bytes_max, self.size_of) = (bytes, Arc::new(size_of));
        self
    }

    /// For HTTP push, which applies the timeout itself.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub const fn for_http(mut self, timeout: Option<Duration>) -> Self {
        (self.limits.timeout, self.bytes_setting) = (timeout, "--http-batch-bytes");
        self
    }

    /// Like [`Consumer::run`], with a handler that returns `()` or a `Vec` with a result for each turn.
    ///
    /// # Cancel safety
    /// As [`Consumer::run`]. If the consumer cancels a turn, its call is dropped. The other turns wait for the
    /// rest of that call's five minutes, or run again at once under a `turn_timeout`.
    ///
    /// # Errors
    /// As [`Consumer::run`]. [`Config`](ErrorKind::Config) if a limit is 0, or if the consumer has an
    /// [`output`](crate::ConsumerBuilder::output). A window is also refused with `batch`, `keep_newest` or a custom
    /// executor.
    pub async fn run<H, F, T, E>(mut self, consumer: Consumer, handler: H) -> Result<Summary, Error>
    where
        H: Fn(Vec<Turn>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Into<BulkOutcome>,
        E: Into<BoxError>,
    {
        let (limits, handle) = (self.limits, Link::new(consumer.handle()));
        let refusal = |hint| Error::new(ErrorKind::Config, "run a bulk handler").with_hint(hint);
        if limits.turns_max == 0 || limits.bytes_max == 0 {
            return Err(refusal(
                "a bulk needs room for a turn; pass at least 1 to `Bulk::new`, `Bulk::window` and `bytes_max`",
            ));
        }
        if handle.has_outputs() {
            return Err(refusal(
                "a turn would emit again each time that its call is halved; remove `output`, or use `Consumer::run`",
            ));
        }
        if let Some(time) = self.window {
            let records_max = limits.turns_max.min(CONCURRENCY_MAX) as u32;
            handle.set_window(records_max, time).map_err(refusal)?;
        }
        self.prepare(&handle);
        let shared = Arc::new((handler, handle.clone()));
        let call = move |turns| {
            let shared = Arc::clone(&shared);
            async move {
                let (handler, consumer) = &*shared;
                handler(turns)
                    .await
                    .map(Into::into)
                    .map_err(|error| consumer.classify(error.into()))
            }
            .boxed()
        };
        let mut drains = consumer.handle().drains();
        let driver = Arc::new(Driver::new(handle, self, Box::new(call)));
        let lingering = Arc::clone(&driver);
        let end_lingers = async move {
            loop {
                drains.next().await;
                lingering.end_lingers();
            }
        };
        let run = consumer.run(move |turn| driver.join(turn));
        let (Either::Left((result, _)) | Either::Right((result, _))) =
            select(pin!(run), pin!(end_lingers)).await;
        result
    }

    /// Fits the limits and the consumer to each other, and warns where that makes bulks smaller.
    fn prepare(&mut self, consumer: &Link) {
        let Limits { turns_max, linger, timeout, .. } = self.limits;
        let extension = consumer.extension();
        consumer.expect_bulks();
        consumer.set_default_concurrency(turns_max.saturating_mul(CALLS).min(CONCURRENCY_MAX));
        let (concurrency, linger_max) =
            (extension.uncapped_concurrency(), extension.drain_within() / 10);
        if concurrency < turns_max.min(CONCURRENCY_MAX) {
            consumer.warn_bulk_limited(format!(
                "`concurrency` counts keys, so it allows only one call at a time, with {concurrency} keys instead of \
                 {turns_max}; remove it, or set it to a multiple of {turns_max}"
            ));
        }
        if linger > linger_max.max(LINGER) && self.window.is_none() {
            consumer.warn_bulk_limited(format!(
                "a bulk lingers for {linger_max:?} instead of {linger:?}; set `drain_within` to ten times the linger, \
                 or in Rust use `Bulk::window`"
            ));
        }
        self.limits.linger = linger.min(linger_max);
        self.limits.keeps_overdue = consumer.keeps_overdue();
        let overdue_after = self.limits.keeps_overdue.then_some(TURN_TIMEOUT);
        self.limits.timeout = timeout.or_else(|| extension.turn_timeout()).or(overdue_after);
    }
}

impl fmt::Debug for Bulk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bulk")
            .field("limits", &self.limits)
            .field("window", &self.window)
            .finish_non_exhaustive()
    }
}
