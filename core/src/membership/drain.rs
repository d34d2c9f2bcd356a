//! Waiting for running turns to end before a partition is given up.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use crate::runtime::{Bare, Runtime, Timer};
use crate::sync::{Condvar, Mutex, MutexGuard, ignore_poison, lock};
use crate::types::{Claim, PartitionId, Progress};

/// A future that resolves when the running turns of the revoked partitions have ended, or at the
/// deadline.
///
/// Await it, or call [`wait`](Self::wait) in a synchronous callback. The caller must then commit
/// the progress and release the partitions.
///
/// # Cancel safety
/// Dropping it stops only the wait. The partitions stay revoked.
#[must_use = "the caller must commit the drained progress"]
pub struct Drain {
    state: Arc<DrainState>,
    source: Arc<dyn DrainSource>,
    deadline: Instant,
    timer: Box<dyn Timer>,
    /// Set by [`until_ended`](Self::until_ended).
    waits_past_deadline: bool,
    expired: bool,
}

/// The state of a partition at the end of a [`Drain`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drained {
    /// The partition.
    pub partition: PartitionId,
    /// The claim that ends; `None` if there was none.
    pub claim: Option<Claim>,
    /// The progress, if part of it is uncommitted. Progress that needs the
    /// [overflow log](crate::ConsumerBuilder::progress_overflow) or has [outputs](crate::ConsumerBuilder::output) is
    /// left out; only [`settle`](crate::Inlet::settle) commits it.
    pub progress: Option<Progress>,
    /// The number of turns that could not be cancelled: handlers blocked inside a poll, and
    /// deliveries that the application holds. They become zombies when another member claims the
    /// partition.
    pub open: usize,
}

/// The part of the consumer that a [`Drain`] needs.
pub(crate) trait DrainSource: Send + Sync {
    /// Cancels the partition's turns at the deadline, and returns its state.
    fn expire(&self, partition: PartitionId) -> Drained;

    /// Whether the consumer has stopped. Its turns are then already cancelled, and its runtime may
    /// be gone.
    fn is_over(&self) -> bool;
}

struct NoTurns;

impl DrainSource for NoTurns {
    fn expire(&self, partition: PartitionId) -> Drained {
        Drained { partition, claim: None, progress: None, open: 0 }
    }

    fn is_over(&self) -> bool {
        true
    }
}

/// Shared between a [`Drain`] and the engine, which reports the partitions as they are drained.
#[derive(Default)]
pub(crate) struct DrainState {
    inner: Mutex<Inner>,
    ended: Condvar,
}

#[derive(Default)]
struct Inner {
    /// Sorted, because a simulation replays only if partitions expire in a fixed order.
    pending: BTreeSet<PartitionId>,
    drained: Vec<Drained>,
    waker: Option<Waker>,
}

impl DrainState {
    pub(crate) fn new(pending: Vec<PartitionId>) -> Arc<Self> {
        let inner = Inner { pending: pending.into_iter().collect(), ..Inner::default() };
        Arc::new(Self { inner: Mutex::new(inner), ended: Condvar::new() })
    }

    /// Records that the partition's last turn has ended.
    pub(crate) fn report(&self, drained: Drained) {
        let mut inner = self.lock();
        if !inner.pending.remove(&drained.partition) {
            return;
        }
        inner.drained.push(drained);
        if inner.pending.is_empty() {
            let waker = inner.waker.take();
            drop(inner);
            self.ended.notify_all();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.lock().pending.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }
}

impl Drain {
    pub(crate) fn new(
        state: Arc<DrainState>,
        source: Arc<dyn DrainSource>,
        deadline: Instant,
        timer: Box<dyn Timer>,
    ) -> Self {
        Self { state, source, deadline, timer, waits_past_deadline: false, expired: false }
    }

    /// A drain that has ended, for an [`Inlet`](crate::Inlet) that runs no turns itself.
    pub fn empty() -> Self {
        Self::new(DrainState::new(Vec::new()), Arc::new(NoTurns), Instant::now(), Bare.timer())
    }

    /// Blocks the thread until the drain ends or the deadline passes. For callbacks from C
    /// libraries; async code should await the drain instead.
    #[must_use = "the caller must commit the drained progress"]
    pub fn wait(self) -> Vec<Drained> {
        let mut inner = self.state.lock();
        while !inner.pending.is_empty() {
            let left = self.deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            inner = ignore_poison(self.state.ended.wait_timeout(inner, left)).0;
        }
        drop(inner);
        self.finish()
    }

    /// Makes the future wait past the deadline, until the last turn has ended. Turns are still
    /// cancelled at the deadline; this waits for those that block their thread or that the
    /// application holds.
    pub const fn until_ended(mut self) -> Self {
        self.waits_past_deadline = true;
        self
    }

    /// Cancels the remaining turns, and marks partitions without open turns as drained.
    fn expire(&mut self) {
        self.expired = true;
        let pending = self.state.lock().pending.clone();
        for partition in pending {
            let drained = self.source.expire(partition);
            if drained.open == 0 {
                self.state.report(drained);
            }
        }
    }

    fn finish(&self) -> Vec<Drained> {
        let late = std::mem::take(&mut self.state.lock().pending);
        let expired: Vec<Drained> =
            late.into_iter().map(|partition| self.source.expire(partition)).collect();
        let mut drained = std::mem::take(&mut self.state.lock().drained);
        drained.extend(expired);
        drained
    }
}

impl Future for Drain {
    type Output = Vec<Drained>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        {
            let mut inner = self.state.lock();
            if !inner.pending.is_empty() {
                inner.waker = Some(cx.waker().clone());
            }
        }
        // Check this before the timer, which may not work after its runtime has shut down.
        if self.state.is_settled() {
            return Poll::Ready(self.finish());
        }
        let deadline = self.deadline;
        let over = self.waits_past_deadline && self.source.is_over();
        if self.expired || !over && self.timer.poll_at(deadline, cx).is_pending() {
            return Poll::Pending;
        }
        if !self.waits_past_deadline {
            return Poll::Ready(self.finish());
        }
        self.expire();
        if self.state.is_settled() {
            return Poll::Ready(self.finish());
        }
        Poll::Pending
    }
}

impl fmt::Debug for Drain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pending = self.state.lock().pending.len();
        f.debug_struct("Drain").field("pending", &pending).finish_non_exhaustive()
    }
}
