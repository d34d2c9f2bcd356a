//! Version checks: applies each key's events in version order, whatever their order of arrival.

mod admission;
mod events;
mod report;
mod table;
mod types;

use std::collections::HashSet;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use procession_core::{Bare, BoxError, Error, Failure, GroupKey, Record, Runtime};
use sqlx::{Pool, Transaction};

use self::admission::Checker;
use self::report::{Reporter, error_chain};
use self::table::KeyRows;
pub use self::types::{GapBuffer, VersionCheck, VersionGap, VersionHandler};
use crate::database::Database;
use crate::errors::{classify, failed, is_temporary};
use crate::schema;
use crate::session::Session;

/// Keeps the last applied version of each key, in the transaction that applies the event.
///
/// Use it when the source numbers each key's events 1, 2, 3, … and they can arrive out of order, for example
/// through several logs. Unlike a check of the entity's state, it allows a return to an earlier state.
///
/// ```
/// # #[cfg(feature = "sqlite")]
/// # async fn f(pool: sqlx::SqlitePool, version: u64, record: procession_core::Record) -> Result<(), procession_core::BoxError> {
/// use procession_sql::{GapBuffer, Versions};
///
/// let versions = Versions::new("orders").buffer(GapBuffer::default());
/// let mut tx = pool.begin().await?;
/// versions.apply(&mut tx, version, record, |tx, _version, record| Box::pin(async move {
///     let payload = record.payload().map(|payload| payload.to_vec());
///     sqlx::query("INSERT INTO history VALUES ($1)").bind(payload).execute(&mut **tx).await?;
///     Ok(())
/// })).await?;
/// tx.commit().await?;
/// # Ok(()) }
/// ```
///
/// # Concurrency
/// Each check locks its key until the transaction ends, so only one transaction applies a version. If that one
/// rolls back, the version can be applied again. Check several keys in sorted order to avoid deadlocks. Above
/// PostgreSQL's `READ COMMITTED`, the later of two concurrent checks fails with a retryable error.
///
/// # Numbers of an outbox
/// If the version is the record's [outbox number](crate::OUTBOX_SEQUENCE_HEADER), [`apply`](Self::apply) and
/// [`accept`](Self::accept) also remember a hash of its event id. A source that was restored uses numbers again. Such a
/// record is not taken for a duplicate, but refused with [`Mismatch`](procession_core::ErrorKind::Mismatch) until you
/// call [`rewind`](Self::rewind).
///
/// A record that arrives after the first one that followed a prune also fails with `Mismatch`, and
/// a warning. Apply it yourself, or skip it.
///
/// # Metrics
/// With the `metrics` feature, the counter `procession.versions.failures` counts the failures of buffered records, and
/// [`watch`](Self::watch) sets the gauges `procession.versions.buffered`, `.oldest_age` (seconds) and `.failed_keys`.
/// Their label is `procession.versions.name`.
///
/// # Storage
/// Each key has one row in `procession_versions`, which is never deleted. Keys may be binary and of any length. The
/// hashes take one row per key and 64 versions in `procession_version_events`, and about 12 bytes each.
/// Call [`migrate`](crate::migrate) first. Tables that a newer release has changed incompatibly are refused with
/// [`Version`](procession_core::ErrorKind::Version).
///
/// # Cancel safety
/// If a method that takes a transaction is cancelled or fails, roll the transaction back.
#[derive(Clone)]
pub struct Versions {
    reporter: Reporter,
    buffer: Option<GapBuffer>,
}

impl Versions {
    /// Creates a handle that rejects gaps. Each `name` has its own versions, so use one per table or subscription.
    pub fn new(name: impl Into<String>) -> Self {
        Self { reporter: Reporter::new(name.into().into()), buffer: None }
    }

    /// The name that [`new`](Self::new) was given.
    #[must_use]
    pub fn name(&self) -> &str {
        self.reporter.name()
    }

    /// Makes [`apply`](Self::apply) and [`accept`](Self::accept) store early records in the database instead of rejecting them.
    ///
    /// Run [`watch`](Self::watch) as well, which reports the gaps that last. Unless it runs in this process, every
    /// early record is logged as a warning.
    #[must_use]
    pub const fn buffer(mut self, buffer: GapBuffer) -> Self {
        self.buffer = Some(buffer);
        self
    }

    /// Calls `hook` when the buffer is full ([`Full`](procession_core::ErrorKind::Full)), when a record exceeds its timeout
    /// ([`NotYetWritten`](procession_core::ErrorKind::NotYetWritten)), when a buffered record fails
    /// ([`Exhausted`](procession_core::ErrorKind::Exhausted)), when a version belongs to another event
    /// ([`Mismatch`](procession_core::ErrorKind::Mismatch)), and when [`watch`](Self::watch) cannot read the buffer.
    /// These are also logged with `tracing`. The hook must not block.
    #[must_use]
    pub fn on_warning(mut self, hook: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.reporter.set_hook(Arc::new(hook));
        self
    }

    /// Sets the key's version to `version` if that is the next one, in one round trip.
    ///
    /// It neither stores nor releases buffered records. With a buffer, use [`apply`](Self::apply). Use that for the
    /// [numbers of an outbox](Self#numbers-of-an-outbox) too, because this method cannot tell a repeat from a new event,
    /// or the first number after a [prune](crate::Outbox::prune) from a gap. A gap is also logged as a warning.
    ///
    /// # Errors
    /// [`Config`](procession_core::ErrorKind::Config) unless `version` is from 1 to `i64::MAX`; any error of the database.
    pub async fn compare_and_set<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: impl Into<GroupKey> + Send,
        version: u64,
    ) -> Result<VersionCheck, Error> {
        let key = key.into();
        let before = self
            .checker(&key)
            .advance::<DB>(transaction, version.saturating_sub(1), version)
            .await?;
        let check = VersionCheck::of(version, before.version);
        if let VersionCheck::Gap { current } = check {
            self.reporter.gap(&key, version, current);
        }
        Ok(check)
    }

    /// Checks the version of the record's key, and calls `handler` for each record that can be applied now, in order.
    /// Those are the records that [`accept`](Self::accept) would return.
    ///
    /// A buffered record is applied in a savepoint. If it fails or panics, only its own writes are
    /// undone: it stays in the buffer with its successors, a [warning](Self::on_warning) names it
    /// and its error, and this call succeeds. It is tried again by each later call for its key and
    /// by [`resume`](Self::resume). A record with the same version replaces it.
    ///
    /// # Errors
    /// As for [`accept`](Self::accept), and the handler's error for `record`. For a buffered record, only an outage
    /// by [`classify`](crate::classify), a conflict between transactions or a timeout is returned. A deferred
    /// constraint at the commit fails the whole transaction.
    pub async fn apply<'c, DB: Database>(
        &self,
        transaction: &mut Transaction<'c, DB>,
        version: u64,
        record: Record,
        mut handler: impl VersionHandler<'c, DB>,
    ) -> Result<(), BoxError> {
        let key = self.reporter.key_of(&record)?;
        let before = self.checker(&key).admit::<DB>(transaction, version, &record).await?;
        let mut current = before.version;
        if version == current + 1 {
            handler(transaction, version, record).await?;
            current = version;
        }
        if before.has_buffered {
            self.apply_buffered(transaction, &key, current, handler).await?;
        }
        Ok(())
    }

    /// Tries the key's failed buffered record again, as [`apply`](Self::apply) does, and then its successors. Returns
    /// the key's version.
    ///
    /// # Errors
    /// As for a buffered record in [`apply`](Self::apply); any error of the database.
    pub async fn resume<'c, DB: Database>(
        &self,
        transaction: &mut Transaction<'c, DB>,
        key: impl Into<GroupKey> + Send,
        handler: impl VersionHandler<'c, DB>,
    ) -> Result<u64, BoxError> {
        let key = key.into();
        let before = self.checker(&key).lock::<DB>(transaction).await?;
        self.apply_buffered(transaction, &key, before.version, handler).await
    }

    /// Checks the version of the record's key, and returns the records to apply now, with their versions, in order.
    ///
    /// | Version | Result |
    /// |---|---|
    /// | The next one | This record, then the buffered records that follow it without a gap |
    /// | Duplicate or stale | No records |
    /// | After a gap | An error. With a [buffer](Self::buffer), the record is stored and no records are returned |
    ///
    /// Apply all of them in this transaction, which also removes them from the buffer. Of several buffered
    /// records with the same version, the first is kept. It takes one round trip unless the key has a gap.
    ///
    /// If one of them fails, the whole transaction does, so a buffered record can fail the record that filled its
    /// gap. [`apply`](Self::apply) keeps them apart.
    ///
    /// # Errors
    /// - [`NotYetWritten`](procession_core::ErrorKind::NotYetWritten) for a gap without a buffer, and [`Full`](procession_core::ErrorKind::Full) if
    ///   the buffer is full. Return the error from the handler, so that the consumer retries the record and then
    ///   applies its failure policy.
    /// - [`Mismatch`](procession_core::ErrorKind::Mismatch) for an [outbox number](Self#numbers-of-an-outbox) that
    ///   another event has used, or that a later one has overtaken after [`Outbox::prune`](crate::Outbox::prune).
    /// - [`Config`](procession_core::ErrorKind::Config) if the record has no key, or `version` is not from 1 to `i64::MAX`.
    /// - Any error of the database.
    pub async fn accept<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        version: u64,
        record: Record,
    ) -> Result<Vec<(u64, Record)>, Error> {
        let key = self.reporter.key_of(&record)?;
        let before = self.checker(&key).admit::<DB>(transaction, version, &record).await?;
        if version != before.version + 1 {
            return Ok(Vec::new());
        }
        let mut ready = vec![(version, record)];
        if before.has_buffered {
            let released = self.rows(transaction, &key).release(version, u64::MAX).await;
            // `compare_and_set` may have applied a buffered version.
            ready.extend(
                released
                    .map_err(self.failed(&key))?
                    .into_iter()
                    .filter(|(later, _)| *later > version),
            );
        }
        Ok(ready)
    }

    /// Raises the key's version to `version`: to start from an existing entity, or to give up on missing versions.
    /// It never lowers the version. Versions up to it that arrive later are skipped.
    ///
    /// Returns the buffered records up to `version`, and those that follow it without a gap, in order. Apply
    /// them in this transaction.
    ///
    /// # Errors
    /// [`Config`](procession_core::ErrorKind::Config) unless `version` is from 1 to `i64::MAX`; any error of the database.
    pub async fn skip_to<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: impl Into<GroupKey> + Send,
        version: u64,
    ) -> Result<Vec<(u64, Record)>, Error> {
        let key = key.into();
        let before = self.checker(&key).advance::<DB>(transaction, 0, version).await?.version;
        let mut rows = self.rows(transaction, &key);
        let mut released =
            rows.release(before.max(version), u64::MAX).await.map_err(self.failed(&key))?;
        released.retain(|(version, _)| *version > before);
        Ok(released)
    }

    /// Lowers the key's version to `version`, which may be 0, after the source has lost the later events and uses their
    /// [numbers](Self#numbers-of-an-outbox) again. It never raises the version, and undoes nothing that was applied.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn rewind<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: impl Into<GroupKey> + Send,
        version: u64,
    ) -> Result<(), Error> {
        let key = key.into();
        self.checker(&key).lock::<DB>(transaction).await?;
        self.rows(transaction, &key).rewind(version).await.map_err(self.failed(&key))
    }

    /// Lists the keys that have buffered records, oldest first. Cancel safe.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn gaps<DB: Database>(&self, pool: &Pool<DB>) -> Result<Vec<VersionGap>, Error> {
        schema::check(pool).await?;
        let name = self.reporter.name();
        let read = async {
            let mut session = Session::acquire(pool).await?;
            session.run(|connection| table::gaps::<DB>(connection, name)).await
        };
        read.await.map_err(|error| failed(format!("list the gaps of \"{name}\""), error))
    }

    /// [Warns](Self::on_warning) once about each gap whose oldest record exceeds the [timeout](GapBuffer::timeout).
    ///
    /// It reads the buffer four times per timeout, at intervals from 10 ms to 10 s, and continues after a database
    /// error. It never returns; drop the future to stop it.
    pub async fn watch<DB: Database>(&self, pool: &Pool<DB>) -> Infallible {
        let _watching = self.reporter.watching();
        let timeout = self.buffer.unwrap_or_default().timeout;
        let interval = (timeout / 4).clamp(Duration::from_millis(10), Duration::from_secs(10));
        let (mut timer, mut reported) = (Bare.timer(), HashSet::new());
        loop {
            match self.gaps(pool).await {
                Ok(gaps) => {
                    self.reporter.count(&gaps);
                    let earlier = std::mem::take(&mut reported);
                    for gap in gaps.iter().filter(|gap| gap.age >= timeout) {
                        let id = (gap.key.clone(), gap.missing.start);
                        if !earlier.contains(&id) {
                            self.reporter.overdue(gap);
                        }
                        reported.insert(id);
                    }
                }
                Err(error) => self.reporter.warn(&error),
            }
            let next = Bare.now() + interval;
            poll_fn(|context| timer.poll_at(next, context)).await;
        }
    }

    /// Applies the buffered records that follow `current`, up to a gap or a failure. Returns the key's version.
    async fn apply_buffered<'c, DB: Database>(
        &self,
        transaction: &mut Transaction<'c, DB>,
        key: &GroupKey,
        mut current: u64,
        mut handler: impl VersionHandler<'c, DB>,
    ) -> Result<u64, BoxError> {
        // Deletes the records that were replaced.
        self.rows(transaction, key).release(current, current).await.map_err(self.failed(key))?;
        while self
            .rows(transaction, key)
            .is_buffered(current + 1)
            .await
            .map_err(self.failed(key))?
        {
            DB::script(transaction, "SAVEPOINT procession_version")
                .await
                .map_err(self.failed(key))?;
            let step = async {
                let released = self.rows(transaction, key).release(current, current + 1).await?;
                for (version, record) in released {
                    handler(transaction, version, record).await?;
                }
                // This fails if the handler has ignored an error that aborted the transaction.
                Ok::<_, BoxError>(DB::script(transaction, "RELEASE procession_version").await?)
            };
            let result = match AssertUnwindSafe(step).catch_unwind().await {
                Ok(result) => result.map_err(classify),
                Err(panic) => Err(Failure::panic(&*panic)),
            };
            let Err(failure) = result else {
                current += 1;
                continue;
            };
            if is_temporary(&failure) {
                return Err(failure.into());
            }
            let undo = "ROLLBACK TO procession_version; RELEASE procession_version";
            DB::script(transaction, undo).await.map_err(self.failed(key))?;
            let (version, error) = (current + 1, error_chain(&*failure.into_inner()));
            self.rows(transaction, key)
                .set_error(version, &error)
                .await
                .map_err(self.failed(key))?;
            self.reporter.buffered_failed(key, version, &error);
            break;
        }
        Ok(current)
    }

    fn checker<'a>(&'a self, key: &'a GroupKey) -> Checker<'a> {
        Checker { reporter: &self.reporter, buffer: self.buffer, key }
    }

    fn rows<'a, DB: Database>(
        &'a self,
        transaction: &'a mut Transaction<'_, DB>,
        key: &'a GroupKey,
    ) -> KeyRows<'a, DB> {
        self.checker(key).rows(&mut **transaction)
    }

    fn failed(&self, key: &GroupKey) -> impl FnOnce(sqlx::Error) -> Error {
        self.reporter.failed(key)
    }
}

/// Whether the database has the version of any key.
pub(crate) async fn is_in_use<DB: Database>(pool: &Pool<DB>) -> Result<bool, Error> {
    let read = async {
        let sql = "SELECT 1 FROM procession_versions LIMIT 1";
        let mut session = Session::acquire(pool).await?;
        session.run(|connection| DB::fetch(connection, sql, &[])).await
    };
    Ok(!read.await.map_err(|error| failed("read the versions", error))?.is_empty())
}

impl fmt::Debug for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Versions");
        debug
            .field("name", &self.reporter.name())
            .field("buffer", &self.buffer)
            .finish_non_exhaustive()
    }
}
