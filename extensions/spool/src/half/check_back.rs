//! Asks the application about undecided half messages.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use procession_core::{Bare, Runtime};

use super::api::{EarlyCheck, HalfMessages};
use super::message::{HalfId, HalfMessage};
use super::table::Table;
use super::worker::Change;
use crate::sync::lock;

/// At most so many check-backs start per `PACE`. A limit on concurrency would let hanging ones delay the others.
const STARTS_MAX: usize = 100;
const PACE: Duration = Duration::from_millis(100);

/// The answer of a [check-back](HalfMessages::check_back).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckBack {
    /// The transaction has committed: send the record.
    Commit,
    /// The transaction has not committed and never will: drop the record.
    Rollback,
    /// The transaction may still be open, or its outcome cannot be looked up: ask again later.
    Unknown,
}

impl HalfMessages {
    /// Calls `check` for each message that has been undecided for [`check_every`](crate::HalfOptions::check_every), and
    /// stores its answer. The future runs the calls, and resolves when the store is [closed](Self::close).
    ///
    /// A missing row does not prove a rollback while the transaction may still be open. Answer
    /// [`Unknown`](CheckBack::Unknown) until [`prepared_at`](HalfMessage::prepared_at) is older than the longest possible
    /// transaction.
    ///
    /// A message that is [in doubt](Self#ordering) is also checked whenever its key is prepared again. Only
    /// [`Commit`](CheckBack::Commit) decides it then; `Rollback` lets the key continue. Messages with one key and token
    /// are committed in the order in which they were prepared.
    ///
    /// Calls run concurrently, and at most 1,000 start per second. One that panics or exceeds
    /// [`check_timeout`](crate::HalfOptions::check_timeout) is logged, counts as `Unknown` and delays no other. `check` must
    /// not block its thread: move synchronous queries to another one.
    ///
    /// # Cancel safety
    /// Cancel safe. Calls in progress are not counted, and are repeated when this runs again.
    pub fn check_back<C, F>(&self, check: C) -> impl Future<Output = ()> + Send + use<C, F>
    where
        C: Fn(HalfMessage) -> F + Send + Sync,
        F: Future<Output = CheckBack> + Send,
    {
        let (half, mut requests) = (self.clone(), self.early_checks().fuse());
        async move {
            let (mut running, mut timer) = (FuturesUnordered::new(), Bare.timer());
            let mut early = FuturesUnordered::new();
            let (mut stopped, mut not_before) = (half.stopped(), Instant::now());
            poll_fn(|cx| {
                while stopped.poll_unpin(cx).is_pending() {
                    while let Poll::Ready(Some(request)) = requests.poll_next_unpin(cx) {
                        early.push(ask_early(&half, &check, request));
                    }
                    while early.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
                    let now = Instant::now();
                    if now >= not_before {
                        let due = lock(half.table()).take_due(now, STARTS_MAX);
                        not_before = now + PACE * due.len() as u32 / STARTS_MAX as u32;
                        running.extend(due.into_iter().map(|message| ask(&half, &check, message)));
                    }
                    while running.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
                    // A message that is prepared from now on is not due before `latest`.
                    let latest = now + half.limits().check_every;
                    let due = lock(half.table()).next_due().map_or(latest, |due| due.min(latest));
                    std::task::ready!(timer.poll_at(due.max(not_before), cx));
                }
                Poll::Ready(())
            })
            .await;
        }
    }
}

async fn ask<C, F>(half: &HalfMessages, check: &C, message: HalfMessage)
where
    C: Fn(HalfMessage) -> F + Sync,
    F: Future<Output = CheckBack> + Send,
{
    let mut answer = call(half, check, message.clone()).await;
    // The messages of one transaction and key keep their order, whichever answer arrives first.
    if answer == CheckBack::Commit && !resolve(half, check, |it| it.predecessor(&message)).await {
        answer = CheckBack::Unknown;
    }
    store(half, message.id, answer).await;
}

async fn ask_early<C, F>(half: &HalfMessages, check: &C, (key, done): EarlyCheck)
where
    C: Fn(HalfMessage) -> F + Sync,
    F: Future<Output = CheckBack> + Send,
{
    resolve(half, check, |table| table.oldest_in_doubt(&key)).await;
    drop(done);
}

/// Checks messages in doubt one at a time, and returns false at the first that stays in doubt. They may not be due, so
/// a missing row does not yet prove a rollback.
async fn resolve<C, F>(
    half: &HalfMessages,
    check: &C,
    oldest: impl Fn(&Table) -> Option<HalfMessage> + Send,
) -> bool
where
    C: Fn(HalfMessage) -> F + Sync,
    F: Future<Output = CheckBack> + Send,
{
    let mut previous = None;
    loop {
        let Some(message) = oldest(&lock(half.table())) else { return true };
        let id = message.id;
        if previous.replace(id) == Some(id) {
            return false;
        }
        match call(half, check, message).await {
            CheckBack::Commit => store(half, id, CheckBack::Commit).await,
            CheckBack::Rollback => lock(half.table()).set_in_doubt(id, false),
            CheckBack::Unknown => {}
        }
    }
}

async fn call<C, F>(half: &HalfMessages, check: &C, message: HalfMessage) -> CheckBack
where
    C: Fn(HalfMessage) -> F + Sync,
    F: Future<Output = CheckBack> + Send,
{
    let (spool, id) = (half.name(), message.id);
    let (mut timer, deadline) = (Bare.timer(), Instant::now() + half.limits().check_timeout);
    let answer = {
        let call = pin!(AssertUnwindSafe(async { check(message).await }).catch_unwind());
        match select(call, poll_fn(|cx| timer.poll_at(deadline, cx))).await {
            Either::Left((answer, _)) => answer.map_err(|_| "panicked"),
            Either::Right(_) => Err("timed out"),
        }
    };
    answer.unwrap_or_else(|failure| {
        tracing::warn!(spool, %id, "the check-back of a half message {failure}; it counts as unknown");
        CheckBack::Unknown
    })
}

async fn store(half: &HalfMessages, id: HalfId, answer: CheckBack) {
    let stored = match answer {
        CheckBack::Commit => half.commit(id).await,
        CheckBack::Rollback => half.rollback(id).await,
        CheckBack::Unknown => half.submit(Change::CountCheck(id)).await,
    };
    if let Err(error) = stored {
        tracing::warn!(spool = half.name(), %id, "cannot store the answer of a check-back: {error}");
    }
}
