//! Tells whether a dead-letter log has announced records that its listener has not applied yet.
//!
//! A log wakes its readers when a record becomes readable. Redriven turns wait from that wake-up until the listener
//! has read the record, so none starts after a command that this process could know of.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The waker of a listener. It counts its wake-ups, which come from the log's threads.
#[derive(Default)]
pub(crate) struct Unread {
    wake_ups: AtomicU64,
    /// The listener has applied what this many wake-ups announced.
    applied: AtomicU64,
    /// The listener must ask the log, which may be slow to announce the records of other processes.
    is_requested: AtomicBool,
    listener: AtomicWaker,
}

impl Unread {
    #[inline]
    pub(super) fn is_any(&self) -> bool {
        self.wake_ups.load(Ordering::SeqCst) != self.applied.load(Ordering::SeqCst)
    }

    /// Polls the wait for new records. Nothing is unread while it is pending and has not been woken. Also returns
    /// whether anything was unread before. A [request](Self::request_read) ends the wait with `None`.
    pub(crate) fn poll<T>(
        self: &Arc<Self>,
        cx: &Context<'_>,
        wait: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> (bool, Poll<Option<T>>) {
        self.listener.register(cx.waker());
        let wake_ups = self.wake_ups.load(Ordering::SeqCst);
        if self.is_requested.swap(false, Ordering::SeqCst) {
            return (true, Poll::Ready(None));
        }
        let polled = wait(&mut Context::from_waker(&Waker::from(Arc::clone(self)))).map(Some);
        if polled.is_pending() {
            return (self.applied.swap(wake_ups, Ordering::SeqCst) != wake_ups, polled);
        }
        (true, polled)
    }

    /// The listener stops waiting and reads, so the log cannot announce records until the next [`poll`](Self::poll).
    pub(crate) fn begin_read(&self) {
        self.wake_ups.fetch_add(1, Ordering::SeqCst);
    }

    /// Makes redrives wait for every record that the log has now.
    pub(crate) fn request_read(self: Arc<Self>) {
        self.is_requested.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Lets redrives continue although the listener has not reached the end of the log.
    pub(crate) fn ignore(&self) {
        self.applied.store(self.wake_ups.load(Ordering::SeqCst), Ordering::SeqCst);
    }
}

impl Wake for Unread {
    fn wake(self: Arc<Self>) {
        self.wake_ups.fetch_add(1, Ordering::SeqCst);
        self.listener.wake();
    }
}
