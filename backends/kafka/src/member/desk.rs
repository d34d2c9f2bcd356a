//! Commands for the poll thread, and the mailbox that delivers them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::task::ArcWake;
use procession_core::{Budget, Claim, Committed, Epoch, Error, Offset, PartitionId, Progress};

use super::owner::Sight;
use crate::clock;
use crate::native::Queue;

/// Shared by the seat, the member's store, lookup threads and the poll thread. Lock order: `queue`,
/// then `commands`.
#[derive(Debug, Default)]
pub(super) struct Desk {
    orders: Mutex<Orders>,
    /// Signalled when `commands` becomes non-empty.
    ordered: Condvar,
    /// The librdkafka queue that the poll thread blocks on. Must be dropped before its client.
    queue: Mutex<Option<Queue>>,
    /// Turns may start until this time of [`clock::now`].
    live_until_ms: AtomicU64,
    /// Bytes in the read-ahead buffers of all partitions.
    buffered_bytes: AtomicU64,
}

/// Pending commands, each kind in arrival order. Bounded by the partition count and one commit at a
/// time.
#[derive(Debug, Default)]
pub(super) struct Orders {
    pub(super) starts: Vec<(Claim, Offset)>,
    pub(super) windows: Vec<(Claim, Budget)>,
    pub(super) claims: Vec<ClaimAsk>,
    pub(super) commits: Vec<CommitAsk>,
    pub(super) found: Vec<Sight>,
    /// Dropped when the member has left.
    pub(super) leave: Option<oneshot::Sender<()>>,
    /// The poll thread has been woken for these commands.
    any: bool,
}

pub(super) type Claimed = Result<Option<(Epoch, Progress)>, Error>;

/// A request to claim a partition.
#[derive(Debug)]
pub(super) struct ClaimAsk {
    pub(super) partition: PartitionId,
    pub(super) floor: Epoch,
    pub(super) start: Option<Offset>,
    pub(super) answer: oneshot::Sender<Claimed>,
}

/// A request to commit progress.
#[derive(Debug)]
pub(super) struct CommitAsk {
    pub(super) commits: Vec<(Claim, Progress)>,
    pub(super) answer: oneshot::Sender<Vec<Committed>>,
}

impl Desk {
    /// Starts accepting commands, which wake `queue`.
    pub(super) fn open(&self, queue: Queue) {
        *self.queue() = Some(queue);
    }

    /// Stops accepting commands and returns the pending ones. Later requests are dropped; callers
    /// see a closed reply channel.
    pub(super) fn close(&self) -> Orders {
        self.queue().take();
        self.set_buffered_bytes(0);
        self.set_live_until(Duration::ZERO);
        self.take()
    }

    /// Adds a command and wakes the poll thread. Returns `None` if the mailbox is closed.
    pub(super) fn order<T>(&self, change: impl FnOnce(&mut Orders) -> T) -> Option<T> {
        let queue = self.queue();
        let queue = queue.as_ref()?;
        let (result, woken) = {
            let mut orders = self.lock();
            let woken = std::mem::replace(&mut orders.any, true);
            (change(&mut orders), woken)
        };
        // Only the first command wakes the thread, which then takes all of them.
        if !woken {
            self.ordered.notify_one();
            queue.wake();
        }
        Some(result)
    }

    /// Blocks until there are commands, without serving librdkafka.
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

/// Wakes the poll thread for the futures that it polls, such as a drain.
impl ArcWake for Desk {
    fn wake_by_ref(desk: &Arc<Self>) {
        desk.order(|_| ());
    }
}
