//! Runs the shared transactions of one consumer.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot::Receiver;
use futures::future::{Either, select};
use procession_core::{BoxError, Epoch, Handle, Key, Offset, Timestamp, Turn};

use super::queue::Queue;
use super::ticket::{self, Participant, Returned, Ticket};
use crate::database::{Database, Dialect};
use crate::errors::Damage;
use crate::inbox::backend::Backend;
use crate::inbox::commit::{commit, ensure_open};
use crate::inbox::history::Hosts;
use crate::inbox::identity::Entry;
use crate::inbox::mark::mark;
use crate::inbox::notices::Notices;
use crate::inbox::shared::Shared;
use crate::inbox::shares::Share;
use crate::inbox::tables;
use crate::inbox::timer::Checked;
use crate::inbox::transaction::{CANCEL_GRACE, TurnTransaction};
use crate::runtime::{spawn, timeout};
use crate::session::STATEMENT_TIMEOUT;

/// How long PostgreSQL takes by default to find a deadlock.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// After a slow transaction was rolled back, turns run singly for this many times as long, which bounds the waste.
const PAUSE_FACTOR: u32 = 10;
const DROPPED: &str = "a turn was cancelled";

pub(in crate::inbox) struct Committer<DB: Database> {
    /// Before `shared`, which holds the pool.
    share: Arc<Share>,
    shared: Arc<Shared<DB>>,
    handle: Handle,
    notices: Arc<Notices>,
    limit: Duration,
    queue: Mutex<Queue<(Key, Epoch), Waiting<DB>>>,
}

struct Waiting<DB: Database> {
    participant: Participant<DB>,
    entries: Vec<Entry>,
}

impl<DB: Database> Committer<DB> {
    pub(in crate::inbox) fn new(
        share: Arc<Share>,
        shared: Arc<Shared<DB>>,
        handle: Handle,
        notices: Arc<Notices>,
        limit: Duration,
    ) -> Self {
        Self { share, shared, handle, notices, limit, queue: Mutex::new(Queue::new()) }
    }

    /// Adds a turn to the next transaction of its claim. Only its first record may be a timer.
    pub(in crate::inbox) fn join(
        self: &Arc<Self>,
        turn: &Turn,
        key: Key,
        entries: Vec<Entry>,
    ) -> Option<Ticket<DB>> {
        if self.queue().is_paused(Instant::now()) {
            return None;
        }
        let ((ticket, participant), records) = (ticket::pair(), entries.len());
        let waiting = Waiting { participant, entries };
        if self.queue().push((key.clone(), turn.epoch()), waiting, records) {
            spawn(Arc::clone(self).run(turn.clone(), key).boxed());
        }
        Some(ticket)
    }

    /// Runs one transaction. `first` stands for the claim.
    async fn run(self: Arc<Self>, first: Turn, key: Key) {
        let _running = self.share.start().await;
        let _access = self.shared.write_access().await;
        // Before BEGIN, so that the transaction's time follows the commit of each key's previous turn.
        let mut turns = self.queue().take(&(key.clone(), first.epoch()));
        turns.retain(|it| !it.participant.is_dropped());
        if turns.len() < 2 || self.queue().is_paused(Instant::now()) {
            return;
        }
        let Ok(mut open) = TurnTransaction::begin(&self.shared.pool).await else { return };
        let backend = Backend { pool: self.shared.pool.clone(), tag: open.parts().1.tag };
        let (limit, begun) = (self.limit, Instant::now());
        let mut tx = SharedTransaction { turns, open: Some(open), lent: None, backend, limit };
        let result = tx.apply(&first, &key, &self.notices, &self.shared.hosts).await;
        self.handle.extension().count_group_commit(result.is_ok());
        match result {
            Ok(handled) => {
                for (turn, (duplicates, timer)) in tx.turns.into_iter().zip(handled) {
                    timer.report(&key.subscription);
                    turn.participant.confirm(duplicates);
                }
            }
            Err(cause) => {
                self.note_rollback(&key, &cause, begun.elapsed());
                tx.roll_back().await;
            }
        }
    }

    fn note_rollback(&self, key: &Key, cause: &BoxError, took: Duration) {
        let (subscription, partition, now) = (&*key.subscription, key.partition, Instant::now());
        let slow = self.limit.min(DEADLOCK_TIMEOUT);
        if took < slow || self.queue().is_paused(now) {
            tracing::debug!(target: "procession::sql", subscription, "partition {partition}: repeating the turns of a group commit singly: {cause}");
            return;
        }
        let pause = took.min(STATEMENT_TIMEOUT) * PAUSE_FACTOR;
        self.queue().pause(now + pause);
        tracing::warn!(
            target: "procession::sql",
            subscription,
            "partition {partition}: turns run singly for {pause:.1?}, because a group commit failed after {took:.1?}: \
             {cause}; if handlers are often slow or lock the same rows, omit `Inbox::group_commit`",
        );
    }

    fn queue(&self) -> MutexGuard<'_, Queue<(Key, Epoch), Waiting<DB>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct SharedTransaction<DB: Database> {
    turns: Vec<Waiting<DB>>,
    /// `None` while a turn has it, and if that turn was dropped.
    open: Option<TurnTransaction<DB>>,
    lent: Option<Receiver<Returned<DB>>>,
    backend: Backend<DB>,
    limit: Duration,
}

impl<DB: Database> SharedTransaction<DB> {
    /// Runs the handlers and commits. Returns the number of duplicates and the timer of each turn that remains.
    async fn apply(
        &mut self,
        first: &Turn,
        key: &Key,
        notices: &Notices,
        hosts: &Hosts,
    ) -> Result<Vec<(u64, Checked)>, BoxError> {
        let (begun, subscription) = (Instant::now(), &key.subscription);
        // A statement can wait for a row of one key, which must not hold the others either.
        let limit = self.limit.min(STATEMENT_TIMEOUT);
        let counts: Vec<_> = self.turns.iter().map(|it| it.entries.len()).collect();
        let entries: Vec<_> = self.turns.iter_mut().flat_map(|it| it.entries.drain(..)).collect();
        let tx = connection(&mut self.open);
        let marked = mark::<DB>(tx, first, key, self.backend.tag, &entries, notices, hosts);
        let mut unhandled: HashSet<_> = step(limit, marked).await?.into_iter().collect();
        let (mut handled, mut rest) = (Vec::new(), &entries[..]);
        while handled.len() < counts.len() && begun.elapsed() < self.limit {
            let entries;
            (entries, rest) = rest.split_at(counts[handled.len()]);
            // Removed, because a delivery that has timed out can be here together with its repeat.
            let offsets = entries.iter().map(|it| it.offset);
            let mut new: Vec<_> = offsets.filter(|it| unhandled.remove(it)).collect();
            let (duplicates, tx) = (entries.len() - new.len(), connection(&mut self.open));
            let timer = Checked::check::<DB>(tx, subscription, &entries[0], &mut new);
            let timer = step(limit, timer).await?;
            if !new.is_empty() {
                self.lend(handled.len(), new).await?;
            }
            handled.push((duplicates as u64, timer));
        }
        // The turns for which no time is left run singly, so their marks must not be committed.
        let _late = self.turns.split_off(handled.len());
        if !unhandled.is_empty() {
            let late = rest.iter().filter(|it| unhandled.contains(&it.offset));
            let ids: Vec<_> = late.map(|it| Some(&it.id[..])).collect();
            let (tx, any_time) = (connection(&mut self.open), Timestamp::from_millis(i64::MAX));
            step(limit, tables::delete_marks::<DB>(tx, subscription, &ids, any_time)).await?;
        }
        self.commit().await?;
        Ok(handled)
    }

    async fn lend(&mut self, index: usize, new: Vec<Offset>) -> Result<(), BoxError> {
        let (open, offset) = (self.open.take().ok_or(DROPPED)?, new[0]);
        let returned = self.lent.insert(self.turns[index].participant.lend(open, new));
        let Some(returned) = timeout(self.limit, returned).await else {
            return Err(format!("the handler of offset {offset} took over {:?}", self.limit).into());
        };
        self.lent = None;
        let (open, succeeded) = returned.map_err(|_| DROPPED)?;
        self.open = Some(open);
        if !succeeded {
            return Err(format!("the handler of offset {offset} failed").into());
        }
        // Otherwise the next handler's writes could be committed without their mark.
        step(self.limit, ensure_open::<DB>(connection(&mut self.open))).await
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        let Self { turns, open, backend, limit, .. } = self;
        let tx = connection(open);
        let committed = async {
            // A deferred trigger is the work of one handler, so the limit applies. It does not to the sync.
            if DB::DIALECT == Dialect::Postgres {
                let checked = DB::script(tx, "SET CONSTRAINTS ALL IMMEDIATE");
                step(STATEMENT_TIMEOUT.min(*limit), checked).await?;
            }
            let committed = backend.unless_idle(STATEMENT_TIMEOUT, commit::<DB>(tx)).await;
            Ok::<_, BoxError>(committed.ok_or("the database did not answer")??)
        };
        // The key of a dropped turn may go on, and a later commit would reorder it. This is polled first.
        let dropped = poll_fn(|context| {
            let is_any = turns.iter_mut().any(|it| it.participant.poll_dropped(context).is_ready());
            if is_any { Poll::Ready(()) } else { Poll::Pending }
        });
        match select(dropped, pin!(committed)).await {
            Either::Left(_) => return Err(DROPPED.into()),
            Either::Right((result, _)) => result?,
        }
        open.take().ok_or(DROPPED)?.release(Damage::None);
        Ok(())
    }

    /// Returns once the connection is free.
    async fn roll_back(mut self) {
        self.turns.clear();
        if let Some(mut lent) = self.lent {
            let returned = match timeout(CANCEL_GRACE, &mut lent).await {
                Some(returned) => returned,
                // The turn is not polled, or blocks its thread. The others wait for their marks.
                None => {
                    if DB::DIALECT == Dialect::Postgres {
                        spawn(self.backend.terminate());
                    }
                    lent.await
                }
            };
            self.open = returned.ok().map(|(open, _)| open);
        }
        if let Some(open) = self.open {
            // If the database is at fault, the single turns find that out.
            _ = open.roll_back(CANCEL_GRACE, Damage::None).await;
        }
    }
}

fn connection<DB: Database>(open: &mut Option<TurnTransaction<DB>>) -> &mut DB::Connection {
    open.as_mut().expect("a loan that is not returned ends the transaction").parts().0
}

async fn step<T, E: Into<BoxError>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>> + Send,
) -> Result<T, BoxError> {
    let result = timeout(limit, work).await;
    result.ok_or_else(|| format!("a statement took over {limit:?}"))?.map_err(Into::into)
}
