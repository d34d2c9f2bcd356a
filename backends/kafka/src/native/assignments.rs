//! Asks a group's coordinator which partitions its members own.

use std::ffi::CString;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE as STABLE;
use rdkafka::bindings::{self, rd_kafka_admin_op_t};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::admin::{response, send_to_coordinator};
use super::code;
use super::event::{PartitionOffset, locations};
use super::ffi::{array, result};
use super::queue::Queue;

/// The partitions of all members. Fails with [`Code::RebalanceInProgress`] unless the group is stable.
pub(crate) fn assigned_partitions<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    within: Duration,
) -> Result<Vec<PartitionOffset>, Code> {
    let group = CString::new(group).map_err(|_| Code::InvalidArgument)?;
    let queue = Queue::new(client);
    let operation = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS;
    // SAFETY: the call copies its arguments.
    send_to_coordinator(client, &queue, operation, |client, options, queue| unsafe {
        bindings::rd_kafka_DescribeConsumerGroups(client, &mut group.as_ptr(), 1, options, queue);
    });
    let event = response(&queue, within)?;
    // SAFETY: the event is alive, and owns the result, its descriptions, their members and their lists.
    unsafe {
        let answer = bindings::rd_kafka_event_DescribeConsumerGroups_result(event.0.as_ptr());
        if answer.is_null() {
            return Err(Code::Fail);
        }
        let mut count = 0;
        let groups = bindings::rd_kafka_DescribeConsumerGroups_result_groups(answer, &mut count);
        let group = *array(groups, count).first().ok_or(Code::Fail)?;
        let error = bindings::rd_kafka_ConsumerGroupDescription_error(group);
        if !error.is_null() {
            result(code::rd_kafka_error_code(error))?;
        }
        if bindings::rd_kafka_ConsumerGroupDescription_state(group) != STABLE {
            return Err(Code::RebalanceInProgress);
        }
        let mut assigned = Vec::new();
        for index in 0..bindings::rd_kafka_ConsumerGroupDescription_member_count(group) {
            let member = bindings::rd_kafka_ConsumerGroupDescription_member(group, index);
            let assignment = bindings::rd_kafka_MemberDescription_assignment(member);
            let partitions = locations(bindings::rd_kafka_MemberAssignment_partitions(assignment));
            assigned.extend(partitions.into_iter().map(|(location, _)| location));
        }
        Ok(assigned)
    }
}
