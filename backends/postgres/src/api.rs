//! The handle of a log.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::channel::oneshot;
use procession_core::{
    BackendParts, ClaimHistory, ConsumerBuilder, ControlStore, Error, ErrorKind, Key, Leaseholder,
    Log, LogId, MemberStatus, OffsetStore, PartitionId, Position, Producer, Record, Records,
    SubscriptionOffsets, TransactionalStore,
};
use sqlx::PgConnection;

use crate::controls::PostgresControls;
use crate::db::Db;
use crate::fenced::Fenced;
use crate::history::{Claims, Fence};
use crate::holds::{self, Holds};
use crate::log::{Shared, Writer, stage};
use crate::members::Members;
use crate::store::PostgresStore;
use crate::transactions::{Transactions, elsewhere};

/// A log in a PostgreSQL database. Any number of processes on any hosts can send to it and consume it. Clones share the
/// log.
///
/// ```no_run
/// use procession_core::{BoxError, Record};
/// use procession_postgres::PostgresLog;
///
/// # async fn f(pool: sqlx::PgPool) -> Result<(), BoxError> {
/// let log = PostgresLog::open(&pool, "orders").await?;
/// let mut transaction = pool.begin().await?;
/// log.send_in(&mut transaction, Record::new("order-17", "paid")).await?;
/// transaction.commit().await?;
/// log.subscribe("billing").run(|_turn| async { Ok::<_, BoxError>(()) }).await?;
/// # Ok(()) }
/// ```
///
/// # Durability
/// [`Synced`](procession_core::Durability::Synced). A failover keeps acknowledged records only with synchronous
/// replication.
///
/// # Limits
/// - Keys are routed by SHA-256. There are no custom routers, sequence numbers or idempotent producers.
/// - A record that is sent in a transaction has no offset until it is committed. One statement at a time assigns a
///   log's offsets, so a transaction with very many records delays later ones.
/// - A seek by time uses the time at which a record got its offset. If no process had the log open, that is later than
///   its commit.
/// - While another transaction keeps an old snapshot, vacuum frees nothing, so a busy log's tables grow. A snapshot in
///   another database makes only its indexes grow.
/// - If a failover or restore loses a resize, a consumer that reads one of the lost partitions stops with `NotFound`.
///   Restart it.
#[derive(Clone)]
pub struct PostgresLog {
    pub(crate) handle: Arc<Handle>,
    pub(crate) fence: Option<Fence>,
}

pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) writer: Writer,
    pub(crate) members: Members,
    pub(crate) lease: Duration,
    /// Names its database and schema.
    pub(crate) home: String,
    /// Dropping it ends the background tasks.
    pub(crate) _stop: oneshot::Sender<()>,
}

impl PostgresLog {
    /// Sends a record in the caller's transaction: it is in the log if and only if that commits.
    ///
    /// # Ordering
    /// The records of a key are in commit order. For that, the call waits for open transactions that have sent the same
    /// key. It never waits for other keys.
    ///
    /// # Cancel safety
    /// If the future is dropped, the record may be part of the transaction; roll it back.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) for a record without a key and [`TooLarge`](ErrorKind::TooLarge), which leave the
    /// transaction usable. Any error of the database aborts it. Transactions that send the same keys in different
    /// orders can deadlock, which is a retryable error; [`send_all_in`](Self::send_all_in) avoids that.
    pub async fn send_in(
        &self,
        transaction: &mut PgConnection,
        record: Record,
    ) -> Result<(), Error> {
        stage(&self.handle.shared, transaction, vec![record]).await
    }

    /// Like [`send_in`](Self::send_in), for several records in one statement.
    ///
    /// # Errors
    /// Those of `send_in`. No record is sent then.
    pub fn send_all_in<'a, I: IntoIterator<Item = Record>>(
        &'a self,
        transaction: &'a mut PgConnection,
        records: I,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<'a, I> {
        stage(&self.handle.shared, transaction, records.into_iter().collect())
    }

    /// Creates a producer with default settings, which sends outside any transaction of yours. Use
    /// [`Producer::builder`] to change them.
    #[must_use]
    pub fn producer(&self) -> Producer {
        Producer::new(self.clone())
    }

    /// Reads all records as a stream, without a subscription.
    pub fn records(&self) -> Records {
        Records::new(self.clone())
    }

    /// Opens the log `name` on this log's pool and in its schema, with the same lease. A missing one is created with
    /// default settings.
    ///
    /// # Cancel safety
    /// If the future is dropped, the log may have been created. The call can be repeated.
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub async fn sibling(&self, name: &str) -> Result<Self, Error> {
        self.open_beside(name, |options| options.lease(self.handle.lease)).await
    }

    /// Starts building a consumer for the subscription `name`. Consumers of one subscription share its partitions, on
    /// whichever hosts they run.
    pub fn subscribe(&self, name: impl Into<Arc<str>>) -> ConsumerBuilder {
        let Handle { shared, home, members, lease, .. } = &*self.handle;
        let (name, seen) = (name.into(), Arc::clone(shared));
        let controls = PostgresControls::new(Arc::clone(shared), Arc::clone(&name));
        let claims = Arc::new(Claims::new(move || (seen.id, seen.tick())));
        let (source, of_source) = (self.clone(), Arc::clone(&claims));
        let builder = ConsumerBuilder::new(name, self.clone(), self.store().with_claims(&claims))
            .transactions(move |logs| source.transactions(logs, of_source));
        let membership = members.membership(*lease, Arc::clone(&claims));
        let source = self.clone();
        let parts = BackendParts::new()
            .controls(controls)
            .server("database and schema", move |log| source.is_beside(log))
            .history(ConsumerHistory { db: shared.db.clone(), home: home.clone(), claims })
            // Logs of one schema share their store, so an added log needs no copy of the progress.
            .own_store(|first, added| {
                let logs = Self::of(first).zip(Self::of(added));
                logs.is_some_and(|(first, added)| first.handle.home == added.handle.home)
            });
        builder.membership(membership).backend(parts)
    }

    pub(crate) fn with_fence(&self, fence: Fence) -> Self {
        Self { handle: Arc::clone(&self.handle), fence: Some(fence) }
    }

    pub(crate) fn of(log: &dyn Log) -> Option<&Self> {
        log.as_any()?.downcast_ref()
    }

    fn transactions(
        &self,
        logs: &[Arc<dyn Log>],
        claims: Arc<Claims>,
    ) -> Result<Arc<dyn TransactionalStore>, Error> {
        let shared = |log: &Arc<dyn Log>| match Self::of(&**log) {
            Some(Self { handle, .. }) if handle.home == self.handle.home => {
                Ok(Arc::clone(&handle.shared))
            }
            _ => Err(elsewhere(&**log)),
        };
        let logs = logs.iter().map(shared).collect::<Result<_, _>>()?;
        Ok(Arc::new(Transactions::new(self.handle.shared.db.clone(), logs, claims)))
    }

    /// The store that has the progress of all subscriptions in this log's schema.
    #[must_use]
    pub fn store(&self) -> PostgresStore {
        PostgresStore::new(self.handle.shared.db.clone(), self.handle.members.clone())
    }

    /// Reads and changes the progress of the subscription `name`: seek or skip. Changes are refused while it has
    /// members.
    #[must_use]
    pub fn offsets(&self, name: impl Into<Arc<str>>) -> SubscriptionOffsets {
        SubscriptionOffsets::new(name, self.clone(), self.store().offline()).own_store()
    }

    /// The running consumers of a subscription, with their partitions of this log.
    ///
    /// # Errors
    /// If the database cannot be queried.
    pub async fn members(&self, subscription: &str) -> Result<Vec<MemberStatus>, Error> {
        let info = self.info();
        let describe = |member: Leaseholder| {
            let own = member.partitions.iter().filter(|(log, _)| *log == info.uuid);
            let ids = own.clone().map(|(_, it)| PartitionId::new(LogId::new(0), *it)).collect();
            let mut status =
                MemberStatus::new(member.process, ids, member.lease).named(&member.name);
            status.owned = own.map(|(_, it)| (info.name.clone(), *it)).collect();
            status
        };
        Ok(self
            .handle
            .members
            .list(info.uuid, subscription)
            .await?
            .into_iter()
            .map(describe)
            .collect())
    }

    /// The names of the subscriptions that have progress in this log, sorted.
    ///
    /// # Errors
    /// If the database cannot be queried.
    pub async fn subscriptions(&self) -> Result<Vec<Arc<str>>, Error> {
        let (uuid, keys) = (self.info().uuid, self.store().list().await?);
        let keys = keys.into_iter().filter(|key| key.log == uuid);
        let mut names: Vec<_> = keys.map(|key| key.subscription).collect();
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Deletes the progress and the stored controls of a subscription, so that it no longer holds back retention.
    ///
    /// # Cancel safety
    /// If the future is dropped, some partitions may have lost their progress. The call can be repeated.
    ///
    /// # Errors
    /// [`Locked`](ErrorKind::Locked) while the subscription has members; [`NotFound`](ErrorKind::NotFound) if it has no
    /// progress.
    pub async fn remove_subscription(&self, name: &str) -> Result<(), Error> {
        let (store, info) = (self.store().offline(), self.info());
        let mut keys = store.list().await?;
        keys.retain(|key| key.log == info.uuid && *key.subscription == *name);
        if keys.is_empty() {
            let operation = format!("remove subscription {name:?} of log {:?}", info.name);
            return Err(Error::new(ErrorKind::NotFound, operation));
        }
        let controls = PostgresControls::new(Arc::clone(&self.handle.shared), name.into());
        for key in &keys {
            store.forget(key).await?;
        }
        for control in controls.load().await?.keys() {
            controls.put(control, None).await?;
        }
        Ok(())
    }

    /// Finds the subscriptions that hold back retention, and an old snapshot that holds back vacuum.
    ///
    /// An open log checks this once a minute, and logs a warning for the snapshot and for subscriptions without members.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    ///
    /// # Errors
    /// If the database cannot be queried.
    pub async fn holds(&self) -> Result<Holds, Error> {
        holds::query(&self.handle.shared).await
    }

    /// The number of records that a subscription has not committed, by partition. For a subscription that has never
    /// run, that is every record. While groups are isolated, it is an upper bound.
    ///
    /// # Errors
    /// If the database cannot be queried.
    pub async fn lag(&self, subscription: &str) -> Result<Vec<u64>, Error> {
        // Progress first: concurrent commits then overstate the lag, and never understate it.
        self.handle.shared.refresh().await?;
        let mut committed = self.offsets(subscription).all_progress().await?;
        let earliest = self.ends(Position::Earliest).await?;
        let ends = self.ends(Position::End).await?;
        committed.resize(ends.len(), None);
        let partitions = committed.into_iter().zip(earliest).zip(ends);
        Ok(partitions.map(|((it, first), end)| it.unwrap_or_default().lag(first, end)).collect())
    }
}

impl fmt::Debug for PostgresLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresLog").field("info", &self.info()).finish_non_exhaustive()
    }
}

/// What a consumer and its inbox see of its claims.
struct ConsumerHistory {
    db: Db,
    /// Names the database and the schema of the progress.
    home: String,
    claims: Arc<Claims>,
}

#[async_trait]
impl ClaimHistory for ConsumerHistory {
    fn fence_log(&self, log: Arc<dyn Log>) -> Arc<dyn Log> {
        Arc::new(Fenced::new(log, self.home.clone(), Arc::clone(&self.claims)))
    }

    async fn tie_to_server(&self, key: &Key, started_us: i64) -> Result<Option<i64>, Error> {
        self.claims.tie_to_server(&self.db, key, started_us).await
    }
}
