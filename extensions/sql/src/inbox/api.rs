//! The inbox and its settings.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use procession_core::{
    BoxFuture, CircuitBreaker, ConsumerBuilder, Error, ErrorKind, Failure, Key, Log, LogUuid,
    Offset, OffsetStore, Partition, PartitionSeek, Record, SeekRequest, Stored, Summary, Turn,
};
use sqlx::Pool;

use super::apply::Applier;
use super::consumer::InboxConsumer;
use super::fence::InboxFence;
use super::handler::InboxHandler;
use super::identity::{Entry, Identity};
use super::shared::Shared;
use super::{prune, shares};
use crate::database::Database;
use crate::schema;

/// Applies each event to a database once, and in order per key.
///
/// For each turn it begins a transaction, checks the epoch, stores a *mark* for each record, calls the handler
/// with the records that had none, and commits. On PostgreSQL that adds one round trip to the transaction.
///
/// ```
/// # use procession_core::*;
/// # use procession_sql::{Inbox, migrate};
/// # async fn f(pool: sqlx::PgPool, log: procession_memory::MemoryLog) -> Result<(), Error> {
/// migrate(&pool).await?;
/// Inbox::new(pool).run(log.subscribe("billing"), |tx, turn| Box::pin(async move {
///     let insert = sqlx::query("INSERT INTO payments VALUES ($1)").bind(turn.payload());
///     insert.execute(&mut **tx).await?;
///     Ok(())
/// })).await?;
/// # Ok(()) }
/// ```
///
/// Only the writes through `tx` happen once. The handler may run several times for a record, so any other effect
/// must be idempotent. It must not send `COMMIT` or `ROLLBACK` as SQL; `tx.begin()` gives it a savepoint.
///
/// # Duplicates
/// A record's id is the first of these that is present and not empty. Each subscription applies an id once,
/// whatever its log. A record whose id was applied for another key fails permanently, so the policy parks it. The error
/// says how to apply it.
///
/// | Id | Recognises |
/// |---|---|
/// | The result of [`event_id`](Self::event_id) | A redelivery, a redrive, and an event that was sent again, also to a recreated log |
/// | The header [`EVENT_ID_HEADER`](procession_core::EVENT_ID_HEADER) | The same |
/// | The [`RecordId`](procession_core::RecordId) | A redelivery and a redrive. The records of a recreated log are new, and so is one with another key or log time at an offset that a restored log reuses |
///
/// A record that failed has no mark, so a redrive applies it. After a seek, applied records are skipped, with a warning,
/// unless you [`seek`](Self::seek) through the inbox or [`forget`](Self::forget) them. Marks stay until you [`prune`](Self::prune) them.
///
/// The warning after a seek is `ReplaySkipped`. After a resize, events are recognised in any
/// partition. A new record at an offset that a restored log reuses is applied with a warning. Marks
/// from before migration 8 cannot show that it is new, so call `forget` from the restored log's
/// end.
///
/// # Batches
/// A [batch](ConsumerBuilder::batch) is one transaction. A handler that does not call [`Turn::records`] is called for
/// each record. A
/// [timer](crate::Timers) starts a new transaction and call, because the records before it may cancel it.
/// If it fails or panics, it is rolled back and repeated with one transaction per record, up to the record that
/// fails. The handler's [`after_first`](procession_core::Failure::after_first) is not needed, and is ignored.
/// A [turn timeout](ConsumerBuilder::turn_timeout) is attributed to the first record. The wait for a connection, or for
/// SQLite's write lock, does not count towards it, except in a worker process.
///
/// # Failures
/// | Failure | Result |
/// |---|---|
/// | A lost connection, or another outage by [`classify`](crate::classify) | The circuit breaker opens, and no attempt is spent. If a `COMMIT` succeeded unseen, the retry is a duplicate |
/// | The inbox cannot begin or mark, as with `SQLITE_BUSY` | The same |
/// | A deadlock or a serialization failure | Repeated up to four times at once, then transient |
/// | [`Failure::postpone`] | Rolled back and run again later, with the rest of its batch. No attempt is spent |
/// | The handler returns `Ok` in an aborted transaction | Transient |
/// | Any other error, including a unique violation | As in any handler; never a duplicate |
///
/// # Fencing
/// Each claim stores its epoch before its first turn. From then on no transaction of an older epoch commits: it
/// fails with [`Fenced`](procession_core::ErrorKind::Fenced), which counts as an outage.
///
/// On PostgreSQL, a claim waits one second for the previous owner's open transactions, and then terminates their
/// connections. That needs the same role or `pg_signal_backend`; otherwise the claim waits and is reported. On SQLite,
/// a process that is stopped inside a transaction blocks every writer until it resumes or exits.
///
/// # Concurrency
/// The inbox consumers of one pool together run at most the pool's size minus one turns on PostgreSQL, and one on
/// SQLite. The [concurrency](ConsumerBuilder::concurrency) of each is capped at an equal share; an idle consumer keeps
/// one connection and lends the rest. Turns therefore wait before they start, which spends neither attempts nor the
/// turn timeout. Only with more consumers than that can a turn wait after its start.
/// [`Handle::set_concurrency`](procession_core::Handle::set_concurrency) above the total exempts a consumer. With
/// [`group_commit`](Self::group_commit), the share always applies, and caps the transactions instead of the turns.
///
/// # Timeouts and cancellation
/// On PostgreSQL, the inbox's own statements time out after 15 s, and the handler's by
/// [`idle_timeout`](Self::idle_timeout). A connection that was silent, lost or read-only is closed.
///
/// A cancelled turn's statement is stopped. On PostgreSQL the inbox opens a connection outside the pool, and terminates
/// the session. On SQLite it sets the connection's progress handler, which replaces yours.
///
/// Cancellation also works through PgBouncer. An idle connection that has gone silent is replaced
/// after 1 s and two round trips. If a failover leaves the sessions read-only, the pool's idle connections are closed,
/// so that the retry uses a new one.
///
/// # Durability
/// Progress is committed after the transaction. If the database loses a committed transaction, as it can with
/// `synchronous_commit = off` or an asynchronous replica, that record is not delivered again.
pub struct Inbox<DB: Database> {
    shared: Arc<Shared<DB>>,
    identity: Identity,
    breaker: Option<CircuitBreaker>,
    idle_timeout: Duration,
    group_commit: Option<Duration>,
}

impl<DB: Database> Inbox<DB> {
    /// Creates an inbox on a pool whose database has been [migrated](crate::migrate). Performs no I/O.
    /// One inbox, or its clones, can serve several subscriptions.
    #[must_use]
    pub fn new(pool: Pool<DB>) -> Self {
        let (shared, identity) = (Arc::new(Shared::new(pool)), Identity::default());
        Self {
            shared,
            identity,
            breaker: None,
            idle_timeout: Duration::from_secs(30),
            group_commit: None,
        }
    }

    /// Deduplicates by the id that `extract` returns, which may have any length and any bytes.
    ///
    /// The id must identify one event among all of the subscription. An order number with its new state does
    /// not, if the order can return to that state. `extract` must depend only on the record, and return the same
    /// id for as long as its mark is kept.
    ///
    /// ```
    /// # fn f(pool: sqlx::PgPool) {
    /// let inbox = procession_sql::Inbox::new(pool)
    ///     .event_id(|record| record.headers().get("ce_id").map(<[u8]>::to_vec));
    /// # }
    /// ```
    #[must_use]
    pub fn event_id<I: AsRef<[u8]>>(
        mut self,
        extract: impl Fn(&Record) -> Option<I> + Send + Sync + 'static,
    ) -> Self {
        self.identity = Identity::new(extract);
        self
    }

    /// Sets the circuit breaker of this inbox's consumers. By default, or with `None`, each keeps that of its builder.
    #[must_use]
    pub fn circuit_breaker(mut self, breaker: impl Into<Option<CircuitBreaker>>) -> Self {
        self.breaker = breaker.into();
        self
    }

    /// Sets how long a handler may leave its PostgreSQL transaction idle before the inbox tests the connection. The
    /// default is 30 s, and the minimum 100 ms. The time of a running query does not count.
    ///
    /// A handler that waits for an answer on a silent connection looks like one that waits for something else, so the
    /// test cancels it. If the connection does not answer, that is an outage. If it does, the inbox logs a warning,
    /// repeats the transaction without spending an attempt, and allows four times as long. Set this above the slowest
    /// external call in the handler to avoid that repeat.
    #[must_use]
    pub fn idle_timeout(mut self, limit: Duration) -> Self {
        self.idle_timeout = limit.max(Duration::from_millis(100));
        self
    }

    /// Lets turns of different keys share a transaction, which is faster for short handlers. Off by default. `limit`
    /// bounds how long one turn holds the others: 100 ms suits most handlers, and the minimum is 1 ms.
    ///
    /// The turns of a partition that are waiting for a connection, up to about 64 records, get one statement for their
    /// marks and one commit. Their handlers run one after another. No turn waits for others to arrive, so keep the
    /// [concurrency](ConsumerBuilder::concurrency) well above the numbers of connections and partitions.
    ///
    /// | Event | Result |
    /// |---|---|
    /// | A handler fails or panics, a turn is cancelled, or the commit fails | All are rolled back, and repeated with one transaction each |
    /// | A handler or a statement takes longer than `limit`, as in a deadlock | It is cancelled, with the same result. A warning is logged, and turns run singly for ten times the time that was lost |
    /// | The handlers together take longer than `limit` | Those that have run are committed, and the others run singly |
    ///
    /// A shared transaction spends neither an attempt nor the [turn timeout](ConsumerBuilder::turn_timeout). Retries
    /// always run singly. A worker's [`handler`](Self::handler) refuses this setting.
    ///
    /// The turns share whatever lasts until the end of a transaction: locks, `SET LOCAL` and `now()`.
    #[must_use]
    pub fn group_commit(mut self, limit: Duration) -> Self {
        self.group_commit = Some(limit.max(Duration::from_millis(1)));
        self
    }

    /// Runs the consumer, and calls `handler` in a transaction for the new records of each turn. `Ok` commits and
    /// `Err` rolls back. To stop it from outside, call [`build`](Self::build) instead and keep the handle.
    ///
    /// # Cancel safety
    /// As [`InboxConsumer::run`].
    ///
    /// # Errors
    /// As [`build`](Self::build) and [`InboxConsumer::run`].
    pub async fn run(
        &self,
        builder: ConsumerBuilder,
        handler: impl InboxHandler<DB> + 'static,
    ) -> Result<Summary, Error> {
        self.build(builder).await?.run(handler).await
    }

    /// Checks the tables, and builds a consumer with this inbox's fence, circuit breaker and concurrency cap.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// [`NotFound`](procession_core::ErrorKind::NotFound) if the tables are missing or out of date;
    /// [`Version`](procession_core::ErrorKind::Version) if they are newer than this release; any error of the database
    /// or of [`ConsumerBuilder::build`].
    pub async fn build(&self, builder: ConsumerBuilder) -> Result<InboxConsumer<DB>, Error> {
        schema::check(self.pool()).await?;
        let consumer = self.for_workers(builder).build()?;
        let handle = consumer.handle();
        if self.group_commit.is_none() {
            handle.set_concurrency(
                handle.extension().uncapped_concurrency().min(shares::capacity(self.pool())),
            )?;
        }
        let applier = self.applier(handle.subscription()).of_consumer(handle, self.group_commit);
        Ok(InboxConsumer::new(consumer, applier))
    }

    /// Adds this inbox's fence and circuit breaker to a consumer that leases its turns to worker processes. The
    /// workers run a [`handler`](Self::handler).
    pub fn for_workers(&self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let builder = self.breaker.into_iter().fold(builder, ConsumerBuilder::circuit_breaker);
        let shared = Arc::clone(&self.shared);
        let fence = InboxFence { shared: Arc::clone(&shared), history: builder.history() };
        builder.with_inbox().fence(fence).on_forget(move |name, log, from| {
            let (shared, from) = (Arc::clone(&shared), from.into_iter().collect());
            async move { prune::forget(&shared, &name, log, from).await.map(drop) }
        })
    }

    /// Checks the tables, and returns a handler for a worker process that leases the turns of `subscription`.
    ///
    /// It works like [`run`](Self::run), and also fences each group by the turn's
    /// [token](procession_core::Turn::fencing_token): once a newer lease has reached the database, no transaction of an
    /// older one commits. That takes two more statements per turn, and a row per group, which
    /// [`prune`](Self::prune) deletes once the group has been idle for its `keep` and for at least a day.
    ///
    /// Until a newer lease arrives, an expired worker can still apply its own record, once and in
    /// order. On PostgreSQL, the newer lease waits one second for an open transaction of an older
    /// one, and then terminates its connection. Under `Order::PerPartition`, a turn is fenced by
    /// the key of its first record.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// As [`build`](Self::build), and [`Config`](ErrorKind::Config) with [`group_commit`](Self::group_commit).
    pub async fn handler<H: InboxHandler<DB> + 'static>(
        &self,
        subscription: &str,
        handler: H,
    ) -> Result<impl Fn(Turn) -> BoxFuture<'static, Result<(), Failure>> + use<DB, H>, Error> {
        if self.group_commit.is_some() {
            return Err(Error::new(ErrorKind::Config, "create an inbox handler for a worker").with_hint(
                "`group_commit` cannot be used with leases, whose timeouts would count the time of other turns; omit it",
            ));
        }
        schema::check(self.pool()).await?;
        let both = Arc::new((self.applier(subscription), handler));
        Ok(move |turn| -> BoxFuture<'static, _> {
            let both = Arc::clone(&both);
            Box::pin(async move { both.0.apply(&turn, &both.1).await })
        })
    }

    /// How many records this inbox and its clones have skipped as duplicates. With the feature `metrics`, the
    /// counter `procession.inbox.duplicates` has the number for each subscription.
    #[must_use]
    pub fn duplicates(&self) -> u64 {
        self.shared.duplicates.load(Ordering::Relaxed)
    }

    /// Deletes the marks that `subscription` no longer needs for `log`, and returns their number. `store` holds the
    /// subscription's progress, and is usually `log.store()`. Consumers may keep running.
    ///
    /// A mark is deleted if its record is below the committed offset, and it is older by more than `keep` than both
    /// the present and the first unfinished record of its partition. So these are still skipped:
    ///
    /// - A redelivery after a crash or a handoff, with any `keep`.
    /// - An event that is appended to its partition again within `keep`, however far the consumer lags.
    ///
    /// These are applied again once their mark is deleted, so choose a `keep` that covers them: a later duplicate,
    /// a record after a seek or after lost progress, and a duplicate that is redriven or is in another partition or log.
    ///
    /// It scans all marks of the subscription, 1,000 per step, so call it about hourly. A partition without progress
    /// is not pruned, and one with a blocked record is pruned only up to that record. On a
    /// [resized](Log::resize) file log a key can move, so the oldest unfinished record of any partition counts.
    ///
    /// # Cancel safety
    /// If the future is dropped, some marks may have been deleted. The call can be repeated.
    ///
    /// # Errors
    /// Any error of the database, the log or [`OffsetStore::read`].
    pub async fn prune(
        &self,
        subscription: &str,
        log: &dyn Log,
        store: &dyn OffsetStore,
        keep: Duration,
    ) -> Result<u64, Error> {
        schema::check(self.pool()).await?;
        super::lease::prune(&self.shared, subscription, keep).await?;
        prune::prune(&self.shared, subscription, log, store, keep).await
    }

    /// Executes a seek, and [forgets](Self::forget) the records from the new positions on, so that **they are applied
    /// again**. Stop the subscription's consumers first, or use [`LiveSeek::forget`](procession_core::LiveSeek::forget).
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(inbox: procession_sql::Inbox<sqlx::Postgres>, log: procession_memory::MemoryLog) -> Result<(), Error> {
    /// inbox.seek(&log.offsets("billing").seek(SeekTo::Earliest)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// If it fails or is dropped, the positions may have moved while marks remain. Repeat it before a consumer starts.
    ///
    /// # Errors
    /// - Those of [`SeekRequest::execute`], after which no mark is deleted
    /// - [`Locked`](procession_core::ErrorKind::Locked) also if a consumer started before all marks were deleted
    /// - Any error of the database
    pub async fn seek(&self, request: &SeekRequest) -> Result<Vec<PartitionSeek>, Error> {
        schema::check(self.pool()).await?;
        prune::seek(&self.shared, request).await
    }

    /// Deletes the marks of the records at or above an offset in each given partition, so that **they are applied
    /// again** when they are next delivered. Returns their number. Stop the subscription's consumers first.
    ///
    /// Use it after a seek by another program, and to remove the marks of a deleted log. An event that was first applied
    /// from a lower offset remains a duplicate.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(inbox: procession_sql::Inbox<sqlx::Postgres>, log: procession_memory::MemoryLog) -> Result<(), Error> {
    /// let moved = log.offsets("billing").seek(SeekTo::Earliest).execute().await?;
    /// inbox.forget("billing", log.info().uuid, moved.iter().map(|it| (it.partition, it.to))).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// It works in steps, like [`prune`](Self::prune). If it fails or is dropped, repeat it before a consumer starts.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn forget(
        &self,
        subscription: &str,
        log: LogUuid,
        from: impl IntoIterator<Item = (Partition, Offset)> + Send,
    ) -> Result<u64, Error> {
        let from = from.into_iter().collect();
        schema::check(self.pool()).await?;
        prune::forget(&self.shared, subscription, log, from).await
    }

    fn applier(&self, subscription: &str) -> Applier<DB> {
        let (shared, identity) = (Arc::clone(&self.shared), self.identity.clone());
        Applier::new(shared, identity, subscription, self.idle_timeout)
    }

    pub(crate) fn pool(&self) -> &Pool<DB> {
        &self.shared.pool
    }

    /// What the mark for a record in the partition `key` would hold.
    pub(crate) fn entry_of(&self, key: &Key, stored: &Stored) -> Entry {
        self.identity.entry(key, stored)
    }
}

impl<DB: Database> Clone for Inbox<DB> {
    fn clone(&self) -> Self {
        let (shared, identity) = (Arc::clone(&self.shared), self.identity.clone());
        Self { shared, identity, ..*self }
    }
}

impl<DB: Database> fmt::Debug for Inbox<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("circuit_breaker", &self.breaker).finish_non_exhaustive()
    }
}
