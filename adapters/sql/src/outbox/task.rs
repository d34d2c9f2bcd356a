//! The loops of a running relay: publishing, renewing the lease and reporting the status.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, Shared};
use futures::select_biased;
use procession_core::{Error, ErrorKind, Log};

use super::holds::{self, Released};
use super::lease::Lease;
#[cfg(feature = "metrics")]
use super::metered::RelayMetrics;
use super::publisher::{Context, Publisher};
use super::queue::{self, Entry, MAIN, PAGE_ROWS};
use super::statement::{Table, sleep, timeout};
use super::status;
use crate::database::Database;
use crate::schema;

const STANDBY_INTERVAL: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const REMIND_EVERY: Duration = Duration::from_secs(60);
const STATUS_EVERY: Duration =
    if cfg!(feature = "metrics") { Duration::from_secs(2) } else { REMIND_EVERY };
/// How many released keys get a page for each page of the main queue.
const RELEASED_MAX: i64 = 16;

/// What a [`Relay`](crate::Relay) did before it stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelaySummary {
    /// The records for which it got a receipt.
    pub published: u64,
    /// The refused records for which it held a key.
    pub refused: u64,
}

type WarningHook = Box<dyn Fn(&Error) + Send + Sync>;

pub(super) struct Settings {
    pub(super) lease: Duration,
    pub(super) poll_interval: Duration,
    pub(super) on_warning: Option<WarningHook>,
    pub(super) until_empty: bool,
}

pub(super) async fn run<DB: Database>(
    table: Table<DB>,
    log: Arc<dyn Log>,
    settings: Settings,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<RelaySummary, Error> {
    let task = Task {
        #[cfg(feature = "metrics")]
        metrics: RelayMetrics::new(table.name(), &log.info().name),
        lease: Lease::new(settings.lease),
        table,
        log,
        settings,
        shutdown: shutdown.boxed().shared(),
        failures: AtomicU32::new(0),
        published: AtomicU64::new(0),
        refused: AtomicU64::new(0),
    };
    let overdue = task.shutdown.clone().then(|()| sleep(SHUTDOWN_TIMEOUT));
    select_biased! {
        result = task.run().boxed().fuse() => result?,
        () = task.report_status().boxed().fuse() => {}
        () = overdue.boxed().fuse() => task.warn(&task.error(ErrorKind::Timeout).with_hint(
            "the shutdown timed out; the next relay repeats the records in flight",
        )),
    }
    Ok(RelaySummary {
        published: task.published.load(Relaxed),
        refused: task.refused.load(Relaxed),
    })
}

struct Task<'a, DB: Database> {
    table: Table<DB>,
    log: Arc<dyn Log>,
    settings: Settings,
    lease: Lease,
    shutdown: Shared<BoxFuture<'a, ()>>,
    /// Backoffs since the last progress.
    failures: AtomicU32,
    published: AtomicU64,
    refused: AtomicU64,
    #[cfg(feature = "metrics")]
    metrics: RelayMetrics,
}

/// The state of one period in which the relay has the lease.
struct Term {
    epoch: i64,
    publisher: Publisher,
    /// A transient failure of the log in the current round of pages.
    failure: Option<Error>,
}

impl<DB: Database> Task<'_, DB> {
    async fn run(&self) -> Result<(), Error> {
        let mut result = self.retry(Error::is_retryable, || schema::check(self.table.pool())).await;
        while result.is_ok() && !self.is_stopping() {
            match self.lead_or_wait().await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) if is_survivable(&error) => self.back_off(&error).await,
                Err(error) => result = Err(error),
            }
        }
        if let Err(error) = self.lease.release(&self.table).await {
            self.warn(&error);
        }
        // A spawned relay's result is often dropped.
        result.inspect_err(|error| {
            tracing::error!(target: "procession::sql", outbox = self.table.name(), "the relay has stopped: {error:?}");
        })
    }

    /// Returns whether a drain is complete.
    async fn lead_or_wait(&self) -> Result<bool, Error> {
        let Some(epoch) = self.lease.acquire(&self.table).await? else {
            self.failures.store(0, Relaxed);
            // In this order, because a released key's records may move from the main queue to its own.
            if self.settings.until_empty
                && queue::page(&self.table, MAIN, 1).await?.is_empty()
                && holds::released(&self.table, 1).await?.is_empty()
            {
                return Ok(true);
            }
            self.pause(STANDBY_INTERVAL).await;
            return Ok(false);
        };
        // A newer release may have migrated the tables while this relay waited.
        schema::check(self.table.pool()).await?;
        tracing::debug!(target: "procession::sql", outbox = self.table.name(), epoch, "acquired the lease");
        select_biased! {
            result = self.lead(epoch).boxed().fuse() => result,
            () = self.renew_lease(epoch).boxed().fuse() => Ok(false),
        }
    }

    /// Publishes while the lease is valid. Returns whether a drain is complete.
    async fn lead(&self, epoch: i64) -> Result<bool, Error> {
        let publisher = Publisher::new(Arc::clone(&self.log), self.table.name());
        let mut term = Term { epoch, publisher, failure: None };
        while self.may_send() {
            let page = queue::page(&self.table, MAIN, PAGE_ROWS).await?;
            let mut is_idle = page.is_empty();
            self.publish(&mut term, MAIN, page).await?;
            for released in holds::released(&self.table, RELEASED_MAX).await? {
                is_idle = false;
                self.resume(&mut term, &released).await?;
            }
            match term.failure.take() {
                Some(error) => self.back_off(&error).await,
                None => self.failures.store(0, Relaxed),
            }
            if is_idle && self.settings.until_empty {
                return Ok(true);
            } else if is_idle {
                self.pause(self.settings.poll_interval).await;
            }
        }
        if !self.is_stopping() {
            let hint = "the lease expired before it was renewed, so records may be repeated; \
                if this recurs, raise `lease` or the size of the pool";
            self.warn(&self.error(ErrorKind::Fenced).with_hint(hint));
        }
        Ok(false)
    }

    /// Publishes a page of a released key's queue, and removes the hold once the queue is empty.
    async fn resume(&self, term: &mut Term, released: &Released) -> Result<(), Error> {
        let own = &released.key_hash[..];
        if let Some(id) = released.discard {
            for queue in [MAIN, own] {
                queue::delete(&self.table, queue, &[id], i64::MAX).await?;
            }
        }
        self.publish(term, own, queue::page(&self.table, own, PAGE_ROWS).await?).await?;
        if queue::page(&self.table, own, 1).await?.is_empty() {
            holds::remove(&self.table, term.epoch, own).await?;
        }
        Ok(())
    }

    async fn publish(&self, term: &mut Term, queue: &[u8], page: Vec<Entry>) -> Result<(), Error> {
        let (held, entries): (Vec<_>, Vec<_>) = page.into_iter().partition(|entry| entry.is_held);
        if !held.is_empty() {
            let ids: Vec<_> = held.iter().map(|entry| entry.id).collect();
            holds::set_aside(&self.table, term.epoch, &ids).await?;
        }
        // A damaged row ends the page, and holds its key once it is the first.
        if let Some(entry @ Entry { record: Err(error), .. }) = entries.first() {
            return self.hold(term, entry, error).await;
        }
        let records: Vec<_> = entries.iter().map_while(|entry| entry.record.clone().ok()).collect();
        let published = term.publisher.publish(&records, self).await;
        let stored = || published.stored.iter().map(|&index| &entries[index]);
        if let Some(enqueued_by_ms) = stored().map(|entry| entry.enqueued_at_ms).max() {
            let ids: Vec<_> = stored().map(|entry| entry.id).collect();
            self.count_published(ids.len() as u64);
            self.retry(is_survivable, || queue::delete(&self.table, queue, &ids, enqueued_by_ms))
                .await?;
        }
        for (index, error) in &published.refused {
            self.hold(term, &entries[*index], error).await?;
        }
        match published.failure {
            Some(error) if !is_survivable(&error) => {
                return Err(error);
            }
            Some(error) => term.failure = Some(error),
            None => {}
        }
        Ok(())
    }

    async fn hold(&self, term: &Term, entry: &Entry, error: &Error) -> Result<(), Error> {
        if holds::add(&self.table, term.epoch, entry, error).await? {
            self.refused.fetch_add(1, Relaxed);
            let id = entry.id;
            let hint =
                format!("the key is held until record {id} is retried or discarded: {error}");
            self.warn(&self.error(error.kind()).in_group(entry.key.clone()).with_hint(hint));
        }
        Ok(())
    }

    /// Returns when the lease has another owner or epoch.
    async fn renew_lease(&self, epoch: i64) {
        loop {
            sleep(self.settings.lease / 4).await;
            match self.lease.renew(&self.table).await {
                Ok(current) if current == Some(epoch) => {}
                Ok(_) => break,
                Err(error) => self.warn(&error),
            }
        }
        let hint = "another relay has taken the lease, so records may be repeated";
        self.warn(&self.error(ErrorKind::Fenced).with_hint(hint));
    }

    /// Never returns. The publishing loop reports a database that fails.
    async fn report_status(&self) {
        let mut reminded = None::<Instant>;
        loop {
            let started = Instant::now();
            let Ok(status) = status::read(&self.table).await else {
                sleep(STATUS_EVERY).await;
                continue;
            };
            #[cfg(feature = "metrics")]
            self.metrics.set_status(status);
            if status.held_keys > 0 && reminded.is_none_or(|at| at.elapsed() >= REMIND_EVERY) {
                reminded = Some(started);
                self.warn(&self.error(ErrorKind::Exhausted).with_hint(format!(
                    "keys held by a refused record: {}; see `Outbox::held` or the table procession_outbox_holds",
                    status.held_keys
                )));
            }
            // Counting a long backlog must not take much of the database's time.
            sleep((started.elapsed() * 20).clamp(STATUS_EVERY, REMIND_EVERY)).await;
        }
    }

    /// Repeats a statement after failures that are `transient`. At shutdown it gives up with a warning.
    async fn retry<F>(
        &self,
        transient: fn(&Error) -> bool,
        statement: impl Fn() -> F + Send,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send,
    {
        loop {
            match statement().await {
                Err(error) if transient(&error) && self.is_stopping() => {
                    self.warn(&error);
                    return Ok(());
                }
                Err(error) if transient(&error) => self.back_off(&error).await,
                result => return result,
            }
        }
    }

    async fn back_off(&self, error: &Error) {
        self.warn(error);
        let doublings = self.failures.fetch_add(1, Relaxed).min(16);
        self.pause((BACKOFF_MIN * (1 << doublings)).min(BACKOFF_MAX)).await;
    }

    /// Sleeps, but not beyond the start of the shutdown.
    async fn pause(&self, duration: Duration) {
        timeout(duration, self.shutdown.clone()).await;
    }

    fn is_stopping(&self) -> bool {
        self.shutdown.clone().now_or_never().is_some()
    }

    fn count_published(&self, records: u64) {
        self.failures.store(0, Relaxed);
        self.published.fetch_add(records, Relaxed);
        #[cfg(feature = "metrics")]
        self.metrics.count_published(records);
    }

    fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("publish outbox \"{}\"", self.table.name()))
    }
}

impl<DB: Database> Context for Task<'_, DB> {
    fn may_send(&self) -> bool {
        self.lease.is_valid() && !self.is_stopping()
    }

    fn warn(&self, error: &Error) {
        tracing::warn!(target: "procession::sql", outbox = self.table.name(), "{error:?}");
        if let Some(hook) = &self.settings.on_warning {
            hook(error);
        }
    }
}

/// Whether a running relay retries after `error`. An operator can fix any other cause, such as a changed password or
/// permission, without a restart.
fn is_survivable(error: &Error) -> bool {
    !matches!(error.kind(), ErrorKind::Closed | ErrorKind::Poisoned | ErrorKind::Version)
}
