//! A member's records and callback events, in arrival order. Records are polled in batches.

use std::collections::VecDeque;
use std::ptr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rdkafka::bindings;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::code::RawCode;
use super::event::{EventKind, PartitionOffset};
use super::ffi::{millis, text};
use super::message::Message;
use super::queue::Queue;
use crate::support::lock;

/// Events that callbacks have received and the feed has not returned yet.
pub(super) type Callbacks = Arc<Mutex<VecDeque<EventKind<'static>>>>;

/// The most records in one batch.
const RECORDS_MAX: usize = 512;

/// Must be dropped before its client.
pub(crate) struct Feed {
    queue: Queue,
    /// Events other than records.
    callbacks: Callbacks,
    /// Records from `next` on have not been returned yet. The caller borrows the one before.
    records: Vec<*mut bindings::rd_kafka_message_t>,
    next: usize,
}

// SAFETY: librdkafka's records and queues may be used from any thread.
unsafe impl Send for Feed {}

impl Feed {
    pub(super) fn new(queue: Queue, callbacks: Callbacks) -> Self {
        Self { queue, callbacks, records: Vec::with_capacity(RECORDS_MAX), next: 0 }
    }

    /// Interrupts the current or next wait in [`next`](Self::next).
    pub(crate) fn wake(&self) {
        self.queue.wake();
    }

    /// Whether polled records remain. [`next`](Self::next) returns them first, even if their
    /// partition has been unassigned or restarted since.
    pub(crate) const fn holds_records(&self) -> bool {
        self.next < self.records.len()
    }

    /// Whether [`next`](Self::next) can return a record or another event without polling.
    pub(crate) fn holds_events(&self) -> bool {
        self.holds_records() || !lock(&self.callbacks).is_empty()
    }

    /// The next event, or `None` after `timeout` or a wake-up. If no records remain, polls up to
    /// `batch_max`.
    pub(crate) fn next(&mut self, timeout: Duration, batch_max: usize) -> Option<EventKind<'_>> {
        if !self.holds_records() {
            if let Some(event) = lock(&self.callbacks).pop_front() {
                return Some(event);
            }
            self.fetch(timeout, batch_max);
            if self.records.is_empty() {
                return lock(&self.callbacks).pop_front();
            }
        }
        self.free_lent();
        let record = self.records[self.next];
        self.next += 1;
        // SAFETY: it is a record or an error of librdkafka's, freed once it is not lent any more.
        Some(unsafe { kind(&*record) })
    }

    /// Waits for one record, or takes a batch without waiting: librdkafka would wait to fill the
    /// batch.
    fn fetch(&mut self, timeout: Duration, batch_max: usize) {
        self.free_lent();
        self.records.clear();
        self.next = 0;
        let max = if timeout.is_zero() { batch_max.min(RECORDS_MAX) } else { 1 };
        // SAFETY: the queue is alive. `records` has capacity for `max`, and the call initializes
        // `count`.
        unsafe {
            let room = self.records.as_mut_ptr();
            let queue = self.queue.0.as_ptr();
            let count = bindings::rd_kafka_consume_batch_queue(queue, millis(timeout), room, max);
            self.records.set_len(usize::try_from(count).unwrap_or(0));
        }
    }

    /// Frees the record that was returned last.
    fn free_lent(&mut self) {
        if let Some(lent) = self.next.checked_sub(1) {
            let lent = std::mem::replace(&mut self.records[lent], ptr::null_mut());
            if !lent.is_null() {
                // SAFETY: it is ours, and is freed once.
                unsafe { bindings::rd_kafka_message_destroy(lent) };
            }
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.free_lent();
        for record in &self.records[self.next..] {
            // SAFETY: it is ours, and is freed once.
            unsafe { bindings::rd_kafka_message_destroy(*record) };
        }
    }
}

/// # Safety
/// `message` is one of librdkafka's: a record, or an error in the shape of one.
unsafe fn kind(message: &bindings::rd_kafka_message_t) -> EventKind<'_> {
    // SAFETY: the message is alive.
    let code = match Code::from(unsafe { RawCode::read(&raw const message.err) }) {
        Code::NoError => return EventKind::Message(Message::new(message)),
        code => code,
    };
    // SAFETY: guaranteed by the caller; the text lives as long as the message, and is copied.
    let reason = unsafe { text(bindings::rd_kafka_message_errstr(message)) };
    let (partition, offset) = (message.partition, message.offset);
    let location = (!message.rkt.is_null() && partition >= 0).then(|| {
        let topic = Message::new(message).topic().to_owned();
        PartitionOffset { topic, partition, offset }
    });
    match location {
        Some(location) if code == Code::PartitionEOF => EventKind::End(location),
        location => EventKind::Failed { code, reason, location },
    }
}
