//! What a seat shares with the thread of its member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::task::AtomicWaker;

#[derive(Debug)]
pub(super) struct MemberLease {
    pub(super) subscription: Arc<str>,
    origin: Instant,
    /// Turns may start until this many microseconds after `origin`.
    valid_us: AtomicU64,
    has_resigned: AtomicBool,
    has_left: AtomicBool,
    is_due: AtomicBool,
    thread: AtomicWaker,
}

impl MemberLease {
    pub(super) fn new(subscription: Arc<str>) -> Arc<Self> {
        Arc::new(Self {
            subscription,
            origin: Instant::now(),
            valid_us: AtomicU64::new(0),
            has_resigned: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            is_due: AtomicBool::new(false),
            thread: AtomicWaker::new(),
        })
    }

    /// Reads the clock, because a process that was stopped may start a turn before any of its timers fires.
    pub(super) fn is_valid(&self) -> bool {
        self.origin.elapsed() < Duration::from_micros(self.valid_us.load(Ordering::SeqCst))
    }

    /// Returns whether the lease had lapsed.
    pub(super) fn extend(&self, until: Instant) -> bool {
        let valid_us = until.saturating_duration_since(self.origin).as_micros() as u64;
        let before = self.valid_us.swap(valid_us, Ordering::SeqCst);
        self.origin.elapsed() >= Duration::from_micros(before)
    }

    pub(super) fn resign(&self) {
        self.has_resigned.store(true, Ordering::SeqCst);
        self.request_renewal();
    }

    pub(super) fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::SeqCst)
    }

    pub(super) fn leave(&self) {
        self.has_left.store(true, Ordering::SeqCst);
        self.request_renewal();
    }

    pub(super) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::SeqCst)
    }

    pub(super) fn poll_left(&self, cx: &Context<'_>) -> Poll<()> {
        self.thread.register(cx.waker());
        if self.has_left() { Poll::Ready(()) } else { Poll::Pending }
    }

    pub(super) fn request_renewal(&self) {
        self.is_due.store(true, Ordering::SeqCst);
        self.thread.wake();
    }

    /// Ready once after [`request_renewal`](Self::request_renewal).
    pub(super) fn poll_due(&self, cx: &Context<'_>) -> Poll<()> {
        self.thread.register(cx.waker());
        if self.is_due.swap(false, Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }
}
