//! Whether a consumer group has ever had a member.

use std::ffi::CString;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY as EMPTY;
use rdkafka::bindings::{self, rd_kafka_admin_op_t};
use rdkafka::client::{Client, ClientContext};

use super::Queue;

/// Whether the group exists only because offsets were committed for it; `false` without an answer.
pub(crate) fn is_simple_group<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    within: Duration,
) -> bool {
    let Ok(group) = CString::new(group) else { return false };
    let (queue, client) = (Queue::new(client), client.native_ptr());
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS;
    let millis = i32::try_from(within.as_millis()).unwrap_or(i32::MAX);
    // SAFETY: client, name and queue are alive during the calls, which copy what they need. The options are
    // destroyed once.
    unsafe {
        let options = bindings::rd_kafka_AdminOptions_new(client, operation);
        let (text, mut name) = (std::ptr::null_mut(), group.as_ptr());
        bindings::rd_kafka_AdminOptions_set_request_timeout(options, millis, text, 0);
        bindings::rd_kafka_DescribeConsumerGroups(client, &mut name, 1, options, queue.0.as_ptr());
        bindings::rd_kafka_AdminOptions_destroy(options);
    }
    let Some(event) = queue.poll(within) else { return false };
    // SAFETY: the event is alive, and owns the result and its `count` descriptions.
    unsafe {
        let answer = bindings::rd_kafka_event_DescribeConsumerGroups_result(event.0.as_ptr());
        if answer.is_null() {
            return false;
        }
        let mut count = 0;
        let groups = bindings::rd_kafka_DescribeConsumerGroups_result_groups(answer, &mut count);
        count == 1
            && bindings::rd_kafka_ConsumerGroupDescription_state(*groups) == EMPTY
            && bindings::rd_kafka_ConsumerGroupDescription_is_simple_consumer_group(*groups) != 0
    }
}
