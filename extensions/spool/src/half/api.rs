//! The public handle of the half messages of a spool.

use std::future::poll_fn;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::channel::oneshot;
use futures::future::{Shared, select};
use procession_core::{AbsentKey, Bare, Error, ErrorKind, GroupKey, Record, Runtime};

use super::entry::OVERHEAD_BYTES;
use super::message::{HalfId, HalfMessage};
use super::report;
use super::table::{Decision, Limits, Table, weight};
use super::worker::{Change, Request, Worker};
use crate::event_id::{EventIds, with_event_id};
use crate::sync::lock;

/// Sends a record only if a local transaction commits, for a database that cannot hold an outbox table. Cheap to clone.
///
/// [`prepare`](Self::prepare) stores the record, invisibly, before the transaction. After it, [`commit`](Self::commit)
/// passes the record to the [`Spool`](crate::Spool), and [`rollback`](Self::rollback) drops it. If the process crashes in
/// between, [`check_back`](Self::check_back) asks the application what became of the transaction.
///
/// ```no_run
/// # use procession_core::*;
/// # use procession_spool::*;
/// # async fn save_payment(_: &str) -> Result<bool, BoxError> { Ok(true) }
/// # async fn look_up(_: &[u8]) -> CheckBack { CheckBack::Unknown }
/// # fn spawn(_: impl Future + Send + 'static) {}
/// # async fn f(spool: Spool) -> Result<(), BoxError> {
/// // Once, at startup.
/// let half = spool.half_messages().await?;
/// spawn(half.check_back(|message| async move { look_up(&message.token).await }));
///
/// let id = half.prepare(Record::new("order-7", "paid"), "payment-81").await?;
/// // After an error the outcome may be unknown, so the decision is left to the check-back.
/// match save_payment("payment-81").await.inspect_err(|_| half.outcome_unknown(id))? {
///     true => half.commit(id).await?,
///     false => half.rollback(id).await?,
/// }
/// # Ok(()) }
/// ```
///
/// # Ordering
/// The records of a key are sent in the order of the calls to `commit`, not to `prepare`.
///
/// A message is *in doubt* if an earlier run left it undecided, if its commit failed, if its check-backs have begun,
/// or if you passed it to [`outcome_unknown`](Self::outcome_unknown). The next `prepare` of its key first asks the
/// check-back, and commits that message if its transaction did. If the outcome is still unknown, `prepare` fails. So call
/// [`check_back`](Self::check_back) before the first `prepare`. [`Spool::send`](crate::Spool::send) refuses the key
/// until that message is decided.
///
/// Any other undecided message may belong to an open transaction, and holds back no other record.
///
/// The database's commit order is not known here: two concurrent transactions on one key may call `commit` in either
/// order. Hold a lock per key from the transaction until the call, or use a version.
///
/// # Durability
/// Each call is synced when its future resolves. A crash after a commit is stored still delivers the record, in commit
/// order and with the same event id: opening the spool completes it, before any
/// [`Spool::send`](crate::Spool::send).
///
/// **This links only the local transaction and the send.** Delivery is at least once, and the consumer's own work is
/// outside the transaction. The consumer must still deduplicate by [event id](procession_core::EVENT_ID_HEADER).
///
/// # Metrics
/// With the `metrics` feature, the gauge `procession.spool.half_messages` counts the messages of each `spool` by `state`:
/// `undecided`, [`unresolved`](Self::unresolved), and `committed` (waiting for space in the spool). Alert on the last
/// two. Both are also logged as warnings.
#[derive(Clone, Debug)]
pub struct HalfMessages(Arc<Inner>);

/// A key with messages in doubt, and a sender that is dropped once they have been checked.
pub(super) type EarlyCheck = (GroupKey, oneshot::Sender<()>);

/// What the spool accepts. It is checked at the prepare, because a commit must not be refused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admission {
    pub(super) record_bytes_max: usize,
    pub(super) absent_key: AbsentKey,
}

#[derive(Debug)]
struct Inner {
    name: String,
    limits: Limits,
    admission: Admission,
    table: Arc<Mutex<Table>>,
    /// To the newest check-back.
    early_checks: Mutex<Option<UnboundedSender<EarlyCheck>>>,
    ids: EventIds,
    /// `None` after `close`.
    worker: Mutex<Option<(Sender<Request>, JoinHandle<()>)>>,
    stopped: Shared<oneshot::Receiver<Result<(), Error>>>,
}

impl Admission {
    pub(super) fn check(self, message: &HalfMessage) -> Result<(), (ErrorKind, String)> {
        let size = message.record.size_bytes() + message.token.len() + OVERHEAD_BYTES;
        if size > self.record_bytes_max {
            let hint = format!(
                "the half message has {size} bytes with its token, but the limit is {}; raise \
                 `record_bytes_max`",
                self.record_bytes_max
            );
            return Err((ErrorKind::TooLarge, hint));
        }
        if message.record.key().is_none()
            && matches!(self.absent_key, AbsentKey::Reject | AbsentKey::Fail)
        {
            let hint = "the record has no key; allow keyless records with `absent_key`";
            return Err((ErrorKind::Unsupported, hint.to_owned()));
        }
        Ok(())
    }
}

impl HalfMessages {
    pub(super) fn start(
        name: String,
        limits: Limits,
        admission: Admission,
        table: Arc<Mutex<Table>>,
        worker: Worker,
    ) -> Result<Self, Error> {
        let ((sender, requests), (done, stopped)) = (channel(), oneshot::channel());
        let thread = thread::Builder::new().name("procession-half".to_owned());
        let thread =
            thread.spawn(move || drop(done.send(worker.run(&requests)))).map_err(|cause| {
                Error::new(ErrorKind::Unavailable, format!("open the half messages of \"{name}\""))
                    .with_hint(
                        "cannot start a thread; check the thread and memory limits of the process",
                    )
                    .caused_by(cause)
            })?;
        let (worker, stopped) = (Mutex::new(Some((sender, thread))), stopped.shared());
        let (ids, early_checks) = (EventIds::new(), Mutex::default());
        Ok(Self(Arc::new(Inner {
            name,
            limits,
            admission,
            table,
            early_checks,
            ids,
            worker,
            stopped,
        })))
    }

    /// Stores a record without sending it, and gives it an event id and a timestamp unless it has them. Await this
    /// before the transaction commits.
    ///
    /// `token` is passed to the check-back. Choose something that the transaction writes and that no other attempt
    /// uses, such as a payment id. Several messages may share a token.
    ///
    /// If a message of this key is [in doubt](Self#ordering), this waits for its check-back, for
    /// up to [`check_timeout`](crate::HalfOptions::check_timeout).
    ///
    /// # Cancel safety
    /// The message is stored even if the future is dropped. The check-back then decides it.
    ///
    /// # Errors
    /// Do not commit the transaction after any of these:
    /// - [`Full`](ErrorKind::Full): [`bytes_max`](crate::HalfOptions::bytes_max) is reached, or the disk is full
    /// - [`NotYetWritten`](ErrorKind::NotYetWritten): a message of this key is still in doubt; try again later
    /// - [`TooLarge`](ErrorKind::TooLarge): the record, the token and 64 bytes exceed
    ///   [`record_bytes_max`](crate::SpoolOptions::record_bytes_max)
    /// - [`Unsupported`](ErrorKind::Unsupported): the record has no key, and the spool requires one
    /// - [`Closed`](ErrorKind::Closed), or the error of a failed write, after which the message may be stored
    pub fn prepare<T: AsRef<[u8]>>(
        &self,
        record: Record,
        token: T,
    ) -> impl Future<Output = Result<HalfId, Error>> + Send + use<T> {
        let (id, prepared_at) = (HalfId(self.0.ids.next()), SystemTime::now().into());
        let timestamp = record.timestamp().unwrap_or(prepared_at);
        let record = with_event_id(record, id.0).with_timestamp(timestamp);
        let token = Bytes::copy_from_slice(token.as_ref());
        let message = HalfMessage { id, token, record, prepared_at, checks: 0 };
        let in_doubt = |key: &&GroupKey| lock(&self.0.table).oldest_in_doubt(key).is_some();
        let earlier = message.record.key().filter(in_doubt).map(|key| (self.clone(), key.clone()));
        let stored = self.admit(&message).map(|()| self.submit(Change::Prepare(message)));
        async move {
            stored?.await?;
            if let Some((half, key)) = earlier
                && let Err(error) = half.resolve_doubts(key).await
            {
                // If this fails too, the check-back rolls it back.
                let _ = half.rollback(id).await;
                return Err(error);
            }
            Ok(id)
        }
    }

    /// Reports that a message's transaction has ended with an unknown outcome, as after a lost connection. The message
    /// is then [in doubt](Self#ordering), so that no later one of its key overtakes it. Does nothing if it is decided.
    pub fn outcome_unknown(&self, id: HalfId) {
        lock(&self.0.table).set_in_doubt(id, true);
    }

    /// Commits a message. Its order is fixed by this call. Repeating a commit has no effect.
    ///
    /// The future resolves when the record is in the spool. If the spool is full, it resolves when the decision is
    /// stored. The record then follows as soon as there is space, and [`Spool::send`](crate::Spool::send) is refused
    /// until it has.
    ///
    /// # Cancel safety
    /// The commit proceeds even if the future is dropped.
    ///
    /// # Errors
    /// - [`Mismatch`](ErrorKind::Mismatch): the message was rolled back, possibly by a check-back
    /// - [`NotFound`](ErrorKind::NotFound): the id is unknown. The last 10,000 decisions are remembered, also across
    ///   restarts
    /// - [`Full`](ErrorKind::Full): the disk is full. The message stays undecided; retry, or leave it to the check-back
    /// - [`Closed`](ErrorKind::Closed), or the error of a failed write, after which the decision may be stored; reopen
    ///   and repeat it
    pub fn commit(&self, id: HalfId) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.submit(Change::Decide(id, Decision::Commit))
    }

    /// Drops a message. Repeating a rollback has no effect.
    ///
    /// # Cancel safety
    /// The rollback proceeds even if the future is dropped.
    ///
    /// # Errors
    /// As [`commit`](Self::commit), with [`Mismatch`](ErrorKind::Mismatch) if the message was committed.
    pub fn rollback(&self, id: HalfId) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.submit(Change::Decide(id, Decision::Rollback))
    }

    /// The messages that are neither committed nor rolled back, oldest first, including the unresolved ones.
    #[must_use]
    pub fn undecided(&self) -> Vec<HalfMessage> {
        lock(&self.0.table).list(0)
    }

    /// The undecided messages that have used up their [check-backs](crate::HalfOptions::checks_max), oldest first. They
    /// are kept until an operator's decision is passed to [`commit`](Self::commit) or [`rollback`](Self::rollback).
    #[must_use]
    pub fn unresolved(&self) -> Vec<HalfMessage> {
        lock(&self.0.table).list(self.0.limits.checks_max)
    }

    /// Completes the calls made so far, and closes the store for all clones. The spool stays open.
    ///
    /// Dropping the last clone does the same, but blocks the thread and cannot return an error.
    ///
    /// # Cancel safety
    /// Once polled, the store closes even if the future is dropped.
    ///
    /// # Errors
    /// [`Poisoned`](ErrorKind::Poisoned) if a write or sync failed, now or earlier.
    pub async fn close(self) -> Result<(), Error> {
        drop(lock(&self.0.worker).take());
        self.stopped().await.unwrap_or_else(|_| Err(closed(&self.0.name)))
    }

    pub(super) fn stopped(&self) -> Shared<oneshot::Receiver<Result<(), Error>>> {
        self.0.stopped.clone()
    }

    pub(super) fn name(&self) -> &str {
        &self.0.name
    }

    pub(super) fn limits(&self) -> Limits {
        self.0.limits
    }

    pub(super) fn table(&self) -> &Mutex<Table> {
        &self.0.table
    }

    pub(super) fn early_checks(&self) -> UnboundedReceiver<EarlyCheck> {
        let (sender, receiver) = unbounded();
        *lock(&self.0.early_checks) = Some(sender);
        receiver
    }

    pub(super) fn submit(
        &self,
        change: Change,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let ((reply, result), name) = (oneshot::channel(), self.0.name.clone());
        if let Some((requests, _)) = &*lock(&self.0.worker) {
            // A failure drops the reply, which the future reports.
            let _ = requests.send((change, reply));
        }
        result.map(move |result| result.unwrap_or_else(|_| Err(closed(&name))))
    }

    /// Asks the check-back about the key's messages in doubt, and fails if one remains.
    async fn resolve_doubts(&self, key: GroupKey) -> Result<(), Error> {
        let Inner { name, limits, table, early_checks, .. } = &*self.0;
        let (done, checked) = oneshot::channel();
        let request = (key.clone(), done);
        let is_asked =
            lock(early_checks).as_ref().is_some_and(|it| it.unbounded_send(request).is_ok());
        if is_asked {
            let (mut timer, deadline) = (Bare.timer(), Instant::now() + limits.check_timeout);
            select(checked, poll_fn(|cx| timer.poll_at(deadline, cx))).await;
        }
        let Some(HalfMessage { id, .. }) = lock(table).oldest_in_doubt(&key) else { return Ok(()) };
        if limits.allows_overtaking {
            report::overtaken(name, id);
            return Ok(());
        }
        let remedy = if is_asked { "try again later" } else { "run `check_back`" };
        let hint = format!(
            "it could overtake half message {id}, whose outcome is unknown; {remedy}, or commit or roll back that \
             message"
        );
        let operation = format!("prepare a half message in \"{name}\"");
        Err(Error::new(ErrorKind::NotYetWritten, operation).in_group(key).with_hint(hint))
    }

    fn admit(&self, message: &HalfMessage) -> Result<(), Error> {
        let error = |(kind, hint): (ErrorKind, String)| {
            Error::new(kind, format!("prepare a half message in \"{}\"", self.0.name))
                .with_hint(hint)
        };
        self.0.admission.check(message).map_err(error)?;
        if lock(&self.0.table).reserve(weight(message)) {
            return Ok(());
        }
        let hint = format!(
            "the half messages have reached `bytes_max({})`; decide those in `undecided()`, and \
             check that the spool has space",
            self.0.limits.bytes_max
        );
        Err(error((ErrorKind::Full, hint)))
    }
}

fn closed(name: &str) -> Error {
    Error::new(ErrorKind::Closed, format!("use the half messages of \"{name}\""))
}

impl Drop for Inner {
    fn drop(&mut self) {
        let Some((requests, thread)) = lock(&self.worker).take() else { return };
        drop(requests);
        // The worker can drop the last clone itself, through the waker of a finished task.
        if thread.thread().id() != thread::current().id() {
            let _ = thread.join();
        }
    }
}
