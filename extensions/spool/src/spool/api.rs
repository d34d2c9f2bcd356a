//! The public handle of a spool.

use std::sync::Arc;
use std::time::Duration;

use procession_core::{
    AbsentKey, BoxFuture, ConsumerBuilder, Error, Failure, Log, Policy, Producer, Record, Retry,
    Sending, Summary, Turn,
};
use procession_file::FileLog;

use super::intake::{Holds, Intake};
use super::storage::Storage;
use super::target::Target;
use crate::event_id::{EventIds, with_event_id};

/// The most records of one key that the forwarder sends together.
const TURN_RECORDS_MAX: u32 = 4096;

/// Stores records on the local disk, and forwards them to a target log whenever it is reachable. Cheap to clone.
///
/// ```no_run
/// # use procession_core::*;
/// # use procession_spool::Spool;
/// # struct KafkaLog;
/// # impl KafkaLog { async fn connect(_: &str, _: &str) -> Result<Box<dyn Log>, Error> { unimplemented!() } }
/// # fn spawn(_: impl Future + Send + 'static) {}
/// # async fn f() -> Result<(), Error> {
/// // Once, at startup.
/// let spool = Spool::open("spool").await?;
/// spawn(spool.forward(|| KafkaLog::connect("localhost:9092", "orders")));
/// // Returns once the record is on the local disk, whether or not Kafka is up.
/// spool.send(Record::new("order-7", "paid")).await?;
/// # Ok(()) }
/// ```
///
/// # Ordering
/// Every record passes through the spool, also while the target is up, and is stored there only if its predecessor is.
/// A key forwards up to 4,096 records per round trip, or one if the target may
/// [leave gaps](procession_core::Log::appends_without_gaps). Different keys run concurrently. There is no order between
/// two spools, or relative to another producer of the target.
///
/// # Durability
/// Forwarding is at least once. After a crash or an unknown outcome, records are sent again with the same key,
/// payload, headers, timestamp and [event id](procession_core::EVENT_ID_HEADER). A duplicate may arrive after newer
/// records, so the consumer must deduplicate by event id. A segment is deleted once all its records are forwarded or
/// parked. Until then, this disk has the only copy.
///
/// # Failures
/// | Failure | Effect |
/// |---|---|
/// | The target cannot be connected, is unavailable, full, closed or missing, or denies access | The [circuit breaker](procession_core::CircuitBreaker) opens and reports the cause. No attempts are spent |
/// | The outcome of a send is unknown | The same; the record is sent again before its successors |
/// | The target refuses one record as too large or invalid | The record and the later ones of its key move to the [park log](Self::park_log). Other keys continue |
/// | The disk is full, or [`bytes_max`](crate::SpoolOptions::bytes_max) is reached | `send` fails with `Full` and returns the record, until forwarding frees a segment |
/// | A write or sync fails | `send` fails with `Poisoned`; reopen the spool |
///
/// Kafka's client retries a send for `delivery.timeout.ms` (5 minutes by default) before the breaker sees an outage
/// that began after connecting. The lag of the subscription shows it earlier.
#[derive(Clone, Debug)]
pub struct Spool(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    storage: Storage,
    log: FileLog,
    parked: FileLog,
    intake: Arc<Intake>,
    producer: Producer,
    absent_key: AbsentKey,
    event_ids: EventIds,
}

impl Spool {
    /// The name of the forwarder's subscription in [`log`](Self::log).
    pub const SUBSCRIPTION: &str = "forward";

    pub(crate) fn new(
        storage: Storage,
        log: FileLog,
        parked: FileLog,
        absent_key: AbsentKey,
    ) -> Self {
        let intake = Arc::new(Intake::new(log.clone()));
        let producer = Producer::builder(Arc::clone(&intake)).absent_key(absent_key).build();
        let event_ids = EventIds::new();
        Self(Arc::new(Inner { storage, log, parked, intake, producer, absent_key, event_ids }))
    }

    /// Stores a record for forwarding, and gives it an event id and a timestamp unless it has them. Its order is fixed
    /// by this call. The future resolves when it is synced, with its position in the spool, not in the target.
    ///
    /// A refused record does not stop later sends. If a record must not be stored without its predecessor, await each
    /// send before the next.
    ///
    /// A record that has copied a generated [event id](procession_core::EVENT_ID_HEADER) from a consumed one gets its own.
    ///
    /// # Cancel safety
    /// As [`Producer::send`]: the record may still be stored.
    ///
    /// # Errors
    /// As [`Producer::send`]. `Full` and `TooLarge` return the record. To retry after an unknown outcome, set the event
    /// id yourself, because each call generates a new one.
    ///
    /// `NotYetWritten` returns the record while a half message of its key is [in doubt](crate::HalfMessages#ordering).
    /// Send it again once the check-back or an operator has decided that message.
    pub fn send(&self, record: Record) -> Sending {
        self.0.producer.send(with_event_id(record, self.0.event_ids.next()))
    }

    /// Forwards records with the default settings, until the future is dropped or the spool fails or is closed. For
    /// other settings, a clean shutdown or the admin page, use [`subscribe`](Self::subscribe).
    ///
    /// `connect` is called when the first record is due, again after it has failed, and when its log has become unusable.
    /// For a log that is already open, pass `move || std::future::ready(Ok(log.clone()))`.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing. Records that were forwarded since the last commit are sent again.
    ///
    /// # Errors
    /// As [`Consumer::run`](procession_core::Consumer::run). Errors of the target never end it.
    pub fn forward<C, F, L>(&self, connect: C) -> BoxFuture<'static, Result<Summary, Error>>
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: IntoFuture<Output = Result<L, Error>, IntoFuture: Send>,
        L: Log + 'static,
    {
        Box::pin(self.subscribe().run(self.handler(connect)))
    }

    /// Starts building the forwarder, a consumer with a circuit breaker that parks refused keys. Run it with
    /// [`handler`](Self::handler).
    ///
    /// ```
    /// # use procession_core::*;
    /// # use procession_spool::Spool;
    /// # async fn connect() -> Result<Box<dyn Log>, Error> { unimplemented!() }
    /// # async fn f(spool: Spool) -> Result<(), Error> {
    /// let forwarder = spool.subscribe().concurrency(1000).build()?;
    /// let handle = forwarder.handle(); // status, health, pause, shutdown and the admin page
    /// forwarder.run(spool.handler(connect)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Do not replace its `store`, on which deletion depends. A weaker `order`, an `ordering_key`, or a policy that
    /// lets a group continue, gives up the order per key.
    pub fn subscribe(&self) -> ConsumerBuilder {
        (self.0.log.subscribe(Self::SUBSCRIPTION))
            .absent_key(self.0.absent_key)
            .batch(TURN_RECORDS_MAX, Duration::ZERO)
            // This also lifts the limit on crashes, so that kills during an outage park no record.
            .retry(Retry::exponential().attempts(u32::MAX))
            .on_exhausted(Policy::park(self.0.parked.clone()))
    }

    /// The handler that sends turns to the target, for a consumer from [`subscribe`](Self::subscribe). `connect` is as
    /// for [`forward`](Self::forward).
    pub fn handler<C, F, L>(
        &self,
        connect: C,
    ) -> impl Fn(Turn) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync + use<C, F, L> + 'static
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: IntoFuture<Output = Result<L, Error>, IntoFuture: Send>,
        L: Log + 'static,
    {
        let target = Arc::new(Target::new(connect, self.0.absent_key));
        move |turn| {
            let target = Arc::clone(&target);
            Box::pin(async move { target.forward(&turn).await })
        }
    }

    /// The log in `records/`, for its lag, offsets and backups. Any other subscription to it delays deletion.
    #[must_use]
    pub fn log(&self) -> &FileLog {
        &self.0.log
    }

    /// The log in `parked/`, which holds the keys whose record the target refused.
    ///
    /// List, redrive or discard them with [`Letters`](procession_core::Letters), on the admin page, or with
    /// `procession parked --dir SPOOL/parked`. Like any park log, it has no size limit and no retention. It grows with
    /// each record of a parked key, so alert on parked groups.
    #[must_use]
    pub fn park_log(&self) -> &FileLog {
        &self.0.parked
    }

    /// Syncs and closes the spool's logs, for all clones. Shut down the forwarder and close the half messages first.
    /// Records that were not forwarded stay for the next open.
    ///
    /// # Cancel safety
    /// Once polled, the spool closes even if the future is dropped.
    ///
    /// # Errors
    /// As [`FileLog::close`].
    pub async fn close(self) -> Result<(), Error> {
        let (log, parked) =
            futures::join!(self.0.log.clone().close(), self.0.parked.clone().close());
        log.and(parked)
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.0.storage
    }

    pub(crate) fn absent_key(&self) -> AbsentKey {
        self.0.absent_key
    }

    /// While this is set, `send` is refused, so that it cannot overtake committed half messages.
    pub(crate) fn set_reserved(&self, reserved: bool) {
        self.0.intake.set_reserved(reserved);
    }

    /// Makes `send` refuse the keys that `holds` names, also after the half messages are closed.
    pub(crate) fn set_holds(&self, holds: Arc<dyn Holds>) {
        self.0.intake.set_holds(holds);
    }
}
