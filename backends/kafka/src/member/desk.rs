//! What others hand to the thread that owns the consumer, and how they wake it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::task::ArcWake;
use procession_core::{Budget, Claim, Committed, Epoch, Error, Offset, PartitionId, Progress};

use super::owner::Sight;
use crate::clock;
use crate::native::Queue;

/// Shared by the seat, the store and the owner of the consumer.
#[derive(Debug, Default)]
pub(super) struct Desk {
    orders: Mutex<Orders>,
    /// There are new ones.
    ordered: Condvar,
    /// The owner waits on it. Gone before the consumer is.
    queue: Mutex<Option<Queue>>,
    /// Turns may start until then, by [`clock::now`].
    live_until_ms: AtomicU64,
    /// In the reserves of all partitions.
    buffered_bytes: AtomicU64,
}

/// What is to be done, in the order in which it came. As much as the consumer has partitions, and one commit
/// at a time.
#[derive(Debug, Default)]
pub(super) struct Orders {
    pub(super) starts: Vec<(Claim, Offset)>,
    pub(super) windows: Vec<(Claim, Budget)>,
    pub(super) claims: Vec<ClaimAsk>,
    pub(super) commits: Vec<CommitAsk>,
    /// What was found out meanwhile.
    pub(super) found: Vec<Sight>,
    /// Dropped once the member has left.
    pub(super) leave: Option<oneshot::Sender<()>>,
    /// There is something in here.
    any: bool,
}

pub(super) type Claimed = Result<Option<(Epoch, Progress)>, Error>;

/// A partition is to be claimed.
#[derive(Debug)]
pub(super) struct ClaimAsk {
    pub(super) partition: PartitionId,
    pub(super) floor: Epoch,
    pub(super) start: Option<Offset>,
    pub(super) answer: oneshot::Sender<Claimed>,
}

/// Progress is to be committed.
#[derive(Debug)]
pub(super) struct CommitAsk {
    pub(super) commits: Vec<(Claim, Progress)>,
    pub(super) answer: oneshot::Sender<Vec<Committed>>,
}

impl Desk {
    /// The owner is there: from now on it can be woken.
    pub(super) fn open(&self, queue: Queue) {
        *self.queue() = Some(queue);
    }

    /// The owner is about to end its consumer. What is asked now gets no answer, which is one.
    pub(super) fn close(&self) -> Orders {
        self.queue().take();
        self.set_buffered_bytes(0);
        self.set_live_until(Duration::ZERO);
        self.take()
    }

    /// Hands something over. `None` when nobody is there to take it.
    pub(super) fn order<T>(&self, change: impl FnOnce(&mut Orders) -> T) -> Option<T> {
        let queue = self.queue();
        let queue = queue.as_ref()?;
        let (result, woken) = {
            let mut orders = self.lock();
            let woken = std::mem::replace(&mut orders.any, true);
            (change(&mut orders), woken)
        };
        // Whoever gave the first one wakes the owner, who takes them all.
        if !woken {
            self.ordered.notify_one();
            queue.wake();
        }
        Some(result)
    }

    /// Waits for orders, and for nothing else.
    pub(super) fn wait_until(&self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        let orders = self.lock();
        let none = |orders: &mut Orders| !orders.any;
        drop(self.ordered.wait_timeout_while(orders, left, none));
    }

    pub(super) fn take(&self) -> Orders {
        std::mem::take(&mut *self.lock())
    }

    pub(super) fn is_live(&self) -> bool {
        let now = u64::try_from(clock::now().as_millis()).unwrap_or(u64::MAX);
        now < self.live_until_ms.load(Ordering::Relaxed)
    }

    pub(super) fn set_live_until(&self, until: Duration) {
        let until = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
        self.live_until_ms.store(until, Ordering::Relaxed);
    }

    pub(super) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set_buffered_bytes(&self, bytes: u64) {
        self.buffered_bytes.store(bytes, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Orders> {
        // Nothing panics while it is held; were it so, the lists would still be whole.
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue(&self) -> MutexGuard<'_, Option<Queue>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The owner polls futures (a drain) between events.
impl ArcWake for Desk {
    fn wake_by_ref(desk: &Arc<Self>) {
        desk.order(|_| ());
    }
}
