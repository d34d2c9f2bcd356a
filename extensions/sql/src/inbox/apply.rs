//! Runs a turn in a transaction, and decides which record a failure belongs to.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use procession_core::{BoxFuture, Failure, Handle, Key, Stored, Turn};

use super::clock::TurnClock;
use super::commit::{COMMIT, commit};
use super::group_commit::Committer;
use super::handler::{InboxHandler, handle, with_only};
use super::identity::{Entry, Identity};
use super::lease;
use super::mark::{MARK, mark, outage};
use super::notices::Notices;
use super::shared::Shared;
use super::shares::Share;
use super::timer::Checked;
use super::transaction::TurnTransaction;
use crate::database::Database;
use crate::errors::{Damage, among_sources, classify, damage, failed, is_outage, is_timeout};
use crate::outbox::timers::is_timer;
use crate::session::{STATEMENT_TIMEOUT, timed_out, within};

/// How often a transaction is repeated at once after a deadlock or a serialization failure, before that counts
/// as an attempt.
const CONFLICT_RETRIES: u32 = 4;
/// How long a failed turn waits for its `ROLLBACK`, which follows any statement that the handler has abandoned.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Applies the turns of one subscription.
pub(super) struct Applier<DB: Database> {
    /// `None` in a worker process. Before `shared`, which holds the pool.
    share: Option<Arc<Share>>,
    committer: Option<Arc<Committer<DB>>>,
    handle: Option<Handle>,
    shared: Arc<Shared<DB>>,
    identity: Identity,
    subscription: Arc<str>,
    notices: Arc<Notices>,
    idle_timeout: Duration,
    /// The greatest multiple of `idle_timeout` that a successful handler has needed.
    idle_factor: AtomicU32,
}

/// Why a transaction did not commit.
enum Stop {
    Failed(Failure),
    /// The handler left it idle for too long, and was cancelled.
    Idle,
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl<DB: Database> Applier<DB> {
    pub(super) fn new(
        shared: Arc<Shared<DB>>,
        identity: Identity,
        subscription: &str,
        idle_timeout: Duration,
    ) -> Self {
        #[cfg(feature = "metrics")]
        metrics::describe_counter!(
            DUPLICATES,
            metrics::Unit::Count,
            "Records that the inbox skipped because their event was already applied."
        );
        #[cfg(feature = "metrics")]
        super::timer::describe_metrics();
        let (subscription, idle_factor) = (subscription.into(), AtomicU32::new(1));
        let applier = Self {
            share: None,
            committer: None,
            handle: None,
            notices: Arc::default(),
            shared,
            identity,
            subscription,
            idle_timeout,
            idle_factor,
        };
        applier.count_duplicates(0);
        applier
    }

    /// For a consumer in this process.
    pub(super) fn of_consumer(mut self, handle: Handle, group_commit: Option<Duration>) -> Self {
        self.notices = Arc::new(Notices::of_consumer(handle.clone()));
        let share = Arc::new(Share::new(&self.shared.pool, handle.clone(), group_commit.is_some()));
        self.committer = group_commit.map(|limit| {
            let (shared, notices) = (Arc::clone(&self.shared), Arc::clone(&self.notices));
            Arc::new(Committer::new(Arc::clone(&share), shared, handle.clone(), notices, limit))
        });
        self.share = Some(share);
        self.handle = Some(handle);
        self
    }

    /// The done count of a failure includes only records that are committed or are duplicates. Boxed, because the
    /// compiler cannot otherwise prove that an application's future around it is `Send`.
    pub(super) fn apply<'a>(
        &'a self,
        turn: &'a Turn,
        handler: &'a dyn InboxHandler<DB>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(self.apply_records(turn, handler))
    }

    async fn apply_records(
        &self,
        turn: &Turn,
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        let clock = &TurnClock::new(self.handle.as_ref(), turn);
        // The committer has its own limit, and a turn that another one rolls back must keep all of its time.
        if let Some(committer) = &self.committer
            && let Some(duplicates) =
                clock.excluding(self.apply_shared(committer, turn, handler)).await
        {
            if duplicates > 0 {
                self.count_duplicates(duplicates);
            }
            return Ok(());
        }
        let start = OptionFuture::from(self.share.as_deref().map(Share::start));
        let _running = clock.excluding(start).await;
        lease::raise(&self.shared, &self.subscription, turn).await?;
        let mut done = 0;
        // The records before a timer may cancel it, so it is checked once they are committed.
        for batch in turn.records().chunk_by(|_, next| !is_timer(next)) {
            self.apply_batch(turn, clock, batch, done, handler).await?;
            done += batch.len() as u32;
        }
        Ok(())
    }

    /// Applies the turn in a group commit, and returns the number of its duplicates. `None` if it must run singly.
    async fn apply_shared(
        &self,
        committer: &Arc<Committer<DB>>,
        turn: &Turn,
        handler: &dyn InboxHandler<DB>,
    ) -> Option<u64> {
        // A retry is likely to fail again, and a timer within a batch needs a second transaction.
        if turn.attempt() > 1 || turn.records()[1..].iter().any(is_timer) {
            return None;
        }
        // The application's `event_id` may panic for any record of a batch.
        let (key, marks) =
            catch_unwind(AssertUnwindSafe(|| self.marks(turn, turn.records()))).ok()?;
        committer.join(turn, key, marks)?.run(turn, handler).await
    }

    /// Applies the records that follow the first `before` of the turn.
    async fn apply_batch(
        &self,
        turn: &Turn,
        clock: &TurnClock<'_>,
        records: &[Stored],
        before: u32,
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        if records.len() > 1 {
            match AssertUnwindSafe(self.transact(turn, clock, records, handler))
                .catch_unwind()
                .await
            {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(failure)) if failure.is_unavailable() || failure.is_postponed() => {
                    return Err(failure.after_first(before));
                }
                // The batch was rolled back. One transaction per record finds the one that fails.
                _ => {}
            }
        }
        for (done, stored) in (before..).zip(records) {
            let one = self.transact(turn, clock, slice::from_ref(stored), handler);
            let result = match AssertUnwindSafe(one).catch_unwind().await {
                Ok(result) => result,
                // In a batch, turn the panic into a failure, so that `after_first` can name its record.
                Err(panic) if turn.records().len() == 1 => resume_unwind(panic),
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
        clock: &TurnClock<'_>,
        records: &[Stored],
        handler: &dyn InboxHandler<DB>,
    ) -> Result<(), Failure> {
        let (key, marks) = self.marks(turn, records);
        let _access = clock.excluding(self.shared.write_access()).await;
        let (mut retries, mut factor) =
            (0..CONFLICT_RETRIES, self.idle_factor.load(Ordering::Relaxed));
        loop {
            let idle_timeout = self.idle_timeout.saturating_mul(factor);
            match self.attempt(turn, clock, &key, &marks, handler, idle_timeout).await {
                Ok(()) => {
                    self.idle_factor.fetch_max(factor, Ordering::Relaxed);
                    return Ok(());
                }
                Err(Stop::Failed(failure)) if is_conflict(&failure) && retries.next().is_some() => {
                }
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Idle) => {
                    factor = factor.saturating_mul(4);
                    tracing::warn!(
                        target: "procession::sql",
                        subscription = &*self.subscription,
                        "partition {}: repeating the transaction of offset {}, which the handler left idle for \
                         {idle_timeout:?} on a working connection; if that is normal, raise `Inbox::idle_timeout`",
                        turn.partition(),
                        records[0].offset,
                    );
                }
            }
        }
    }

    async fn attempt(
        &self,
        turn: &Turn,
        clock: &TurnClock<'_>,
        key: &Key,
        marks: &[Entry],
        handler: &dyn InboxHandler<DB>,
        idle_timeout: Duration,
    ) -> Result<(), Stop> {
        let begun = clock.excluding(TurnTransaction::begin(&self.shared.pool)).await;
        let mut open = begun.map_err(|error| outage("begin the inbox's transaction", error))?;
        let (tx, backend) = open.parts();
        let work = async {
            let hold_and_mark = async {
                lease::hold::<DB>(tx, &self.subscription, turn).await?;
                let (notices, hosts) = (&self.notices, &self.shared.hosts);
                let mut new = mark::<DB>(tx, turn, key, backend.tag, marks, notices, hosts).await?;
                let duplicates = (marks.len() - new.len()) as u64;
                let timer =
                    Checked::check::<DB>(tx, &self.subscription, &marks[0], &mut new).await?;
                Ok::<_, Failure>((new, duplicates, timer))
            };
            let new = within::<DB, _>(STATEMENT_TIMEOUT, hold_and_mark.map(Ok)).await;
            let (new, duplicates, timer) = new.map_err(|error| outage(MARK, error))??;
            if !new.is_empty() {
                let handled =
                    backend.unless_idle(idle_timeout, handle(handler, tx, with_only(turn, &new)));
                handled.await.ok_or(Stop::Idle)?.map_err(classify)?;
            }
            // Deferred triggers and a synchronous standby can take any time.
            let committed = backend.unless_idle(STATEMENT_TIMEOUT, commit::<DB>(tx)).await;
            committed.ok_or_else(|| outage(COMMIT, timed_out(STATEMENT_TIMEOUT)))??;
            timer.report(&self.subscription);
            Ok::<_, Stop>(duplicates)
        };
        let duplicates = match work.await {
            Ok(duplicates) => duplicates,
            Err(stop) => return Err(roll_back(open, stop, idle_timeout).await),
        };
        open.release(Damage::None);
        if duplicates > 0 {
            self.count_duplicates(duplicates);
        }
        Ok(())
    }

    fn marks(&self, turn: &Turn, records: &[Stored]) -> (Key, Vec<Entry>) {
        let id = turn.record_id();
        let subscription = Arc::clone(&self.subscription);
        let key = Key { subscription, log: id.log, partition: id.partition };
        let marks = records.iter().map(|it| self.identity.entry(&key, it)).collect();
        (key, marks)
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

/// Rolls back, which also shows whether the connection is to blame.
async fn roll_back<DB: Database>(
    open: TurnTransaction<DB>,
    stop: Stop,
    idle_timeout: Duration,
) -> Stop {
    let Stop::Failed(failure) = stop else {
        let Err(error) = open.roll_back(ROLLBACK_TIMEOUT, Damage::None).await else { return stop };
        let operation =
            format!("reach the inbox's transaction, which was idle for {idle_timeout:?}");
        return classify(failed(operation, error)).into();
    };
    let cause = among_sources(&failure).map(damage);
    let result = open.roll_back(ROLLBACK_TIMEOUT, cause.unwrap_or(Damage::None)).await;
    // The handler may have reduced the error to text. A timeout proves nothing, because its query may still run.
    let is_lost = result.is_err_and(|error| is_outage(&error) && !is_timeout(&error));
    // The server also ends a session whose handler is too slow, and says so.
    let was_slow =
        |error: &dyn std::error::Error| error.to_string().contains("transaction timeout");
    Failure::unavailable_if(failure, |error| is_lost && cause.is_none() && !was_slow(error)).into()
}

/// Whether PostgreSQL rolled the transaction back in favour of another.
fn is_conflict(failure: &Failure) -> bool {
    let code = among_sources(failure).and_then(|error| error.as_database_error()?.code());
    matches!(code.as_deref(), Some("40001" | "40P01"))
}
