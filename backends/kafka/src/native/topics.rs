//! Looks up topic ids.

use std::collections::HashMap;
use std::ffi::CString;
use std::time::{Duration, Instant};

use rdkafka::bindings::{self, rd_kafka_admin_op_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::client::metadata;
use super::event::{result, text};
use super::{Event, Queue, code};

/// A 32-bit digest of Kafka's random topic id. A recreated topic has a different one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TopicId(pub(crate) u32);

/// The ids of these topics; `None` before Kafka 2.8. Topics that the broker does not know are left
/// out.
pub(crate) fn topic_ids<C: ClientContext>(
    client: &Client<C>,
    names: &[&str],
    within: Duration,
) -> Result<HashMap<String, Option<TopicId>>, Code> {
    // By default the request goes to the controller, which may be absent. Use a broker that just
    // responded.
    let deadline = Instant::now() + within;
    let ask = || metadata(client, names.first().copied(), within);
    let metadata = match ask()? {
        // A bootstrap connection has no broker id; the second request uses one that has.
        first if first.origin < 0 => ask()?,
        answer => answer,
    };
    let within = deadline.saturating_duration_since(Instant::now());
    let (queue, client) = (Queue::new(client), client.native_ptr());
    let names: Vec<_> = names.iter().filter_map(|name| CString::new(*name).ok()).collect();
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    let millis = i32::try_from(within.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: client, names and queue are alive during the calls, which copy what they need; what is made here
    // is destroyed here, once. Without a buffer for its text an error has none.
    unsafe {
        let options = bindings::rd_kafka_AdminOptions_new(client, operation);
        bindings::rd_kafka_AdminOptions_set_request_timeout(
            options,
            millis,
            std::ptr::null_mut(),
            0,
        );
        let broker = metadata.origin;
        bindings::rd_kafka_AdminOptions_set_broker(options, broker, std::ptr::null_mut(), 0);
        let count = pointers.len();
        let topics =
            bindings::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), count);
        bindings::rd_kafka_DescribeTopics(client, topics, options, queue.0.as_ptr());
        bindings::rd_kafka_TopicCollection_destroy(topics);
        bindings::rd_kafka_AdminOptions_destroy(options);
    }
    queue.poll(within).ok_or(Code::OperationTimedOut)?.topic_ids()
}

impl Event {
    fn topic_ids(&self) -> Result<HashMap<String, Option<TopicId>>, Code> {
        // SAFETY: the event is alive, and so is all that it lends. On an event of another type, or of an error,
        // the accessors return null or nothing.
        unsafe {
            result(code::rd_kafka_event_error(self.0.as_ptr()))?;
            let answer = bindings::rd_kafka_event_DescribeTopics_result(self.0.as_ptr());
            if answer.is_null() {
                return Err(Code::Fail);
            }
            let mut count = 0;
            let topics = bindings::rd_kafka_DescribeTopics_result_topics(answer, &mut count);
            if topics.is_null() || count == 0 {
                return Ok(HashMap::new());
            }
            let named = |topic: &*const bindings::rd_kafka_TopicDescription_t| {
                let error = bindings::rd_kafka_TopicDescription_error(*topic);
                if !error.is_null() && result(code::rd_kafka_error_code(error)).is_err() {
                    return None;
                }
                let id = bindings::rd_kafka_TopicDescription_topic_id(*topic);
                // Zero in both halves: the broker has none.
                let id = bindings::rd_kafka_Uuid_most_significant_bits(id.as_ref()?)
                    ^ bindings::rd_kafka_Uuid_least_significant_bits(id);
                let name = text(bindings::rd_kafka_TopicDescription_name(*topic));
                Some((name, (id != 0).then_some(TopicId(id as u32))))
            };
            Ok(std::slice::from_raw_parts(topics, count).iter().filter_map(named).collect())
        }
    }
}
