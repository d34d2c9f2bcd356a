//! The transactional outbox, and the relay that publishes it.

mod dead_rows;
mod due;
mod enqueue;
mod holds;
mod lease;
#[cfg(feature = "metrics")]
mod metered;
mod numbers;
mod operator;
mod prune;
mod publisher;
mod queue;
mod quota;
mod relay;
mod round;
mod scheduled;
mod statement;
mod status;
mod task;
pub(crate) mod timers;

pub use due::Due;
pub use holds::HeldRecord;
pub use numbers::OUTBOX_SEQUENCE_HEADER;
pub(crate) use numbers::{is_first, number};
pub use operator::Overview;
pub use relay::Relay;
pub use status::OutboxStatus;
pub use task::RelaySummary;
pub use timers::{TIMER_HEADER, Timer, TimerOverview, Timers};

use std::sync::Arc;

use procession_core::{Error, Log, Record, Timestamp};
use sqlx::{Pool, Transaction};

use crate::database::Database;
use crate::schema;
use statement::Table;

/// Stores records in your own transaction, so that they are published if and only if it commits.
///
/// ```
/// # use procession_core::{BoxError, Log, Record};
/// # use procession_sql::{Database, Outbox, migrate};
/// # async fn f<DB: Database>(pool: sqlx::Pool<DB>, log: impl Log + 'static) -> Result<(), BoxError> {
/// migrate(&pool).await?;
/// let outbox = Outbox::new("orders");
/// let relay = tokio::spawn(outbox.relay(pool.clone(), log).run());
///
/// let mut tx = pool.begin().await?;
/// // Change your own tables in `tx`.
/// outbox.enqueue(&mut tx, Record::new("order-7", "paid")).await?;
/// tx.commit().await?;
///
/// // In `main`: the relay returns only if it cannot continue.
/// relay.await??;
/// # Ok(()) }
/// ```
///
/// # Ordering
/// The records of a key are published in the order in which their transactions committed, at least once. A repeat has
/// the same [event id](procession_core::EVENT_ID_HEADER) and [sequence number](OUTBOX_SEQUENCE_HEADER) as its
/// original. Different keys are not ordered.
///
/// # Refused records
/// A record that the log refuses, for example as too large, *holds* its key: the key's later records wait, and other
/// keys continue. The relay warns, and [`held`](Self::held) lists the record with the error. Resolve it with
/// [`retry`](Self::retry) or [`discard`](Self::discard), or in SQL:
///
/// ```sql
/// SELECT outbox, id, key, error FROM procession_outbox_holds WHERE action IS NULL;
/// UPDATE procession_outbox_holds SET action = 'retry' WHERE id = 42 AND action IS NULL; -- or 'discard'
/// ```
///
/// # Slow work outside a transaction
/// A handler of an [`Inbox`](crate::Inbox) holds a connection, so it should not wait for another service. Let it only
/// enqueue, and do the slow work in a consumer of a second log. The sequence number is the event's version within its
/// key, and versions first appear in order. After a crash or a takeover, old versions can follow newer ones: pass the
/// key and the version to the service, which must ignore the versions that it has passed.
///
/// ```
/// # use procession_core::BoxError;
/// # use procession_file::FileLog;
/// # use procession_sql::{Database, Inbox, OUTBOX_SEQUENCE_HEADER, Outbox};
/// # async fn call_service(_: Option<&procession_core::GroupKey>, _: &[u8], _: Option<&[u8]>) -> std::io::Result<()> { Ok(()) }
/// # async fn f<DB: Database>(pool: sqlx::Pool<DB>, events: FileLog, jobs: FileLog) -> Result<(), BoxError> {
/// let inbox = Inbox::new(pool.clone());
/// let accept = inbox.run(events.subscribe("accept"), |tx, turn| Box::pin(async move {
///     Outbox::new("jobs").enqueue(tx, turn.record().record.clone()).await?;
///     Ok(())
/// }));
/// let relay = Outbox::new("jobs").relay(pool, jobs.clone()).run();
/// let work = jobs.subscribe("work").concurrency(500).build()?.run(|turn| async move {
///     call_service(turn.key(), turn.payload(), turn.headers().get(OUTBOX_SEQUENCE_HEADER)).await
/// });
/// futures::try_join!(accept, relay, work)?;
/// # Ok(()) }
/// ```
///
/// # Storage
/// Published records are deleted. Each key keeps a counter of about 170 bytes until [`prune`](Self::prune) deletes it.
#[derive(Clone, Debug)]
pub struct Outbox {
    name: Arc<str>,
}

impl Outbox {
    /// Names an outbox. Each has its own sequence numbers and relays, and is published to one log.
    #[must_use]
    pub fn new(name: impl Into<Arc<str>>) -> Self {
        Self { name: name.into() }
    }

    /// The name that [`new`](Self::new) was given.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Adds a record to the transaction, with one statement, and returns its
    /// [sequence number](OUTBOX_SEQUENCE_HEADER).
    ///
    /// The record gets an [event id](procession_core::EVENT_ID_HEADER) and the current time, unless it has them. With
    /// the `opentelemetry` feature it also gets the trace context of the current span.
    ///
    /// A record that has copied a generated id from a consumed one gets its own, so a handler can split an event.
    ///
    /// # Ordering
    /// The key is locked until the transaction ends, and other transactions that enqueue for it wait. Two transactions
    /// that enqueue the same keys in different orders can deadlock; [`enqueue_all`](Self::enqueue_all) avoids that.
    /// Above `READ COMMITTED`, PostgreSQL fails the waiting transaction with a serialization error.
    ///
    /// A writer that waits for a key logs a warning every 10 s. A transaction that rolls back or
    /// stays open does not delay the relay. If the connection is lost during `COMMIT`, the record
    /// is published if the transaction committed, so check your own rows before you repeat it.
    ///
    /// # Cancel safety
    /// If the future is dropped, the record may be part of the transaction. Roll it back.
    ///
    /// # Errors
    /// - [`Unsupported`](procession_core::ErrorKind::Unsupported) if the record has no key.
    /// - [`NotFound`](procession_core::ErrorKind::NotFound) if the tables are missing, and
    ///   [`Version`](procession_core::ErrorKind::Version) if they are newer than this release.
    /// - [`Timeout`](procession_core::ErrorKind::Timeout) for a deadlock, a serialization failure or `SQLITE_BUSY`.
    ///   Retry the transaction.
    /// - Any other error of the database.
    pub async fn enqueue<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        record: Record,
    ) -> Result<u64, Error> {
        enqueue::one::<DB>(&self.name, transaction, record).await
    }

    /// Adds several records, in order. On PostgreSQL this is one statement, which locks the keys in a fixed order.
    ///
    /// # Cancel safety
    /// If the future is dropped, any of the records may be part of the transaction. Roll it back.
    ///
    /// # Errors
    /// As for [`enqueue`](Self::enqueue). If a record has no key, none is added.
    pub fn enqueue_all<'a, 'c, DB: Database, I: IntoIterator<Item = Record>>(
        &'a self,
        transaction: &'a mut Transaction<'c, DB>,
        records: I,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<'a, 'c, DB, I> {
        enqueue::all::<DB>(&self.name, transaction, records.into_iter().collect())
    }

    /// Adds a record that is published when it is `due`, and returns that time. Until then it does not delay its key.
    ///
    /// It is never early by the database's clock, and follows the records of its key that were committed before it was
    /// due. Its timestamp is the due time, and it has no [sequence number](OUTBOX_SEQUENCE_HEADER). It gets an event id as
    /// in [`enqueue`](Self::enqueue), and every subscription receives it. To replace or cancel it, use a
    /// [timer](Self::timers) instead.
    ///
    /// # Cancel safety
    /// As for [`enqueue`](Self::enqueue).
    ///
    /// # Errors
    /// [`Config`](procession_core::ErrorKind::Config) if the due time is after the year 9999. Otherwise as for
    /// [`enqueue`](Self::enqueue).
    pub async fn enqueue_at<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        due: impl Into<Due> + Send,
        record: Record,
    ) -> Result<Timestamp, Error> {
        scheduled::insert::<DB>(&self.name, transaction, due.into(), record).await
    }

    /// Returns the timers that this outbox publishes, and that the [`Inbox`](crate::Inbox) of `subscription` delivers.
    /// That inbox must use the same database, and read the log of this outbox's relay. Performs no I/O.
    #[must_use]
    pub fn timers(&self, subscription: impl Into<Arc<str>>) -> Timers {
        Timers::new(Arc::clone(&self.name), subscription.into())
    }

    /// Creates a relay that publishes this outbox to `log`. [`Relay::outbox`] adds more outboxes to it.
    pub fn relay<DB: Database>(&self, pool: Pool<DB>, log: impl Log + 'static) -> Relay<DB> {
        Relay::new(pool).outbox(self, log)
    }

    /// Reads the backlog and its age. The cost grows with the backlog.
    ///
    /// # Errors
    /// [`NotFound`](procession_core::ErrorKind::NotFound) if the tables are missing,
    /// [`Version`](procession_core::ErrorKind::Version) if they are newer than this release, or any error of the
    /// database.
    pub async fn status<DB: Database>(&self, pool: &Pool<DB>) -> Result<OutboxStatus, Error> {
        status::read(&self.table(pool).await?).await
    }

    /// Lists up to `limit` [refused records](Self#refused-records) that wait for an operator, oldest first.
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    pub async fn held<DB: Database>(
        &self,
        pool: &Pool<DB>,
        limit: u32,
    ) -> Result<Vec<HeldRecord>, Error> {
        holds::list(&self.table(pool).await?, limit).await
    }

    /// Asks the relay to send the held record [`id`](HeldRecord::id) again, and then the rest of its key. If the log
    /// refuses it again, the key is held again. Returns `false` if no such record waits for an operator.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may have been stored. The call can be repeated.
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    pub async fn retry<DB: Database>(&self, pool: &Pool<DB>, id: i64) -> Result<bool, Error> {
        holds::resolve(&self.table(pool).await?, id, "retry").await
    }

    /// Asks the relay to delete the held record [`id`](HeldRecord::id), and to publish the rest of its key. Consumers
    /// see a gap in the key's sequence numbers. Returns `false` if no such record waits for an operator.
    ///
    /// # Cancel safety
    /// As for [`retry`](Self::retry).
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    pub async fn discard<DB: Database>(&self, pool: &Pool<DB>, id: i64) -> Result<bool, Error> {
        holds::resolve(&self.table(pool).await?, id, "discard").await
    }

    /// Deletes the counters of the keys that have no unpublished records, and returns how many. Call it daily or weekly
    /// if keys are short-lived. Writers and relays may keep running, but none of an older release may still enqueue.
    ///
    /// A key's [numbers](OUTBOX_SEQUENCE_HEADER) never go back. From now on, a key without a counter starts above
    /// every number that the outbox had used, and no longer at 1. [`Versions::apply`](crate::Versions::apply) and
    /// [`accept`](crate::Versions::accept) recognise such a first record, and need no gap to be filled. Other checks
    /// for gaps, including [`compare_and_set`](crate::Versions::compare_and_set), report one.
    /// Change the callers of `compare_and_set` to `accept` before you prune.
    ///
    /// # Cancel safety
    /// Cancel safe: some counters may be left for the next call.
    ///
    /// # Errors
    /// [`Timeout`](procession_core::ErrorKind::Timeout) if a PostgreSQL snapshot that is older than this call stays
    /// open for 60 s. Otherwise as for [`status`](Self::status).
    pub async fn prune<DB: Database>(&self, pool: &Pool<DB>) -> Result<u64, Error> {
        prune::counters(&self.table(pool).await?).await
    }

    async fn table<DB: Database>(&self, pool: &Pool<DB>) -> Result<Table<DB>, Error> {
        schema::check(pool).await?;
        Ok(Table::new(Arc::clone(&self.name), pool.clone()))
    }
}
