//! Runs a turn in a transaction, and decides which record a failure belongs to.

use std::collections::HashMap;
use std::error::Error as StdError;
use std::num::NonZeroU32;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use procession_core::{BoxError, BoxFuture, Error, ErrorKind, Failure, Key, Offset, Stored, Turn};
use sqlx::Transaction;

use super::identity::{Identity, is_event};
use super::lease;
use super::shared::Shared;
use super::tables;
use crate::database::{Database, Dialect, begin_write};
use crate::errors::{classify, failed};

/// How often a transaction is repeated at once after a deadlock or a serialization failure, before that counts
/// as an attempt.
const CONFLICT_RETRIES: u32 = 4;

/// The function that an [`Inbox`](crate::Inbox) calls: `|tx, turn| Box::pin(async move { … })`.
pub trait InboxHandler<DB: Database>:
    for<'t> Fn(&'t mut Transaction<'static, DB>, Turn) -> BoxFuture<'t, Result<(), BoxError>>
    + Send
    + Sync
{
}

impl<DB: Database, H> InboxHandler<DB> for H where
    H: for<'t> Fn(&'t mut Transaction<'static, DB>, Turn) -> BoxFuture<'t, Result<(), BoxError>>
        + Send
        + Sync
{
}

/// Applies the turns of one subscription.
pub(super) struct Applier<DB: Database> {
    shared: Arc<Shared<DB>>,
    identity: Identity,
    subscription: Arc<str>,
}

impl<DB: Database> Applier<DB> {
    pub(super) fn new(shared: Arc<Shared<DB>>, identity: Identity, subscription: &str) -> Self {
        #[cfg(feature = "metrics")]
        metrics::describe_counter!(
            DUPLICATES,
            metrics::Unit::Count,
            "Records that the inbox skipped because their event was already applied."
        );
        let applier = Self { shared, identity, subscription: subscription.into() };
        applier.count_duplicates(0);
        applier
    }

    /// The done count of a failure includes only records that are committed or are duplicates.
    pub(super) async fn apply(
        &self,
        turn: &Turn,
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        lease::raise(&self.shared, &self.subscription, turn).await?;
        let records = turn.records();
        if records.len() > 1 {
            match AssertUnwindSafe(self.transact(turn, records, handler)).catch_unwind().await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure)) if failure.is_unavailable() => return Err(failure.after_first(0)),
                // The batch was rolled back. One transaction per record finds the one that fails.
                _ => {}
            }
        }
        for (done, stored) in (0..).zip(records) {
            let one = self.transact(turn, slice::from_ref(stored), handler);
            let result = match AssertUnwindSafe(one).catch_unwind().await {
                Ok(result) => result,
                // The consumer attributes a panic to the first record of the turn.
                Err(panic) if done == 0 => resume_unwind(panic),
                Err(panic) => Err(Failure::panic(&*panic)),
            };
            result.map_err(|failure| failure.after_first(done))?;
        }
        Ok(())
    }

    /// Applies some records of a turn, all or none.
    async fn transact(
        &self,
        turn: &Turn,
        records: &[Stored],
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        let id = turn.record_id();
        let subscription = Arc::clone(&self.subscription);
        let key = Key { subscription, log: id.log, partition: id.partition };
        let ids: Vec<_> = records.iter().map(|stored| self.identity.of(&key, stored)).collect();
        let marks: Vec<_> = ids.iter().zip(records).map(|(id, it)| (&id[..], it.offset)).collect();
        let _access = self.shared.write_access().await;
        let mut retries = 0..CONFLICT_RETRIES;
        loop {
            match self.attempt(turn, &key, &marks, handler).await {
                Err(failure) if is_conflict(&failure) && retries.next().is_some() => {}
                result => return result,
            }
        }
    }

    async fn attempt(
        &self,
        turn: &Turn,
        key: &Key,
        marks: &[(&[u8], Offset)],
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        let begun = begin_write(&self.shared.pool).await;
        let mut tx = begun.map_err(|error| outage("begin the inbox's transaction", error))?;
        let work = async {
            lease::hold::<DB>(&mut tx, &self.subscription, turn).await?;
            let new = mark::<DB>(&mut tx, turn, key, marks).await?;
            if !new.is_empty() {
                handler(&mut tx, with_only(turn, &new)).await.map_err(classify)?;
            }
            Ok((marks.len() - new.len()) as u64)
        };
        let duplicates = match work.await {
            Ok(duplicates) => duplicates,
            Err(failure) => {
                roll_back(tx).await;
                return Err(failure);
            }
        };
        commit(tx).await?;
        if duplicates > 0 {
            self.count_duplicates(duplicates);
        }
        Ok(())
    }

    fn count_duplicates(&self, count: u64) {
        self.shared.duplicates.fetch_add(count, Ordering::Relaxed);
        #[cfg(feature = "metrics")]
        metrics::counter!(DUPLICATES, "messaging.consumer.group.name" => Arc::clone(&self.subscription))
            .increment(count);
    }
}

#[cfg(feature = "metrics")]
const DUPLICATES: &str = "procession.inbox.duplicates";

/// Returns the offsets of the records that are new, ascending.
async fn mark<DB: Database>(
    connection: &mut DB::Connection,
    turn: &Turn,
    key: &Key,
    marks: &[(&[u8], Offset)],
) -> Result<Vec<Offset>, Failure> {
    const OPERATION: &str = "mark a turn in the inbox";
    let outage = |error| outage(OPERATION, error);
    let new = tables::mark::<DB>(connection, key, turn.epoch(), marks).await.map_err(outage)?;
    if new.len() == marks.len() {
        return Ok(new);
    }
    let newest = tables::epoch::<DB>(connection, key).await.map_err(outage)?;
    if let Some(newest) = newest.filter(|newest| *newest > turn.epoch()) {
        let hint = format!(
            "another member claimed the partition with epoch {newest}, and this turn has epoch {}",
            turn.epoch()
        );
        // The record is not at fault, so the failure policy must not apply to it.
        let error = Error::new(ErrorKind::Fenced, OPERATION).in_partition(turn.partition());
        return Err(Failure::unavailable(error.with_hint(hint)));
    }
    let skipped = marks.iter().filter(|(id, at)| is_event(id) && new.binary_search(at).is_err());
    let skipped: HashMap<_, _> = skipped.copied().collect();
    if !skipped.is_empty() {
        tables::extend_marks::<DB>(connection, key, &skipped).await.map_err(outage)?;
    }
    Ok(new)
}

/// The turn with only the records at `offsets`, which are ascending and not empty.
fn with_only(turn: &Turn, offsets: &[Offset]) -> Turn {
    let records = turn.records().iter().filter(|it| offsets.binary_search(&it.offset).is_ok());
    // Only the first record of a turn can have had earlier attempts.
    let attempt = NonZeroU32::new(turn.attempt()).filter(|_| offsets[0] == turn.offset());
    let attempt = attempt.unwrap_or(NonZeroU32::MIN);
    let mut part = Turn::new(turn.id(), turn.claim(), attempt, records.cloned().collect());
    part.set_log(turn.record_id().log);
    part.set_lease(turn.fencing_token().map(|token| token.serial));
    part
}

/// Commits, and fails if the transaction was aborted.
async fn commit<DB: Database>(mut tx: Transaction<'static, DB>) -> Result<(), Failure> {
    if DB::DIALECT == Dialect::Postgres {
        // In an aborted transaction COMMIT reports success, but any other statement fails; this one needs no plan. The
        // chained transaction is empty. It is there for the ROLLBACK that sqlx adds to its next message when `tx` is dropped.
        let sql = "SET CONSTRAINTS ALL IMMEDIATE; COMMIT AND CHAIN";
        return DB::script(&mut tx, sql).await.map_err(commit_failure::<DB>);
    }
    if reopen::<DB>(&mut tx).await {
        return Err(aborted());
    }
    tx.commit().await.map_err(commit_failure::<DB>)
}

async fn roll_back<DB: Database>(mut tx: Transaction<'static, DB>) {
    if DB::DIALECT == Dialect::Sqlite {
        reopen::<DB>(&mut tx).await;
    }
    // If this fails the connection is broken, and the pool closes it.
    let _ = tx.rollback().await;
}

/// Begins a transaction if SQLite has rolled back the open one, as it does on a full disk, and returns whether it
/// has. Otherwise sqlx's ROLLBACK would fail, and the connection would refuse every later transaction.
async fn reopen<DB: Database>(connection: &mut DB::Connection) -> bool {
    DB::execute(connection, "BEGIN", &[]).await.is_ok()
}

fn commit_failure<DB: Database>(error: sqlx::Error) -> Failure {
    let code = error.as_database_error().and_then(|error| error.code());
    if matches!(code.as_deref(), Some("25P01" | "25P02")) {
        return aborted();
    }
    let error = failed("commit the inbox's transaction", error);
    match (DB::DIALECT, error.kind()) {
        // Without WAL, a reader on another connection blocks the commit of every record.
        (Dialect::Sqlite, ErrorKind::Timeout) => Failure::unavailable(error),
        // A deferred constraint is the record's failure.
        _ => classify(error),
    }
}

fn aborted() -> Failure {
    Failure::transient(
        "cannot commit the inbox's transaction: the handler returned `Ok` after the transaction had \
         failed or ended; return the error of every statement, or run the statement in a savepoint",
    )
}

/// The inbox's own statements do not depend on a record's contents, so no record is to blame for their errors.
fn outage(operation: &'static str, error: sqlx::Error) -> Failure {
    Failure::unavailable(failed(operation, error))
}

/// Whether PostgreSQL rolled the transaction back in favour of another.
fn is_conflict(failure: &Failure) -> bool {
    let sources = std::iter::successors(failure.source(), |error| (*error).source());
    let mut errors = sources.filter_map(|error| error.downcast_ref::<sqlx::Error>());
    let code = errors.next().and_then(|error| error.as_database_error()?.code());
    matches!(code.as_deref(), Some("40001" | "40P01"))
}
