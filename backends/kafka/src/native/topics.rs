//! Looks up topic ids and permissions, which both come with metadata.

use std::collections::HashMap;
use std::ffi::CString;
use std::time::{Duration, Instant};

use rdkafka::bindings::{self, rd_kafka_admin_op_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::admin::{response, send_request};
use super::client::{controller, metadata};
use super::code;
use super::event::Event;
use super::ffi::{array, result, text};
use super::queue::Queue;
use crate::support::time_left;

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
    described_ids(&describe_topics(client, names, false, within)?)
}

/// Which of Read and Write the user lacks on a topic. Empty if the broker does not say.
pub(crate) fn denied_operations<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    within: Duration,
) -> Result<Vec<&'static str>, Code> {
    use bindings::rd_kafka_AclOperation_t::{
        RD_KAFKA_ACL_OPERATION_READ, RD_KAFKA_ACL_OPERATION_WRITE,
    };
    let (event, mut count) = (describe_topics(client, &[name], true, within)?, 0);
    // SAFETY: the event is alive and owns its result. Operations are read as integers, like error codes.
    let allowed = unsafe {
        let answer = bindings::rd_kafka_event_DescribeTopics_result(event.0.as_ptr());
        if answer.is_null() {
            return Err(Code::Fail);
        }
        let topics = bindings::rd_kafka_DescribeTopics_result_topics(answer, &mut count);
        let topic = *array(topics, count).first().ok_or(Code::Fail)?;
        let first = bindings::rd_kafka_TopicDescription_authorized_operations(topic, &mut count);
        if first.is_null() { Vec::new() } else { array(first.cast::<u32>(), count).to_vec() }
    };
    // A user who gets an answer may at least describe the topic, so an empty list says nothing.
    let needed = [("Read", RD_KAFKA_ACL_OPERATION_READ), ("Write", RD_KAFKA_ACL_OPERATION_WRITE)];
    let denied =
        needed.into_iter().filter(|it| !allowed.is_empty() && !allowed.contains(&(it.1 as u32)));
    Ok(denied.map(|(name, _)| name).collect())
}

fn describe_topics<C: ClientContext>(
    client: &Client<C>,
    names: &[&str],
    with_operations: bool,
    within: Duration,
) -> Result<Event, Code> {
    let deadline = Instant::now() + within;
    let broker = responding_broker(client, names.first().copied(), within)?;
    let within = time_left(deadline);
    let queue = Queue::new(client);
    let names: Vec<_> = names.iter().filter_map(|name| CString::new(*name).ok()).collect();
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    // SAFETY: the calls copy their arguments, and `topics` is destroyed once.
    send_request(client, &queue, operation, within, |client, options, queue| unsafe {
        bindings::rd_kafka_AdminOptions_set_broker(options, broker, std::ptr::null_mut(), 0);
        if with_operations {
            bindings::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
        }
        let topics =
            bindings::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), names.len());
        bindings::rd_kafka_DescribeTopics(client, topics, options, queue);
        bindings::rd_kafka_TopicCollection_destroy(topics);
    });
    response(&queue, within)
}

/// Whether the user has the Describe permission on the cluster. `topic` is any that it may describe.
///
/// librdkafka aborts the process if the response to DescribeCluster lists no broker, as after all brokers have hung.
/// So this asks only a broker that has just listed itself, and a consumer must never call it.
pub(crate) fn may_describe_cluster<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    within: Duration,
) -> Result<bool, Code> {
    let (broker, queue) = (responding_broker(client, Some(topic), within)?, Queue::new(client));
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECLUSTER;
    // SAFETY: the calls copy their arguments. The first returns null for this operation.
    send_request(client, &queue, operation, within, |client, options, queue| unsafe {
        bindings::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
        bindings::rd_kafka_AdminOptions_set_broker(options, broker, std::ptr::null_mut(), 0);
        bindings::rd_kafka_DescribeCluster(client, options, queue);
    });
    let (event, mut count) = (response(&queue, within)?, 0);
    // SAFETY: the event is alive and owns its result. Operations are read as integers, like error codes.
    unsafe {
        let answer = bindings::rd_kafka_event_DescribeCluster_result(event.0.as_ptr());
        if answer.is_null() {
            return Err(Code::Fail);
        }
        let first =
            bindings::rd_kafka_DescribeCluster_result_authorized_operations(answer, &mut count);
        let describe = bindings::rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_DESCRIBE as u32;
        Ok(!first.is_null() && array(first.cast::<u32>(), count).contains(&describe))
    }
}

/// Makes a new client connect to a broker as soon as it knows one. Waits up to `within` for each of the two steps, and
/// leaves failures to the next request.
///
/// librdkafka closes the bootstrap connection at the first metadata, and picks another broker only after half of
/// `reconnect.backoff.ms`. A request to a certain broker does not wait for that. This one is empty, so librdkafka
/// refuses it as soon as the connection is up, and sends nothing.
pub(crate) fn connect_early<C: ClientContext>(client: &Client<C>, within: Duration) {
    let known = client.fetch_cluster_id(within).map(|_| controller(client));
    let Some(broker @ 0..) = known else { return };
    let queue = Queue::new(client);
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
    // SAFETY: the calls copy their arguments. A list of length 0 is not read.
    send_request(client, &queue, operation, within, |client, options, queue| unsafe {
        bindings::rd_kafka_AdminOptions_set_broker(options, broker, std::ptr::null_mut(), 0);
        bindings::rd_kafka_DescribeConfigs(client, std::ptr::null_mut(), 0, options, queue);
    });
    let _ = response(&queue, within);
}

/// A broker that has just responded. By default admin requests go to the controller, which may be absent.
fn responding_broker<C: ClientContext>(
    client: &Client<C>,
    topic: Option<&str>,
    within: Duration,
) -> Result<i32, Code> {
    let ask = || metadata(client, topic, within).map(|answer| answer.origin);
    // A bootstrap connection has no broker id; the second request uses one that has.
    ask().and_then(|first| if first < 0 { ask() } else { Ok(first) })
}

fn described_ids(event: &Event) -> Result<HashMap<String, Option<TopicId>>, Code> {
    // SAFETY: the event is alive and owns its result. For another event type the result is null.
    unsafe {
        let answer = bindings::rd_kafka_event_DescribeTopics_result(event.0.as_ptr());
        if answer.is_null() {
            return Err(Code::Fail);
        }
        let mut count = 0;
        let topics = bindings::rd_kafka_DescribeTopics_result_topics(answer, &mut count);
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
        Ok(array(topics, count).iter().filter_map(named).collect())
    }
}
