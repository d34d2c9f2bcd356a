//! The settings and entry points of a relay.

use std::collections::HashSet;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use procession_core::{Error, ErrorKind, Log};
use sqlx::Pool;

use super::Outbox;
use super::quota::Quota;
use super::statement::Table;
use super::task::{self, RelaySummary, Settings};
use crate::database::Database;

/// Publishes an [`Outbox`](crate::Outbox) to a log. It needs no particular runtime.
///
/// The relay reads up to 4,096 rows or 4 MiB at a time, appends them, and deletes those that have a receipt. A crash
/// repeats at most two such pages. Run a relay in as many processes as you like: one has the lease, and the others wait.
///
/// # Ordering
/// A record is stored only after the previous record of its key. That also holds for a relay that was suspended and has
/// lost its lease: it may repeat records, but a record's first appearance is in order. The exception is a record that
/// an operator has discarded while such a relay still had it in flight.
///
/// The file, PostgreSQL and Kafka logs take a whole page at once. A log that may
/// [leave gaps](procession_core::Log::appends_without_gaps) gets one record per key and round trip. There, a key that has
/// 1/32 of a full page is moved to a queue of its own, so that its backlog does not delay the other keys.
///
/// # Timers
/// Before each page, the relay moves the [timers](crate::Timers) and [scheduled records](crate::Outbox::enqueue_at) that
/// are due into the outbox. They fill three quarters of a page, or an eighth while the outbox has a backlog, so neither
/// kind of record keeps the other from flowing.
///
/// # Durability
/// A row is deleted once its record has reached the level at which the log delivers: synced for a file log, and
/// replicated for Kafka.
///
/// # Failures
/// | Failure | The relay |
/// |---|---|
/// | The database is unreachable, busy or full, or fails in another way after the start | Warns, and retries with a backoff of up to 5 s |
/// | The log is unreachable or full, or denies access; an outcome is unknown | The same |
/// | A connection goes silent, or is read-only after a failover | Closes it, and continues on a new one |
/// | An old PostgreSQL snapshot keeps many published rows from being removed | Warns, and reads pages less often, which delays records |
/// | A Kafka partition has no leader | Warns, and waits for the outcome; other partitions wait too |
/// | The log refuses a record as too large, invalid or unsupported | Warns, and [holds its key](crate::Outbox#refused-records) |
/// | The log is closed or poisoned; the pool is closed; a newer release has changed the tables incompatibly | Logs the error and returns it |
/// | At the start, the tables are missing or the database denies access | The same |
/// | At the start, the log [cannot choose its router](procession_core::Router::settle) | The same |
///
/// A connection counts as silent after 30 s. The warning about an old snapshot names its process.
/// Each 10,000 blocks of rows that it keeps add up to 0.5 s of delay, and a transaction that
/// commits after a later one can wait for up to 30 s.
///
/// # Metrics
/// With the `metrics` feature, every relay reports the gauges `procession.outbox.backlog`, `.oldest_age` (seconds),
/// `.held_keys`, `.relay_up` and `procession.timers.overdue_by`, the counter `procession.outbox.published`, and the
/// histogram `procession.timers.fire_lateness`. Their labels are `procession.outbox.name` and
/// `messaging.destination.name`. The gauges are read every 2 s, or less often if that takes over 100 ms.
#[must_use = "a relay does nothing until it is run"]
pub struct Relay<DB: Database> {
    pool: Pool<DB>,
    outboxes: Vec<(Arc<str>, Arc<dyn Log>)>,
    settings: Settings,
}

impl<DB: Database> Relay<DB> {
    pub(super) fn new(pool: Pool<DB>) -> Self {
        let settings = Settings {
            lease: Duration::from_secs(10),
            poll_interval: Duration::from_millis(50),
            on_warning: None,
            until_empty: false,
        };
        Self { pool, outboxes: Vec::new(), settings }
    }

    /// Also publishes `outbox`, which is in the same database, to `log`.
    ///
    /// Each outbox has its own lease, pages, polling and backoff. Together they use at most four connections of the
    /// pool, and each at most two. The summary is their sum.
    ///
    /// If one fails permanently, the others continue. Its error is logged and reported to
    /// [`on_warning`](Self::on_warning) at once, and returned when the others have ended. Adding an outbox twice makes
    /// the run fail with [`Config`](ErrorKind::Config).
    pub fn outbox(mut self, outbox: &Outbox, log: impl Log + 'static) -> Self {
        self.outboxes.push((Arc::clone(&outbox.name), Arc::new(log)));
        self
    }

    /// Sets how long other relays wait after this one has crashed or stalled, by the database's clock. The default is
    /// 10 s, and the range is 100 ms to a day. After a clean stop, another relay takes over within 250 ms.
    pub fn lease(mut self, duration: Duration) -> Self {
        self.settings.lease = duration.clamp(Duration::from_millis(100), DAY);
        self
    }

    /// Sets the pause after the outbox was found empty, which bounds the delay of a new record or a due timer. The
    /// default is 50 ms, and the range is 1 ms to a day.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.settings.poll_interval = interval.clamp(Duration::from_millis(1), DAY);
        self
    }

    /// Calls `hook` for each failure that the relay survives. It must not block. Warnings are also logged with
    /// `tracing`, under the target `procession::sql`.
    pub fn on_warning(mut self, hook: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.settings.on_warning = Some(Box::new(hook));
        self
    }

    /// Publishes until it fails permanently.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing. The records in flight are repeated, and the next relay waits for the
    /// [lease](Self::lease) to expire.
    ///
    /// # Errors
    /// See [Failures](Self#failures).
    pub async fn run(self) -> Result<RelaySummary, Error> {
        self.run_until(pending()).await
    }

    /// Publishes until `shutdown` resolves. Then it waits for the records in flight, deletes their rows and releases the
    /// lease, so that nothing is repeated. If the log or the database does not answer, it returns after 10 s.
    ///
    /// # Cancel safety
    /// As for [`run`](Self::run).
    ///
    /// # Errors
    /// See [Failures](Self#failures).
    pub async fn run_until(
        self,
        shutdown: impl Future<Output = ()> + Send,
    ) -> Result<RelaySummary, Error> {
        let mut names = HashSet::new();
        if let Some((name, _)) = self.outboxes.iter().find(|(name, _)| !names.insert(&**name)) {
            return Err(Error::new(ErrorKind::Config, format!("publish outbox \"{name}\""))
                .with_hint("it was added to the relay twice; an outbox is published to one log"));
        }
        let (shutdown, mut tasks) = (shutdown.boxed().shared(), Vec::new());
        for ((name, log), quota) in self.outboxes.iter().zip(Quota::for_each_outbox()) {
            let quota = (self.outboxes.len() > 1).then_some(quota);
            let table = Table::new(Arc::clone(name), self.pool.clone()).with_quota(quota);
            tasks.push(self.publish(table, Arc::clone(log), shutdown.clone()));
        }
        let mut total = RelaySummary::default();
        for summary in join_all(tasks).await {
            let RelaySummary { published, refused } = summary?;
            total.published += published;
            total.refused += refused;
        }
        Ok(total)
    }

    /// Publishes until only the records of [held keys](crate::Outbox#refused-records) are left, and timers that are not
    /// due. If another relay has the lease, it waits until that one has published them, or takes over.
    ///
    /// # Cancel safety
    /// As for [`run`](Self::run).
    ///
    /// # Errors
    /// See [Failures](Self#failures).
    pub async fn drain(mut self) -> Result<RelaySummary, Error> {
        self.settings.until_empty = true;
        self.run().await
    }

    fn publish<'a>(
        &'a self,
        table: Table<DB>,
        log: Arc<dyn Log>,
        shutdown: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Result<RelaySummary, Error>> {
        Box::pin(async move {
            let operation = format!("publish outbox \"{}\"", table.name());
            let result = task::run(table, log, &self.settings, shutdown).await;
            if let (Err(error), Some(hook), 2..) =
                (&result, &self.settings.on_warning, self.outboxes.len())
            {
                let hint = format!(
                    "it has stopped until a restart, and the other outboxes continue: {error}"
                );
                hook(&Error::new(error.kind(), operation).with_hint(hint));
            }
            result
        })
    }
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl<DB: Database> fmt::Debug for Relay<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outboxes = self.outboxes.iter().map(|(name, log)| (name, log.info().name.clone()));
        f.debug_struct("Relay").field("outboxes", &Vec::from_iter(outboxes)).finish_non_exhaustive()
    }
}
