//! The loops of a running relay: publishing, renewing the lease and reporting the status.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, Shared, join3};
use futures::select_biased;
use procession_core::{Error, ErrorKind, Growth, Log, Position};

use super::dead_rows::{self, DeadRows};
use super::holds;
use super::lease::Lease;
#[cfg(feature = "metrics")]
use super::metered::RelayMetrics;
use super::publisher::{Context, Publisher};
use super::queue::{self, Entry, MAIN};
use super::round::{Receipts, Round};
use super::scheduled::{self, Mover};
use super::statement::Table;
use super::{status, timers};
use crate::database::Database;
use crate::time::{sleep, timeout};

const STANDBY_INTERVAL: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const REMIND_EVERY: Duration = Duration::from_secs(60);
const STATUS_EVERY: Duration =
    if cfg!(feature = "metrics") { Duration::from_secs(2) } else { REMIND_EVERY };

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
    settings: &Settings,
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
        dead_rows: DeadRows::default(),
        failures: AtomicU32::new(0),
        published: AtomicU64::new(0),
        refused: AtomicU64::new(0),
    };
    let overdue = task.shutdown.clone().then(|()| sleep(SHUTDOWN_TIMEOUT));
    let warn = |hint: String| task.warn(&task.error(ErrorKind::Locked).with_hint(hint));
    select_biased! {
        result = task.run().boxed().fuse() => result?,
        () = task.report_status().boxed().fuse() => {}
        () = task.dead_rows.watch(&task.table, warn).boxed().fuse() => {}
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
    settings: &'a Settings,
    lease: Lease,
    shutdown: Shared<BoxFuture<'a, ()>>,
    dead_rows: DeadRows,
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
    /// Set if the log is in PostgreSQL too. A failover can then lose rows that were read, and records that were
    /// published. So the term ends with this run of the server, and no row is published or deleted on another.
    server: Option<i64>,
    publisher: Publisher,
    mover: Mover,
    /// Published rows that are not deleted yet.
    receipts: Vec<Receipts>,
    round_started: Instant,
    /// The rounds since the last one that had rows.
    idle_rounds: u32,
    /// Of the last page that had rows. It only tells when to read a page, never from where.
    last_id: Option<i64>,
    /// See [`Round::released_upto`].
    released_upto: i64,
}

impl<DB: Database> Task<'_, DB> {
    async fn run(&self) -> Result<(), Error> {
        let mut result = self.retry(Error::is_retryable, || self.table.check_schema()).await;
        if result.is_ok() {
            result = self.retry(Error::is_retryable, || self.log.info().router.settle()).await;
        }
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
            // In this order, because records move from the scheduled ones to the main queue, and a released key's from
            // there to its own.
            if self.settings.until_empty
                && !scheduled::is_any_due(&self.table).await?
                && queue::is_empty(&self.table, MAIN).await?
                && holds::released(&self.table, i64::MIN, 1).await?.is_empty()
            {
                return Ok(true);
            }
            self.pause(STANDBY_INTERVAL).await;
            return Ok(false);
        };
        // A newer release may have migrated the tables while this relay waited.
        self.table.check_schema().await?;
        tracing::debug!(target: "procession::sql", outbox = self.table.name(), epoch, "acquired the lease");
        select_biased! {
            result = self.lead(epoch).boxed().fuse() => result,
            () = self.renew_lease(epoch).boxed().fuse() => Ok(false),
        }
    }

    /// Publishes while the lease is valid. Returns whether a drain is complete.
    async fn lead(&self, epoch: i64) -> Result<bool, Error> {
        // The previous relay may have known of added partitions, and no key may return to its old one.
        if self.log.growth() != Growth::Coordinated {
            self.log.ends(Position::Earliest).await?;
        }
        let (log, server) = match self.log.pinned().await? {
            Some(pinned) => (pinned, queue::server(&self.table).await?),
            None => (Arc::clone(&self.log), None),
        };
        let publisher = Publisher::new(log, self.table.name());
        let mut term = Term {
            epoch,
            server,
            publisher,
            mover: Mover::new(self.settings.poll_interval),
            receipts: Vec::new(),
            round_started: Instant::now(),
            idle_rounds: 0,
            last_id: None,
            released_upto: i64::MIN,
        };
        let result = self.publish_rounds(&mut term).await;
        self.delete(&mut term.receipts, term.server).await?;
        if matches!(result, Ok(false)) && !self.is_stopping() {
            let hint = "the lease expired before it was renewed, so records may be repeated; \
                if this recurs, raise `lease` or the size of the pool";
            self.warn(&self.error(ErrorKind::Fenced).with_hint(hint));
        }
        result
    }

    async fn publish_rounds(&self, term: &mut Term) -> Result<bool, Error> {
        let mut ahead = None;
        while self.may_send() {
            let has_moved = self.move_due(&mut term.mover).await?;
            let page = match ahead {
                Some(page) => page,
                None => queue::page(&self.table, MAIN, 1, &[]).await?,
            };
            let is_paced = !self.log.info().absorbs && !self.log.appends_without_gaps();
            let at = (term.epoch, term.released_upto);
            let round =
                Round::plan(&self.table, at, page, is_paced, term.publisher.suspects()).await?;
            term.released_upto = round.released_upto;
            ahead = self.publish(term, &round).await?;
            // The page was read ahead, before the move.
            if round.is_idle && has_moved {
                continue;
            }
            if round.is_idle && self.settings.until_empty {
                return Ok(true);
            }
            self.wait_for_next_round(term, &round).await?;
            term.round_started = Instant::now();
        }
        Ok(false)
    }

    /// Waits for the poll interval after an idle round, and longer while dead rows make each page expensive.
    async fn wait_for_next_round(&self, term: &mut Term, round: &Round) -> Result<(), Error> {
        term.last_id = round.last_id.or(term.last_id);
        term.idle_rounds = if round.is_idle { term.idle_rounds.saturating_add(1) } else { 0 };
        let early_by = self.dead_rows.page_interval(0).saturating_sub(term.round_started.elapsed());
        if !round.is_full && !early_by.is_zero() {
            self.pause(early_by).await;
        }
        while round.is_idle && self.may_send() {
            self.pause(self.settings.poll_interval).await;
            if term.round_started.elapsed() >= self.dead_rows.page_interval(term.idle_rounds)
                || self.move_due(&mut term.mover).await?
                || dead_rows::has_work(&self.table, &mut term.last_id).await?
            {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether records were due. A failure does not keep the other records from being published, except in a
    /// drain, which must not end without them.
    async fn move_due(&self, mover: &mut Mover) -> Result<bool, Error> {
        let lateness = match self.settings.until_empty {
            true => scheduled::move_due(&self.table).await?,
            false => mover.poll(&self.table).await.unwrap_or_else(|error| {
                self.warn(&error);
                Vec::new()
            }),
        };
        #[cfg(feature = "metrics")]
        self.metrics.record_lateness(&lateness);
        Ok(!lateness.is_empty())
    }

    /// While the log stores a round, deletes the rows of the previous one and reads the next page. Returns that page
    /// if the whole round is stored; the round's rows are then left in `term.receipts`.
    async fn publish(&self, term: &mut Term, round: &Round) -> Result<Option<Vec<Entry>>, Error> {
        // An error that persists is reported by the next read.
        let reader = match round.read_ahead(&term.receipts) {
            Some(except) => self.table.reserve().await.ok().map(|table| (table, except)),
            None => None,
        };
        let read = async {
            let (table, except) = reader?;
            queue::page(&table, MAIN, 1, &except).await.ok()
        };
        // The read is polled first, so that the database works while this task encodes the records.
        let publish = term.publisher.publish(&round.records, round.probes_max, self);
        let (ahead, deleted, published) =
            join3(read, self.delete(&mut term.receipts, term.server), publish).await;
        deleted?;
        let is_complete = published.stored.len() == round.records.len();
        self.count_published(published.stored.len() as u64);
        term.receipts.extend(round.receipts(published.stored));
        if published.failure.is_none() {
            self.failures.store(0, Relaxed);
        }
        if let Some(page) = ahead.filter(|_| is_complete) {
            return Ok(Some(page));
        }
        self.delete(&mut term.receipts, term.server).await?;
        let refused = published.refused.iter().map(|(index, error)| (round.entry(*index), error));
        let damaged = round.damaged.iter().filter_map(|it| Some((it, it.record.as_ref().err()?)));
        for (entry, error) in refused.chain(damaged).collect::<Vec<_>>() {
            self.hold(term, entry, error).await?;
        }
        for released in &round.released {
            if queue::is_empty(&self.table, &released.key_hash).await? {
                holds::remove(&self.table, term.epoch, &released.key_hash).await?;
            }
        }
        match published.failure {
            // The next term pins the log again.
            Some(error) if error.kind() == ErrorKind::Fenced => return Err(error),
            Some(error) if is_survivable(&error) => self.back_off(&error).await,
            Some(error) => return Err(error),
            None => {}
        }
        Ok(None)
    }

    async fn delete(&self, receipts: &mut Vec<Receipts>, server: Option<i64>) -> Result<(), Error> {
        for Receipts { queue, ids, enqueued_by_ms } in std::mem::take(receipts) {
            let delete = || queue::delete(&self.table, &queue, &ids, enqueued_by_ms, server);
            self.retry(|it| is_survivable(it) && it.kind() != ErrorKind::Fenced, delete).await?;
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
        let (mut reminded, mut checked) = (None::<Instant>, None::<Instant>);
        loop {
            let started = Instant::now();
            let Ok(status) = status::read(&self.table).await else {
                #[cfg(feature = "metrics")]
                self.metrics.set_up(false);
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
            if status.timers_overdue_by >= REMIND_EVERY
                && checked.is_none_or(|at| at.elapsed() >= REMIND_EVERY)
            {
                checked = Some(started);
                if let Ok(Some(name)) = timers::without_inbox(&self.table).await {
                    self.warn(&self.error(ErrorKind::NotFound).with_hint(format!(
                        "timers are overdue, and no inbox has run their subscription {name:?} on this database; \
                         start one, or correct the name in `Outbox::timers`"
                    )));
                }
            }
            // Counting a long backlog must not take much of the database's time.
            let interval = (started.elapsed() * 20).max(self.dead_rows.status_interval());
            sleep(interval.clamp(STATUS_EVERY, REMIND_EVERY)).await;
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
        if records > 0 {
            self.failures.store(0, Relaxed);
        }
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
