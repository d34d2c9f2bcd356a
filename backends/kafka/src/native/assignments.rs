//! Asks a group's coordinator which partitions its members own.

use std::time::Duration;

use rdkafka::bindings;
use rdkafka::bindings::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE as STABLE;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::code;
use super::event::{PartitionOffset, locations};
use super::ffi::result;
use super::groups::describe_group;

/// The partitions of all members. Fails with [`Code::RebalanceInProgress`] unless the group is stable.
pub(crate) fn assigned_partitions<C: ClientContext>(
    client: &Client<C>,
    group: &str,
    within: Duration,
) -> Result<Vec<PartitionOffset>, Code> {
    // SAFETY: the descriptions are alive during this call, and so are their members and their lists.
    describe_group(client, group, within, |groups| unsafe {
        let group = *groups.first().ok_or(Code::Fail)?;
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
    })
}
