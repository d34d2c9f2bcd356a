//! Events from librdkafka's queues, and copies of its partition lists.

use std::ptr::{self, NonNull};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{TopicPartitionList, bindings};

use super::code::{self, RawCode};
use super::ffi::{array, lent, logged, result, text};
use super::message::Message;
use crate::support::errors::with_advice;

/// One event, freed when it is dropped.
#[derive(Debug)]
pub(crate) struct Event(pub(super) NonNull<bindings::rd_kafka_event_t>);

/// The content of an [`Event`], or an item of a member's feed. Only members get group events.
#[derive(Debug)]
pub(crate) enum EventKind<'a> {
    /// A fetched record.
    Message(Message<'a>),
    /// Partition EOF: all records below this offset have been returned.
    End(PartitionOffset),
    /// The group assigns these partitions.
    Assign(Vec<PartitionOffset>),
    /// The group revokes these partitions.
    Revoke(Vec<PartitionOffset>),
    /// The response to the commit with this id: per partition, and for the whole request.
    Committed(usize, Vec<(PartitionOffset, Result<(), Code>)>, Result<(), Code>),
    /// An error, in one partition or of the whole client.
    Failed { code: Code, reason: String, location: Option<PartitionOffset> },
    /// Any other event.
    Other,
}

/// A partition of a topic, and an offset in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionOffset {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
}

impl Event {
    pub(super) fn new(event: *mut bindings::rd_kafka_event_t) -> Option<Self> {
        NonNull::new(event).map(Self)
    }

    /// The event's content. A record is returned once: a second call gives [`EventKind::Other`].
    pub(crate) fn kind(&self) -> EventKind<'_> {
        let event = self.0.as_ptr();
        // SAFETY: the event is alive until `self` is dropped, and so is everything that it owns; every
        // accessor is called on the type of event that has it.
        unsafe {
            match bindings::rd_kafka_event_type(event) {
                bindings::RD_KAFKA_EVENT_FETCH => {
                    let message = bindings::rd_kafka_event_message_next(event);
                    message
                        .as_ref()
                        .map_or(EventKind::Other, |m| EventKind::Message(Message::new(m)))
                }
                bindings::RD_KAFKA_EVENT_ERROR => self.failure(),
                _ => EventKind::Other,
            }
        }
    }

    /// Passes a log event on to `tracing`; does nothing for other events.
    pub(super) fn log(&self) {
        let (event, mut facility, mut line, mut level) =
            (self.0.as_ptr(), ptr::null(), ptr::null(), 0);
        // SAFETY: the event is alive, and so are the strings of a log event.
        unsafe {
            if bindings::rd_kafka_event_log(event, &mut facility, &mut line, &mut level) == 0 {
                logged(ptr::null(), level, facility, line);
            }
        }
    }

    fn failure(&self) -> EventKind<'_> {
        let event = self.0.as_ptr();
        // SAFETY: as in `kind`; the topic partition is ours to free, and is copied before.
        unsafe {
            let code = Code::from(code::rd_kafka_event_error(event));
            let partition = bindings::rd_kafka_event_topic_partition(event);
            let location = partition.as_ref().map(|p| PartitionOffset::copy(p));
            if !partition.is_null() {
                bindings::rd_kafka_topic_partition_destroy(partition);
            }
            match location {
                Some(location) if code == Code::PartitionEOF => EventKind::End(location),
                location => {
                    let reason = with_advice(text(bindings::rd_kafka_event_error_string(event)));
                    EventKind::Failed { code, reason, location }
                }
            }
        }
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        // SAFETY: it is ours, and freed once.
        unsafe { bindings::rd_kafka_event_destroy(self.0.as_ptr()) }
    }
}

impl PartitionOffset {
    /// # Safety
    /// The topic of `from` is NUL-terminated.
    unsafe fn copy(from: &bindings::rd_kafka_topic_partition_t) -> Self {
        // SAFETY: guaranteed by the caller.
        let topic = unsafe { text(from.topic) };
        Self { topic, partition: from.partition, offset: from.offset }
    }
}

/// # Safety
/// `list` is null or a valid list.
pub(super) unsafe fn locations(
    list: *const bindings::rd_kafka_topic_partition_list_t,
) -> Vec<(PartitionOffset, Result<(), Code>)> {
    // SAFETY: guaranteed by the caller.
    let elements = unsafe { elements(list) };
    // SAFETY: as above; topics are NUL-terminated.
    elements
        .iter()
        .map(|e| unsafe { (PartitionOffset::copy(e), result(RawCode::read(&raw const e.err))) })
        .collect()
}

/// # Safety
/// `list` is null or a valid list, and lives as long as `'a`.
unsafe fn elements<'a>(
    list: *const bindings::rd_kafka_topic_partition_list_t,
) -> &'a [bindings::rd_kafka_topic_partition_t] {
    // SAFETY: guaranteed by the caller; `cnt` elements are valid at `elems`.
    unsafe { list.as_ref().map_or(&[], |list| array(list.elems, list.cnt)) }
}

/// A committed offset (negative if there is none), its metadata, and the partition's error.
pub(crate) type CommittedOffset = (PartitionOffset, String, Result<(), Code>);

/// Copies the result of an OffsetFetch.
pub(crate) fn committed(list: &TopicPartitionList) -> Vec<CommittedOffset> {
    // SAFETY: the list is alive and valid.
    unsafe { found(list.ptr()) }
}

/// # Safety
/// `list` is null or a valid list.
pub(super) unsafe fn found(
    list: *const bindings::rd_kafka_topic_partition_list_t,
) -> Vec<CommittedOffset> {
    // SAFETY: guaranteed by the caller; `metadata_size` bytes are valid at `metadata`, or it is null.
    unsafe {
        let texts = elements(list).iter().map(|element| {
            let bytes = lent(element.metadata, element.metadata_size).unwrap_or_default();
            // Other clients may commit invalid UTF-8.
            String::from_utf8_lossy(bytes).into_owned()
        });
        let locations = locations(list).into_iter();
        locations
            .zip(texts)
            .map(|((location, result), text)| (location, text, allow_new_group(result)))
            .collect()
    }
}

/// Kafka answers an OffsetFetch for a group that does not exist with no offsets. Other brokers send an error.
pub(super) fn allow_new_group(result: Result<(), Code>) -> Result<(), Code> {
    match result {
        Err(Code::GroupIdNotFound) => Ok(()),
        result => result,
    }
}
