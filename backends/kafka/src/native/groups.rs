//! Admin requests about consumer groups.

use std::ffi::CString;
use std::ptr::NonNull;
use std::time::{Duration, Instant};

use rdkafka::TopicPartitionList;
use rdkafka::bindings::{self, rd_kafka_admin_op_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::event::{Found, found, result};
use super::{Consumer, Event, Queue, code};

/// What each of `groups` has committed for `partitions`. Sends one request per group, concurrently,
/// and fails if any times out.
pub(crate) fn committed_by(
    client: &Consumer,
    groups: &[&str],
    partitions: &TopicPartitionList,
    within: Duration,
) -> Result<Vec<Vec<Found>>, Code> {
    let deadline = Instant::now() + within;
    let queue = Queue::new(client.client());
    for (id, group) in groups.iter().enumerate() {
        queue.ask(client, group, partitions, id, within)?;
    }
    let mut answers = vec![Vec::new(); groups.len()];
    let mut open = groups.len();
    while open > 0 {
        let left = deadline.saturating_duration_since(Instant::now());
        let Some(event) = queue.poll(left) else { return Err(Code::OperationTimedOut) };
        let (id, answer) = event.answer()?;
        answers[id] = answer;
        open -= 1;
    }
    Ok(answers)
}

impl Queue {
    /// A new, private queue.
    pub(super) fn new<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the client is alive. The queue is ours, and given back when it is dropped.
        let queue = unsafe { bindings::rd_kafka_queue_new(client.native_ptr()) };
        Self(NonNull::new(queue).expect("librdkafka aborts if it cannot allocate a queue"))
    }

    fn ask(
        &self,
        client: &Consumer,
        group: &str,
        partitions: &TopicPartitionList,
        id: usize,
        within: Duration,
    ) -> Result<(), Code> {
        let client = client.client().native_ptr();
        let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
        let group = CString::new(group).map_err(|_| Code::InvalidArgument)?;
        let millis = i32::try_from(within.as_millis()).unwrap_or(i32::MAX);
        // SAFETY: client, name, list and queue are alive during the calls, which copy what they need;
        // what is made here is destroyed here, once. The opaque pointer is never followed: it carries
        // a number there and back. Without a buffer for its text an error has none.
        unsafe {
            let options = bindings::rd_kafka_AdminOptions_new(client, operation);
            let text = std::ptr::null_mut();
            bindings::rd_kafka_AdminOptions_set_request_timeout(options, millis, text, 0);
            let opaque = std::ptr::without_provenance_mut(id);
            bindings::rd_kafka_AdminOptions_set_opaque(options, opaque);
            let partitions = partitions.ptr();
            let mut ask =
                bindings::rd_kafka_ListConsumerGroupOffsets_new(group.as_ptr(), partitions);
            let queue = self.0.as_ptr();
            bindings::rd_kafka_ListConsumerGroupOffsets(client, &mut ask, 1, options, queue);
            bindings::rd_kafka_ListConsumerGroupOffsets_destroy(ask);
            bindings::rd_kafka_AdminOptions_destroy(options);
        }
        Ok(())
    }
}

impl Event {
    /// The request id and the committed offsets of a response.
    fn answer(&self) -> Result<(usize, Vec<Found>), Code> {
        let event = self.0.as_ptr();
        // SAFETY: the event is alive, and so is the one group that was asked for. On an event of
        // another type the accessors return null.
        unsafe {
            result(code::rd_kafka_event_error(event))?;
            let answer = bindings::rd_kafka_event_ListConsumerGroupOffsets_result(event);
            if answer.is_null() {
                return Err(Code::Fail);
            }
            let mut count = 0;
            let groups =
                bindings::rd_kafka_ListConsumerGroupOffsets_result_groups(answer, &mut count);
            if groups.is_null() || count == 0 {
                return Err(Code::Fail);
            }
            let error = bindings::rd_kafka_group_result_error(*groups);
            if !error.is_null() {
                return Err(Code::from(code::rd_kafka_error_code(error)));
            }
            let partitions = bindings::rd_kafka_group_result_partitions(*groups);
            Ok((bindings::rd_kafka_event_opaque(event).addr(), found(partitions)))
        }
    }
}
