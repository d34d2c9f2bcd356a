//! A queue of messages for one worker.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::channel::oneshot;
use procession_core::Error;

use crate::sync::IgnorePoison;
use crate::worker::Parker;

/// The sending half of a reply channel. Dropping it fails the request as closed.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A FIFO queue that wakes its worker. After [`close`](Self::close), new messages are dropped and
/// queued ones can still be received.
pub(crate) struct Mailbox<T> {
    inner: Mutex<Inner<T>>,
    parker: Arc<Parker>,
}

struct Inner<T> {
    messages: VecDeque<T>,
    closed: bool,
}

impl<T> Mailbox<T> {
    pub(crate) const fn new(parker: Arc<Parker>) -> Self {
        Self { inner: Mutex::new(Inner { messages: VecDeque::new(), closed: false }), parker }
    }

    pub(crate) const fn parker(&self) -> &Arc<Parker> {
        &self.parker
    }

    pub(crate) fn send(&self, message: T) {
        let mut inner = self.lock();
        if !inner.closed {
            inner.messages.push_back(message);
            drop(inner);
            self.parker.unpark();
        }
    }

    /// Sends a request and waits for the reply. Fails with `closed` if the request is dropped.
    pub(crate) async fn request<R>(
        &self,
        message: impl FnOnce(Reply<R>) -> T,
        closed: impl FnOnce() -> Error,
    ) -> Result<R, Error> {
        let (reply, response) = oneshot::channel();
        self.send(message(reply));
        response.await.unwrap_or_else(|_| Err(closed()))
    }

    /// The next message, and whether the mailbox is closed.
    pub(crate) fn pop(&self) -> (Option<T>, bool) {
        let mut inner = self.lock();
        (inner.messages.pop_front(), inner.closed)
    }

    /// The next message, if it matches.
    pub(crate) fn pop_if(&self, matches: impl FnOnce(&T) -> bool) -> Option<T> {
        let mut inner = self.lock();
        if inner.messages.front().is_some_and(matches) { inner.messages.pop_front() } else { None }
    }

    /// The next message. If there is none, closes the mailbox under the same lock.
    pub(crate) fn pop_or_close(&self) -> Option<T> {
        let mut inner = self.lock();
        inner.closed |= inner.messages.is_empty();
        inner.messages.pop_front()
    }

    /// All messages, and whether the mailbox is closed.
    pub(crate) fn take_all(&self) -> (VecDeque<T>, bool) {
        let mut inner = self.lock();
        (std::mem::take(&mut inner.messages), inner.closed)
    }

    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.parker.unpark();
    }

    /// The number of queued messages, and whether the mailbox is closed.
    pub(crate) fn status(&self) -> (usize, bool) {
        let inner = self.lock();
        (inner.messages.len(), inner.closed)
    }

    fn lock(&self) -> MutexGuard<'_, Inner<T>> {
        self.inner.lock().ignore_poison()
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl<T> fmt::Debug for Mailbox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("queued", &self.status().0).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use procession_core::ErrorKind;

    use super::*;

    #[test]
    fn messages_sent_before_close_are_received_in_order_and_later_ones_are_dropped() {
        let mailbox = Mailbox::default();
        (1..=3).for_each(|n| mailbox.send(n));
        assert!(mailbox.parker().take_token());
        assert_eq!((mailbox.pop_if(|n| *n == 2), mailbox.pop()), (None, (Some(1), false)));
        mailbox.close();
        mailbox.send(4);
        assert_eq!(mailbox.take_all(), ([2, 3].into(), true));
    }

    #[test]
    fn a_request_to_a_closed_mailbox_fails_immediately() {
        let mailbox = Mailbox::<Reply<()>>::default();
        assert!(mailbox.pop_or_close().is_none());
        let request = mailbox.request(|reply| reply, || Error::new(ErrorKind::Closed, "test"));
        assert_eq!(request.now_or_never().unwrap().unwrap_err().kind(), ErrorKind::Closed);
    }
}
