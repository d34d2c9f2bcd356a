//! Decides whether a record is next, early, a repeat or in conflict with another, and stores that.

use procession_core::{Error, ErrorKind, GroupKey, Record};

use super::events::{Conflict, Event};
use super::report::Reporter;
use super::table::{Before, Buffered, KeyRows};
use super::types::GapBuffer;
use crate::database::Database;
use crate::{outbox, schema};

/// Checks the versions of one key, in the application's transaction.
#[derive(Clone, Copy)]
pub(super) struct Checker<'a> {
    pub(super) reporter: &'a Reporter,
    pub(super) buffer: Option<GapBuffer>,
    pub(super) key: &'a GroupKey,
}

impl<'a> Checker<'a> {
    /// Sets the key's version if `version` is the next one, and buffers or rejects an early record.
    pub(super) async fn admit<DB: Database>(
        self,
        connection: &mut DB::Connection,
        version: u64,
        record: &Record,
    ) -> Result<Before, Error> {
        let event = Event::of(record, version);
        // The first record of a new counter follows whatever version the key had.
        let is_first = event.is_some() && outbox::is_first(record);
        let from = if is_first { 0 } else { version.saturating_sub(1) };
        let before = self.advance_with::<DB>(connection, from, version, event).await?;
        let (mut rows, next) = (self.rows::<DB>(connection), before.version + 1);
        if version < next {
            self.check_repeat(&mut rows, event).await?;
        } else if version > next && !is_first {
            self.store_early(&mut rows, version, next, record, event).await?;
        } else if version > next {
            if before.has_buffered
                && rows.has_buffered_below(version).await.map_err(self.failed())?
            {
                let hint = format!(
                    "version {version} follows buffered records that wait for version {next}; deliver it first, or call `Versions::skip_to`"
                );
                return Err(self.reporter.error(ErrorKind::NotYetWritten, self.key, hint));
            }
            return Ok(Before { version: version - 1, ..before });
        }
        Ok(before)
    }

    /// Locks the key, and sets its version to `to` if it is at least `from` and below `to`.
    pub(super) async fn advance<DB: Database>(
        self,
        connection: &mut DB::Connection,
        from: u64,
        to: u64,
    ) -> Result<Before, Error> {
        self.advance_with::<DB>(connection, from, to, None).await
    }

    pub(super) async fn lock<DB: Database>(
        self,
        connection: &mut DB::Connection,
    ) -> Result<Before, Error> {
        // No version is in this range.
        self.advance::<DB>(connection, 1, 1).await
    }

    pub(super) fn rows<DB: Database>(self, connection: &'a mut DB::Connection) -> KeyRows<'a, DB> {
        KeyRows::new(connection, self.reporter.name(), self.key.as_ref())
    }

    async fn advance_with<DB: Database>(
        self,
        connection: &mut DB::Connection,
        from: u64,
        to: u64,
        event: Option<Event>,
    ) -> Result<Before, Error> {
        // Version 0 would count as a duplicate, so the first event of a source that counts from 0 would be lost.
        if to == 0 || i64::try_from(to).is_err() {
            let hint = format!("version {to} is out of range; use 1 to {}", i64::MAX);
            return Err(self.reporter.error(ErrorKind::Config, self.key, hint));
        }
        let before = self.rows::<DB>(connection).advance(from, to, event).await;
        before.map_err(self.failed())?.ok_or_else(|| schema::newer(self.reporter.operation()))
    }

    async fn store_early<DB: Database>(
        self,
        rows: &mut KeyRows<'_, DB>,
        version: u64,
        next: u64,
        record: &Record,
        event: Option<Event>,
    ) -> Result<(), Error> {
        let Some(GapBuffer { records_max, .. }) = self.buffer else {
            let hint = format!(
                "version {version} arrived before version {next}; deliver the missing versions first, or use `Versions::buffer`"
            );
            return Err(self.reporter.error(ErrorKind::NotYetWritten, self.key, hint));
        };
        let buffered = rows.buffer(version, record, records_max).await.map_err(self.failed())?;
        if buffered == Buffered::Now {
            self.reporter.buffered(self.key, version, next);
        }
        match (buffered, event) {
            (Buffered::Now, Some(event)) => rows.remember(event, None).await.map_err(self.failed()),
            (Buffered::Now, None) => Ok(()),
            (Buffered::Earlier, _) => self.check_repeat(rows, event).await,
            (Buffered::NoRoom, _) => Err(self.refuse(ErrorKind::Full, format!(
                "version {version} is early, and the buffer has reached its limit of {records_max} records; fill the gaps that `Versions::gaps` lists, or raise `records_max`"
            ))),
        }
    }

    /// Fails if a record that is about to be dropped as a repeat is known not to be one.
    async fn check_repeat<DB: Database>(
        self,
        rows: &mut KeyRows<'_, DB>,
        event: Option<Event>,
    ) -> Result<(), Error> {
        let Some(event) = event else { return Ok(()) };
        let version = event.version;
        let hint = match rows.history(event).await.map_err(self.failed())?.conflict(event) {
            None => return Ok(()),
            Some(Conflict::OtherEvent) => format!(
                "version {version} belongs to another event, so the source was restored or recreated; to apply this one, call `Versions::rewind` with version {}",
                version - 1
            ),
            Some(Conflict::OvertakenBy(later)) => format!(
                "version {version} was never applied, and arrived after version {later}, the first since the outbox was pruned; apply it yourself, or skip it"
            ),
        };
        Err(self.refuse(ErrorKind::Mismatch, hint))
    }

    fn refuse(self, kind: ErrorKind, hint: String) -> Error {
        let error = self.reporter.error(kind, self.key, hint);
        self.reporter.warn(&error);
        error
    }

    fn failed(self) -> impl FnOnce(sqlx::Error) -> Error {
        self.reporter.failed(self.key)
    }
}
