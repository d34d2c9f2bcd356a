//! A change counter that tasks can wait on without losing a wake-up.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, lock};

/// [`notify`](Self::notify) increments the counter; each waiter remembers the last value it saw.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    version: AtomicU64,
    waiting: Mutex<Vec<Waker>>,
}

/// The last counter value that a waiter saw.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen(u64);

impl Signal {
    /// Wakes all current waiters. Later waiters see the change without waiting.
    pub(crate) fn notify(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Ready if the counter differs from `seen`, which is then updated.
    pub(crate) fn poll_changed(&self, seen: &mut Seen, cx: &Context<'_>) -> Poll<()> {
        if self.has_changed(seen) {
            return Poll::Ready(());
        }
        {
            // Bounded by the number of tasks: a task's waker is kept once.
            let mut waiting = lock(&self.waiting);
            if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
        }
        // Check again: a change before the waker was registered would otherwise be lost.
        if self.has_changed(seen) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits until the counter differs from `seen`. Cancel safe.
    pub(crate) async fn changed(&self, seen: &mut Seen) {
        poll_fn(|cx| self.poll_changed(seen, cx)).await;
    }

    fn has_changed(&self, seen: &mut Seen) -> bool {
        let version = self.version.load(Ordering::SeqCst);
        std::mem::replace(&mut seen.0, version) != version
    }
}
