//! A handle to a librdkafka event queue.

use std::ptr::NonNull;
use std::time::Duration;

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};

use super::event::Event;
use super::ffi::millis;

/// Must be dropped before its client.
#[derive(Debug)]
pub(crate) struct Queue(pub(super) NonNull<bindings::rd_kafka_queue_t>);

// SAFETY: librdkafka's queues may be used from any thread, several at once.
unsafe impl Send for Queue {}
// SAFETY: as above.
unsafe impl Sync for Queue {}

impl Queue {
    /// A new, private queue.
    pub(super) fn new<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the client is alive; the call returns a reference, which `drop` releases.
        let queue = unsafe { bindings::rd_kafka_queue_new(client.native_ptr()) };
        Self(NonNull::new(queue).expect("librdkafka aborts if it cannot allocate a queue"))
    }

    /// The queue of fetched records. The client must have a `group.id`.
    pub(super) fn consumer<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the client is alive; the call adds a reference, which `drop` releases.
        let queue = unsafe { bindings::rd_kafka_queue_get_consumer(client.native_ptr()) };
        Self(NonNull::new(queue).expect("a client with a group id has a consumer queue"))
    }

    /// The queue of a client's errors, logs, statistics and delivery reports.
    pub(super) fn main<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the client is alive; the call adds a reference, which `drop` releases.
        let queue = unsafe { bindings::rd_kafka_queue_get_main(client.native_ptr()) };
        Self(NonNull::new(queue).expect("every client has a main queue"))
    }

    /// The queue whose callbacks run on librdkafka's background thread, which the first call starts.
    /// `None` if the thread cannot be started.
    pub(super) fn background<C: ClientContext>(client: &Client<C>) -> Option<Self> {
        // SAFETY: the client is alive; the call returns null or adds a reference, which `drop` releases.
        NonNull::new(unsafe { bindings::rd_kafka_queue_get_background(client.native_ptr()) })
            .map(Self)
    }

    /// The next event, or `None` after `timeout`, or once [`wake`](Self::wake) was called.
    pub(crate) fn poll(&self, timeout: Duration) -> Option<Event> {
        // SAFETY: the queue is alive; the event is ours, or null.
        Event::new(unsafe { bindings::rd_kafka_queue_poll(self.0.as_ptr(), millis(timeout)) })
    }

    /// The number of queued events.
    pub(crate) fn len(&self) -> usize {
        // SAFETY: the queue is alive.
        unsafe { bindings::rd_kafka_queue_length(self.0.as_ptr()) }
    }

    /// Interrupts the current or next wait in [`poll`](Self::poll).
    pub(crate) fn wake(&self) {
        // SAFETY: the queue is alive, and this is no signal handler.
        unsafe { bindings::rd_kafka_queue_yield(self.0.as_ptr()) }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // SAFETY: this handle's reference is released once.
        unsafe { bindings::rd_kafka_queue_destroy(self.0.as_ptr()) }
    }
}
