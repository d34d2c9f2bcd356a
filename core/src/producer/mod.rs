//! The producer: routes records and appends them to a log.

mod batches;
mod error;
mod identity;
#[cfg(all(test, procession_shuttle))]
mod interleavings;
#[cfg(feature = "metrics")]
mod metered;
#[cfg(feature = "record")]
mod observed;
mod queue;
mod sending;
mod sending_many;
mod tracking;

pub use error::SendError;
pub use identity::IdentityBuilder;
pub use sending::Sending;
pub use sending_many::SendingMany;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use crate::log::{Batch, Durability, Enlisted, Log, LogInfo, Receipt, Stamp};
#[cfg(feature = "record")]
use crate::observe::Observing;
use crate::router::Router;
use crate::runtime::block_on;
use crate::types::{OneOrMany, Partition, Record, Timestamp};
use crate::{AbsentKey, Error, ErrorKind};
use queue::{Caller, SendQueue};
use tracking::Tracking;

/// Sends records to a log. Cheap to clone; clones share one limit of bytes in flight.
///
/// ```
/// # use procession_core::*;
/// # async fn f(log: std::sync::Arc<dyn Log>) -> Result<(), Box<dyn std::error::Error>> {
/// let producer = Producer::new(log);
/// // Many in flight: send first, await later.
/// let sends: Vec<_> = (0..3).map(|n| producer.send(Record::new("case-7", format!("{n}")))).collect();
/// for sending in sends {
///     let receipt = sending.await?;
///     println!("stored at {} and {}", receipt.offset, receipt.durability);
/// }
/// # Ok(()) }
/// ```
///
/// # Ordering
/// Records are stored in the order of the calls to [`send`](Self::send) and the other send methods,
/// however their futures are polled. A refused record does not stop later sends, but on Kafka it fails those of its key until
/// you have its result or drop its future. If a record must not be stored without its predecessor, await each receipt before the next send.
///
/// # Durability
/// A receipt states the level that the record has reached. The default is the log's own; for a file
/// log it is [`Durability::Synced`].
#[derive(Clone)]
pub struct Producer {
    shared: Arc<Shared>,
}

struct Shared {
    /// Its partition count is read at every send, because partitions may be added.
    log: Arc<dyn Log>,
    queue: Arc<SendQueue>,
    absent_key: AbsentKey,
    durability: Option<Durability>,
    next_spread: AtomicU32,
    enlisted: Option<Enlisted>,
    #[cfg(feature = "metrics")]
    metrics: metered::SendMetrics,
    #[cfg(feature = "record")]
    observing: Observing,
}

/// Configures a [`Producer`]; returned by [`Producer::builder`].
#[must_use = "a builder does nothing until it is built"]
pub struct ProducerBuilder {
    log: Arc<dyn Log>,
    absent_key: AbsentKey,
    durability: Option<Durability>,
    bytes_max: u64,
    #[cfg(feature = "record")]
    observing: Observing,
}

impl ProducerBuilder {
    /// Sets how records without a key are handled. The default is [`AbsentKey::Reject`].
    pub const fn absent_key(mut self, policy: AbsentKey) -> Self {
        self.absent_key =
            if matches!(policy, AbsentKey::Fail) { AbsentKey::Reject } else { policy };
        self
    }

    /// Sets the level that receipts wait for. The default is the log's own.
    pub const fn durability(mut self, level: Durability) -> Self {
        self.durability = Some(level);
        self
    }

    /// Limits the bytes in flight across all clones. The default is 16 MiB. A record counts its
    /// key, payload and headers, and at least one byte.
    ///
    /// At the limit, further sends wait in call order. A record that is larger than the limit is
    /// sent when nothing else is in flight.
    pub const fn bytes_in_flight_max(mut self, bytes: u64) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// Reports sends to an [`Observer`](crate::Observer). Each record gets its number in a header
    /// ([`NUMBER_HEADER`](crate::NUMBER_HEADER), up to 37 bytes), which links consumer events to
    /// the send. Records without a key are not reported, nor are those of
    /// [`send_as`](Producer::send_as), which may be duplicates.
    ///
    /// # Ordering
    /// A group's sends are numbered in call order: the observer locks the group during each call to
    /// [`Log::append`]. Send a group's records from one producer and its clones. Separate producers
    /// that wait for capacity are not ordered relative to each other, and may be reported as
    /// reordered.
    #[cfg(feature = "record")]
    pub fn observer(mut self, observer: impl crate::Observer + 'static) -> Self {
        self.observing = Observing::by(observer);
        self
    }

    /// Makes the producer idempotent under a name that survives restarts. Its records are numbered,
    /// and a log that [deduplicates](crate::LogInfo::absorbs) stores each number once. Building a
    /// producer fences earlier ones with the same name. Call this after the other settings.
    ///
    /// Use it for a source whose records have **consecutive** numbers, such as the lines of a file.
    /// After a crash or an unknown outcome, resend them *with their original numbers*, and none is
    /// stored twice.
    ///
    /// Do not use a database's row ids as numbers. A rollback leaves a gap in a sequence such as
    /// `BIGSERIAL`, and the log refuses every record after a gap. To publish from a database, use
    /// `procession::sql::Outbox`.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use std::sync::Arc;
    /// # async fn f(log: Arc<dyn Log>, lines: Vec<Record>) -> Result<(), Box<dyn std::error::Error>> {
    /// let producer = Producer::builder(log).id("orders").build().await?;
    /// // All records below this number are stored.
    /// let next = producer.enlisted().map_or(0, |enlisted| enlisted.next);
    /// for (number, record) in (0..).zip(lines).filter(|(number, _)| *number >= next) {
    ///     producer.send_as(number, record).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn id(self, name: impl Into<String>) -> IdentityBuilder {
        IdentityBuilder { producer: self, name: name.into() }
    }

    /// Builds the producer.
    #[must_use]
    pub fn build(self) -> Producer {
        self.build_with(None)
    }

    fn build_with(self, enlisted: Option<Enlisted>) -> Producer {
        let Self { log, absent_key, durability, bytes_max, .. } = self;
        let queue = SendQueue::new(bytes_max, absent_key);
        let next_spread = AtomicU32::new(0);
        let shared = Shared {
            log,
            queue,
            absent_key,
            durability,
            next_spread,
            enlisted,
            #[cfg(feature = "metrics")]
            metrics: metered::SendMetrics::default(),
            #[cfg(feature = "record")]
            observing: self.observing,
        };
        Producer { shared: Arc::new(shared) }
    }
}

impl Producer {
    /// Creates a producer with the default settings.
    #[must_use]
    pub fn new(log: impl Log + 'static) -> Self {
        Self::builder(log).build()
    }

    /// Returns a builder for a producer with custom settings.
    pub fn builder(log: impl Log + 'static) -> ProducerBuilder {
        ProducerBuilder {
            log: Arc::new(log),
            absent_key: AbsentKey::Reject,
            durability: None,
            bytes_max: 16 << 20,
            #[cfg(feature = "record")]
            observing: Observing::default(),
        }
    }

    /// Sends one record. Its order is fixed by this call, and the future resolves with its receipt.
    ///
    /// # Cancel safety
    /// If the record is still waiting for [capacity](ProducerBuilder::bytes_in_flight_max),
    /// dropping the future cancels the send. Otherwise the record may still be stored.
    ///
    /// # Errors
    /// The future resolves with a [`SendError`], which contains the record if it was refused.
    pub fn send(&self, record: Record) -> Sending {
        self.send_numbered(record, None, Caller::Async)
    }

    /// Sends one record and blocks the thread until it has a receipt. Do not call this from async code,
    /// where it would stall the executor: use [`send`](Self::send).
    ///
    /// It works on every log. An idle file log writes and syncs the record on the calling thread, which
    /// is faster than awaiting one `send` at a time. A shared handle does not, nor does a producer
    /// with an observer.
    ///
    /// ```
    /// # use procession_core::*;
    /// # fn f(producer: Producer) -> Result<(), SendError> {
    /// let receipt = producer.send_blocking(Record::new("case-7", "opened"))?;
    /// println!("stored at {}", receipt.offset);
    /// # Ok(()) }
    /// ```
    ///
    /// # Ordering
    /// The record is stored after those of earlier calls to any send method, even if their futures
    /// have not been polled.
    ///
    /// # Errors
    /// As for [`send`](Self::send).
    pub fn send_blocking(&self, record: Record) -> Result<Receipt, SendError> {
        block_on(self.send_numbered(record, None, Caller::Blocking))
    }

    /// Sends many records, like one [`send`](Self::send) for each but with less CPU per record. The
    /// call consumes the iterator, and the future resolves with one result per record, in the same order.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(producer: Producer) -> Result<(), SendError> {
    /// let records = ["opened", "paid", "closed"].map(|event| Record::new("case-7", event));
    /// for result in producer.send_many(records).await {
    ///     println!("stored at {}", result?.offset);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The records go to the log in batches, each within the limit of
    /// [bytes in flight](ProducerBuilder::bytes_in_flight_max). The future holds those that wait, so
    /// divide a large input into several calls. An [idempotent](ProducerBuilder::id) producer, or one
    /// with an observer, appends the records singly and saves no CPU.
    ///
    /// # Ordering
    /// The records are stored in the iterator's order, after those of earlier calls. Records from other
    /// threads may be stored between them.
    ///
    /// # Errors
    /// The call is **not atomic**, so check every result. A refused record is returned in its
    /// [`SendError`], and later ones may still be stored, even with the same key. After a crash, the log may
    /// have only some of the records.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the records that still wait for capacity, which are the last ones.
    /// The others may still be stored.
    pub fn send_many(&self, records: impl IntoIterator<Item = Record>) -> SendingMany {
        self.send_batches(&mut records.into_iter(), Caller::Async)
    }

    /// Like [`send_many`](Self::send_many), but blocks the thread until every record has a result, as
    /// [`send_blocking`](Self::send_blocking) does. Do not call this from async code.
    #[must_use = "each record may have failed"]
    pub fn send_many_blocking(
        &self,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<Result<Receipt, SendError>> {
        block_on(self.send_batches(&mut records.into_iter(), Caller::Blocking))
    }

    /// Sends one record with an explicit number: the application's own, or [`SendError::number`]
    /// after an unknown outcome. Requires an [idempotent producer](ProducerBuilder::id). If the
    /// number is already stored, the future resolves with the original receipt. [`Stamp`] lists all
    /// outcomes.
    ///
    /// # Ordering
    /// Numbers must be consecutive and sent in order. A record that would leave a gap is refused
    /// and returned.
    ///
    /// # Cancel safety
    /// As for [`send`](Self::send).
    ///
    /// # Errors
    /// As for [`send`](Self::send); [`Config`](ErrorKind::Config) if the producer is not
    /// idempotent.
    pub fn send_as(&self, number: u64, record: Record) -> Sending {
        match self.shared.enlisted {
            Some(_) => self.send_numbered(record, Some(number), Caller::Async),
            None => {
                let error = identity::missing_identity(&self.shared.log.info().name);
                Sending::refused(record, error)
            }
        }
    }

    /// The id, epoch and next number of an idempotent producer, as of when it was built.
    #[must_use]
    pub fn enlisted(&self) -> Option<Enlisted> {
        self.shared.enlisted
    }

    fn send_numbered(&self, record: Record, base: Option<u64>, caller: Caller) -> Sending {
        let (record, tracking) = self.track(record);
        self.route_and_append(record, base, caller).tracked(tracking)
    }

    /// Starts the metrics and the span of a send, which may add a header to the record.
    #[inline]
    fn track(&self, record: Record) -> (Record, Tracking) {
        #[cfg(feature = "opentelemetry")]
        let (span, record) = crate::trace_context::start_send(
            || self.shared.log.info().name.clone(),
            record,
            self.shared.enlisted.is_none(),
        );
        let tracking = Tracking {
            #[cfg(feature = "metrics")]
            metered: self.shared.metrics.start(&*self.shared.log),
            #[cfg(feature = "opentelemetry")]
            span: (!span.is_disabled()).then(|| Box::new(span)),
        };
        (record, tracking)
    }

    fn route_and_append(&self, record: Record, base: Option<u64>, caller: Caller) -> Sending {
        let record = self.prepare(record, || SystemTime::now().into());
        let info = self.shared.log.info();
        if self.is_refused(&record) {
            let error = Error::new(
                ErrorKind::Unsupported,
                format!("send to log \"{}\"", info.name),
            )
            .with_hint(
                "the record has no key; add one, or allow keyless records with `absent_key`",
            );
            return Sending::refused(record, error);
        }
        let partition = self.route(&info, &record);
        #[cfg(feature = "record")]
        if let (Some(observer), Some(key), None) = (self.shared.observing.get(), record.key(), base)
        {
            return self.send_observed(observer, key, partition, &record);
        }
        self.append(partition, record, base, caller)
    }

    fn append(
        &self,
        partition: Partition,
        record: Record,
        base: Option<u64>,
        caller: Caller,
    ) -> Sending {
        let bytes = bytes_in_flight(&record);
        let records = OneOrMany::One((partition, record));
        let stamp =
            self.shared.enlisted.map(|e| Stamp { producer: e.producer, epoch: e.epoch, base });
        let batch = Batch { records, durability: self.shared.durability, stamp, permit: None };
        Sending::new(self.shared.queue.submit(&self.shared.log, batch, bytes, caller))
    }

    /// Sends the record with the number that the observer assigns, and reports its outcome.
    #[cfg(feature = "record")]
    fn send_observed(
        &self,
        observer: &dyn crate::Observer,
        group: &crate::GroupKey,
        partition: Partition,
        record: &Record,
    ) -> Sending {
        let (info, mut sending) = (self.shared.log.info(), None);
        observer.send(info.uuid, group, &mut |number| {
            if sending.is_none() {
                let numbered = record.clone().with_header(crate::NUMBER_HEADER, number.to_string());
                let (observing, record) = (self.shared.observing.clone(), record.clone());
                let send = observed::ObservedSend::new(observing, info.uuid, record, number);
                // The observer holds a lock, so the log must not block.
                sending =
                    Some(self.append(partition, numbered, None, Caller::Async).observed(send));
            }
        });
        sending.unwrap_or_else(|| {
            let error =
                Error::new(ErrorKind::Unsupported, format!("send to log \"{}\"", info.name))
                    .with_hint("the observer did not call `append`; see `Observer::send`");
            Sending::refused(record.clone(), error)
        })
    }

    /// Waits until this producer and its clones have nothing in flight, including records that are
    /// sent meanwhile. It does not report errors: await each [`Sending`] for its outcome.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future stops only the wait.
    pub fn flush(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        async move { shared.queue.idle().await }
    }

    fn is_refused(&self, record: &Record) -> bool {
        record.key().is_none() && self.shared.absent_key == AbsentKey::Reject
    }

    /// Sets a missing timestamp, and tells the log how to route the record again if a resize comes first.
    fn prepare(&self, record: Record, now: impl FnOnce() -> Timestamp) -> Record {
        let record = or_timestamp(record.with_derived_event_id(), now);
        record.with_serial(self.shared.absent_key == AbsentKey::Serial)
    }

    fn route(&self, info: &LogInfo, record: &Record) -> Partition {
        let count = info.partitions;
        Partition::new(match (record.key(), self.shared.absent_key) {
            (Some(key), _) => info.router.route(key.as_ref(), count),
            (None, AbsentKey::Spread) => {
                self.shared.next_spread.fetch_add(1, Ordering::Relaxed) % count
            }
            (None, AbsentKey::Serial | AbsentKey::Reject | AbsentKey::Fail) => {
                info.router.route(b"", count)
            }
        })
    }
}

fn or_timestamp(record: Record, now: impl FnOnce() -> Timestamp) -> Record {
    match record.timestamp() {
        Some(_) => record,
        None => record.with_timestamp(now()),
    }
}

/// What a record counts towards the bytes in flight. At least one byte, so that empty records are
/// limited too and `flush` waits for them.
fn bytes_in_flight(record: &Record) -> u64 {
    record.size_bytes().max(1) as u64
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("log", &self.shared.log.info().name)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ProducerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProducerBuilder")
            .field("log", &self.log.info().name)
            .field("bytes_max", &self.bytes_max)
            .finish_non_exhaustive()
    }
}
