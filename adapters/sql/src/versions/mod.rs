//! Version checks: applies each key's events in version order, whatever their order of arrival.

mod table;
mod types;

use std::collections::HashSet;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use procession_core::{Bare, BoxError, Error, ErrorKind, GroupKey, Record, Runtime};
use sqlx::{Pool, Transaction};

use self::table::{Before, KeyRows};
pub use self::types::{GapBuffer, VersionCheck, VersionGap, VersionHandler};
use crate::database::Database;
use crate::errors::{classify, failed, is_temporary};
use crate::schema;

const RESOLVE_HINT: &str =
    "fix the cause and call `Versions::resume`, or send a corrected record with that version";

type WarningHook = dyn Fn(&Error) + Send + Sync;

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
/// # Storage
/// Each key has one row in `procession_versions`, which is never deleted. Keys may be binary and of any length.
/// Call [`migrate`](crate::migrate) first. Tables that are newer than this release are refused with
/// [`Version`](ErrorKind::Version).
///
/// # Cancel safety
/// If a method that takes a transaction is cancelled or fails, roll the transaction back.
#[derive(Clone)]
pub struct Versions {
    name: Arc<str>,
    buffer: Option<GapBuffer>,
    on_warning: Option<Arc<WarningHook>>,
}

impl Versions {
    /// Creates a handle that rejects gaps. Each `name` has its own versions, so use one per table or subscription.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into().into(), buffer: None, on_warning: None }
    }

    /// Makes [`apply`](Self::apply) and [`accept`](Self::accept) store early records in the database instead of rejecting them.
    ///
    /// Run [`watch`](Self::watch) as well, or a gap that never fills is not reported.
    #[must_use]
    pub const fn buffer(mut self, buffer: GapBuffer) -> Self {
        self.buffer = Some(buffer);
        self
    }

    /// Calls `hook` when the buffer is full ([`Full`](ErrorKind::Full)), when a record exceeds its timeout
    /// ([`NotYetWritten`](ErrorKind::NotYetWritten)), when a buffered record fails
    /// ([`Exhausted`](ErrorKind::Exhausted)), and when [`watch`](Self::watch) cannot read the buffer.
    /// These are also logged with `tracing`. The hook must not block.
    #[must_use]
    pub fn on_warning(mut self, hook: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.on_warning = Some(Arc::new(hook));
        self
    }

    /// Sets the key's version to `version` if that is the next one, in one round trip.
    ///
    /// It neither stores nor releases buffered records. With a buffer, use [`apply`](Self::apply).
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) unless `version` is from 1 to `i64::MAX`; any error of the database.
    pub async fn compare_and_set<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: impl Into<GroupKey> + Send,
        version: u64,
    ) -> Result<VersionCheck, Error> {
        let key = key.into();
        let before = self.advance(transaction, &key, version.saturating_sub(1), version).await?;
        Ok(VersionCheck::of(version, before.version))
    }

    /// Checks the version of the record's key, and calls `handler` for each record that can be applied now, in order.
    /// Those are the records that [`accept`](Self::accept) would return.
    ///
    /// A buffered record is applied in a savepoint. If it fails, only its own writes are undone: it stays in the
    /// buffer with its successors, a [warning](Self::on_warning) names it, and this call succeeds. It is tried again by
    /// each later call for its key and by [`resume`](Self::resume). A record with the same version replaces it.
    ///
    /// # Errors
    /// As for [`accept`](Self::accept), and the handler's error for `record`. For a buffered record, only an outage
    /// by [`classify`](crate::classify), a conflict between transactions or a timeout is returned. A panic, or a
    /// deferred constraint at the commit, fails the whole transaction.
    pub async fn apply<'c, DB: Database>(
        &self,
        transaction: &mut Transaction<'c, DB>,
        version: u64,
        record: Record,
        mut handler: impl VersionHandler<'c, DB>,
    ) -> Result<(), BoxError> {
        let (key, before) = self.admit(transaction, version, &record).await?;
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
        // No version is in this range, so it only locks the key.
        let before = self.advance(transaction, &key, 1, 1).await?;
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
    /// - [`NotYetWritten`](ErrorKind::NotYetWritten) for a gap without a buffer, and [`Full`](ErrorKind::Full) if
    ///   the buffer is full. Return the error from the handler, so that the consumer retries the record and then
    ///   applies its failure policy.
    /// - [`Config`](ErrorKind::Config) if the record has no key, or `version` is not from 1 to `i64::MAX`.
    /// - Any error of the database.
    pub async fn accept<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        version: u64,
        record: Record,
    ) -> Result<Vec<(u64, Record)>, Error> {
        let (key, before) = self.admit(transaction, version, &record).await?;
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
    /// [`Config`](ErrorKind::Config) unless `version` is from 1 to `i64::MAX`; any error of the database.
    pub async fn skip_to<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: impl Into<GroupKey> + Send,
        version: u64,
    ) -> Result<Vec<(u64, Record)>, Error> {
        let key = key.into();
        let before = self.advance(transaction, &key, 0, version).await?.version;
        let mut rows = self.rows(transaction, &key);
        let mut released =
            rows.release(before.max(version), u64::MAX).await.map_err(self.failed(&key))?;
        released.retain(|(version, _)| *version > before);
        Ok(released)
    }

    /// Lists the keys that have buffered records, oldest first. Cancel safe.
    ///
    /// # Errors
    /// Any error of the database.
    pub async fn gaps<DB: Database>(&self, pool: &Pool<DB>) -> Result<Vec<VersionGap>, Error> {
        schema::check(pool).await?;
        let read = async { table::gaps::<DB>(&mut *pool.acquire().await?, &self.name).await };
        read.await.map_err(|error| failed(format!("list the gaps of \"{}\"", self.name), error))
    }

    /// [Warns](Self::on_warning) once about each gap whose oldest record exceeds the [timeout](GapBuffer::timeout).
    ///
    /// It reads the buffer four times per timeout, at intervals from 10 ms to 10 s, and continues after a database
    /// error. It never returns; drop the future to stop it.
    pub async fn watch<DB: Database>(&self, pool: &Pool<DB>) -> Infallible {
        let timeout = self.buffer.unwrap_or_default().timeout;
        let interval = (timeout / 4).clamp(Duration::from_millis(10), Duration::from_secs(10));
        let (mut timer, mut reported) = (Bare.timer(), HashSet::new());
        loop {
            match self.gaps(pool).await {
                Ok(gaps) => {
                    let earlier = std::mem::take(&mut reported);
                    for gap in gaps.iter().filter(|gap| gap.age >= timeout) {
                        let id = (gap.key.clone(), gap.missing.start);
                        if !earlier.contains(&id) {
                            self.warn(&self.overdue(gap));
                        }
                        reported.insert(id);
                    }
                }
                Err(error) => self.warn(&error),
            }
            let next = Bare.now() + interval;
            poll_fn(|context| timer.poll_at(next, context)).await;
        }
    }

    /// Sets the key's version if `version` is the next one, and buffers or rejects an early record.
    async fn admit<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        version: u64,
        record: &Record,
    ) -> Result<(GroupKey, Before), Error> {
        let Some(key) = record.key().cloned() else {
            let error = Error::new(ErrorKind::Config, self.operation());
            return Err(error.with_hint("the record has no key; versions are kept per key"));
        };
        let before = self.advance(transaction, &key, version.saturating_sub(1), version).await?;
        let next = before.version + 1;
        if version <= next {
            return Ok((key, before));
        }
        let Some(GapBuffer { records_max, .. }) = self.buffer else {
            let hint = format!(
                "version {version} arrived before version {next}; deliver the missing versions first, or use `Versions::buffer`"
            );
            return Err(self.error(ErrorKind::NotYetWritten, &key, hint));
        };
        let stored = self.rows(transaction, &key).buffer(version, record, records_max).await;
        if stored.map_err(self.failed(&key))? {
            return Ok((key, before));
        }
        let hint = format!(
            "version {version} is early, and the buffer has reached its limit of {records_max} records; fill the gaps that `Versions::gaps` lists, or raise `records_max`"
        );
        let error = self.error(ErrorKind::Full, &key, hint);
        self.warn(&error);
        Err(error)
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
            let Err(failure) = step.await.map_err(classify) else {
                current += 1;
                continue;
            };
            if is_temporary(&failure) {
                return Err(failure.into());
            }
            let undo = "ROLLBACK TO procession_version; RELEASE procession_version";
            DB::script(transaction, undo).await.map_err(self.failed(key))?;
            let hint =
                format!("buffered version {} failed: {failure}; {RESOLVE_HINT}", current + 1);
            self.warn(&self.error(ErrorKind::Exhausted, key, hint));
            break;
        }
        Ok(current)
    }

    /// Locks the key, and sets its version to `to` if it is at least `from` and below `to`.
    async fn advance<DB: Database>(
        &self,
        transaction: &mut Transaction<'_, DB>,
        key: &GroupKey,
        from: u64,
        to: u64,
    ) -> Result<Before, Error> {
        // Version 0 would count as a duplicate, so the first event of a source that counts from 0 would be lost.
        if to == 0 || i64::try_from(to).is_err() {
            let hint = format!("version {to} is out of range; use 1 to {}", i64::MAX);
            return Err(self.error(ErrorKind::Config, key, hint));
        }
        let before = self.rows(transaction, key).advance(from, to).await;
        before.map_err(self.failed(key))?.ok_or_else(|| schema::newer::<DB>(self.operation()))
    }

    fn rows<'a, DB: Database>(
        &'a self,
        transaction: &'a mut Transaction<'_, DB>,
        key: &'a GroupKey,
    ) -> KeyRows<'a, DB> {
        KeyRows::new(&mut **transaction, &self.name, key.as_ref())
    }

    fn overdue(&self, gap: &VersionGap) -> Error {
        let (version, age, buffered) = (gap.missing.start, gap.age, gap.buffered);
        let hint = match gap.missing.is_empty() {
            true => format!(
                "buffered version {version} is not applied after {age:.1?} (buffered records: {buffered}); {RESOLVE_HINT}"
            ),
            false => format!(
                "version {version} has been missing for {age:.1?} (buffered records: {buffered}); send it again, or call `Versions::skip_to`"
            ),
        };
        self.error(ErrorKind::NotYetWritten, &gap.key, hint)
    }

    fn warn(&self, warning: &Error) {
        tracing::warn!("{warning}");
        if let Some(hook) = &self.on_warning {
            hook(warning);
        }
    }

    fn operation(&self) -> String {
        format!("check the version in \"{}\"", self.name)
    }

    fn error(&self, kind: ErrorKind, key: &GroupKey, hint: String) -> Error {
        Error::new(kind, self.operation()).in_group(key.clone()).with_hint(hint)
    }

    fn failed(&self, key: &GroupKey) -> impl FnOnce(sqlx::Error) -> Error {
        |error| failed(self.operation(), error).in_group(key.clone())
    }
}

impl fmt::Debug for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Versions");
        debug.field("name", &self.name).field("buffer", &self.buffer).finish_non_exhaustive()
    }
}
