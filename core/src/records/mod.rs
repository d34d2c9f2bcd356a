//! Reads a log as a stream, without a subscription.

mod merge;
mod requests;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::channel::oneshot;
use futures::stream::Stream;
use futures::{FutureExt, TryFutureExt};

use self::merge::Merge;
use self::requests::Answer;
use crate::log::{Log, Version};
use crate::runtime::BoxFuture;
use crate::types::{Partition, Stored};
use crate::{Error, ErrorKind};

/// All records of a log as a [`Stream`], without a subscription. Each backend has a method `records` that returns it.
///
/// ```
/// # use procession_core::*;
/// use futures::TryStreamExt;
/// use std::collections::HashMap;
///
/// async fn newest_values(log: impl Log + 'static) -> Result<HashMap<Vec<u8>, Vec<u8>>, Error> {
///     let mut table = HashMap::new();
///     let mut records = Records::new(log);
///     while let Some(stored) = records.try_next().await? {
///         match (stored.key(), stored.record.payload()) {
///             (Some(key), Some(value)) => table.insert(key.as_ref().to_vec(), value.to_vec()),
///             (Some(key), None) => table.remove(key.as_ref()),
///             (None, _) => None,
///         };
///     }
///     Ok(table)
/// }
/// ```
///
/// It starts at the earliest record, and ends after every record that was acknowledged before its first poll. On Kafka
/// that includes the records behind an open transaction, so it waits for that transaction to end. It commits nothing, and
/// does not hold back retention.
///
/// It keeps at most 64 MiB of records, or two for each partition if that is more. A record shares its buffer with others,
/// so copy the bytes that you keep.
///
/// # Ordering
/// The records of a key are in order, also across a resize. For a key that has moved in a Kafka topic, that is the order
/// of the timestamps.
///
/// # Errors
/// Those of [`Log::read`]. The stream can be polled again after any error, and then repeats its request. After
/// [`Trimmed`](ErrorKind::Trimmed), it continues behind the records that retention has deleted.
///
/// # Cancel safety
/// Dropping the future of `next` loses no record.
#[must_use = "streams do nothing unless polled"]
pub struct Records {
    log: Arc<dyn Log>,
    merge: Merge,
    request: Option<BoxFuture<'static, Result<Answer, Error>>>,
    /// The next request is for the ends to catch up with.
    needs_ends: bool,
    follows: bool,
    /// The version of the log before its ends were last read.
    seen: Version,
    /// Whether the last request has failed, and is being retried.
    is_failing: bool,
    partition: Partition,
    waiters: Vec<oneshot::Sender<()>>,
}

impl Records {
    /// Creates a stream of any log.
    pub fn new(log: impl Log + 'static) -> Self {
        Self {
            merge: Merge::new(log.growth()),
            log: Arc::new(log),
            request: None,
            needs_ends: true,
            follows: false,
            seen: Version::NEVER,
            is_failing: false,
            partition: Partition::new(0),
            waiters: Vec::new(),
        }
    }

    /// Waits for new records at the end, so the stream never ends. It also logs and retries
    /// [retryable](Error::is_retryable) errors, instead of returning them.
    pub const fn follow(mut self) -> Self {
        self.follows = true;
        self
    }

    /// Continues to the log's present end, also if the stream has ended. No record is returned twice.
    pub fn extend_to_end(&mut self) {
        self.request = None;
        self.needs_ends = true;
    }

    /// Resolves once the stream has returned every record that was acknowledged before this call, and is polled again.
    /// The stream must be polled meanwhile.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use futures::TryStreamExt;
    /// # async fn f(records: Records, update: impl Fn(Stored), serve: impl AsyncFn() -> Result<(), Error>) -> Result<(), Error> {
    /// let mut records = records.follow();
    /// let caught_up = records.caught_up();
    /// let table = records.try_for_each(async |stored| Ok(update(stored)));
    /// let service = async {
    ///     caught_up.await?;
    ///     serve().await
    /// };
    /// futures::try_join!(table, service)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Closed`](ErrorKind::Closed) if the stream is dropped before that.
    pub fn caught_up(&mut self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.extend_to_end();
        let (waiter, caught_up) = oneshot::channel();
        self.waiters.push(waiter);
        let operation = format!("catch up with log \"{}\"", self.log.info().name);
        caught_up.map_err(|_| Error::new(ErrorKind::Closed, operation))
    }

    /// The partition of the last record that was returned.
    #[must_use]
    pub const fn partition(&self) -> Partition {
        self.partition
    }

    /// `None` at the end.
    fn next_request(&mut self) -> Option<BoxFuture<'static, Result<Answer, Error>>> {
        let (log, partitions) = (Arc::clone(&self.log), self.merge.partitions());
        if self.needs_ends {
            return Some(requests::appended_ends(log, partitions).boxed());
        }
        if !self.merge.is_done() {
            return Some(requests::read(log, self.merge.wants()).boxed());
        }
        // A waiter may have been dropped.
        self.waiters.drain(..).for_each(|waiter| _ = waiter.send(()));
        self.follows.then(|| requests::next_ends(log, partitions, self.seen).boxed())
    }

    fn apply(&mut self, answer: Answer, cx: &mut Context<'_>) -> Result<(), Error> {
        self.is_failing &= matches!(answer, Answer::Nothing);
        match answer {
            Answer::Ends { ends, earliest, seen } => {
                self.merge.extend(&ends, &earliest);
                self.needs_ends = false;
                self.seen = seen;
            }
            Answer::Chunks(chunks) => {
                self.merge.add(chunks);
                self.read_ahead(cx);
            }
            Answer::Trimmed { error, earliest } => match self.merge.skip_to(&earliest) {
                Some(false) => {}
                Some(true) => return Err(error),
                // The log contradicts itself, so reading again would not end.
                None => {
                    let operation = format!("read log \"{}\"", self.log.info().name);
                    return Err(Error::new(ErrorKind::Unavailable, operation).caused_by(error));
                }
            },
            Answer::Nothing => {}
        }
        Ok(())
    }

    /// Starts the next read, which runs while the caller handles the records of this one.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let wants = self.merge.wants();
        if !wants.is_empty() {
            let read = self.request.insert(requests::read(Arc::clone(&self.log), wants).boxed());
            let polled = read.poll_unpin(cx);
            debug_assert!(polled.is_pending());
        }
    }

    fn back_off(&mut self, error: &Error) {
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(log = self.log.info().name, "cannot follow the log, retrying: {error}");
        }
        self.request = Some(requests::back_off().boxed());
    }
}

impl Stream for Records {
    type Item = Result<Stored, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some((partition, stored)) = this.merge.pop() {
                this.partition = partition;
                return Poll::Ready(Some(Ok(stored)));
            }
            let Some(request) = this.request.take().or_else(|| this.next_request()) else {
                return Poll::Ready(None);
            };
            let answer = ready!(this.request.insert(request).poll_unpin(cx));
            this.request = None;
            match answer.and_then(|answer| this.apply(answer, cx)) {
                Ok(()) => {}
                Err(error) if this.follows && error.is_retryable() => this.back_off(&error),
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records")
            .field("log", &self.log.info().name)
            .field("follows", &self.follows)
            .finish_non_exhaustive()
    }
}
